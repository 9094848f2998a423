"""The state store: its tables, transactions and snapshots.

Everything here is a pure function of the log: no clock, no randomness, no I/O.

Invariants
    I1  A command changes the state atomically, through one :class:`Transaction`.
    I2  ``index`` is the index of the last entry applied; no record has a higher one.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable
from copy import copy
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from itertools import repeat
from operator import attrgetter
from typing import Any, Final

from lictor.connect.discovery.config_entries import KIND_OF, AnyEntry, links
from lictor.connect.discovery.gateway_binding import exclusive_parents
from lictor.connect.intentions.flows import Flow
from lictor.registry.acl.token_cache import TokenCache
from lictor.registry.compat.encoding import units_of
from lictor.registry.limits.budget import batches, metered, popped, spend, truncate
from lictor.registry.model.acl import (
    ACLPolicy,
    ACLRole,
    ACLToken,
    AuthMethod,
    BindingRule,
    Bootstrap,
    secret_digest,
)
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.format_hold import ClusterFormat
from lictor.registry.model.history import Retention
from lictor.registry.model.hosts import (
    DORMANT,
    Host,
    HostSecrets,
    HostStatus,
    HostTrust,
    Invitation,
    RemovedKey,
)
from lictor.registry.model.maintenance.record import Maintenance
from lictor.registry.model.migration.record import HostBaseline, Migration, NodeOwner
from lictor.registry.model.prepared_query import PreparedQuery
from lictor.registry.model.promotion import Promotion
from lictor.registry.model.records import (
    AutopilotSettings,
    CAConfiguration,
    CADomains,
    CARoot,
    CASigner,
    CATrust,
    Feature,
    HealthCheck,
    KVEntry,
    Node,
    NodeCoordinate,
    ServiceInstance,
    ServiceIntentions,
    Session,
    UsedSeeds,
    VirtualAddress,
    destination_key,
)
from lictor.registry.model.replication import Cursor, PrimaryIdentity, StagedPart, TokenVersion
from lictor.runtime.histogram import Stopwatch

from . import index_keys
from .history.applied import Change
from .history.audit_log import AuditLog
from .history.backlog import Backlog
from .history.changes import History
from .history.records import Gap
from .remote_tokens import RemoteTokens
from .sizes import size_of_key, size_of_keys
from .snapshots import Loader, StateCopy, load
from .table import Table, Topic, plain

ONLY: Final = ""
"""The key of a singleton table's record."""


def _instance(record: ServiceInstance, create_index: int, modify_index: int) -> ServiceInstance:
    return ServiceInstance(
        node=record.node, service=plain(record.service, create_index, modify_index)
    )


def _value_units(entries: list[KVEntry]) -> int:
    return units_of(sum(map(len, filter(None, map(attrgetter("value"), entries)))))


@dataclass(slots=True)
class Staged:
    """A snapshot restore in progress."""

    id: str
    loader: Loader[State]
    parts: int


