"""Permission checks that raise ``PermissionDenied``, naming the token and what it lacks."""

from __future__ import annotations

from typing import Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat.url import quoted
from lictor.registry.errors import PermissionDenied
from lictor.registry.model.acl import ANONYMOUS_ID

from .authorizer import CASELESS, Access, Authorizer, Resource

DENIED: Final = phrases.PERMISSION_DENIED
"""Source: Consul."""


def denial(
    authorizer: Authorizer, access: Access, *resources: Resource, name: str = ""
) -> PermissionDenied:
    """The error for a token that lacks ``access`` to each of ``resources``."""
    if authorizer.accessor == ANONYMOUS_ID:
        token = "anonymous token"  # noqa: S105 - a description
    elif authorizer.accessor:
        token = f"token with AccessorID '{authorizer.accessor}'"
    else:
        token = "provided token"  # noqa: S105 - a description
    shown = ("intention" if each == "intentions" else each for each in resources)
    permissions = " or ".join(f"'{each}:{access}'" for each in shown)
    is_anonymous = authorizer.accessor == ANONYMOUS_ID
    code = ErrorCode.TOKEN_REQUIRED if is_anonymous else ErrorCode.PERMISSION_DENIED
    target = f" on {quoted(name)}" if name else ""
    return PermissionDenied(
        f"{DENIED}: {token} {phrases.LACKS_PERMISSION} {permissions}{target}", code=code
    )


def require(authorizer: Authorizer, resource: Resource, name: str, access: Access) -> None:
    """Require ``access`` to the resource ``name``, which the caller has given.

    Raises:
        PermissionDenied: ``authorizer`` does not allow it.
    """
    if not authorizer.allows(resource, name, access):
        raise denial(authorizer, access, resource, name=name)
    if resource in CASELESS and (other := authorizer.denied_spelling(resource, name, access)):
        lacking = denial(authorizer, access, resource, name=name)
        raise lacking.reworded(f"{lacking}: the rule {other.rule} applies in any letter case")


def is_allowed(authorizer: Authorizer, resource: Resource, name: str, access: Access) -> bool:
    """Whether :func:`require` passes."""
    permission = (resource, name, access)
    return authorizer.allows(*permission) and not authorizer.denied_spelling(*permission)


def require_stored(authorizer: Authorizer, resource: Resource, name: str, access: Access) -> None:
    """Like :func:`require` for a ``name`` from the state, which only its readers may learn.

    For others the error equals that of :func:`require_any`, so it does not show what exists.
    """
    if not authorizer.allows(resource, name, access):
        is_known = authorizer.allows(resource, name, "read")
        raise denial(authorizer, access, resource, name=name if is_known else "")


def require_all(authorizer: Authorizer, resource: Resource, prefix: str, access: Access) -> None:
    """Require ``access`` to every name that starts with ``prefix``.

    Raises:
        PermissionDenied: ``authorizer`` does not allow it.
    """
    if not authorizer.allows_all(resource, prefix, access):
        lacking = denial(authorizer, access, resource)
        raise lacking.reworded(f"{lacking} on all names with the prefix {quoted(prefix)}")


def require_any(authorizer: Authorizer, access: Access, *resources: Resource) -> None:
    """Require ``access`` to at least one name of one of ``resources``.

    Call it before reporting that an object does not exist, so that a caller who would be denied
    every such object cannot find out whether it exists.

    Raises:
        PermissionDenied: ``authorizer`` allows it for no name.
    """
    if not any(authorizer.allows_any(resource, access) for resource in resources):
        raise denial(authorizer, access, *resources)
