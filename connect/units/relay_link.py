"""Gives the relay of probes its sockets in each pod, and tells it which pods may start."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from typing import Final

import structlog

from lictor.connect.proxy.io import sockets
from lictor.connect.proxycfg.snapshot import Address

from . import link
from .control import Process
from .model import PROBE_PORT, Unit
from .namespace import entered
from .network import UnitNetwork, name_port

SEND_TIMEOUT: Final = 1.0

log = structlog.get_logger("parent")


class RelayLink:
    """The connection of the relay, which connects to ``listener`` whenever it has none."""

    def __init__(self, listener: socket.socket) -> None:
        self.listener = listener
        self._link: socket.socket | None = None
        self._probed: dict[Process, Unit] = {}
        self._sent: link.PodStates | None = None
        self.errors: dict[str, str] = {}
        """Why the relay does not serve some pods, by container ID."""

    @property
    def is_connected(self) -> bool:
        """Whether a relay has taken the last message."""
        return self._link is not None

    def accept(self) -> None:
        """Take the connection of a new relay, which needs all sockets. Raises OSError."""
        self._disconnect()
        self._link = self.listener.accept()[0]
        self._link.settimeout(SEND_TIMEOUT)

    def update(self, networks: Mapping[Process, UnitNetwork], obstacles: dict[str, str]) -> None:
        """Send what has changed. ``obstacles`` has every pod, with what it waits for."""
        if self._link is None:
            return
        self._probed = {key: unit for key, unit in self._probed.items() if key in networks}
        self.errors = {}
        try:
            # first, so that the state of a former network never answers in a new one
            if (states := link.PodStates(obstacles)) != self._sent:
                link.send(self._link, states)
                self._sent = states
            for process, network in networks.items():
                if self._probed.get(process) != network.unit:
                    self._send_sockets(self._link, process, network)
        except OSError as error:
            log.warning("the relay of probes takes no message", error=str(error))
            self._disconnect()

    def _send_sockets(self, relay: socket.socket, process: Process, network: UnitNetwork) -> None:
        with ExitStack() as stack:
            try:
                made = _make_sockets(network, stack)
            except OSError as error:
                self.errors[process.container] = f"its probes cannot be relayed: {error}"
                return
            link.send(relay, link.Probed(network.unit), made)
        self._probed[process] = network.unit

    def _disconnect(self) -> None:
        if self._link is not None:
            self._link.close()
        self._link, self._probed, self._sent = None, {}, None


def _make_sockets(network: UnitNetwork, stack: ExitStack) -> list[socket.socket]:
    """The listener is shared, since the relay of a former proxy may still have one."""
    unit = network.unit
    family = socket.AF_INET6 if ":" in unit.address else socket.AF_INET
    with entered(network.namespace.descriptor, user=network.user):
        everywhere = "::" if sockets.has_ipv6() else "0.0.0.0"  # noqa: S104 - for the kubelet
        listen = partial(sockets.listen, Address(host=everywhere, port=PROBE_PORT), shared=True)
        made = [stack.enter_context(name_port(PROBE_PORT, listen))]
        probes = unit.pod.probes if unit.pod else ()
        return made + [stack.enter_context(socket.socket(family)) for _ in probes]
