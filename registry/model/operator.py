"""Operator requests and their results.

A request states what its sender must know. Its handler declares the rest, with ``@operation``
(``registry/server/operations/declarations.py``).

Source: ``/v1/operator`` as observed on Consul 1.8.7; autopilot state as documented for 1.9.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final, Literal, TypeAlias, get_args

import msgspec
from typing_extensions import override

from lictor.connect.traffic.breakdown import BreakdownRow, Dimension
from lictor.connect.traffic.tap import TapAssignment, TapReport
from lictor.connect.traffic.telemetry import Edge, ProxyReport, ProxyStatus

from .acl import ACLToken
from .agent_health import AgentHealth
from .commands import SERVER, Origin
from .federation import FederationStatus, StreamState
from .host_api import InvitationRequest, NewInvitation
from .hosts import RotatedSecret
from .join import JoinChoices, JoinPlan, Site
from .mesh_rotation import MeshRotation
from .migration.api import MigrationPlan, MigrationStatus
from .migration.cutover import CutoverOptions
from .migration.forwarding import ForwardedRequest, ForwardedResponse
from .migration.record import ConsulAccess
from .promotion import PromotionResult, Standing
from .quota import QuotaStatus
from .records import CARoot, Record
from .rotation import RotationProgress, WaitingFor
from .tap import TapPage, TapSpec

# -- results ---------------------------------------------------------------------------------------


class Peer(Record, frozen=True, kw_only=True):
    """A member of Raft's configuration."""

    id: str
    """The server's node ID."""
    node: str
    """Its node name."""
    address: str
    """The ``host:port`` at which the other servers reach it."""
    leader: bool
    """Whether it is the leader."""
    protocol_version: str
    """The Raft protocol version that is reported to Consul's clients."""
    voter: bool
    """Whether it counts towards the quorum."""


class Peers(Record, frozen=True, kw_only=True):
    """Raft's configuration. ``index`` is always 0, as in Consul."""

    servers: tuple[Peer, ...]
    """The servers that replicate the log."""
    index: int
    """Unused."""


class ServerHealth(Record, frozen=True, kw_only=True):
    """One server's health.

    Fields as in :class:`Peer`.
    """

    id: str
    name: str
    """Its node name."""
    address: str
    serf_status: str
    """Its status in gossip, such as ``alive``, ``failed`` or ``left``."""
    version: str
    """The Consul version that it reports."""
    leader: bool
    last_contact: str
    """The time since it heard from the leader, such as ``12ms``."""
    last_term: int
    """The Raft term of its last log entry."""
    last_index: int
    """The index of its last log entry."""
    healthy: bool
    """Whether it is alive and within the limits of the autopilot configuration."""
    voter: bool
    stable_since: str
    """When ``Healthy`` last changed, in RFC 3339."""


class HealthReport(Record, frozen=True, kw_only=True):
    """Every server's health."""

    healthy: bool
    """Whether every server is healthy."""
    failure_tolerance: int
    """How many more voters can fail without a loss of the quorum."""
    servers: tuple[ServerHealth, ...] | None
    """Each server. ``null`` until a new leader's first health check; the cluster is unhealthy until
    then.
    """


class ServerState(Record, frozen=True, kw_only=True):
    """One server in :class:`StateReport`.

    Fields as in :class:`ServerHealth`.
    """

    id: str
    name: str
    address: str
    node_status: str
    """Its status in gossip, such as ``alive``, ``failed`` or ``left``."""
    version: str
    last_contact: str
    last_term: int
    last_index: int
    healthy: bool
    stable_since: str
    status: str
    """``leader``, ``voter`` or ``non-voter``."""
    meta: dict[str, str] | None
    """The metadata of its node."""
    node_type: str
    """``voter`` or ``read-replica``."""


class StateReport(Record, frozen=True, kw_only=True):
    """Autopilot's state since Consul 1.9.

    Fields as in :class:`HealthReport`.
    """

    healthy: bool
    failure_tolerance: int
    optimistic_failure_tolerance: int
    """The same as ``FailureTolerance``."""
    servers: dict[str, ServerState]
    """Each server, by ID."""
    leader: str
    """The ID of the leader."""
    voters: tuple[str, ...]
    """The IDs of the servers that vote."""
    read_replicas: tuple[str, ...] = ()
    """The IDs of the servers that are configured never to vote."""


