"""Raft commands: every change to the replicated state, as a frozen message.

The log stores each command in an :class:`Entry`. Record indexes inside commands are zero; the FSM
sets them. Deleting a record that does not exist succeeds unless stated otherwise. A ``problem``
field carries the proposer's validation error, reported only if the command passes the FSM's checks.

New fields go last, with a default. Tags are never reused. A server that meets an unknown tag must
stop (``registry/fsm/apply.py``).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias, Union

import msgpack
import msgspec

from lictor.connect.discovery.config_entries import AnyEntry
from lictor.connect.intentions.flows import Flow
from lictor.connect.intentions.match import DEFAULT_NS

from .acl import ACLPolicy, ACLRole, ACLToken, AuthMethod, BindingRule, Link
from .audit import AuditEvent
from .history import Retention
from .hosts import Host, HostSecrets, HostStatus, HostTrust, Invitation, NewToken, RemovedKey
from .migration.cutover import Baseline, CutoverOptions
from .migration.record import ConsulAccess, Fingerprint, Phase, Side
from .prepared_query import PreparedQuery
from .promotion import Promotion
from .records import (
    AutopilotSettings,
    CAConfiguration,
    CADomains,
    CARoot,
    CASigner,
    HealthCheck,
    KVEntry,
    Node,
    NodeCoordinate,
    NodeService,
    ServiceIntentions,
    Session,
    SourceIntention,
)
from .replication import Changes, Cursor, StagedPart, Stream, TokenVersion


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """The requester of a change. Stored in the log, so never a secret."""

    accessor: str = ""
    """The token's accessor ID; empty for the anonymous token and for the server itself."""
    address: str = ""
    request_id: str = ""


SERVER: Origin = Origin()
"""The origin of changes that a server initiates."""


class Command(msgspec.Struct, frozen=True, omit_defaults=True):
    """Base class of commands."""


class RegisterEntity(Command, frozen=True, tag="register"):
    """Register a node in the catalog, optionally with one service instance and checks."""

    node: Node
    service: NodeService | None = None
    checks: tuple[HealthCheck, ...] = ()
    skip_node_update: bool = False
    """Do not update an existing node."""


class DeregisterEntity(Command, frozen=True, tag="deregister"):
    """Deregister a check, a service instance with its checks, or a whole node.

    ``service_id`` takes precedence over ``check_id``; with neither, the node is removed.
    """

    node: str
    service_id: str = ""
    check_id: str = ""


class SetKey(Command, frozen=True, tag="kv-set"):
    """Write a key unconditionally."""

    key: str
    value: bytes
    flags: int = 0


class CompareAndSetKey(Command, frozen=True, tag="kv-cas"):
    """Write a key if its modify index is ``index``; 0 means that it must not exist."""

    key: str
    value: bytes
    index: int
    flags: int = 0


class LockKey(Command, frozen=True, tag="kv-lock"):
    """Write a key and acquire its lock for ``session``."""

    key: str
    value: bytes
    session: str
    flags: int = 0


class UnlockKey(Command, frozen=True, tag="kv-unlock"):
    """Write a key and release the lock that ``session`` holds."""

    key: str
    value: bytes
    session: str
    flags: int = 0


class DeleteKey(Command, frozen=True, tag="kv-delete"):
    """Delete a key."""

    key: str


class CompareAndDeleteKey(Command, frozen=True, tag="kv-delete-cas"):
    """Delete a key if its modify index is ``index``."""

    key: str
    index: int


class DeleteTree(Command, frozen=True, tag="kv-delete-tree"):
    """Delete every key that begins with ``prefix``."""

    prefix: str


class DeleteKeys(Command, frozen=True, tag="kv-delete-keys"):
    """Delete the keys under ``prefix`` in the range [``first``, ``end``)."""

    prefix: str
    first: str
    end: str | None = None
    """``None`` for no upper bound."""
    crowded: tuple[str, ...] = ()
    """Prefixes of keys whose values the history would drop before the whole tree is deleted."""


class CreateSession(Command, frozen=True, tag="session-create"):
    """Create a session. The proposing server generates its ID."""

    session: Session


class DestroySession(Command, frozen=True, tag="session-destroy"):
    """Destroy a session, on request or when its TTL expires."""

    id: str


