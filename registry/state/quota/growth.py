"""How much a command would add to the state, estimated before it is proposed.

Each command names its estimate in ``@command(growth=...)``. What a command frees is not set against
what it adds: commands that are in flight together could all claim the same deletion.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from lictor.registry.model.commands.acl import (
    SetAuthMethod,
    SetBindingRule,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.history import RollBackKeys
from lictor.registry.model.commands.hosts import EnrollHost, SetInvitation
from lictor.registry.model.commands.kv import CompareAndSetKey, LockKey, SetKey, UnlockKey
from lictor.registry.model.commands.mesh import (
    ReplaceIntention,
    SetConfigEntry,
    SetIntention,
    SetManualVirtualIPs,
    SetServiceIntentions,
)
from lictor.registry.model.commands.migration import StageCutover
from lictor.registry.model.commands.prepared_queries import SetQuery
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    KeyOperation,
    NodeOperation,
    ServiceOperation,
)
from lictor.registry.model.hosts import invitation_id
from lictor.registry.model.records import (
    CRITICAL,
    NODE_MAINTENANCE,
    PASSING,
    SEMAPHORE_FLAGS,
    SERF_HEALTH,
    SERVICE_MAINTENANCE_PREFIX,
    WARNING,
    HealthCheck,
    Node,
    NodeService,
    ServiceInstance,
    ServiceIntentions,
    SourceIntention,
    VirtualAddress,
    destination_key,
)
from lictor.registry.state.sizes import KeyValue, size_of_key, size_of_record
from lictor.registry.state.store import State
from lictor.registry.state.table import Table

from .owners import Category, Name, catalog_name

STATUSES: Final = frozenset({"", PASSING, WARNING, CRITICAL})
"""The catalog accepts other texts too, and each makes an index entry."""

FREE_OUTPUT: Final = 256
"""Characters of output that a check may always have."""

FREE_TAG_BYTES: Final = 4 << 10
"""The size of its instance's tags up to which a known check may always inherit them."""


class Growth(NamedTuple):
    """What a command adds to one record."""

    category: Category
    size_bytes: int
    name: Name = ("", "")
    is_vital: bool = False
    """Whether it is a lock, a session, a new server, an agent's liveness or maintenance mode."""
    may_deny: bool = False
    """Whether it is an intention that may take access away."""


def with_short_outputs(state: State, command: Command) -> Command:
    """``command``, with the output of each check cut to what needs no more room."""

    def shortened(check: HealthCheck) -> HealthCheck:
        old = state.checks.rows.get(state.checks.key_of(check))
        return replace(check, output=check.output[: _free_output(old)])

    if isinstance(command, RegisterEntity):
        return replace(command, checks=tuple(map(shortened, command.checks)))
    if isinstance(command, ApplyOperations):
        steps = (
            replace(step, check=shortened(step.check)) if type(step) is CheckOperation else step
            for step in command.operations
        )
        return ApplyOperations(tuple(steps))
    return command


def _added[R](table: Table[R], record: R) -> int:
    old = table.rows.get(table.key_of(record))
    if old is None:
        return table.size_of(record)
    new = table.stamped(record, table.created(old), table.modified(old))
    return max(0, table.size_of(new) - table.size_of(old)) + table.new_entry_bytes(new)


def of_manual_ips(state: State, write: SetManualVirtualIPs) -> Iterator[Growth]:
    """The growth of a service's virtual addresses. Removing addresses adds nothing."""
    table = state.virtual_addresses
    if write.addresses:
        longest = VirtualAddress(service=write.service, address="255.255.255.254")
        row = replace(table.rows.get(write.service, longest), manual=write.addresses)
        yield Growth("catalog", _added(table, row))


# -- keys -----------------------------------------------------------------------------------------


def _entry(state: State, entry: KeyValue, *, is_vital: bool = False) -> Growth:
    old = state.kv.rows.get(entry.key)
    added = size_of_key(entry) - (0 if old is None else size_of_key(old))
    return Growth("keys", added, ("key", entry.key), is_vital)


