"""Read requests ("questions"): hashable values with an explicit RPC tag.

Equal questions have equal answers at the same state, so one evaluation serves every caller.
"""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec
from typing_extensions import override

from lictor.connect.discovery.chain import Overrides
from lictor.connect.intentions.match import DEFAULT_NS

from .acl_settings import ACLSettings
from .commands import Reading
from .replication import Stream

Mode: TypeAlias = Literal["default", "consistent", "stale"]
"""The consistency mode: the leader's state, the same with leadership verified, or any server's."""


Meta = tuple[tuple[str, str], ...]
"""Node metadata that must all match, as pairs."""


class Question(msgspec.Struct, frozen=True):
    """Base class of read requests. A subclass has an explicit tag, which never changes."""


class ReadKey(Question, frozen=True, tag="ReadKey"):
    """One key. Value: ``KVEntry`` or ``None``."""

    key: str


class ListKeys(Question, frozen=True, tag="ListKeys"):
    """Every key below a prefix, ascending. Value: a list of ``KVEntry``."""

    prefix: str
    after: str = ""
    """Only keys after this one. An older server ignores it and returns more."""
    limit: int = 0
    """The maximum after ACL and expression filtering; 0 for all. An older server ignores it."""


class NameKeys(Question, frozen=True, tag="NameKeys"):
    """Key names below a prefix, cut after the first separator. Value: a list of strings."""

    prefix: str
    separator: str = ""
    after: str = ""
    limit: int = 0
    """``after`` and ``limit`` are as in :class:`ListKeys`, applied to names."""


class SearchKeys(Question, frozen=True, tag="SearchKeys"):
    """Keys below a prefix whose rest or value contains ``text``, in any case.

    Value: a ``KeySearch``.
    """

    prefix: str
    text: str
    start: str = ""
    """The first key to look at: the ``next`` of the answer before."""


class NameServices(Question, frozen=True, tag="NameServices"):
    """Service names and the union of their tags. Value: a dict."""

    node_meta: Meta = ()


class ServiceInstances(Question, frozen=True, tag="ServiceInstances"):
    """A service's instances regardless of health. Value: a list of ``CatalogService``."""

    name: str
    tags: tuple[str, ...] = ()
    """Required tags, case-insensitive; the empty string is a tag too."""
    node_meta: Meta = ()
    connect: bool = False
    """Return the service's mesh-capable instances instead."""
    merged: bool = False
    """Merge central configuration into proxy registrations."""


class ServiceHealth(Question, frozen=True, tag="ServiceHealth"):
    """A service's instances with their checks. Value: a list of ``CheckServiceNode``."""

    name: str
    tags: tuple[str, ...] = ()
    node_meta: Meta = ()
    connect: bool = False
    ingress: bool = False
    """Return the service's ingress gateways instead."""
    passing: bool = False
    """Only instances whose every check passes."""
    merged: bool = False
    """Merge central configuration into proxy registrations."""


class ListNodes(Question, frozen=True, tag="ListNodes"):
    """All nodes. Value: a list of ``Node``."""

    node_meta: Meta = ()


class ReadVirtualAddress(Question, frozen=True, tag="ReadVirtualAddress"):
    """A service's virtual IP, by case-insensitive name. Value: a string, empty if it has none."""

    service: str


class ReadUsage(Question, frozen=True, tag="ReadUsage"):
    """Catalog usage counts. Value: ``Usage``."""


class ReadNode(Question, frozen=True, tag="ReadNode"):
    """One node by case-insensitive name. Value: ``Node`` or ``None``."""

    node: str


class NodeServices(Question, frozen=True, tag="NodeServices"):
    """A node, by name or UUID, with its instances. Value: ``NodeWithServices`` or ``None``."""

    node: str


class ListNodeServices(Question, frozen=True, tag="ListNodeServices"):
    """Like :class:`NodeServices`, with the instances as a list. Value: ``NodeServiceList``."""

    node: str
    merged: bool = False
    """Merge central configuration into proxy registrations."""


class NodeChecks(Question, frozen=True, tag="NodeChecks"):
    """All checks of a node. Value: a list of ``HealthCheck``."""

    node: str


