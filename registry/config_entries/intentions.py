"""The kind ``service-intentions``.

Source: rules of Consul 1.9 and later.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from lictor.connect.discovery.config_entries import WILDCARD
from lictor.connect.intentions.match import DEFAULT_NS, precedence
from lictor.connect.intentions.permissions import METHODS, HTTPPermission, Permission, is_pattern
from lictor.registry.acl.permissions import is_allowed
from lictor.registry.model.records import ServiceIntentions, SourceIntention

from .bodies import IntentionsBody, SourceBody
from .empty_blocks import without_empty_blocks
from .jwt import check_requirement
from .kind import Kind, ReadRule
from .problems import refuse

ACTIONS: Final = frozenset({"allow", "deny"})
CONSUL: Final = "consul"
MAX_DESCRIPTION: Final = 512


def check_intentions(body: IntentionsBody) -> ServiceIntentions:
    """The entry that ``body`` describes. Sources inherit the IDs of those they replace.

    Raises:
        Refused: the entry is invalid.
    """
    if not body.name:
        refuse("Name is required")
    _check_wildcard("Name", body.name)
    if not body.sources:
        refuse("Sources is empty; add a source, or delete the entry")
    check_requirement(body.jwt, "JWT")
    sources = [_source(at, source, body.name) for at, source in enumerate(body.sources)]
    seen: set[tuple[str, str]] = set()
    for at, source in enumerate(sources):
        if _key(source) in seen:
            refuse(f'Sources[{at}] repeats the source "{source.name}"')
        seen.add(_key(source))
    sources.sort(key=lambda source: -source.precedence)
    return ServiceIntentions(
        name=body.name,
        meta=body.meta,
        sources=tuple(sources),
        create_index=0,
        modify_index=0,
        jwt=body.jwt,
    )


def _key(source: SourceIntention) -> tuple[str, str]:
    return (source.namespace or DEFAULT_NS).lower(), source.name.lower()


def _source(at: int, source: SourceBody, destination: str) -> SourceIntention:
    where = f"Sources[{at}]"
    if not source.name:
        refuse(f"{where}.Name is required")
    _check_wildcard(f"{where}.Name", source.name)
    _check_wildcard(f"{where}.Namespace", source.namespace)
    if source.namespace == WILDCARD and source.name != WILDCARD:
        refuse(f'{where}.Name must be "*" if its Namespace is')
    if source.type not in {"", CONSUL}:
        refuse(f'{where}.Type is "{source.type}"; use consul, or omit it')
    if len(source.description) > MAX_DESCRIPTION:
        refuse(f"{where}.Description has more than {MAX_DESCRIPTION} characters")
    permissions = check_permissions(
        source.permissions, action=source.action, destination=destination, where=where
    )
    return SourceIntention(
        name=source.name,
        namespace=source.namespace,
        action=source.action,
        precedence=precedence(source.name, destination, source_ns=source.namespace or DEFAULT_NS),
        type=CONSUL,
        description=source.description,
        permissions=permissions,
        partition=source.partition,
    )


def check_permissions(
    permissions: tuple[Permission, ...] | None, *, action: str, destination: str, where: str
) -> tuple[Permission, ...] | None:
    """Validate ``action`` and the L7 permissions; return the permissions normalized.

    Raises:
        Refused: they are invalid.
    """
    if not permissions:
        if action not in ACTIONS:
            refuse(f'{where}.Action is "{action}"; use allow or deny')
        return None
    if action:
        refuse(f"{where} has both Action and Permissions; remove one")
    if destination == WILDCARD:
        refuse(f'{where}.Permissions needs a named destination; use Action for "*"')
    checked = []
    for position, permission in enumerate(without_empty_blocks(permissions)):
        here = f"{where}.Permissions[{position}]"
        if permission.action not in ACTIONS:
            refuse(f'{here}.Action is "{permission.action}"; use allow or deny')
        if permission.http is None or permission.http == HTTPPermission():
            refuse(f'{here}.HTTP is required; to match every request, set its PathPrefix to "/"')
        http = msgspec.structs.replace(
            permission.http, methods=tuple(method.upper() for method in permission.http.methods)
        )
        for problem in _http_problems(http):
            refuse(f"{here}.HTTP.{problem}" if problem[0].isupper() else f"{here}.HTTP {problem}")
        check_requirement(permission.jwt, f"{here}.JWT")
        checked.append(msgspec.structs.replace(permission, http=http))
    return tuple(checked)


def _http_problems(http: HTTPPermission) -> Iterator[str]:
    if sum(map(bool, (http.path_exact, http.path_prefix, http.path_regex))) > 1:
        yield "has several path matches; keep PathExact, PathPrefix or PathRegex"
    for field, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        if path and not path.startswith("/"):
            yield f"{field} is \"{path}\"; begin it with '/'"
    if http.path_regex and not is_pattern(http.path_regex):
        yield "PathRegex is not a regular expression that RE2 takes"
    yield from _header_problems(http)
    for at, method in enumerate(http.methods):
        if method not in METHODS:
            yield f'Methods has "{method}", which is not an HTTP method'
        if method in http.methods[:at]:
            yield f'Methods has "{method}" twice'


def _header_problems(http: HTTPPermission) -> Iterator[str]:
    for at, header in enumerate(http.header):
        if not header.name:
            yield f"Header[{at}] needs a Name"
        if not header.is_enforceable:
            yield f"Header[{at}] Name must be a header, :authority, :method or :path"
        if not header.name.isprintable():
            yield f"Header[{at}] Name contains a control character"
        if header.matchers != 1:
            yield (
                f"Header[{at}] needs a single test: Exact, Prefix, Suffix, Contains, Regex or "
                "Present"
            )
        if header.regex and not is_pattern(header.regex):
            yield f"Header[{at}] Regex is not a regular expression that RE2 takes"


def _check_wildcard(field: str, name: str) -> None:
    if WILDCARD in name and name != WILDCARD:
        refuse(f'{field}: "*" stands for a whole name, and cannot be part of one')


_READ: Final = ReadRule(lambda acl, name: is_allowed(acl, "intentions", name, "read"), "intentions")

KINDS: Final = (Kind(IntentionsBody, check_intentions, read=_READ, write="intentions"),)