def of_key(state: State, write: SetKey | CompareAndSetKey | KeyOperation) -> Iterator[Growth]:
    """The growth of one key. The keys of a semaphore are vital."""
    yield _entry(state, write, is_vital=write.flags == SEMAPHORE_FLAGS)


def of_lock(state: State, write: LockKey | UnlockKey | KeyOperation) -> Iterator[Growth]:
    """The growth of a lock's key, which is vital."""
    yield _entry(state, write, is_vital=True)


def of_cutover(state: State, write: StageCutover) -> Iterator[Growth]:
    """The growth of each key that is copied from Consul."""
    return (_entry(state, entry) for entry in write.keys)


def of_rollback(state: State, write: RollBackKeys) -> Iterator[Growth]:
    """The total growth of the keys whose past values are larger."""
    history, table = state.history, state.kv.name
    keys: Iterable[Any] = history.versions[table] if write.recurse else (write.key,)
    versions = (history.after(table, key, write.to) for key in keys if key.startswith(write.key))
    restored = (each.old for each in versions if each is not None and each.old is not None)
    added = sum(max(0, _entry(state, entry).size_bytes) for entry in restored)
    yield Growth("keys", added, ("key", write.key))


# -- the catalog ----------------------------------------------------------------------------------


def _node(state: State, node: Node, *, is_vital: bool = False) -> Growth:
    return Growth("catalog", _added(state.nodes, node), catalog_name(node.name), is_vital)


def _instance(state: State, node: str, service: NodeService) -> Growth:
    added = _added(state.services, ServiceInstance(node=node, service=service))
    return Growth("catalog", added, catalog_name(node, service.name))


def _free_output(old: HealthCheck | None) -> int:
    return FREE_OUTPUT if old is None else max(FREE_OUTPUT, len(old.output))


def _check(state: State, check: HealthCheck, service: NodeService | None = None) -> Growth:
    """A new result of a known check adds nothing, unless long output or tags have grown."""
    if service is None or service.id != check.service_id:
        row = state.services.rows.get((check.node.lower(), check.service_id))
        service = None if row is None else row.service
    old = state.checks.rows.get(state.checks.key_of(check))
    has_few_tags = service is None or size_of_record(service.tags) <= FREE_TAG_BYTES
    if old is not None and old.service_id == check.service_id != "" and has_few_tags:
        # tags that it has yet to inherit from its instance must not hold up a result
        check = replace(check, service_name=old.service_name, service_tags=old.service_tags)
    elif service is not None:
        check = replace(check, service_name=service.name, service_tags=service.tags)
    if old is not None and check.status in STATUSES and len(check.output) <= _free_output(old):
        check = replace(check, status=old.status, output=old.output)
    name = catalog_name(check.node, check.service_name)
    vital_ids = (SERF_HEALTH, NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX + check.service_id)
    return Growth("catalog", _added(state.checks, check), name, check.check_id in vital_ids)


def of_registration(state: State, write: RegisterEntity) -> Iterator[Growth]:
    """The growth of the node, the instance and each check."""
    node = write.node
    if not write.skip_node_update or node.name.lower() not in state.nodes.rows:
        is_member = any(check.check_id == SERF_HEALTH for check in write.checks)
        yield _node(state, node, is_vital=is_member)
    if write.service is not None:
        yield _instance(state, node.name, write.service)
    for check in write.checks:
        yield _check(state, check, write.service)


def of_operations(state: State, write: ApplyOperations) -> Iterator[Growth]:
    """The growth from each operation of a transaction that writes."""
    for step in write.operations:
        if step.verb not in {"set", "cas", "lock", "unlock"}:
            continue
        if isinstance(step, KeyOperation):
            yield from of_lock(state, step) if step.verb.endswith("lock") else of_key(state, step)
        elif isinstance(step, NodeOperation):
            yield _node(state, step.node)
        elif isinstance(step, ServiceOperation):
            yield _instance(state, step.node, step.service)
        else:
            yield _check(state, step.check)


