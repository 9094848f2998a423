"""``/v1/lictor/acl/dry-run``: what ACL writes would be refused for, and what they would remove."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from inspect import isawaitable
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.acl.policy import doubtful_rule
from lictor.registry.compat.durations import InvalidDuration
from lictor.registry.compat.json_decode import decode
from lictor.registry.compat.json_syntax import InvalidJson
from lictor.registry.compat.url import quoted
from lictor.registry.errors import PermissionDenied, Refused, RegistryError, TooLarge
from lictor.registry.http.routing.acl_precedence import run_deferred_check
from lictor.registry.http.routing.errors import StatusError, bad_request, checked_uuid
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.commands.acl import (
    ACLWrite,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeleteRole,
    SetPolicy,
)
from lictor.registry.model.operator.tokens import ACLDryRun, TryACLWrites
from lictor.registry.model.records import Record
from lictor.remarks import Remark

from .auth_methods import method_write, rule_write
from .bodies import AuthMethodBody, BindingRuleBody, PolicyBody, RoleBody, TokenBody
from .policies import policy_deletion, policy_write, role_write
from .routes import require_acls_enabled
from .tokens import token_deletion, token_write

route = RouteTable("lictor", since="lictor", namespaced=False, gate=require_acls_enabled)


class ACLWriteBody(Record, frozen=True, kw_only=True):
    """One write of an ACL record."""

    kind: str = ""
    """Required. ``token``, ``policy``, ``role``, ``auth-method`` or ``binding-rule``."""
    id: str = ""
    """The record to update or delete, as in the path of the write; empty to create one."""
    delete: bool = False
    """Whether the record would be deleted."""
    body: dict[str, Any] | None = None
    """The body of the write, unless it is a deletion."""
    item: str = ""
    """Any text, which the remarks on this write have as their ``Item``."""


class ACLDryRunBody(Record, frozen=True, kw_only=True):
    """The writes to try."""

    writes: tuple[ACLWriteBody, ...] = ()
    """One write of any kind, or several of policies and roles in the order of their writing."""


class ACLDryRunResponse(Record, frozen=True, kw_only=True):
    """The result of a dry run of ACL writes."""

    remarks: tuple[Remark, ...]
    """The refusals and warnings, in the order of the writes."""


class _NotChecked(Exception):
    """The servers that would write cannot be asked for a dry run."""


class _Kind(NamedTuple):
    """How the routes of one kind of record make their commands."""

    body: type
    write: Callable[[Request, Any, str], ACLWrite | Awaitable[ACLWrite]]
    deletion: Callable[[Request, str], ACLWrite | Awaitable[ACLWrite]]


KINDS: Final = {
    "token": _Kind(TokenBody, token_write, token_deletion),
    "policy": _Kind(PolicyBody, policy_write, lambda _, id_: policy_deletion(id_)),
    "role": _Kind(RoleBody, role_write, lambda _, id_: DeleteRole(checked_uuid(id_, "role"))),
    "auth-method": _Kind(AuthMethodBody, method_write, lambda _, name: DeleteAuthMethod(name)),
    "binding-rule": _Kind(
        BindingRuleBody,
        rule_write,
        lambda _, id_: DeleteBindingRule(checked_uuid(id_, "binding rule")),
    ),
}

PLANNED_KINDS: Final = frozenset({"policy", "role"})
"""The kinds that can be tried together, and with ``acl:read``."""


@route(
    "POST",
    "/v1/lictor/acl/dry-run",
    acl="acl:read",
    body=ACLDryRunBody,
    forward="all",
    in_primary=True,
    read_only=True,
)
async def try_acl_writes(request: Request) -> Reply[ACLDryRunResponse]:
    """Try ACL writes, and list their refusals and warnings. Nothing changes."""
    writes = (await request.process_body(request.decode, ACLDryRunBody)).writes
    kinds = {write.kind for write in writes}
    if unknown := kinds - KINDS.keys():
        raise bad_request(f"Kind is {quoted(min(unknown))}; use one of {', '.join(KINDS)}")
    if not kinds <= PLANNED_KINDS:
        request.defer_authorization("acl", "", "write")
        if len(writes) > 1:
            raise bad_request("only policies and roles can be tried together")
    await run_deferred_check(request, in_primary=True)  # before any rules are parsed
    commands: dict[int, ACLWrite] = {}
    found: list[Sequence[Remark]] = []
    for position, write in enumerate(writes):
        try:
            commands[position] = await _command(request, write)
            found.append(await _doubtful_rules(request, commands[position]))
        except PermissionDenied:
            raise
        except (Refused, StatusError, TooLarge, InvalidJson, InvalidDuration) as error:
            found.append([Remark(level="refusal", text=str(error))])
    try:
        tried, notes = await _ask_servers(request, tuple(commands.values())), []
    except _NotChecked as cause:
        tried, notes = (), [Remark(level="note", text=f"nothing was checked in advance: {cause}")]
    for position, remarks in zip(commands, tried, strict=False):
        is_refused = any(remark.level == "refusal" for remark in remarks)
        found[position] = remarks if is_refused else [*found[position], *remarks]
    labelled = (
        replace(remark, item=write.item)
        for write, remarks in zip(writes, found, strict=True)
        for remark in remarks
    )
    return Reply.of(ACLDryRunResponse(remarks=(*labelled, *notes)))


async def _command(request: Request, write: ACLWriteBody) -> ACLWrite:
    """The command that the write's own route would propose; raises what that would."""
    kind = KINDS[write.kind]
    if write.delete:
        command = kind.deletion(request, write.id)
    else:
        body = await request.process_body(_decoded, write.body or {}, kind.body)
        command = kind.write(request, body, write.id)
    return await command if isawaitable(command) else command


def _decoded(body: dict[str, Any], type_: type) -> object:
    return decode(msgspec.json.encode(body), type_)


async def _doubtful_rules(request: Request, command: ACLWrite) -> list[Remark]:
    if not isinstance(command, SetPolicy) or command.problem:
        return []
    problem = await request.process_body(doubtful_rule, command.policy.rules)
    return [Remark(level="warning", text=problem)] if problem else []


async def _ask_servers(
    request: Request, commands: tuple[ACLWrite, ...]
) -> Sequence[Sequence[Remark]]:
    """The remarks on each command, from the datacenter that would apply it."""
    try:
        result: ACLDryRun = await request.server.operate(TryACLWrites(commands))
        if result.primary:
            primary = request.server.for_datacenter(result.primary)
            if primary is None:
                raise _NotChecked(f'there is no path to the primary datacenter "{result.primary}"')
            result = await primary.operate(TryACLWrites(commands))
    except RegistryError as error:
        if error.code is ErrorCode.OLDER_SERVER:
            raise _NotChecked("the servers run an older release") from error
        raise
    return result.remarks