class SetIntention(Command, frozen=True, tag="intention-set"):
    """Write the intention for one source and destination."""

    destination: str
    source: SourceIntention
    only_new: bool = False
    """Refuse to replace an existing intention."""


class DeleteIntention(Command, frozen=True, tag="intention-delete"):
    """Delete the intention for one source and destination."""

    destination: str
    source: str


class Ends(msgspec.Struct, frozen=True, array_like=True):
    """The source and destination of an intention."""

    source: str
    destination: str
    source_ns: str = DEFAULT_NS
    destination_ns: str = DEFAULT_NS

    @property
    def folded(self) -> tuple[str, ...]:
        """The case-insensitive lookup key."""
        ends = (self.source_ns, self.source, self.destination_ns, self.destination)
        return tuple(text.lower() for text in ends)


class ReplaceIntention(Command, frozen=True, tag="intention-replace"):
    """Atomically write one intention and delete another; either is optional.

    Use the two commands above where they suffice: older servers know only those.
    """

    destination: str = ""
    destination_ns: str = DEFAULT_NS
    source: SourceIntention | None = None
    """The intention to write."""
    only_new: bool = False
    old: Ends | None = None
    """The intention to delete, by source and destination."""
    old_id: str = ""
    """The intention to delete, by ID."""


class SetQuery(Command, frozen=True, tag="query-set"):
    """Write a prepared query. The proposing server generates the ID of a new one."""

    query: PreparedQuery
    exists: bool = False
    """Update only: refuse if there is no query with this ID."""
    problem: str = ""


class DeleteQuery(Command, frozen=True, tag="query-delete"):
    """Delete a prepared query; refused if it does not exist."""

    id: str


class UpdateCoordinates(Command, frozen=True, tag="coordinates"):
    """Write network coordinates; those of unknown nodes are skipped."""

    updates: tuple[NodeCoordinate, ...]


class RecordFlows(Command, frozen=True, tag="flows"):
    """Add counts of mesh flows and prune the oldest rows."""

    flows: tuple[Flow, ...]
    kept: int
    """The maximum number of rows; the most recently seen stay."""
    oldest: int
    """Rows last seen before this are deleted. Seconds since the Unix epoch."""
    patterns: int
    """The maximum number of distinct paths between two services."""


class SetAutopilot(Command, frozen=True, tag="autopilot-set"):
    """Replace the autopilot configuration. Result: whether it was written."""

    settings: AutopilotSettings
    index: int | None = None
    """The expected modify index; 0 means that no configuration exists yet."""


class SetManualVirtualIPs(Command, frozen=True, tag="virtual-ips-set"):
    """Replace the manual virtual IPs of a service, by lower-cased name.

    Result: the services that lost one of them; ``None`` if it has no automatic virtual IP.
    """

    service: str
    addresses: tuple[str, ...]
    assigns: bool = False
    """Whether a reachable service that is not transparent gets an automatic virtual IP too."""


class EnableEntryVirtualIPs(Command, frozen=True, tag="virtual-ips-for-entries"):
    """From now on, also give virtual IPs to the services that only config entries define."""


class KeyOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="kv"):
    """A KV operation of a transaction. ``verb`` is Consul's name for it, and may be invalid."""

    verb: str
    key: str = ""
    value: bytes = b""
    flags: int = 0
    index: int = 0
    session: str = ""
    or_empty: bool = False
    """Makes ``get`` return an empty entry for a missing key. Not a verb: in old logs it fails."""


class NodeOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="node"):
    """A node operation of a transaction. CAS verbs compare the record's modify index."""

    verb: str
    node: Node


class ServiceOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="service"):
    """A service operation of a transaction. CAS verbs compare the record's modify index."""

    verb: str
    node: str
    service: NodeService
    problem: str = ""
    """The proposer's validation error; reported only if the operation would write."""


class CheckOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="check"):
    """A check operation of a transaction. CAS verbs compare the record's modify index."""

    verb: str
    check: HealthCheck


Operation: TypeAlias = KeyOperation | NodeOperation | ServiceOperation | CheckOperation


class ApplyOperations(Command, frozen=True, tag="txn"):
    """Apply all operations atomically. Result: ``responses.Settled``."""

    operations: tuple[Operation, ...]