class KeyringResponse(Record, frozen=True, kw_only=True):
    """The keyring of one gossip pool (``/v1/operator/keyring``). Numbers count members."""

    wan: bool = msgspec.field(name="WAN")
    """Whether it is the pool of all datacenters' servers, and not of one datacenter's agents."""
    datacenter: str
    """The datacenter that reported the pool."""
    segment: str
    """Unused."""
    keys: dict[str, int]
    """For each key, how many members have it."""
    primary_keys: dict[str, int]
    """For each key, how many members encrypt with it."""
    num_nodes: int
    """How many members were asked."""
    messages: dict[str, str] = msgspec.field(default_factory=dict)
    """By name, the members that have failed. They are not counted, and get no change."""


class Keyrings(Record, frozen=True, kw_only=True):
    """The result of a keyring operation."""

    rings: tuple[KeyringResponse, ...] = ()
    failures: tuple[str, ...] = ()
    """The members that failed or did not answer, with the reason."""


class Replication(Record, frozen=True, kw_only=True):
    """The status of ACL replication from another datacenter."""

    source: str = ""
    """The source datacenter; empty if replication is off."""
    is_running: bool = False
    indexes: dict[str, int] = msgspec.field(default_factory=dict)
    """The source's index up to which each kind of record is replicated."""
    last_success: int = 0
    """Seconds since the Unix epoch; 0: never."""
    last_error: int = 0
    """Seconds since the Unix epoch; 0: never."""
    last_error_message: str = ""
    primary_datacenter: str = ""
    """Set in a secondary, also without ACLs."""
    without_tokens: bool = False
    state: StreamState = "starting"
    """That of the ACL stream that ``last_error`` is from."""
    last_error_code: str = ""
    """The error code of ``last_error_message``; empty from a release up to 0.2.0."""


class SignedIntermediate(Record, frozen=True, kw_only=True):
    """An intermediate CA certificate, as PEM, and the root that signed it."""

    certificate: str
    root: CARoot


IN_USE: Final = " (as loaded)"
"""Follows the path of a certificate that is still in use, although its file has changed."""


class SelfCheck(Record, frozen=True, kw_only=True):
    """What an agent knows about its own exposure, for ``lictor doctor``."""

    open_server_port: str = ""
    """Why other hosts reach the server port unauthenticated; empty if they do not."""
    open_api: str = ""
    """An address at which other hosts can write without a token; empty if there is none."""
    anonymous_scripts: bool = False
    """Whether a script check can be registered without a token."""
    connect_enabled: bool = False
    certificates: dict[str, int] = msgspec.field(default_factory=dict)
    """By file, when its certificate or CA expires, as a Unix time; 0 if it is unreadable."""
    foreign_agents: dict[str, str] = msgspec.field(default_factory=dict)
    """By name and address, why it has recently refused an agent of another cluster."""
    diverged: tuple[str, ...] = ()
    """The directories in which it has set aside a log that conflicted with the leader's."""
    certificate_starts: dict[str, int] = msgspec.field(default_factory=dict)
    """By file, when its TLS certificate begins."""
    reset_file: str = ""
    """The path of a server's file that allows another ACL bootstrap; empty if it has none."""
    issued_certificates: tuple[str, ...] = ()
    """Those of ``certificates`` that the cluster has issued, and so renews."""
    primary: str = ""
    """The datacenter that a server takes for the primary; empty from an older release."""


class ServerReport(Record, frozen=True, kw_only=True):
    """One Raft member as the leader sees it now."""

    name: str
    address: str
    voter: bool
    serf_status: str
    reachable: bool
    healthy: bool
    reason: str = ""
    """Why it is unhealthy."""
    entries_behind: int = 0
    storage_fault: str = ""
    format_version: int = 0
    self_check: SelfCheck | None = None
    """``None`` if it did not answer, or is too old to."""

    @property
    def is_lagging(self) -> bool:
        """Whether it is unhealthy only because it does not keep up."""
        return not self.healthy and not self.storage_fault and self.serf_status == "alive"


class AgentReport(Record, frozen=True, kw_only=True):
    """What the leader knows about one agent's health."""

    node: str
    state: Literal["reported", "denied", "silent", "pending", "older", "unreachable"]
    """A client agent is ``pending`` until its report is overdue, and then ``silent``."""
    self_check: SelfCheck | None = None
    """Only of a client agent; a server's is in its :class:`ServerReport`."""
    health: AgentHealth | None = None


