"""Operator requests about Raft peers, autopilot, gossip keys, quota, format and restores."""

from __future__ import annotations

import msgspec

from lictor.registry.model.commands.base import Origin
from lictor.registry.model.format_hold import FormatStatus
from lictor.registry.model.quota import QuotaStatus
from lictor.registry.model.records import Record

from .base import OperatorRequest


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
    """The time since it heard from the leader, such as ``12ms``. It is ``-1ns`` for a server
    that has never answered this leader, whose term and index are then unknown, and 0.
    """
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


class ListPeers(OperatorRequest, frozen=True, tag="ListPeers"):
    """Read the Raft configuration."""

    result = Peers

    stale: bool = False
    """Answer from this server's state, without asking the leader."""


class ReadHealth(OperatorRequest, frozen=True, tag="ReadHealth"):
    """Read autopilot's server health."""

    result = HealthReport


class ReadState(OperatorRequest, frozen=True, tag="ReadState"):
    """Read autopilot's state, in the format of Consul 1.9."""

    result = StateReport


class RemovePeer(OperatorRequest, frozen=True, tag="RemovePeer"):
    """Remove a Raft peer by node ID or address."""

    result = bool

    id: str | None = None
    address: str | None = None


class AdmitServer(OperatorRequest, frozen=True, tag="AdmitServer"):
    """Add a server that proves no token to Raft, or admit its datacenter."""

    result = bool
    since_rpc = 16

    name: str
    """The server's name in the LAN pool, or in the WAN pool if it is of another datacenter."""


class TransferLeader(OperatorRequest, frozen=True, tag="TransferLeader"):
    """Transfer leadership to this node ID, or to the most up-to-date server.

    Refused if no server takes over within an election timeout.
    """

    result = bool

    id: str = ""


class ListKeyrings(OperatorRequest, frozen=True, tag="ListRings"):
    """List the datacenter's gossip keys. Any server answers."""

    result = Keyrings

    relay_factor: int = 0
    with_wan: bool = False
    """Also in the WAN pool, for a client agent, which is no member of it."""


class ChangeKeyrings(OperatorRequest, frozen=True, tag="ChangeRings"):
    """``install``, ``use`` or ``remove`` a gossip key (base64) on all members.

    Any server handles it. Result: :class:`Keyrings`, without keyrings.
    """

    result = Keyrings

    operation: str
    key: str
    relay_factor: int = 0
    with_wan: bool = False
    """As in :class:`ListKeyrings`."""


class ReadQuota(OperatorRequest, frozen=True, tag="ReadQuota"):
    """Read the size of the leader's state, and its quota."""

    result = QuotaStatus

    with_owners: bool = False
    """List the large owners also if the state is far from its quota, which takes a scan."""


class CheckRestore(OperatorRequest, frozen=True, tag="CheckRestore"):
    """Ask why a snapshot with this metadata would be refused as another cluster's."""

    result = str
    since_rpc = 16

    snapshot_id: str
    datacenter: str
    cluster_id: str
    servers: tuple[str, ...]
    """The Raft IDs of its servers."""


class ReadFormat(OperatorRequest, frozen=True, tag="ReadFormat"):
    """Read the cluster's format and its hold."""

    result = FormatStatus


class ChangeFormat(OperatorRequest, frozen=True, tag="ChangeFormat"):
    """Hold or raise the cluster's format."""

    result = FormatStatus

    hold: bool | None
    """``None`` leaves it as it is."""
    release: bool
    origin: Origin