class SetConfigEntry(Command, frozen=True, tag="entry-set"):
    """Write a config entry. Result: whether ``cas`` matched."""

    entry: AnyEntry
    cas: int | None = None
    """The expected modify index; 0: the entry must not exist; ``None``: unconditional."""
    unchanged_since: int = 0
    """In place of ``cas``, from a secondary: the entry must be as it was at this index."""
    restores: bool = False
    """Whether it is a past revision, whose inherited protocol or age as a route is to be kept."""
    as_written: bool = False
    """Whether it counts as a change if only the parts that mean nothing differ. It does not while
    a server lacks them, or the servers' modify indexes would differ."""


class DeleteConfigEntry(Command, frozen=True, tag="entry-delete"):
    """Delete a config entry of any kind. Result: whether ``cas`` matched."""

    kind: str
    name: str
    cas: int | None = None
    unchanged_since: int = 0


class SetServiceIntentions(Command, frozen=True, tag="intentions-set"):
    """Replace all intentions of one destination. Result: whether ``cas`` matched."""

    entry: ServiceIntentions
    cas: int | None = None
    unchanged_since: int = 0
    restores: bool = False
    """Whether it is a past revision, whose IDs and other legacy fields are to be kept."""
    as_written: bool = False
    """As in :class:`SetConfigEntry`."""


class TakeSerial(Command, frozen=True, tag="ca-serial"):
    """Allocate the CA's next serial number; the first call also sets the cluster ID.

    Result: (cluster ID, serial number, index).
    """

    cluster_id: str
    """The UUID that the cluster gets if it has none yet."""


class SetAuthority(Command, frozen=True, tag="ca-set"):
    """Atomically change the CA configuration and, optionally, rotate the root.

    Result: whether the configuration was still at ``expected``; otherwise nothing changes.
    """

    config: CAConfiguration
    expected: int
    """The expected modify index of the configuration; 0 if there is none."""
    root: CARoot | None = None
    """The new active root. The previous one becomes inactive and its key is erased."""
    signer: CASigner | None = None


class TrustRoots(Command, frozen=True, tag="ca-trust-roots"):
    """Add inactive roots, under which nothing is signed here. A known root stays as it is."""

    roots: tuple[CARoot, ...]


class InstallIntermediate(Command, frozen=True, tag="ca-intermediate"):
    """Take the trust domain of the primary's ``root``, and sign with an intermediate under it.

    Result: whether ``expected`` and ``replaces`` still held; otherwise nothing changes.
    """

    config: CAConfiguration
    expected: int
    """As in :class:`SetAuthority`."""
    replaces: str
    """The ID of the root that signs now; empty if none does."""
    root: CARoot
    signer: CASigner
    trusted: tuple[CARoot, ...] = ()
    """As in :class:`TrustRoots`."""


class SetTrustDomains(Command, frozen=True, tag="ca-domains"):
    """Record the phase of a change of the trust domain."""

    domains: CADomains


class PruneRoot(Command, frozen=True, tag="ca-forget"):
    """Remove a rotated-out root whose certificates have all expired."""

    id: str


class SetRetention(Command, frozen=True, tag="history-retention"):
    """Set the limits of the history and the audit log, which turns them on or off."""

    retention: Retention


class SetFairRetention(Command, frozen=True, tag="history-fair-retention"):
    """:class:`SetRetention` with ``fair``. An older server stops at it, instead of diverging."""

    retention: Retention


class RollBackKeys(Command, frozen=True, tag="kv-rollback"):
    """Give a key, or all below a prefix, the values that they had at the index ``to``.

    Result: false, with nothing changed, if one of them has changed after the index ``expected``.
    """

    key: str
    recurse: bool
    to: int
    expected: int


class PurgeHistory(Command, frozen=True, tag="kv-purge"):
    """Erase the past values of a key, or of all below a prefix. Result: their number."""

    key: str
    recurse: bool


class PurgeEntry(Command, frozen=True, tag="entry-purge"):
    """Erase the past revisions of a config entry in this datacenter. Result: their number."""

    kind: str
    name: str


class RecordAudit(Command, frozen=True, tag="audit"):
    """Add requests that have no command of their own to the audit log."""

    events: tuple[AuditEvent, ...]