class Agents(msgspec.Struct, frozen=True):
    """The servers, then the client agents."""

    agents: tuple[AgentReport, ...]


class CallerCost(Record, frozen=True, kw_only=True):
    """What one caller has cost one agent on one route. It has an accessor ID or an address."""

    accessor_id: str
    """The accessor ID of the caller's token."""
    address: str
    """The caller's address, if it has no token."""
    route: str
    """An HTTP method and path, or ``RPC`` and the name of a call."""
    cost_seconds: float
    """An estimate of the time that the agent worked for it."""
    requests: int
    """How many requests it sent."""
    body_bytes: int
    """The bytes of its large writes."""
    queued: int
    """How often its work had to wait."""
    rejected: int
    """How many of its requests were turned away."""


class AgentCallers(Record, frozen=True, kw_only=True):
    """The costliest callers of one agent during the last ``seconds``, costliest first."""

    node: str
    """The agent that reports."""
    seconds: float
    """The period that the report covers."""
    callers: tuple[CallerCost, ...]
    """One row for each caller and route, costliest first."""
    error: str
    """Why that server gave no report; empty if it did."""


class Proxies(msgspec.Struct, frozen=True):
    """The running proxies, by node and ID."""

    index: int
    proxies: tuple[ProxyStatus, ...]


class Traffic(msgspec.Struct, frozen=True):
    """The edges that had traffic within the last ``window`` seconds."""

    index: int
    window: float
    truncated: bool
    """Whether edges are missing, because there are more than the leader keeps."""
    edges: tuple[Edge, ...]
    hidden: str = ""
    """``some`` or ``all``, if there are services that the token may not read."""


class TrafficRows(msgspec.Struct, frozen=True):
    """The subsets or routes that had traffic within the last ``window`` seconds."""

    epoch: str
    window: float
    rows: tuple[BreakdownRow, ...]
    truncated: tuple[str, ...]
    """The services whose rows have lost counts."""
    uncounted: tuple[tuple[str, str], ...]
    """Source and destination of the traffic that no proxy counts by subset and route."""
    hidden: str = ""
    """As in :class:`Traffic`."""


# -- requests --------------------------------------------------------------------------------------


class OperatorRequest(msgspec.Struct, frozen=True):
    """An operator's request. A subclass has an explicit tag, which never changes."""

    result: ClassVar[Any]
    """The type of its result."""
    since_rpc: ClassVar[int]
    """The RPC protocol version that added it."""


class ListPeers(OperatorRequest, frozen=True, tag="ListPeers"):
    """Read the Raft configuration."""

    result = Peers
    since_rpc = 1

    stale: bool = False
    """Answer from this server's state, without asking the leader."""


class ReadHealth(OperatorRequest, frozen=True, tag="ReadHealth"):
    """Read autopilot's server health."""

    result = HealthReport
    since_rpc = 1


class ReadState(OperatorRequest, frozen=True, tag="ReadState"):
    """Read autopilot's state, in the format of Consul 1.9."""

    result = StateReport
    since_rpc = 1


class RemovePeer(OperatorRequest, frozen=True, tag="RemovePeer"):
    """Remove a Raft peer by node ID or address."""

    result = bool
    since_rpc = 1

    id: str | None = None
    address: str | None = None


class HostRemoval(Record, frozen=True, kw_only=True):
    """A host that is no longer admitted."""

    name: str
    """The host's name."""
    datacenter: str
    """Its datacenter."""
    server: bool
    """Whether it was a server."""
    removed: bool
    """``false`` if it had been removed before this request."""
    known_secrets: tuple[str, ...]
    """The shared secrets that it had, as ``lictor operator rotate`` names them, in the order in
    which to rotate them."""
    invitations: tuple[str, ...]
    """The IDs of the open invitations to withdraw before that: its group's, with which it could
    enroll again, or all of them for a server, which has the CA key that they trust."""


class ExpelHost(OperatorRequest, frozen=True, tag="ExpelHost"):
    """Remove a host of any datacenter, by default this one, unless that costs the quorum."""

    result = HostRemoval
    since_rpc = 12

    name: str
    origin: Origin
    datacenter: str = ""
    force: bool = False
    """Also if its datacenter does not answer."""