class State:
    """The replicated state, as of ``index``.

    An attribute that is a :class:`Table` is all that snapshots, forks and the history need of one.
    """

    def __init__(self) -> None:
        self.index = 0
        self.offset = 0
        """``index`` minus the Raft index; a restore can skip indexes."""
        self.time = 0
        """The log time of the last entry applied, in nanoseconds. Never decreases."""
        self.restored_at = 0
        """The index of the last restore; no answer has a lower index."""
        self.staged: Staged | None = None
        """The restore in progress, if any."""
        self.nodes: Table[Node] = Table(
            "nodes",
            record=Node,
            key_of=lambda node: node.name.lower(),
            indexes={
                "id": lambda node: (node.id,) if node.id else (),
                "address": index_keys.node_addresses,
            },
            private={"address"},
            has_history=True,
        )
        self.services: Table[ServiceInstance] = Table(
            "services",
            record=ServiceInstance,
            key_of=lambda row: (row.node.lower(), row.service.id),
            created=lambda row: row.service.create_index,
            modified=lambda row: row.service.modify_index,
            stamped=_instance,
            indexes={
                "name": lambda row: (row.service.name.lower(),),
                "node": lambda row: (row.node.lower(),),
                "connect": mesh_names,
                "kind": lambda row: (row.service.kind,) if row.service.kind else (),
                "address": index_keys.instance_addresses,
            },
            private={"address"},
            has_history=True,
        )
        self.checks: Table[HealthCheck] = Table(
            "checks",
            record=HealthCheck,
            key_of=lambda check: (check.node.lower(), check.check_id),
            indexes={
                "node": lambda check: (check.node.lower(),),
                "instance": lambda check: ((check.node.lower(), check.service_id),),
                "service": lambda check: (
                    (check.service_name.lower(),) if check.service_name else ()
                ),
                "state": lambda check: (check.status,),
            },
            has_history=True,
        )
        self.kv: Table[KVEntry] = Table(
            "kv",
            record=KVEntry,
            key_of=attrgetter("key"),
            indexes={"session": lambda entry: (entry.session,) if entry.session else ()},
            private={"session"},
            ordered=True,
            bulk=_value_units,
            size_of=size_of_key,
            size_of_all=size_of_keys,
            has_history=True,
        )
        self.sessions: Table[Session] = Table(
            "sessions",
            record=Session,
            key_of=lambda session: session.id,
            indexes={
                "node": lambda session: (session.node.lower(),),
                "check": _session_checks,
            },
        )
        self.intentions: Table[ServiceIntentions] = Table(
            "intentions",
            record=ServiceIntentions,
            key_of=lambda entry: destination_key(entry.name, entry.ns),
            indexes={"id": index_keys.intention_ids, "provider": index_keys.provider_names},
            private={"id", "provider"},
            bulk=lambda entries: 2 * sum(len(entry.sources) for entry in entries),
            has_history=True,
            has_journal=True,
        )
        self.queries: Table[PreparedQuery] = Table(
            "queries",
            record=PreparedQuery,
            key_of=lambda query: query.id,
            indexes={
                "name": lambda query: (query.name.lower(),) if query.name else (),
                "template": lambda query: ("",) if query.template.type else (),
                "session": lambda query: (query.session,) if query.session else (),
                "template-prefix": index_keys.template_prefix,
            },
            private={"session", "template-prefix"},
        )
        self.coordinates: Table[NodeCoordinate] = Table(
            "coordinates",
            record=NodeCoordinate,
            key_of=lambda row: (row.node.lower(), row.segment),
            indexes={"node": lambda row: (row.node.lower(),)},
        )
        self.autopilot: Table[AutopilotSettings] = Table(
            "autopilot",
            record=AutopilotSettings,
            key_of=lambda _: "settings",
        )
        self.config_entries: Table[AnyEntry] = Table(
            "config-entries",
            record=AnyEntry,  # type: ignore[arg-type]  # a union is as good to decode by
            key_of=lambda entry: (KIND_OF[type(entry)], entry.name.lower()),
            indexes={
                "kind": lambda entry: (KIND_OF[type(entry)],),
                "link": lambda entry: tuple(name.lower() for name in links(entry)),
                "provider": index_keys.provider_names,
                "tcp-parent": exclusive_parents,
                "external": index_keys.external,
            },
            private={"provider", "tcp-parent", "external"},
            rank=index_keys.route_rank,
            has_history=True,
            has_journal=True,
        )
        self.ca_roots: Table[CARoot] = Table("ca-roots", record=CARoot, key_of=lambda root: root.id)
        self.ca_signers: Table[CASigner] = Table(
            "ca-signers", record=CASigner, key_of=lambda signer: signer.root
        )
        self.ca_config: Table[CAConfiguration] = Table(
            "ca-config", record=CAConfiguration, key_of=lambda _: ONLY
        )
        self.ca_trust: Table[CATrust] = Table("ca-trust", record=CATrust, key_of=lambda _: ONLY)
        self.flows: Table[Flow] = Table(
            "flows",
            record=Flow,
            key_of=attrgetter("key"),
            indexes={"pair": lambda flow: (flow.pair,)},
            rank=attrgetter("last_seen"),
        )
        self.tokens: Table[ACLToken] = Table(
            "acl-tokens",
            record=ACLToken,
            key_of=attrgetter("accessor_id"),
            indexes={
                "secret": lambda token: (secret_digest(token.secret_id),),
                "policy": lambda token: tuple(link.id for link in token.policies),
                "role": lambda token: tuple(link.id for link in token.roles),
                "method": lambda token: (token.auth_method,) if token.auth_method else (),
                "expiring": lambda token: (ONLY,) if token.expires_at else (),
            },
            rank=lambda token: token.expires_at or None,
            has_journal=True,
        )
        self.policies: Table[ACLPolicy] = Table(
            "acl-policies",
            record=ACLPolicy,
            key_of=attrgetter("id"),
            indexes={"name": lambda policy: (policy.name.lower(),)},
            has_journal=True,
        )
        self.roles: Table[ACLRole] = Table(
            "acl-roles",
            record=ACLRole,
            key_of=attrgetter("id"),
            indexes={
                "name": lambda role: (role.name.lower(),),
                "policy": lambda role: tuple(link.id for link in role.policies),
            },
            has_journal=True,
        )
        self.auth_methods: Table[AuthMethod] = Table(
            "acl-auth-methods",
            record=AuthMethod,
            key_of=lambda method: method.name.lower(),
        )
        self.binding_rules: Table[BindingRule] = Table(
            "acl-binding-rules",
            record=BindingRule,
            key_of=attrgetter("id"),
            indexes={"method": lambda rule: (rule.auth_method.lower(),)},
        )
        self.bootstrap: Table[Bootstrap] = Table(
            "acl-bootstrap", record=Bootstrap, key_of=lambda _: ONLY
        )
        self.virtual_addresses: Table[VirtualAddress] = Table(
            "virtual-addresses",
            record=VirtualAddress,
            key_of=attrgetter("service"),
            indexes={"address": lambda row: (row.address, *row.manual)},
            private={"address"},
            has_history=True,
        )
        self.features: Table[Feature] = Table(
            "features", record=Feature, key_of=attrgetter("name"), since=6
        )
        self.primary_identity: Table[PrimaryIdentity] = Table(
            "primary-identity", record=PrimaryIdentity, key_of=lambda _: ONLY, since=8
        )
        self.cursors: Table[Cursor] = Table(
            "replication", record=Cursor, key_of=attrgetter("stream"), since=8
        )
        self.staged_parts: Table[StagedPart] = Table(
            "replication-parts",
            record=StagedPart,
            key_of=attrgetter("stream", "number"),
            bulk=lambda parts: units_of(sum(len(part.content) for part in parts)),
            size_of=lambda part: len(part.content),
            since=8,
        )
        self.ca_domains: Table[CADomains] = Table(
            "ca-domains", record=CADomains, key_of=lambda _: ONLY, since=8
        )
        self.seeds: Table[UsedSeeds] = Table(
            "seeds", record=UsedSeeds, key_of=lambda _: ONLY, since=10
        )
        self.token_versions: Table[TokenVersion] = Table(
            "token-versions", record=TokenVersion, key_of=attrgetter("accessor"), since=10
        )
        self.hosts: Table[Host] = Table(
            "hosts",
            record=Host,
            key_of=attrgetter("key"),
            indexes={
                "key-id": attrgetter("key_ids"),
                "token": attrgetter("accessors"),
                "invitation": lambda host: (host.invitation_id,) if host.invitation_id else (),
                "server": lambda host: (host.datacenter.lower(),) if host.server else (),
            },
            private={"key-id", "token", "invitation", "server"},
            has_journal=True,
            since=10,
        )
        self.host_statuses: Table[HostStatus] = Table(
            "host-statuses", record=HostStatus, key_of=lambda row: row.name.lower(), since=10
        )
        self.removed_keys: Table[RemovedKey] = Table(
            "removed-keys",
            record=RemovedKey,
            key_of=attrgetter("key_id"),
            rank=attrgetter("removed_at"),
            has_journal=True,
            since=10,
        )
        self.invitations: Table[Invitation] = Table(
            "invitations",
            record=Invitation,
            key_of=attrgetter("id"),
            rank=attrgetter("expires_at"),
            has_journal=True,
            since=10,
        )
        self.host_trust: Table[HostTrust] = Table(
            "host-trust",
            record=HostTrust,
            key_of=lambda trust: DORMANT if trust.is_dormant else ONLY,
            since=10,
        )
        self.host_secrets: Table[HostSecrets] = Table(
            "host-secrets", record=HostSecrets, key_of=lambda _: ONLY, since=10
        )
        self.promotion: Table[Promotion] = Table(
            "promotion", record=Promotion, key_of=lambda _: ONLY, since=10
        )
        self.migration: Table[Migration] = Table(
            "migration", record=Migration, key_of=lambda _: ONLY, since=10
        )
        self.node_owners: Table[NodeOwner] = Table(
            "node-owners", record=NodeOwner, key_of=attrgetter("node"), since=10
        )
        self.staged_sessions: Table[Session] = Table(
            "migration-sessions", record=Session, key_of=attrgetter("id"), since=10
        )
        # Apart from ``features``: an older server would restore such a row, and then ignore it.
        self.mesh_features: Table[Feature] = Table(
            "mesh-features", record=Feature, key_of=attrgetter("name"), since=11
        )
        self.host_baselines: Table[HostBaseline] = Table(
            "migration-baselines", record=HostBaseline, key_of=attrgetter("node"), since=11
        )
        self.cluster_format: Table[ClusterFormat] = Table(
            "cluster-format", record=ClusterFormat, key_of=lambda _: ONLY, since=11
        )
        self.maintenance: Table[Maintenance] = Table(
            "maintenance",
            record=Maintenance,
            key_of=attrgetter("target.key"),
            indexes={"neighbors": _neighbors},
            private={"neighbors"},
            rank=attrgetter("expires_at"),
            since=14,
        )
        self.lock_delays: dict[str, int] = {}
        """The end of each key's lock delay, in log time (nanoseconds)."""
        self.lock_delay_ends: list[tuple[int, str]] | None = None
        """A heap with at least each of them. ``None`` while a fork may share ``lock_delays``."""
        self.retention = Retention()
        self.partial_history = History(table for table in self.tables if table.has_history)
        """:attr:`history`, without the work that is left in ``backlog``."""
        self.backlog = Backlog()
        self.audit = AuditLog()
        self.remote_tokens: RemoteTokens | None = None
        """Only in a secondary datacenter. It is not replicated, so no command may read it."""
        self.leaderless_time = 0
        """This server's clock while it has no leader. It expires tokens; no command may read it."""
        self.resolved_tokens: TokenCache[str, Any] | None = None
        """By secret. Not replicated: the answer cache provides it."""
        self.resolve_timer: Stopwatch | None = None
        """Times the resolution of tokens on a server. It is not replicated either."""

    @property
    def tables(self) -> tuple[Table[Any], ...]:
        """Every table, in the order of its declaration above, which is that of a snapshot."""
        return tuple(each for each in vars(self).values() if isinstance(each, Table))

    @property
    def history(self) -> History:
        """The history, with every applied entry."""
        if self.backlog.work:
            self.backlog.finish()
        return self.partial_history

    # -- copy on write ----------------------------------------------------------------------------

    def fork(self) -> State:
        """A constant-time copy for another thread; end it with :meth:`release` or :meth:`adopt`.

        Until then the first write to a table, on either side, copies that table's containers. The
        history, the audit log and a staged restore are shared: only the side that applies commands
        may change them.
        """
        self.lock_delay_ends = None
        self.backlog.finish()
        fork = copy(self)
        fork.backlog = Backlog()
        for name, table in vars(self).items():
            if isinstance(table, Table):
                setattr(fork, name, table.fork())
        return fork

    def release(self) -> None:
        """Mark this fork as no longer used."""
        for table in self.tables:
            table.release()

    def adopt(self, fork: State) -> None:
        """Become ``fork``, to which a command was applied while this state did not change."""
        self.release()
        self.__dict__.update(fork.__dict__)

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> StateCopy:
        """Copy the state now, cheaply; the copy may be written by another thread later."""
        return StateCopy(self)

    @classmethod
    def restored(cls, chunks: Iterable[bytes]) -> State:
        """Load the state from a snapshot stream, split into any ``chunks``.

        Raises:
            ValueError: it is not a complete snapshot in a supported format.
        """
        return load(cls(), chunks)

    def stage(self, id_: str, *, parts: int = 0) -> Loader[State]:
        """Begin staging a restore, discarding any that is in progress."""
        self.staged = Staged(id_, Loader(State()), parts)
        return self.staged.loader

    def replace(self, other: State, *, index: int) -> None:
        """Replace this state with ``other``, as the log entry at ``index``.

        Records keep their indexes. The state's index continues from the higher of the two, by a
        larger ``offset``, so that it never decreases. The history becomes that of ``other``; the
        audit log and the retention stay, so that a restore cannot erase its own trace.
        """
        at = max(index, other.index + 1)
        offset = self.offset + at - index
        time = max(self.time, other.time)
        if self.retention.max_bytes and other.retention.max_bytes:
            other.history.extent.gaps += (Gap(other.index, other.time, at, time),)
            other.history.exclude(self.retention.exclude)
        else:
            other.history.clear(at, time)
        self.__dict__.update(other.__dict__, retention=self.retention, audit=self.audit)
        self.time = time
        self.index = self.restored_at = at
        self.offset = offset
        self.staged = None
        for table in self.tables:
            table.forget(at)