class ReapTombstones(Command, frozen=True, tag="tombstones-reap"):
    """Drop what the named tables remember of single deletions up to the index ``through``."""

    tables: tuple[str, ...]
    through: int


class BeginRestore(Command, frozen=True, tag="restore-begin"):
    """Begin a snapshot restore. Each attempt has a new ``id``."""

    id: str
    snapshot_with_history: bool = False
    """Older servers cannot load such a snapshot, so it is refused while there is one."""
    snapshot_with_intermediate: bool = False
    """Likewise: they would take the key of a secondary's intermediate for that of the root."""


class StageRestore(Command, frozen=True, tag="restore-stage"):
    """Stage part number ``part``, counted from 0, of the snapshot being restored."""

    id: str
    part: int
    frames: bytes
    """Whole frames of ``registry/state/snapshots.py``."""


class CompleteRestore(Command, frozen=True, tag="restore-complete"):
    """Replace the state with the staged snapshot, which must have ``parts`` parts."""

    id: str
    parts: int
    recovers_hosts: bool = False
    """Whether rebuilt servers take the snapshot's hosts also after their adoption, and record
    which enrollments they have lost."""


class AbandonRestore(Command, frozen=True, tag="restore-abandon"):
    """Discard a staged restore; without an ``id``, whichever is in progress."""

    id: str = ""


class InitializeACL(Command, frozen=True, tag="acl-found"):
    """Create the global-management policy and the anonymous token if they are missing."""

    management: ACLToken | None = None
    """The configured initial management token; matched by its secret."""


class RecordSeeds(Command, frozen=True, tag="seeds-record"):
    """Record what the leader's configuration must not create again; see ``seeds.py``."""

    names: tuple[str, ...]


class BootstrapACL(Command, frozen=True, tag="acl-bootstrap"):
    """Create the bootstrap token, once. Result: its accessor ID."""

    token: ACLToken
    reset: int = 0
    """The reset index, which allows another bootstrap."""


class SetToken(Command, frozen=True, tag="acl-token-set"):
    """Write a token; links may be given by name. Result: the accessor ID."""

    token: ACLToken
    exists: bool = False
    """Update only; the secret and expiration time do not change."""
    ttl: int = 0
    """The TTL of a new token in nanoseconds; 0 to use its expiration time."""
    long_lived: bool = False
    """Whether it may live longer than 24 hours, which format versions 1 and 2 reject."""


class DeleteToken(Command, frozen=True, tag="acl-token-delete"):
    """Delete a token."""

    accessor: str


class ExpireTokens(Command, frozen=True, tag="acl-expire"):
    """Delete all expired tokens. Result: their number."""


class SetPolicy(Command, frozen=True, tag="acl-policy-set"):
    """Write a policy. Result: its ID."""

    policy: ACLPolicy
    exists: bool = False
    """Update only."""
    problem: str = ""
    allows_slash: bool = False
    """Whether its name may have a slash, which format versions 1 and 2 reject."""


class DeletePolicy(Command, frozen=True, tag="acl-policy-delete"):
    """Delete a policy."""

    id: str


class SetRole(Command, frozen=True, tag="acl-role-set"):
    """Write a role; policies may be given by name. Result: its ID."""

    role: ACLRole
    exists: bool = False


class DeleteRole(Command, frozen=True, tag="acl-role-delete"):
    """Delete a role."""

    id: str


class CopyPolicies(Command, frozen=True, tag="acl-policies-copy"):
    """Replicate policies from the primary datacenter: write some, delete others by ID."""

    written: tuple[ACLPolicy, ...] = ()
    gone: tuple[str, ...] = ()


class CopyRoles(Command, frozen=True, tag="acl-roles-copy"):
    """Replicate roles from the primary datacenter: write some, delete others by ID."""

    written: tuple[ACLRole, ...] = ()
    gone: tuple[str, ...] = ()


class CopyTokens(Command, frozen=True, tag="acl-tokens-copy"):
    """Replicate tokens from the primary datacenter: write some, delete others by accessor ID."""

    written: tuple[ACLToken, ...] = ()
    gone: tuple[str, ...] = ()


