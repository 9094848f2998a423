"""The flags that link policies, roles and identities to a token or role."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, cast

from lictor.cli.console.flags import BOOL, TEXT, VALUE, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure

from .lookup import POLICY, ROLE, merged, node_identities, service_identities
from .output import Object
from .templated import templated_policies

KEYS = {
    "Policies": ("ID", "Name"),
    "Roles": ("ID", "Name"),
    "ServiceIdentities": ("ServiceName",),
}
"""The fields of which any one identifies a grant. Other kinds are compared whole."""


def grant_flags[F: Callable[..., Any]](function: F) -> F:
    """Add the flags that tokens and roles share."""
    text = "Grant the templated policies in a JSON or HCL file."
    function = flag("-templated-policy-file", TEXT, text, default="")(function)
    text = "Grant a templated policy, such as builtin/service; see -var."
    function = flag(
        "-templated-policy", TEXT, text, default="", for_several="-templated-policy-file"
    )(function)
    for name, text in (
        ("-var", "A variable of the templated policy, as name:value."),
        ("-node-identity", "Grant a node identity, as node:dc. May be repeated."),
        ("-service-identity", "Grant a service identity, as name[:dc1,dc2]. May be repeated."),
        ("-policy-name", "Link a policy by name. May be repeated."),
        ("-policy-id", "Link a policy by ID or unique ID prefix. May be repeated."),
    ):
        function = flag(name, VALUE, text, multiple=True)(function)
    return function


def role_flags[F: Callable[..., Any]](function: F) -> F:
    """Add the role flags, which only tokens have."""
    by_name = flag("-role-name", VALUE, "Link a role by name. May be repeated.", multiple=True)
    text = "Link a role by ID or unique ID prefix. May be repeated."
    return flag("-role-id", VALUE, text, multiple=True)(by_name(function))


def templated_update_flags[F: Callable[..., Any]](function: F) -> F:
    """Add the flags with which an update appends or replaces templated policies."""
    for name, text in (
        ("-replace-templated-policy-file", "Replace the templated policies by those in a file."),
        ("-replace-templated-policy", "Replace the templated policies by this one; see -var."),
        ("-append-templated-policy-file", "Add the templated policies in a JSON or HCL file."),
        ("-append-templated-policy", "Add a templated policy; see -var."),
    ):
        file_flag = "" if name.endswith("-file") else f"{name}-file"
        function = flag(name, TEXT, text, default="", for_several=file_flag)(function)
    return function


def templated_update(given: dict[str, Any]) -> str:
    """Fold those flags into ``-templated-policy``; return ``append``, ``replace`` or nothing.

    Raises:
        Failure: flags of more than one kind are given.
    """
    used = [
        prefix
        for prefix in ("", "append_", "replace_")
        if given[f"{prefix}templated_policy"] or given[f"{prefix}templated_policy_file"]
    ]
    if len(used) > 1:
        raise Failure(
            "Error: -templated-policy, -append-templated-policy and -replace-templated-policy "
            "exclude each other"
        )
    prefix = used[0] if used else ""
    for name in ("templated_policy", "templated_policy_file"):
        given[name] = given[prefix + name]
    return prefix.rstrip("_")


def print_flags[F: Callable[..., Any]](function: F) -> F:
    """Add ``-meta`` and ``-format``.

    The format is validated first: a token that is created but not printed loses its secret.
    """

    @wraps(function)
    def checked(*args: Any, **given: Any) -> Any:
        wants_json(given["format"])
        return function(*args, **given)

    return flag("-meta", BOOL, "Also show hash and Raft indexes.")(format_flag(cast("F", checked)))


def granted(agent: HTTPClient, given: dict[str, Any]) -> Object:
    """The grants given by the flags, under the API's field names; empty lists for omitted kinds.

    Templated policies are left out unless they are given, so that an update keeps them.

    Raises:
        Failure: an ID matches nothing, or an identity is malformed.
    """
    templated = templated_policies(
        given["templated_policy"], given["templated_policy_file"], given["var"]
    )
    return ({"TemplatedPolicies": templated} if templated else {}) | {
        "Policies": POLICY.links(agent, given["policy_id"], given["policy_name"]),
        "Roles": ROLE.links(agent, given.get("role_id", ()), given.get("role_name", ())),
        "ServiceIdentities": service_identities(given["service_identity"]),
        "NodeIdentities": node_identities(given["node_identity"]),
    }


def with_grants(now: Object, new: Object, *, merging: set[str]) -> Object:
    """``now`` with the grants of ``new``: merged for the kinds in ``merging``, else replaced."""
    changed = dict(now)
    for kind, grants in new.items():
        old = now.get(kind) or []
        if kind not in merging:
            changed[kind] = grants
        elif kind in KEYS:
            changed[kind] = merged(old, grants, KEYS[kind])
        else:
            changed[kind] = [*old, *(one for one in grants if one not in old)]
    return changed
