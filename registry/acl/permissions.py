"""Permission checks that raise ``PermissionDenied``."""

from __future__ import annotations

from typing import Final

from lictor.registry.errors import PermissionDenied

from .authorizer import Access, Authorizer, Resource

DENIED: Final = "Permission denied"
"""Source: Consul."""


def require(authorizer: Authorizer, resource: Resource, name: str, access: Access) -> None:
    """Require ``access`` to the resource ``name``.

    Raises:
        PermissionDenied: ``authorizer`` does not allow it.
    """
    if not authorizer.allows(resource, name, access):
        raise PermissionDenied(DENIED)


def require_any(authorizer: Authorizer, access: Access, *resources: Resource) -> None:
    """Require ``access`` to at least one name of one of ``resources``.

    Call it before reporting that an object does not exist, so that a caller who would be denied
    every such object cannot find out whether it exists.

    Raises:
        PermissionDenied: ``authorizer`` allows it for no name.
    """
    if not any(authorizer.allows_any(resource, access) for resource in resources):
        raise PermissionDenied(DENIED)