class SetAuthMethod(Command, frozen=True, tag="acl-method-set"):
    """Create or update an auth method. Result: its name."""

    method: AuthMethod
    problem: str = ""
    long_lived: bool = False
    """As in :class:`SetToken`, for its tokens."""


class DeleteAuthMethod(Command, frozen=True, tag="acl-method-delete"):
    """Delete an auth method with its binding rules and tokens."""

    name: str


class SetBindingRule(Command, frozen=True, tag="acl-binding-set"):
    """Write a binding rule. Result: its ID."""

    rule: BindingRule
    exists: bool = False
    problem: str = ""
    binds_policy: bool = False
    """Whether its bind type is ``policy``, which format versions 1 and 2 reject."""


class DeleteBindingRule(Command, frozen=True, tag="acl-binding-delete"):
    """Delete a binding rule."""

    id: str


class InitializeIdentity(Command, frozen=True, tag="primary-identity"):
    """Give the primary datacenter its identity, unless it has one. The first secondary sends it."""

    id: str


class SetTokenVersion(Command, frozen=True, tag="token-version"):
    """Record in a secondary datacenter that a token has changed in the primary."""

    version: TokenVersion


class StageChanges(Command, frozen=True, tag="replicate-stage"):
    """Stage a part of the content of an :class:`ApplyChanges`."""

    part: StagedPart


class ApplyChanges(Command, frozen=True, tag="replicate"):
    """Atomically write changes from the primary datacenter, and move the stream's cursor."""

    cursor: Cursor
    base: int
    """The index here that the changes were made for; refused if the records have changed since."""
    content: bytes
    """The encoded ``Changes``, or what follows their staged parts."""
    weight: int = 0
    """How many records it touches."""
    attempt: str = ""
    parts: int = 0


class SetPrimary(Command, frozen=True, tag="primary-set"):
    """Record the promotion of this datacenter or of another. False if a later one is known."""

    promotion: Promotion


class StopReplication(Command, frozen=True, tag="replicate-stop"):
    """Delete a stream's cursor, which makes its records this datacenter's own."""

    stream: Stream
    delete_records: bool = False


class ImportRecords(Command, frozen=True, tag="join-import"):
    """Write records of a datacenter that joins this primary. Result: the index."""

    base: int
    """The index at which the result was validated; refused if the records have changed since."""
    changes: Changes


class PrepareACLs(Command, frozen=True, tag="join-prepare-acls"):
    """Prepare a secondary's own ACLs for following the primary's. Result: the index."""

    base: int
    """As in :class:`ImportRecords`."""
    datacenter: str
    policies: dict[str, Link] = {}
    roles: dict[str, Link] = {}
    """By ID, the ID and name that each gets. Links and binding rules follow."""
    local_tokens: tuple[str, ...] = ()
    """The accessors of the global tokens that become local."""


class AdoptHosts(Command, frozen=True, tag="hosts-adopt"):
    """Admit hosts whose certificates were issued outside the cluster.

    A cluster without an agent CA takes this one. Result: the names that were not admitted, because
    the key was removed, or another host has the name or the key.
    """

    trust: HostTrust
    secrets: HostSecrets
    hosts: tuple[Host, ...] = ()
    removed: tuple[RemovedKey, ...] = ()


class SetHostTrust(Command, frozen=True, tag="host-trust-set"):
    """Replace the agent CA if its modify index is ``index``. Result: whether it was."""

    trust: HostTrust
    index: int
    secrets: HostSecrets | None = None
    """``None`` keeps them."""
    forget_removed_before: int = 0
    """Delete the keys that were removed before this time, since their root is retired."""


class SetInvitation(Command, frozen=True, tag="invitation-set"):
    """Store a new invitation."""

    invitation: Invitation


class DeleteInvitations(Command, frozen=True, tag="invitations-delete"):
    """Delete withdrawn or expired invitations. Result: whether any existed."""

    ids: tuple[str, ...]


class EnrollHost(Command, frozen=True, tag="host-enroll"):
    """Use an invitation, which decides the host's role. Result: whether the host is new."""

    datacenter: str
    name: str
    key_id: str
    secret_hash: str
    tokens: tuple[NewToken, ...] = ()
    server: bool = False
    """Whether the host asks to be a server."""
    name_in_use: bool = False
    """Whether its datacenter has a gossip member or a catalog node with this name."""
    addresses: tuple[str, ...] = ()
    """Of a server, so that the first ones of a datacenter find each other."""