class ExpelVoter(OperatorRequest, frozen=True, tag="ExpelVoter"):
    """The step of :class:`ExpelHost` that takes a server out of this datacenter's Raft."""

    result = bool
    since_rpc = 12

    name: str


class TransferLeader(OperatorRequest, frozen=True, tag="TransferLeader"):
    """Transfer leadership to this node ID, or to the most up-to-date server.

    Refused if no server takes over within an election timeout.
    """

    result = bool
    since_rpc = 1

    id: str = ""


class ListKeyrings(OperatorRequest, frozen=True, tag="ListRings"):
    """List the datacenter's gossip keys. Any server answers."""

    result = Keyrings
    since_rpc = 2

    relay_factor: int = 0


class ChangeKeyrings(OperatorRequest, frozen=True, tag="ChangeRings"):
    """``install``, ``use`` or ``remove`` a gossip key (base64) on all members.

    Any server handles it. Result: :class:`Keyrings`, without keyrings.
    """

    result = Keyrings
    since_rpc = 2

    operation: str
    key: str
    relay_factor: int = 0


class BootstrapToken(OperatorRequest, frozen=True, tag="MakeFirstToken"):
    """Bootstrap ACLs: once, or again with a reset file on the leader."""

    result = ACLToken
    since_rpc = 1

    origin: Origin
    secret: str = ""
    """Empty to generate one."""


class LogIn(OperatorRequest, frozen=True, tag="LogIn"):
    """Log in with an auth method. Result: the new ``ACLToken``."""

    result = ACLToken
    since_rpc = 1

    method: str
    proof: str
    meta: dict[str, str]
    origin: Origin

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"LogIn(method={self.method!r})"


class LogOut(OperatorRequest, frozen=True, tag="LogOut"):
    """Delete the token with this secret, if a login created it."""

    result = bool
    since_rpc = 1

    secret: str
    origin: Origin

    @override
    def __repr__(self) -> str:
        return "LogOut(...)"


class ReadReplication(OperatorRequest, frozen=True, tag="ReadReplication"):
    """Read the ACL replication status."""

    result = Replication
    since_rpc = 2


class SignIntermediate(OperatorRequest, frozen=True, tag="SignIntermediate"):
    """Have the CA sign a secondary's intermediate."""

    result = SignedIntermediate
    since_rpc = 10

    request: str
    """The CSR, as PEM."""
    datacenter: str
    """The caller's, for the log."""
    ttl: float = 0.0
    """Seconds. The CA's own ``IntermediateCertTTL`` is the default and the limit."""


class ReadMeshRotation(OperatorRequest, frozen=True, tag="ReadMeshRotation"):
    """Read how far the mesh has moved to its active root."""

    result = MeshRotation
    since_rpc = 12

    root: str = ""
    """Set if the primary asks about one datacenter: its active root."""
    replaced: tuple[str, ...] = ()


class RotateMeshRoot(OperatorRequest, frozen=True, tag="RotateMeshRoot"):
    """Replace the active root; if ``root`` is given, only if it has that ID."""

    result = MeshRotation
    since_rpc = 12

    root: str
    origin: Origin
    closes_connections: bool = False


class RetireMeshRoots(OperatorRequest, frozen=True, tag="RetireMeshRoots"):
    """Stop trusting the roots that the active one has replaced."""

    result = MeshRotation
    since_rpc = 12

    force: bool
    origin: Origin


class ReadFederation(OperatorRequest, frozen=True, tag="ReadFederation"):
    """Read the status of replication from the primary."""

    result = FederationStatus
    since_rpc = 10


class ReadStanding(OperatorRequest, frozen=True, tag="ReadStanding"):
    """Read which primary this datacenter follows, and how far."""

    result = Standing
    since_rpc = 12

    stale: bool = False
    """Answer from this server's state, without asking the leader or the primary."""


class Promote(OperatorRequest, frozen=True, tag="Promote"):
    """Make this datacenter the primary."""

    result = PromotionResult
    since_rpc = 12

    force: bool
    origin: Origin


class DescribeSite(OperatorRequest, frozen=True, tag="DescribeSite"):
    """Describe this datacenter to one that joins."""

    result = Site
    since_rpc = 10


