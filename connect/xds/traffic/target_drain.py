"""Ends Envoy's HTTP streams to targets that have lost their traffic. Sans-IO.

A stream outlasts its route and its cluster, and a drain of the listener would end those to other
targets too. So Envoy's parent closes the upstream sockets, which the access log names. TCP
connections end with their filter chain; see :mod:`..resources.tcp_upstream`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from lictor.connect.proxycfg.lost_targets import LostTargets, Placement
from lictor.connect.proxycfg.snapshot import HTTP2, Address, Upstream
from lictor.connect.xds.resource import JSON, Part
from lictor.connect.xds.resources import access_logs, clusters
from lictor.connect.xds.resources.endpoints import endpoints_resource
from lictor.connect.xds.runtime_keys import DRAINED_PEERS

from . import fields
from .counters import MAX_OPEN, OPEN_TIMEOUT, Key


class _Request(NamedTuple):
    placement: Placement
    socket: str
    is_stream: bool
    """False while it only waits for its response."""
    listed_at: float


class TargetDrainer:
    """Applies the decisions of :class:`LostTargets` to the open requests of one Envoy."""

    def __init__(self) -> None:
        self._targets = LostTargets()
        self._open: dict[int, _Request] = {}
        self._closing: set[str] = set()

    def follow(self, parts: Sequence[Part], *, now: float) -> None:
        """Take the upstreams from the proxy's newest ``parts``."""
        self._targets.follow(_upstreams(parts), now=now)

    def listed(self, entry: Any, key: Key, protocol: str, *, now: float) -> Key:
        """Note the log entry of an open request; return the key under which it counts now."""
        common = entry.common_properties
        known = self._open.get(stream := fields.stream(common))
        if key[5] is None or (known is None and len(self._open) >= MAX_OPEN):
            return key
        remote = common.upstream_remote_address.socket_address
        host, port = remote.address[:64], remote.port_value
        socket = f"{host}:{port}>{common.upstream_local_address.socket_address.port_value}"
        target = known.placement.target if known and known.socket == socket else key[5]
        placement = Placement(key[1], target, str(Address(host=host, port=port)), is_http=True)
        is_stream = bool(entry.response.response_code.value) or (
            protocol in HTTP2 and not common.HasField("time_to_last_rx_byte")
        )
        self._open[stream] = _Request(placement, socket, is_stream, now)
        return (*key[:5], self._targets.decide(placement, now=now)[0])

    def closed(self, stream: int) -> None:
        """Note the end of a request."""
        self._open.pop(stream, None)

    def check(self, *, now: float) -> bool:
        """Whether the result of :meth:`applied` has changed."""
        before, self._closing = self._closing, set()
        for stream, request in list(self._open.items()):
            target, deadline = self._targets.decide(request.placement, now=now)
            if now - request.listed_at >= OPEN_TIMEOUT:
                del self._open[stream]
            elif target != request.placement.target:
                placement = request.placement._replace(target=target)
                self._open[stream] = request._replace(placement=placement)
            elif request.is_stream and deadline <= now:
                self._closing.add(request.socket)
        return self._closing != before

    def applied(self, parts: Iterable[Part]) -> Iterator[Part]:
        """``parts``, with the sockets to close in the runtime layer that every proxy has."""
        for part in parts:
            if self._closing and part.build is access_logs.switch:
                enabled, values = cast("tuple[bool, JSON]", part.arguments)
                sockets = {DRAINED_PEERS: " ".join(sorted(self._closing))}
                yield Part(part.key, part.build, (enabled, values | sockets))
            else:
                yield part


def _upstreams(parts: Sequence[Part]) -> Iterator[Upstream]:
    """The upstreams with their endpoints, which are in parts of their own."""
    listed = {it.arguments[0]: it.arguments[1] for it in parts if it.build is endpoints_resource}
    for _, upstream in clusters.upstreams_in(parts):
        filled = {
            name: replace(each, endpoints=listed.get(clusters.cluster_name(upstream, name), ()))
            for name, each in upstream.clusters.items()
        }
        yield replace(upstream, clusters=filled)