class ReplaceHostKey(Command, frozen=True, tag="host-key-replace"):
    """Give a host a new key and new tokens. The old ones last until :class:`ConfirmHostKey`."""

    datacenter: str
    name: str
    key_id: str
    """The key that the host has proven; empty if its record has none."""
    new_key_id: str
    tokens: tuple[NewToken, ...] = ()
    """Each succeeds the host's token of its kind, unless that was deleted."""


class ConfirmHostKey(Command, frozen=True, tag="host-key-confirm"):
    """Drop a host's former key and tokens, if ``key_id`` is its new key."""

    datacenter: str
    name: str
    key_id: str


class SetHostStatuses(Command, frozen=True, tag="host-statuses-set"):
    """Store what hosts of this datacenter have confirmed."""

    datacenter: str
    statuses: tuple[HostStatus, ...]


class RecordAbsences(Command, frozen=True, tag="host-absences"):
    """Store how long hosts of this datacenter have been absent."""

    datacenter: str
    seconds: dict[str, int]
    """By name; 0 for a host that is back."""


class RemoveHost(Command, frozen=True, tag="host-remove"):
    """Delete a host with its tokens. Result: whether it existed."""

    datacenter: str
    name: str
    key_id: str = ""
    """If given, a host with another key stays."""


class SetMigrationPhase(Command, frozen=True, tag="migration-phase"):
    """Move the migration ``id`` to its next phase. Result: whether it was in another."""

    id: str
    phase: Phase


class ApplyConsulChanges(Command, frozen=True, tag="migration-replicate"):
    """Atomically write what the migration ``id`` has read from Consul."""

    id: str
    content: bytes
    """The encoded ``ConsulChanges``, or what follows their staged parts."""
    weight: int = 0
    """How many records it touches."""
    attempt: str = ""
    parts: int = 0


class SetMigrationAccess(Command, frozen=True, tag="migration-access"):
    """Replace how the migration ``id`` reaches Consul. Empty access ends a finished one."""

    id: str
    consul: ConsulAccess
    fingerprint: Fingerprint | None = None
    """If given, the migration follows this Consul from now on, and a halt ends."""
    accepted_losses: tuple[str, ...] = ()
    """The digests of further losses that the operator accepts."""
    max_stale: float = 0.0
    """The new ``Migration.max_stale``; 0 keeps it."""


class SetMigrationStale(Command, frozen=True, tag="migration-stale"):
    """Set ``Migration.stale_since``, and close or open the migration as its bound demands."""

    id: str
    since: int


class HaltMigration(Command, frozen=True, tag="migration-halt"):
    """Stop copying from Consul. Result: false if the operator has accepted another meanwhile."""

    id: str
    reason: str
    accepted: int


class MirrorNode(Command, frozen=True, tag="migration-node"):
    """Change the copy of one of Consul's nodes, for the migration ``id``."""

    id: str
    node: Node
    services: tuple[NodeService, ...] = ()
    checks: tuple[HealthCheck, ...] = ()
    removed_services: tuple[str, ...] = ()
    removed_checks: tuple[str, ...] = ()


class SetNodeOwner(Command, frozen=True, tag="migration-node-owner"):
    """Record which side of the migration ``id`` owns ``node``, a name in lower case."""

    id: str
    node: str
    side: Side | None
    """``None`` if the node is not mirrored any more."""
    removes_copy: bool = False
    """Whether the node is first removed, if it is a copy of Consul's."""


class ReleaseNodes(Command, frozen=True, tag="migration-release-nodes"):
    """Stop mirroring ``nodes``, names in lower case, at the end of the migration ``id``."""

    id: str
    nodes: tuple[str, ...]


class BeginCutover(Command, frozen=True, tag="cutover-begin"):
    """Ask the leader to finish the migration ``id``. Result: whether the attempt is new."""

    id: str
    options: CutoverOptions


class FailCutover(Command, frozen=True, tag="cutover-fail"):
    """Give up the attempt to finish the migration ``id``."""

    id: str
    reason: str