class PlanJoin(OperatorRequest, frozen=True, tag="PlanJoin"):
    """Compare this secondary datacenter with the primary."""

    result = JoinPlan
    since_rpc = 10

    primary_token: str
    choices: JoinChoices

    @override
    def __repr__(self) -> str:
        return "PlanJoin(...)"


class JoinPrimary(OperatorRequest, frozen=True, tag="JoinPrimary"):
    """Carry out the plan that has ``digest``. Result: that ``JoinPlan``."""

    result = JoinPlan
    since_rpc = 10

    primary_token: str
    choices: JoinChoices
    digest: str
    accepts_changes: bool
    origin: Origin

    @override
    def __repr__(self) -> str:
        return f"JoinPrimary(digest={self.digest!r})"


class ReadServers(OperatorRequest, frozen=True, tag="ReadServers"):
    """Read every server's health and self-check."""

    result = list[ServerReport]
    since_rpc = 5


class ReadCallers(OperatorRequest, frozen=True, tag="ReadCallers"):
    """Read every server's costliest callers. Any server answers, and asks the others."""

    result = list[AgentCallers]
    since_rpc = 7

    limit: int
    node: str = ""
    """If set, only the receiving server reports, under this name."""


class ReadQuota(OperatorRequest, frozen=True, tag="ReadQuota"):
    """Read the size of the leader's state, and its quota."""

    result = QuotaStatus
    since_rpc = 12

    with_owners: bool = False
    """List the large owners also if the state is far from its quota, which takes a scan."""


class ReportAgent(OperatorRequest, frozen=True, tag="ReportAgent"):
    """Give the leader a client agent's health."""

    result = bool
    since_rpc = 10

    node: str
    self_check: SelfCheck | None = None
    health: AgentHealth | None = None

    @property
    def is_empty(self) -> bool:
        """Whether it says only that the agent's token was denied, which needs no token."""
        return self.self_check is None and self.health is None


class ListAgents(OperatorRequest, frozen=True, tag="ListAgents"):
    """Read the health of every server and live client agent."""

    result = Agents
    since_rpc = 10

    local: bool = False
    """Only that of the receiving server."""


class ReportProxy(OperatorRequest, frozen=True, tag="ReportProxy"):
    """Give the leader a proxy's report.

    The result is false if the leader needs more from the proxy, namely :class:`FeedTaps`. Older
    leaders always return true, and older agents ignore it.
    """

    result = bool
    since_rpc = 5

    report: ProxyReport


class ListProxies(OperatorRequest, frozen=True, tag="ListProxies"):
    """List the running proxies."""

    result = Proxies
    since_rpc = 5

    index: int = 0
    """The index of the result that the caller has; if it is current, the list is left empty."""


class ReadTraffic(OperatorRequest, frozen=True, tag="ReadTraffic"):
    """Read the mesh's recent traffic."""

    result = Traffic
    since_rpc = 5

    index: int = 0
    """As in :class:`ListProxies`."""
    service: str = ""
    """Only the edges from and to this service."""


class ReadTrafficRows(OperatorRequest, frozen=True, tag="ReadTrafficRows"):
    """Read the recent traffic by subset or by route."""

    result = TrafficRows
    since_rpc = 12

    by: Dimension
    service: str = ""
    """Only the rows of this service."""


class ReadTap(OperatorRequest, frozen=True, tag="ReadTap"):
    """Open or renew a tap, and take its records."""

    result = TapPage
    since_rpc = 12

    spec: TapSpec
    node: str
    address: str
    """With ``node``, the reader's address and agent, for the audit log."""


class CloseTap(OperatorRequest, frozen=True, tag="CloseTap"):
    """End a tap."""

    result = bool
    since_rpc = 12

    spec: TapSpec


class FeedTaps(OperatorRequest, frozen=True, tag="FeedTaps"):
    """Give the leader the requests that a proxy has collected for taps."""

    result = TapAssignment
    since_rpc = 12

    report: TapReport


class AuditedRequest(msgspec.Struct, frozen=True):
    """An HTTP request for the audit log. The leader replaces ``secret`` by its accessor."""

    secret: str
    address: str
    operation: str
    objects: tuple[str, ...]
    denied: bool

    @property
    def node(self) -> str:
        """The node of the agent that served it, from its first object; empty if that is none."""
        kind, _, name = next(iter(self.objects), "").partition("/")
        return name if kind == "agents" else ""

    @override
    def __repr__(self) -> str:
        return f"AuditedRequest({self.operation!r})"


