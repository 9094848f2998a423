"""The names of objects in audit records: a table's name, and the key in it.

Every server must write the same lines, so a name never changes for a released command.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final

from lictor.connect.discovery.config_entries import INTENTIONS, KIND_OF
from lictor.registry.limits.budget import metered
from lictor.registry.model.audit import MAX_OBJECTS, MAX_TEXT, shortened
from lictor.registry.model.commands.acl import (
    BootstrapACL,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    SetAuthMethod,
    SetBindingRule,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.ca import SetAuthority
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.cluster import SetAutopilot
from lictor.registry.model.commands.history import PurgeEntry, PurgeHistory, RollBackKeys
from lictor.registry.model.commands.hosts import (
    AdoptHosts,
    ConfirmHostKey,
    DeleteInvitations,
    EnrollHost,
    RemoveHost,
    ReplaceHostKey,
    SetHostTrust,
    SetInvitation,
)
from lictor.registry.model.commands.kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteKeys,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    DeleteIntention,
    ReplaceIntention,
    SetConfigEntry,
    SetIntention,
    SetManualVirtualIPs,
    SetServiceIntentions,
)
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    KeyOperation,
    NodeOperation,
    Operation,
    ServiceOperation,
)
from lictor.registry.model.hosts import host_key
from lictor.registry.model.records import destination_key
from lictor.registry.state.commands.purge import audited_entry
from lictor.registry.state.history.applied import Change

ID_SHOWN: Final = 8
"""Characters. The whole ID of a prepared query runs it, and a session's releases its locks."""

_SECRET_IDS: Final = frozenset({"queries", "sessions"})


def key_text(key: Hashable) -> str:
    """A primary key as a path."""
    return "/".join(map(str, key)) if isinstance(key, tuple) else str(key)


def targets(write: Command) -> list[str]:
    """What ``write`` is aimed at, whatever it changed; empty if that is not known."""
    names = _TARGETS.get(type(write))
    return list(map(shortened, dict.fromkeys(names(write)))) if names else []


def objects(write: Command, changes: list[Change]) -> list[str]:
    """The records that ``write`` changed, or else its targets. Nothing is left out unmarked."""
    if type(write) is ApplyOperations:
        steps = write.operations
        keys = {
            f"kv/{step.key}": None
            for step in steps
            if type(step) is KeyOperation and step.verb == "set" and len(step.key) < MAX_TEXT
        }
        if len(keys) == len(steps):  # the usual case, quickly
            return list(keys)
        is_of_keys = set(map(type, steps)) == {KeyOperation}
        return _with_changes(targets(write), [] if is_of_keys else _cascades(changes))
    if not changes:
        return targets(write)
    if len(changes) == 1:
        return [_name(changes[0][0].name, changes[0][1])]
    return _with_changes([] if len(changes) <= MAX_OBJECTS else targets(write)[:1], changes)


def _cascades(changes: list[Change]) -> list[Change]:
    """The changes of a transaction that may lack an operation. A key's does if its session ends."""
    return [
        change
        for change in metered(changes)
        if change[0].name != "kv" or (change[2] is not None and change[2].session)
    ]


def _with_changes(names: list[str], changes: list[Change]) -> list[str]:
    """``names``, as many of ``changes`` as fit, and for each table the number of the others."""
    if not changes:
        return names
    shown, others = dict.fromkeys(names), Counter[str]()
    for table, key in metered(dict.fromkeys((each[0].name, each[1]) for each in metered(changes))):
        if (name := _name(table, key)) in shown or len(shown) < MAX_OBJECTS:
            shown[name] = None
        else:
            others[table] += 1
    return [*shown, *(f"{table}/* (+{count} more)" for table, count in others.items())]


def _name(table: str, key: Hashable) -> str:
    text = key_text(key)
    return shortened(f"{table}/{text[:ID_SHOWN] if table in _SECRET_IDS else text}")


def _catalog(node: str, service: str = "", check: str = "") -> str:
    if service or check:
        return f"{'services' if service else 'checks'}/{node.lower()}/{service or check}"
    return f"nodes/{node.lower()}"


def _operation(step: Operation) -> str:
    if isinstance(step, KeyOperation):
        return f"kv/{step.key}*" if step.verb.endswith("-tree") else f"kv/{step.key}"
    if isinstance(step, NodeOperation):
        return _catalog(step.node.name or step.node.id)
    if isinstance(step, ServiceOperation):
        return _catalog(step.node, service=step.service.id)
    return _catalog(step.check.node, check=step.check.check_id)