class ServiceChecks(Question, frozen=True, tag="ServiceChecks"):
    """All checks of a service's instances. Value: a list of ``HealthCheck``."""

    name: str
    node_meta: Meta = ()


class ChecksInState(Question, frozen=True, tag="ChecksInState"):
    """All checks with a status; ``any`` for all. Value: a list of ``HealthCheck``."""

    state: str
    node_meta: Meta = ()


class ReadSession(Question, frozen=True, tag="ReadSession"):
    """One session. Value: a list of at most one ``Session``."""

    id: str


class NodeSessions(Question, frozen=True, tag="NodeSessions"):
    """A node's sessions by id. Value: a list of ``Session``."""

    node: str


class ListSessions(Question, frozen=True, tag="ListSessions"):
    """All sessions by id. Value: a list of ``Session``."""


class ListIntentions(Question, frozen=True, omit_defaults=True, tag="ListIntentions"):
    """All intentions. Value: a list of ``ServiceIntentions``, by destination."""

    only: tuple[str, str] | None = None
    """The name and namespace of the one destination that is needed. An older server lists all."""


class ReadIntention(Question, frozen=True, tag="ReadIntention"):
    """One intention by ID. Value: a list of at most one ``ServiceIntentions``, with only it."""

    id: str


class ListQueries(Question, frozen=True, tag="ListQueries"):
    """All prepared queries by id. Value: a list of ``PreparedQuery``."""


class ReadQuery(Question, frozen=True, tag="ReadQuery"):
    """One prepared query. Value: a list of at most one ``PreparedQuery``."""

    id: str


class ExplainQuery(Question, frozen=True, tag="ExplainQuery"):
    """A prepared query by ID or name, interpolated. Value: ``PreparedQuery`` or ``None``."""

    name: str


class ExecuteQuery(Question, frozen=True, tag="ExecuteQuery"):
    """Execute a prepared query by ID or name. Value: ``QueryMatch`` or ``None``."""

    name: str
    connect: bool = False
    """Select mesh-capable instances, overriding the query."""
    near: str = ""
    """Also return the distances from this node, if it is known."""


class FailOverQuery(Question, frozen=True, tag="FailOverQuery"):
    """What a prepared query finds in one of its failover datacenters, with its stored token.

    Value: a list of ``CheckServiceNode``.
    """

    name: str
    datacenter: str
    connect: bool = False


class FindInstances(Question, frozen=True, kw_only=True, tag="FindInstances"):
    """The local part of a prepared query that fails over from another datacenter.

    Value: a list of ``CheckServiceNode``. The fields are those of ``QueryService``.
    """

    service: str
    connect: bool = False
    only_passing: bool = False
    ignore_check_ids: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    node_meta: Meta = ()
    service_meta: Meta = ()
    filter: str = ""


class DumpNodes(Question, frozen=True, tag="DumpNodes"):
    """Every node with its services and checks. Value: a list of ``NodeDump``."""


class DumpNode(Question, frozen=True, tag="DumpNode"):
    """One node with its services and checks. Value: ``NodeDump`` or ``None``."""

    node: str


class DumpServices(Question, frozen=True, tag="DumpServices"):
    """Every instance with its checks. Value: a list of ``CheckServiceNode``, by node and id."""


class KindInstances(Question, frozen=True, tag="KindInstances"):
    """The instances of one kind, such as ``mesh-gateway``. Value: as :class:`DumpServices`."""

    kind: str


class DumpGateway(Question, frozen=True, tag="DumpGateway"):
    """The services linked to a gateway, each with its instances and their checks.

    Value: a list of ``LinkedInstances``, by service and port.
    """

    gateway: str


class GatewayIntentions(Question, frozen=True, tag="GatewayIntentions"):
    """The intentions that match a gateway's services. Value: a list of ``ServiceIntentions``."""

    gateway: str


class ReadTopology(Question, frozen=True, tag="ReadTopology"):
    """A service's upstreams and downstreams in its datacenter. Value: ``Topology``."""

    service: str
    datacenter: str
    default_allow: bool
    """The decision if no intention matches."""