class StageCutover(Command, frozen=True, tag="cutover-stage"):
    """Change the copy of Consul's keys and sessions. The records keep their indexes."""

    id: str
    keys: tuple[KVEntry, ...] = ()
    deleted_keys: tuple[str, ...] = ()
    sessions: tuple[Session, ...] = ()
    deleted_sessions: tuple[str, ...] = ()


class CompleteCutover(Command, frozen=True, tag="cutover-complete"):
    """Make Lictor the owner of all that Consul has owned in the migration ``id``."""

    id: str
    baseline: Baseline
    keys: int
    sessions: int
    copied_at: int
    """The numbers of records in the copy that was verified, and the index of its last change."""
    delayed: tuple[str, ...] = ()
    """The keys whose lock delay is running in Consul."""


class UpdateCutover(Command, frozen=True, tag="cutover-update"):
    """Record what has happened in Consul since the migration ``id`` was finished."""

    id: str
    ended_delays: tuple[str, ...] = ()
    findings: tuple[str, ...] = ()
    is_last: bool = False
    """Whether Consul is no longer watched, so that only the findings are kept."""
    found_delays: tuple[str, ...] = ()
    """Further keys whose lock delay is running in Consul."""


if TYPE_CHECKING:
    AnyCommand: TypeAlias = Command
else:  # a decoder needs the union
    AnyCommand = Union[tuple(Command.__subclasses__())]  # noqa: UP007 - not a literal union


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """One log entry: a command, the time the leader accepted it, and its origin."""

    time: int
    """Nanoseconds since the Unix epoch by the leader's clock. The FSM's only source of time."""
    origin: Origin
    command: AnyCommand


MAX_LEVELS: Final = 512
"""Of nesting in an entry. Each server must decode it, and Python's own limit differs: under 1,000
levels in 3.11, and whatever fits the thread's stack in 3.14.
"""
_WRAPPING: Final = b"\x91" * (1024 - MAX_LEVELS)  # one-element arrays; msgpack reads 1,024 levels

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Entry] = msgspec.msgpack.Decoder(Entry)


def encode(entry: Entry) -> bytes:
    """Encode ``entry`` for the Raft log.

    An undecodable entry in the log would stop every server permanently, so commands that contain
    records are decoded once before they are proposed.

    Raises:
        msgspec.ValidationError: a record is invalid; nothing was proposed.
        RecursionError: a record is nested too deeply; nothing was proposed.
    """
    data = _encoder.encode(entry)
    if type(entry.command) not in _PLAIN and not _is_of_keys(entry.command):
        _check_nesting(data)
        _decoder.decode(data)
    return data


def _check_nesting(data: bytes) -> None:
    if len(data) > MAX_LEVELS:  # a level takes a byte at least
        unpacker = msgpack.Unpacker(max_buffer_size=len(_WRAPPING) + len(data))
        unpacker.feed(_WRAPPING + data)
        try:
            unpacker.skip()
        except msgpack.StackError:
            raise RecursionError(f"a command is nested more than {MAX_LEVELS} levels") from None


def _is_of_keys(command: AnyCommand) -> bool:
    """Whether ``command`` is a transaction with only KV operations."""
    return type(command) is ApplyOperations and set(map(type, command.operations)) <= {KeyOperation}


_PLAIN: Final = frozenset(
    {
        SetKey,
        CompareAndSetKey,
        LockKey,
        UnlockKey,
        DeleteKey,
        CompareAndDeleteKey,
        DeleteTree,
        StageRestore,
    }
)
"""Commands with only scalar fields, which need no trial decode."""


def decode(data: bytes) -> Entry:
    """Decode a log entry.

    Raises:
        msgspec.DecodeError: the bytes are malformed, or hold a command of a newer server.
    """
    return _decoder.decode(data)


class GetNode(msgspec.Struct, frozen=True, tag="get-node"):
    """Read a node, by ID if one is given."""

    id: str
    name: str


class GetService(msgspec.Struct, frozen=True, tag="get-service"):
    """Read a service instance."""

    node: str
    id: str


class GetCheck(msgspec.Struct, frozen=True, tag="get-check"):
    """Read a check."""

    node: str
    id: str


Reading: TypeAlias = KeyOperation | GetNode | GetService | GetCheck