def _registration(write: RegisterEntity) -> list[str]:
    node = write.node.name
    service = [_catalog(node, service=write.service.id)] if write.service else []
    return [_catalog(node), *service, *(_catalog(node, check=one.check_id) for one in write.checks)]


def _entry(kind: str, name: str) -> list[str]:
    return [audited_entry(kind, name)]


def _replaced_intention(write: ReplaceIntention) -> list[str]:
    ends = [(write.destination, write.destination_ns)] if write.source else []
    ends += [(write.old.destination, write.old.destination_ns)] if write.old else []
    keys = [key_text(destination_key(*each)) for each in ends] or [write.old_id]
    return [f"intentions/{key}" for key in keys]


def _keys(write: Any) -> list[str]:
    return [f"kv/{write.key}{'*' * getattr(write, 'recurse', False)}"]


def _host(write: Any) -> list[str]:
    return [_name("hosts", host_key(write.datacenter, write.name))]


_TARGETS: Final[dict[type[Command], Callable[[Any], Iterable[str]]]] = {
    **dict.fromkeys((SetKey, CompareAndSetKey, LockKey, UnlockKey, DeleteKey), _keys),
    **dict.fromkeys((CompareAndDeleteKey, RollBackKeys, PurgeHistory), _keys),
    **dict.fromkeys((DeleteTree, DeleteKeys), lambda write: [f"kv/{write.prefix}*"]),
    ApplyOperations: lambda write: map(_operation, write.operations),
    RegisterEntity: lambda write: _with_count(_registration(write), "checks"),
    DeregisterEntity: lambda write: [_catalog(write.node, write.service_id, write.check_id)],
    CreateSession: lambda write: [_name("sessions", write.session.id)],
    DestroySession: lambda write: [_name("sessions", write.id)],
    SetQuery: lambda write: [_name("queries", write.query.id)],
    DeleteQuery: lambda write: [_name("queries", write.id)],
    SetIntention: lambda write: _entry(INTENTIONS, write.destination),
    DeleteIntention: lambda write: _entry(INTENTIONS, write.destination),
    ReplaceIntention: _replaced_intention,
    SetServiceIntentions: lambda write: _entry(INTENTIONS, write.entry.name),
    SetConfigEntry: lambda write: _entry(KIND_OF[type(write.entry)], write.entry.name),
    DeleteConfigEntry: lambda write: _entry(write.kind, write.name),
    PurgeEntry: lambda write: _entry(write.kind, write.name),
    SetAutopilot: lambda _: ["autopilot/settings"],
    SetManualVirtualIPs: lambda write: [f"virtual-addresses/{write.service}"],
    SetAuthority: lambda _: ["ca-config/"],
    BootstrapACL: lambda _: ["acl-bootstrap/"],
    SetToken: lambda write: [f"acl-tokens/{write.token.accessor_id}"],
    DeleteToken: lambda write: [f"acl-tokens/{write.accessor[:ID_SHOWN]}*"],  # may be a secret
    SetPolicy: lambda write: [f"acl-policies/{write.policy.id}"],
    DeletePolicy: lambda write: [f"acl-policies/{write.id}"],
    SetRole: lambda write: [f"acl-roles/{write.role.id}"],
    DeleteRole: lambda write: [f"acl-roles/{write.id}"],
    SetAuthMethod: lambda write: [f"acl-auth-methods/{write.method.name.lower()}"],
    DeleteAuthMethod: lambda write: [f"acl-auth-methods/{write.name.lower()}"],
    SetBindingRule: lambda write: [f"acl-binding-rules/{write.rule.id}"],
    DeleteBindingRule: lambda write: [f"acl-binding-rules/{write.id}"],
    **dict.fromkeys((EnrollHost, ReplaceHostKey, ConfirmHostKey, RemoveHost), _host),
    **dict.fromkeys((AdoptHosts, SetHostTrust), lambda _: ["host-trust/"]),
    SetInvitation: lambda write: [f"invitations/{write.invitation.id}"],
    DeleteInvitations: lambda write: [f"invitations/{id_}" for id_ in write.ids[:MAX_OBJECTS]],
}


def _with_count(names: list[str], table: str) -> list[str]:
    if len(names) <= MAX_OBJECTS:
        return names
    return [*names[:MAX_OBJECTS], f"{table}/* (+{len(names) - MAX_OBJECTS} more)"]