class NameExported(Question, frozen=True, tag="NameExported"):
    """The services in ``exported-services``, ascending. Value: a list of strings."""

    peer: str = ""
    """Only those for this peer; empty for all."""


class ReadAutopilot(Question, frozen=True, tag="ReadAutopilot"):
    """The autopilot configuration. Value: ``AutopilotSettings``, or ``None`` if not yet set."""


class MatchIntentions(Question, frozen=True, tag="MatchIntentions"):
    """The intentions that match a destination. Value: a list of up to 3 ``ServiceIntentions``."""

    destination: str
    namespace: str = DEFAULT_NS


class ReadConfigEntry(Question, frozen=True, tag="ReadConfigEntry"):
    """One config entry. Value: an ``AnyConfigEntry`` or ``None``."""

    kind: str
    name: str
    for_older_agent: bool = False
    """Set by a server for a caller before RPC version 8; see ``older_gateways.py``."""
    as_stored: bool = False
    """Without a status, and with the field that is only stored. Older servers ignore it."""


class ListConfigEntries(Question, frozen=True, tag="ListConfigEntries"):
    """The config entries of a kind, or of all if it is empty. Value: a list, by name."""

    kind: str
    for_older_agent: bool = False
    """As in :class:`ReadConfigEntry`."""


class CompileChain(Question, frozen=True, tag="CompileChain"):
    """A service's discovery chain. Value: ``Chain``.

    Raises:
        Refused: on evaluation, if the config entries conflict.
    """

    service: str
    datacenter: str
    overrides: Overrides = Overrides()
    home: str = ""
    """The source datacenter of the traffic, if it is a different one."""


class ListGatewayServices(Question, frozen=True, tag="ListGatewayServices"):
    """The services linked to a gateway. Value: a list of ``GatewayService``."""

    gateway: str


class ReadCARoots(Question, frozen=True, tag="ReadCARoots"):
    """The CA root certificates. Value: ``CARoots``."""


class ReadCAConfiguration(Question, frozen=True, tag="ReadCAConfiguration"):
    """The CA configuration. Value: ``CAConfiguration`` or ``None``."""


class ReadOperations(Question, frozen=True, tag="ReadOperations"):
    """A read-only transaction. Value: ``Settled``."""

    operations: tuple[Reading, ...]


class FindClaims(Question, frozen=True, tag="FindClaims"):
    """Which inventories of ``lictor apply``, but ``own``, list the items. Value: ``ItemClaims``."""

    ids: tuple[str, ...]
    own: str = ""


class TryWrites(Question, frozen=True, tag="TryWrites"):
    """A dry run of writes. Value: ``DryRun``."""

    entries: str
    """A JSON list of ``EntryWrite`` commands, which are not hashable themselves."""
    keys: tuple[str, ...] = ()
    """Keys to write, of which only the permission is checked."""

    # an entry can have a private key
    @override
    def __repr__(self) -> str:
        return "TryWrites()"


class FindAddress(Question, frozen=True, tag="FindAddress"):
    """Reverse lookup of an IP address. Value: :class:`AddressOwner` or ``None``."""

    address: str


class AddressOwner(msgspec.Struct, frozen=True):
    """The node, or the service on a node, that has an address."""

    node: str
    service: str = ""
    """Empty if the address is the node's."""


class ListCoordinates(Question, frozen=True, tag="ListCoordinates"):
    """The network coordinates of all nodes. Value: a list of ``NodeCoordinate``."""

    segment: str = ""
    """Only this segment; empty for all."""


class ReadCoordinates(Question, frozen=True, tag="ReadCoordinates"):
    """A node's coordinate in each segment. Value: a list of ``NodeCoordinate``, maybe empty."""

    node: str
    segment: str = ""


class ListFlows(Question, frozen=True, tag="ListFlows"):
    """The observed mesh flows, sorted by their fields in order. Value: a list of ``Flow``."""

    source: str = ""
    """Only flows from this service; empty for all."""
    destination: str = ""


class ReadToken(Question, frozen=True, tag="ReadToken"):
    """One token by its accessor. Value: ``ACLToken`` or ``None``."""

    accessor: str


