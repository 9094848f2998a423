"""The socket options of Envoy's listeners. Pure.

By default Envoy sets ``SO_REUSEPORT``, so two proxies that are given one port both get it, and
each receives half of the connections. Envoy refuses any update that changes this option on a live
listener, and without the option also one that changes the others. So the version of a listener
that has these options ends in :data:`MARK`, and one that was opened without them stays without.
Other options would need another mark, and Envoy would then refuse the updates of an agent that
was rolled back. So Envoy's parent sets the interval and the number of keepalive probes.
"""

from __future__ import annotations

import socket
import sys
from typing import Final

from envoy.config.listener.v3.listener_pb2 import Listener

from lictor.connect import keepalive

from .resource import Resource

MARK: Final = "-exclusive"


def exclusive(resource: Resource) -> Resource:
    """The listener with a port of its own and TCP keepalive, unless an operator's JSON chose."""
    listener = Listener.FromString(resource.body)
    if not (listener.HasField("enable_reuse_port") or listener.reuse_port):
        listener.enable_reuse_port.value = False
        # the workers share one socket, and the first to wake would take all that waits there
        listener.max_connections_to_accept_per_socket_event.value = 1
    if listener.address.HasField("socket_address") and not listener.socket_options:
        for level, name, value in _keepalive():
            listener.socket_options.add(level=level, name=name, int_value=value)
    body = listener.SerializeToString(deterministic=True)
    fallback = resource.fallback and exclusive(resource.fallback)
    return Resource(resource.name, resource.version + MARK, body, fallback)


def _keepalive() -> list[tuple[int, int, int]]:
    """Envoy takes the options as numbers, which differ between systems."""
    if sys.platform != "linux":
        return []
    return [
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, keepalive.IDLE),
    ]