def of_session(state: State, write: CreateSession) -> Iterator[Growth]:
    """A new session, which is vital."""
    session = write.session
    added = _added(state.sessions, session)
    yield Growth("sessions", added, catalog_name(session.node), is_vital=True)


# -- configuration and access ---------------------------------------------------------------------


def of_query(state: State, write: SetQuery) -> Iterator[Growth]:
    """The growth of a prepared query."""
    yield Growth("config", _added(state.queries, write.query))


def of_config_entry(state: State, write: SetConfigEntry) -> Iterator[Growth]:
    """The growth of a config entry."""
    yield Growth("config", _added(state.config_entries, write.entry))


def _sources(state: State, destination: object) -> dict[str, SourceIntention]:
    entry = state.intentions.rows.get(destination)
    return {} if entry is None else {each.name.lower(): each for each in entry.sources}


def _restricts(old: SourceIntention | None, new: SourceIntention) -> bool:
    """Whether ``new`` may deny a call that was allowed with ``old``."""
    if new.action == "allow":
        return False
    return old is None or (old.action, old.permissions) != (new.action, new.permissions)


def of_intention(state: State, write: SetIntention | ReplaceIntention) -> Iterator[Growth]:
    """The growth of one intention, with its destination's entry if that is new."""
    source = write.source
    if source is None:
        return
    if isinstance(write, SetIntention):
        destination = destination_key(write.destination)
    else:
        destination = destination_key(write.destination, write.destination_ns)
    old = _sources(state, destination).get(source.name.lower())
    added = size_of_record(source) - (0 if old is None else size_of_record(old))
    if destination not in state.intentions.rows:
        entry = ServiceIntentions(
            name=write.destination, sources=(source,), create_index=0, modify_index=0
        )
        added = state.intentions.size_of(entry)
    yield Growth("config", added, may_deny=_restricts(old, source))


def of_intentions(state: State, write: SetServiceIntentions) -> Iterator[Growth]:
    """The growth of all the intentions of one destination."""
    entry = write.entry
    old = _sources(state, state.intentions.key_of(entry))
    may_deny = any(_restricts(old.get(each.name.lower()), each) for each in entry.sources)
    yield Growth("config", _added(state.intentions, entry), may_deny=may_deny)


def _new_acl_record[R](table: Table[R], record: R, name: Name = ("", "")) -> Iterator[Growth]:
    """Any update of an ACL record may be a revocation."""
    if table.key_of(record) not in table.rows:
        yield Growth("acl", table.size_of(record), name)


def of_token(state: State, write: SetToken) -> Iterator[Growth]:
    """A new token, which counts against its auth method."""
    return _new_acl_record(state.tokens, write.token, ("auth-method", write.token.auth_method))


def of_policy(state: State, write: SetPolicy) -> Iterator[Growth]:
    """A new policy, unless it may deny access."""
    if '"deny"' not in write.policy.rules:
        yield from _new_acl_record(state.policies, write.policy)


def of_role(state: State, write: SetRole) -> Iterator[Growth]:
    """A new role."""
    return _new_acl_record(state.roles, write.role)


def of_auth_method(state: State, write: SetAuthMethod) -> Iterator[Growth]:
    """A new auth method."""
    return _new_acl_record(state.auth_methods, write.method)


def of_binding_rule(state: State, write: SetBindingRule) -> Iterator[Growth]:
    """A new binding rule."""
    return _new_acl_record(state.binding_rules, write.rule)


def of_invitation(state: State, write: SetInvitation) -> Iterator[Growth]:
    """A full cluster must be able to replace a server."""
    invitation = write.invitation
    yield Growth("acl", _added(state.invitations, invitation), is_vital=invitation.server)


def of_enrollment(state: State, write: EnrollHost) -> Iterator[Growth]:
    """A new host with its tokens. A server is vital."""
    if not state.hosts.count("key-id", write.key_id):
        invitation = state.invitations.rows.get(invitation_id(write.secret_hash))
        is_server = invitation is not None and invitation.server
        yield Growth("acl", size_of_record(write) * (1 + len(write.tokens)), is_vital=is_server)