def mesh_names(row: ServiceInstance) -> Collection[str]:
    """The lower-cased names of the services for which this instance accepts mesh traffic."""
    service = row.service
    if service.kind == "connect-proxy":
        return (service.proxy.destination_service_name.lower(),)
    return (service.name.lower(),) if service.connect.native else ()


def _neighbors(record: Maintenance) -> Collection[tuple[str, str]]:
    """The lower-cased node and service of an instance in maintenance."""
    target = record.target
    return ((target.node.lower(), target.service_name.lower()),) if target.service_id else ()


def _session_checks(session: Session) -> Collection[tuple[str, str]]:
    """The checks that a session depends on, as primary keys of the checks table."""
    node = session.node.lower()
    return [(node, name) for name in session.check_ids]


class Transaction:
    """The changes of a batch of log entries. The current entry can be rolled back alone."""

    __slots__ = (
        "_lock_delays",
        "_topics",
        "_topics_before",
        "changes",
        "index",
        "origin",
        "state",
        "time",
    )

    def __init__(self, state: State) -> None:
        self.state = state
        self.index = state.index
        """The index of the current entry."""
        self.time = state.time
        """The time of the current entry, in nanoseconds since the Unix epoch."""
        self.origin = SERVER
        """Who asked for the current entry."""
        self.changes: list[Change] = []
        """The changes of the current entry. Each entry has a list of its own."""
        self._topics: list[Topic] = []
        self._topics_before = 0
        """How many topics belong to earlier entries."""
        self._lock_delays: dict[str, int | None] | None = None
        """The lock delays that the current entry has changed, as they were before."""

    def begin(self, index: int, time: int) -> None:
        """Start the entry at Raft index ``index``, keeping the changes of earlier entries."""
        state = self.state
        self.index = state.index = index + state.offset
        self.time = time
        if time > state.time:
            state.time = time
        self.changes = []
        self._topics_before = len(self._topics)
        self._lock_delays = None

    @property
    def has_changed(self) -> bool:
        """Whether the current entry has changed a record."""
        return bool(self.changes)

    def put[R](self, table: Table[R], record: R, *, anew: bool = False) -> R:
        """Store ``record`` with its indexes set; return the stored record.

        Identical content changes nothing, unless ``anew`` is set.
        """
        spend(2)
        key = table.key_of(record)
        old = table.rows.get(key)
        if old is None:
            new = table.stamped(record, self.index, self.index)
        else:
            created = table.created(old)
            if not anew and table.stamped(record, created, table.modified(old)) == old:
                return old
            new = table.stamped(record, created, self.index)
        self.replace(table, key, old, new)
        return new

    def replace[R](self, table: Table[R], key: Hashable, old: R | None, new: R) -> None:
        """Replace ``old`` under ``key`` with ``new``, whose indexes are already set."""
        tombstone = table.tombstone_of(key) if old is None else None  # a live key has none
        self.changes.append((table, key, old, tombstone, table.index))
        self._topics += table.replace(key, old, new, self.index)

    def replace_all[R](
        self, table: Table[R], keys: list[str], olds: list[R | None], news: list[R]
    ) -> None:
        """:meth:`replace` for distinct ``keys``; see :meth:`Table.replace_all`."""
        if keys:
            tombstones = table.tombstones_of(keys)
            self.changes += zip(repeat(table), keys, olds, tombstones, repeat(table.index))
            self._topics += table.replace_all(keys, olds, news, self.index)

    def delete[R](self, table: Table[R], key: Hashable) -> R | None:
        """Remove the record under ``key`` and return it; ``None`` when there was none."""
        old = table.rows.get(key)
        if old is not None:
            spend(2)
            self.changes.append((table, key, old, None, table.index))
            self._topics += table.delete(key, index=self.index)
        return old

    def delete_all(self, table: Table[Any], keys: Iterable[str]) -> None:
        """:meth:`delete` for existing ``keys`` of an ordered table, ascending."""
        for batch in list(batches(keys)):  # they may be read from the table
            spend(len(batch))
            before = table.index
            records, topics = table.delete_all(batch, index=self.index)
            self.changes += zip(repeat(table), batch, records, repeat(None), repeat(before))
            self._topics += topics

    def delay_lock(self, key: str, *, until: int) -> None:
        """Prevent locking ``key`` until the log time ``until`` (nanoseconds)."""
        state = self.state
        if state.lock_delay_ends is None:
            state.lock_delay_ends = [(end, name) for name, end in state.lock_delays.items()]
            heapify(state.lock_delay_ends)
            state.lock_delays = state.lock_delays.copy()
        delays, ends = state.lock_delays, state.lock_delay_ends
        if self._lock_delays is None:  # once: a session may have held many keys
            self._lock_delays = {}
            while ends and ends[0][0] <= self.time:
                spend(1)
                end, name = heappop(ends)
                if delays.get(name) == end:
                    self._lock_delays[name] = delays.pop(name)
        self._lock_delays.setdefault(key, delays.get(key))
        delays[key] = until
        heappush(ends, (until, key))

    def rollback(self) -> None:
        """Undo the changes of the current entry."""
        indexes: dict[Table[Any], int] = {}
        for change in metered(self.changes):
            indexes.setdefault(change[0], change[4])  # the earliest stays
        for table, key, old, tombstone, _ in popped(self.changes):
            table.revert(key, old, index=indexes[table], tombstone=tombstone)
        if self._lock_delays is not None:
            before = {**self.state.lock_delays, **self._lock_delays}
            self.state.lock_delays = {name: end for name, end in before.items() if end is not None}
            self.state.lock_delay_ends = None
        truncate(self._topics, self._topics_before)

    def touch(self, topic: Topic) -> None:
        """Invalidate the answers that depend on ``topic``, which belongs to no table."""
        self._topics.append(topic)

    def commit(self) -> list[Topic]:
        """Commit all entries; return the topics that they touched, in order and with repeats."""
        if not self.state.backlog.work:  # else they are yet to be recorded
            truncate(self.changes)
        return self._topics