class InviteHost(OperatorRequest, frozen=True, tag="InviteHost"):
    """Make an invitation."""

    result = NewInvitation
    since_rpc = 12

    wanted: InvitationRequest
    origin: Origin = Origin()


class ReportAudit(OperatorRequest, frozen=True, tag="ReportAudit"):
    """Give the leader requests for the audit log."""

    result = bool
    since_rpc = 5

    requests: tuple[AuditedRequest, ...]
    left_out: int = 0
    """How many more the agent could not queue."""


class StartMigration(OperatorRequest, frozen=True, tag="StartMigration"):
    """Check both clusters, and start a migration from Consul or replace its credentials."""

    result = MigrationPlan
    since_rpc = 12

    consul: ConsulAccess
    accept_loss: bool = False
    resync: bool = False
    dry_run: bool = False
    origin: Origin = SERVER
    max_stale: float = 0.0
    """Seconds; 0 keeps the stored bound, or takes the default."""


class RecoverMigration(OperatorRequest, frozen=True, tag="RecoverMigration"):
    """Replace the migration's revoked token with that of ``consul``. Result: ``None`` if denied."""

    result = MigrationPlan | None
    since_rpc = 12

    consul: ConsulAccess
    resync: bool = False
    origin: Origin = SERVER


class ReadMigration(OperatorRequest, frozen=True, tag="ReadMigration"):
    """Read how far the migration from Consul is."""

    result = MigrationStatus
    since_rpc = 12

    compare: bool = False


class FinishMigration(OperatorRequest, frozen=True, tag="FinishMigration"):
    """Begin to take over Consul's keys and sessions."""

    result = MigrationStatus
    since_rpc = 12

    options: CutoverOptions
    origin: Origin = SERVER


class AbortMigration(OperatorRequest, frozen=True, tag="AbortMigration"):
    """Begin to end the migration, and leave everything with Consul."""

    result = MigrationStatus
    since_rpc = 12

    force: bool = False
    abandon: bool = False
    origin: Origin = SERVER


class StartRotation(OperatorRequest, frozen=True, tag="StartRotation"):
    """Begin to rotate a secret of the hosts, unless that rotation is in progress."""

    result = RotationProgress
    since_rpc = 12

    secret: RotatedSecret
    force: bool = False
    origin: Origin = SERVER


class ReadRotation(OperatorRequest, frozen=True, tag="ReadRotation"):
    """Read how far the hosts of all datacenters have followed a rotation."""

    result = RotationProgress
    since_rpc = 12


class SurveyHosts(OperatorRequest, frozen=True, tag="SurveyHosts"):
    """List the hosts of one datacenter that have not confirmed ``generation``."""

    result = list[WaitingFor]
    since_rpc = 12

    generation: int


class ForwardToConsul(OperatorRequest, frozen=True, tag="ForwardToConsul"):
    """Send a request to Consul with the caller's token. ``None`` if Consul is not the owner."""

    result = ForwardedResponse | None
    since_rpc = 12

    request: ForwardedRequest


AnyOperatorRequest: TypeAlias = (
    ListPeers
    | ReadHealth
    | ReadState
    | RemovePeer
    | ExpelHost
    | ExpelVoter
    | TransferLeader
    | ListKeyrings
    | ChangeKeyrings
    | ReadReplication
    | ReadFederation
    | ReadServers
    | ReportAgent
    | ListAgents
    | SignIntermediate
    | ReadMeshRotation
    | RotateMeshRoot
    | RetireMeshRoots
    | ReadCallers
    | ReadQuota
    | ReportAudit
    | BootstrapToken
    | LogIn
    | LogOut
    | InviteHost
    | ReportProxy
    | ListProxies
    | ReadTraffic
    | ReadTrafficRows
    | ReadStanding
    | Promote
    | DescribeSite
    | PlanJoin
    | JoinPrimary
    | ForwardToConsul
    | StartMigration
    | ReadMigration
    | FinishMigration
    | AbortMigration
    | RecoverMigration
    | StartRotation
    | ReadRotation
    | SurveyHosts
    | ReadTap
    | CloseTap
    | FeedTaps
)


RESULTS: Final[dict[type[OperatorRequest], Any]] = {
    kind: kind.result for kind in get_args(AnyOperatorRequest)
}
"""The result type of each request."""
