"""Operator requests about proxies, traffic, taps and the mesh's root."""

from __future__ import annotations

import msgspec

from lictor.connect.traffic.breakdown import BreakdownRow, Dimension
from lictor.connect.traffic.paths import PathTraffic
from lictor.connect.traffic.protocols import ProtocolStatus
from lictor.connect.traffic.service_figures import ServiceTraffic, TrafficHistory
from lictor.connect.traffic.tap import TapAssignment, TapReport
from lictor.connect.traffic.telemetry import Edge, ProxyReport, ProxyStatus
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.mesh_rotation import MeshRotation
from lictor.registry.model.tap import TapPage, TapSpec

from .base import OperatorRequest


class Proxies(msgspec.Struct, frozen=True):
    """The running proxies, by node and ID."""

    index: int
    proxies: tuple[ProxyStatus, ...]
    max_flows: int | None = None
    """How many of their flows the leader keeps. Every leader sets it."""


class Traffic(msgspec.Struct, frozen=True):
    """The edges that had traffic within the last ``window`` seconds."""

    index: int
    window: float
    truncated: bool
    """Whether edges are missing, because there are more than the leader keeps."""
    edges: tuple[Edge, ...]
    hidden: str = ""
    """``some`` or ``all``, if there are services that the token may not read."""
    protocols: tuple[ProtocolStatus, ...] = ()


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


class VisibleServiceTraffic(msgspec.Struct, frozen=True):
    """The figures of the services that a token may read."""

    traffic: ServiceTraffic
    hidden: str = ""
    """As in :class:`Traffic`."""


class ReadMeshRotation(OperatorRequest, frozen=True, tag="ReadMeshRotation"):
    """Read how far the mesh has moved to its active root."""

    result = MeshRotation

    root: str = ""
    """Set if the primary asks about one datacenter: its active root."""
    replaced: tuple[str, ...] = ()


class RotateMeshRoot(OperatorRequest, frozen=True, tag="RotateMeshRoot"):
    """Replace the active root; if ``root`` is given, only if it has that ID."""

    result = MeshRotation

    root: str
    origin: Origin
    closes_connections: bool = False


class RetireMeshRoots(OperatorRequest, frozen=True, tag="RetireMeshRoots"):
    """Stop trusting the roots that the active one has replaced."""

    result = MeshRotation

    force: bool
    origin: Origin


class ReportProxy(OperatorRequest, frozen=True, tag="ReportProxy"):
    """Give the leader a proxy's report.

    The result is false if the leader needs more from the proxy, namely :class:`FeedTaps`.
    """

    result = bool

    report: ProxyReport


class ListProxies(OperatorRequest, frozen=True, tag="ListProxies"):
    """List the running proxies."""

    result = Proxies

    index: int = 0
    """The index of the result that the caller has; if it is current, the list is left empty."""


class ReadTraffic(OperatorRequest, frozen=True, tag="ReadTraffic"):
    """Read the mesh's recent traffic."""

    result = Traffic

    index: int = 0
    """As in :class:`ListProxies`."""
    service: str = ""
    """Only the edges from and to this service."""


class ReadTrafficRows(OperatorRequest, frozen=True, tag="ReadTrafficRows"):
    """Read the recent traffic by subset or by route."""

    result = TrafficRows

    by: Dimension
    service: str = ""
    """Only the rows of this service."""


class ReadServiceTraffic(OperatorRequest, frozen=True, tag="ReadServiceTraffic"):
    """Read the recent traffic of each service."""

    result = VisibleServiceTraffic

    service: str = ""
    """Only this service."""


class ReadTrafficHistory(OperatorRequest, frozen=True, tag="ReadTrafficHistory"):
    """Read the traffic of a service over time."""

    result = TrafficHistory

    service: str


class ReadPathTraffic(OperatorRequest, frozen=True, tag="ReadPathTraffic"):
    """Read the recent requests of a service by method and path."""

    result = PathTraffic

    service: str


class ReadTap(OperatorRequest, frozen=True, tag="ReadTap"):
    """Open or renew a tap, and take its records."""

    result = TapPage

    spec: TapSpec
    node: str
    address: str
    """With ``node``, the reader's address and agent, for the audit log."""


class CloseTap(OperatorRequest, frozen=True, tag="CloseTap"):
    """End a tap."""

    result = bool

    spec: TapSpec


class FeedTaps(OperatorRequest, frozen=True, tag="FeedTaps"):
    """Give the leader the requests that a proxy has collected for taps."""

    result = TapAssignment

    report: TapReport