class ReadOwnToken(Question, frozen=True, tag="ReadOwnToken"):
    """One token by its secret. Value: ``ACLToken`` or ``None``."""

    secret: str

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return "ReadOwnToken(...)"


class ResolveToken(Question, frozen=True, tag="ResolveToken"):
    """A global token by its secret, for a secondary datacenter. Value: ``ResolvedToken``."""

    secret: str
    identity: str = ""
    index: int = 0
    """The secondary's cursor for policies and roles."""

    @override
    def __repr__(self) -> str:
        return "ResolveToken(...)"


class IsBootstrapOpen(Question, frozen=True, tag="IsBootstrapOpen"):
    """Whether the data allows an ACL bootstrap without a reset. Value: ``bool``."""


class ListTokens(Question, frozen=True, tag="ListTokens"):
    """All tokens by accessor, secrets included. Value: a list of ``ACLToken``.

    Filtered by the first of policy, role and auth method that is set.
    """

    policy: str = ""
    role: str = ""
    method: str = ""
    service: str = ""
    """Further restricts to tokens with this service's identity or templated policy."""


class ReadPolicy(Question, frozen=True, tag="ReadPolicy"):
    """One policy by its ID, else its name. Value: ``ACLPolicy`` or ``None``."""

    id: str = ""
    name: str = ""


class ListPolicies(Question, frozen=True, tag="ListPolicies"):
    """All policies by name. Value: a list of ``ACLPolicy``."""


class ReadRole(Question, frozen=True, tag="ReadRole"):
    """One role by its ID, else its name. Value: ``ACLRole`` or ``None``."""

    id: str = ""
    name: str = ""


class ListRoles(Question, frozen=True, tag="ListRoles"):
    """All roles by name, or those that are linked to a policy. Value: a list of ``ACLRole``."""

    policy: str = ""


class ReadAuthMethod(Question, frozen=True, tag="ReadAuthMethod"):
    """One auth method. Value: ``AuthMethod`` or ``None``."""

    name: str


class ListAuthMethods(Question, frozen=True, tag="ListAuthMethods"):
    """All auth methods by name. Value: a list of ``AuthMethod``."""


class ReadBindingRule(Question, frozen=True, tag="ReadBindingRule"):
    """One binding rule. Value: ``BindingRule`` or ``None``."""

    id: str


class ListBindingRules(Question, frozen=True, tag="ListBindingRules"):
    """All binding rules by ID, or those of an auth method. Value: a list of ``BindingRule``."""

    method: str = ""


class ReadRights(Question, frozen=True, tag="ReadRights"):
    """The caller's permissions. Value: ``Granted``."""

    accessor: str = ""
    """Resolve this token instead of the caller's; requires ``acl:read``."""


class ReadHistoryStatus(Question, frozen=True, tag="ReadHistoryStatus"):
    """How far back the history reaches. Value: ``HistoryStatus``."""


class ListRevisions(Question, frozen=True, tag="ListRevisions"):
    """The revisions of a key (kind ``kv``) or config entry. Value: a list, newest first."""

    kind: str
    name: str
    limit: int


class ListKeyEvents(Question, frozen=True, tag="ListKeyEvents"):
    """The changes below a prefix, or only the deletions of keys that do not exist now.

    Value: ``KeyEvents``. It begins after the change of ``after_key`` at ``after_index``, if given.
    """

    prefix: str
    only_deleted: bool
    limit: int
    after_index: int = 0
    after_key: str = ""


class ReadTimeline(Question, frozen=True, tag="ReadTimeline"):
    """The status changes of a service's checks. Value: a list of ``StatusChange``, newest first."""

    service: str
    limit: int


class PlanRollback(Question, frozen=True, tag="PlanRollback"):
    """How keys differ from their past, given as in :class:`At`. Value: ``RollbackPlan``."""

    key: str
    recurse: bool
    index: int
    time: int


class ReadChanges(Question, frozen=True, tag="ReadChanges"):
    """The changes below ``prefixes`` and of ``services``. Value: ``ChangePage``."""

    prefixes: tuple[str, ...]
    services: tuple[str, ...]
    after: int | None
    """An index; ``None`` for the current state as one event."""
    attempt: int = 0
    """Makes a repeated question a new one, so that ``through`` is not that of a cached answer."""


class ReadAudit(Question, frozen=True, tag="ReadAudit"):
    """Audit records after the number ``after``, or the newest. Value: ``AuditPage``."""

    after: int | None
    limit: int
    with_older: bool = False
    """Also the protected records before the consecutive ones. An older server has none."""


class SearchAudit(Question, frozen=True, tag="SearchAudit"):
    """The newest audit records that match, or the first after ``after``.

    Value: a list of ``AuditMatch``, oldest first. A field with its default matches every record.
    """

    limit: int
    object: str = ""
    accessor: str = ""
    """Also matches the token's description."""
    operation: str = ""
    outcome: str = ""
    since: int = 0
    until: int = 0
    """Nanoseconds since the Unix epoch; both are included."""
    after: int | None = None
    before: int | None = None
    """Numbers of records; both are excluded."""


class ListHosts(Question, frozen=True, tag="ListHosts"):
    """The hosts of all datacenters. Value: ``list[HostInfo]``."""

    datacenter: str
    """The one that is asked. It knows only the status of its own hosts."""


class ListInvitations(Question, frozen=True, tag="ListInvitations"):
    """The invitations. Value: ``list[InvitationInfo]``."""


class ReadAgentCA(Question, frozen=True, tag="ReadAgentCA"):
    """The agent CA. Value: ``AgentCA``, or ``None`` if the cluster does not manage its hosts."""


class ReadReplicated(Question, frozen=True, tag="ReadReplicated"):
    """The changes of a stream after a secondary's cursor; all its records if they are not known.

    Value: ``Batch``. It has no changes if the cursor is that of another primary.
    """

    stream: Stream
    format_version: int
    """That of the secondary's oldest server."""
    identity: str = ""
    restored_at: int = 0
    index: int = 0
    with_checksum: bool = False
    cursor_only: bool = False


class At(Question, frozen=True, tag="At"):
    """A question about the state at ``index``, or at ``time`` (nanoseconds) if that is not 0.

    Raises:
        Gone: on evaluation, if the history does not have it.
    """

    question: Question
    index: int
    time: int


class Near(Question, frozen=True, tag="Near"):
    """A question in :data:`NEAR`, with its answer sorted by round-trip time to ``node``.

    The sort is stable. Nothing is reordered if ``node`` has no coordinate.
    """

    question: Question
    node: str


class Filtered(Question, frozen=True, tag="Filtered"):
    """A question in :data:`FILTERS`, with its answer filtered by an expression.

    Raises:
        Refused: on evaluation, if the expression is malformed or does not fit the fields.
    """

    question: Question
    expression: str


class WithToken(Question, frozen=True, cache_hash=True, tag="Seen"):
    """A question with an ACL token: it is authorized and its answer is filtered.

    Raises:
        NoToken: on evaluation, if the token does not exist.
        PermissionDenied: on evaluation, if the token may not ask the question.
    """

    question: Question
    secret: str
    """Empty for the anonymous token."""
    manner: ACLSettings = ACLSettings()
    """The ACL settings of the answering server; remote callers omit them."""

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"Seen({self.question!r})"


_WRAPPERS = frozenset({WithToken, Filtered, Near, At})


def plain_question(question: Question) -> Question:
    """The inner question, without its token, time, filter and sort wrappers."""
    while type(question) in _WRAPPERS:  # a failing isinstance() is slow for structs
        question = question.question  # type: ignore[attr-defined]  # every wrapper has one
    return question


def without_token(question: Question) -> Question:
    """The question as any token asks it."""
    return question.question if isinstance(question, WithToken) else question


def length_of(part: object) -> int:
    """The total length of the strings in a question or part of one, which the caller controls."""
    total, parts = 0, [part]
    for each in parts:  # it grows meanwhile
        if type(each) is str:
            total += len(each)
        elif type(each) is tuple:
            parts += each
        elif type(each) is not bool and isinstance(each, msgspec.Struct):
            parts += msgspec.structs.astuple(each)
    return total
