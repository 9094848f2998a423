"""Keeps the parent's children running, and passes the units' sockets to the proxy."""

from __future__ import annotations

import selectors
import socket
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Final

import structlog
from msgspec.structs import astuple

from lictor.connect.errors import ConnectError

from . import link
from .children import BEARER_FILE, Children
from .control import Desired, Process
from .network import UnitNetwork
from .rules import Redirected
from .socket_maker import SocketMaker

PROXY_PAUSE: Final = 0.5
ENVOY_PAUSE: Final = 2.0
"""The least seconds between two starts of the proxy, and of one unit's Envoy."""
MAX_SILENCE: Final = 30.0
"""Seconds without a report, after which the proxy counts as hung."""
STOP_TIMEOUT: Final = 3.0

log = structlog.get_logger("parent")


@dataclass(slots=True)
class _Child:
    process: subprocess.Popen[bytes] | None = None
    started_at: float = -inf
    arguments: tuple[str, ...] = ()
    """What it was started for. It is replaced if they change."""
    failure: str = ""
    """Why its last start failed, or how its last run ended."""

    def has_ended(self) -> bool:
        if self.process is None or (code := self.process.poll()) is None:
            return False
        self.process = None
        self.failure = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        return True


class Supervisor:
    """Serves those of ``networks`` that have the proxy's sockets. Call :meth:`update` often."""

    def __init__(
        self,
        children: Children,
        networks: Mapping[Process, UnitNetwork],
        selector: selectors.BaseSelector,
        now: Callable[[], float],
    ) -> None:
        self._children = children
        self._networks, self._selector, self._now = networks, selector, now
        self._maker = SocketMaker()
        self._proxy = _Child()
        self._link: socket.socket | None = None
        self._heard_at = 0.0
        self._opened: dict[Process, socket.socket] = {}
        """The units that the proxy has got, each with the DNS socket that it got."""
        self._sent: link.Node | None = None
        self._envoys: dict[Process, _Child] = {}
        self._token_error = ""
        self._serving: frozenset[Process] = frozenset()
        self._registered: frozenset[Process] = frozenset()
        self._obstacles: dict[str, str] = {}
        self.has_successor = False
        """Whether another parent has taken the units over."""
        self.on_report: Callable[[], None] = lambda: None
        """Called after the proxy has said which units it serves."""

    @property
    def serving(self) -> set[Process]:
        """The units whose calls are carried."""
        return self._opened.keys() & self._serving

    @property
    def is_waiting(self) -> bool:
        """Whether a child is due to start again."""
        children = (self._proxy, *self._envoys.values())
        return any(child.process is None and child.arguments for child in children)

    @property
    def errors(self) -> dict[Process, str]:
        """Why the proxy or the Envoys do not serve some units."""
        waiting = (each for each in self._opened if each.container in self._obstacles)
        return {process: self._obstacles[process.container] for process in waiting} | {
            process: f"its Envoy {child.failure}: see the log of the proxy"
            for process, child in self._envoys.items()
            if child.failure and process not in self._serving
        }

    @property
    def problems(self) -> list[str]:
        """What fails for all units."""
        user = self._children.proxy_user
        advice = f"see its log, and check that the user {user} can read Lictor's files"
        failure = self._proxy.failure and f"the proxy {self._proxy.failure}: {advice}"
        return [problem for problem in (failure, self._token_error) if problem]

    def set_tokens(self, desired: Desired) -> None:
        """Give the children the tokens that ``desired`` has."""
        try:
            if desired.token is not None:
                self._children.write_token(desired.token)
            if desired.bearer_token is not None:
                self._children.write_token(desired.bearer_token, BEARER_FILE)
        except OSError as error:
            self._token_error = f"cannot store the proxy's token: {error}"
        else:
            self._token_error = ""

    def update(self, desired: Desired | None) -> None:
        """Start and stop children, and tell the proxy what has changed."""
        if desired is None:
            return
        served = {process: each for process, each in self._networks.items() if each.dns is not None}
        self._keep_proxy(desired.agent_socket)
        if self._link is not None:
            try:
                self._tell_proxy(self._link, served, desired)
            except OSError as error:
                self._kill_proxy(f"takes no message: {error}")
        self._keep_envoys(desired.agent_socket)

    def running(self) -> list[subprocess.Popen[bytes]]:
        """The children that have not ended."""
        processes = (child.process for child in (self._proxy, *self._envoys.values()))
        return [process for process in processes if process and process.poll() is None]

    def discard_messages(self) -> None:
        """Read what a proxy that is stopping has sent, so that it never blocks."""
        with suppress(OSError):  # nothing is left, or it has ended
            while self._link is not None:
                link.receive(self._link)

    def stop(self) -> None:
        """Let the children end. The kernel kills those that outlast this process."""
        for process in self.running():
            process.terminate()
        deadline = self._now() + STOP_TIMEOUT
        for process in self.running():
            with suppress(subprocess.TimeoutExpired):
                process.wait(max(deadline - self._now(), 0.0))

    # -- the proxy ---------------------------------------------------------------------------------

    def _keep_proxy(self, agent_socket: str) -> None:
        proxy, now = self._proxy, self._now()
        if proxy.has_ended():
            log.error("proxy ended", how=proxy.failure)
            self._close_link()
        elif self._link is not None and proxy.arguments != (agent_socket,):
            self._kill_proxy("has the former address of the agent")
        elif self._link is not None and now > self._heard_at + MAX_SILENCE:
            self._kill_proxy("hangs")
        if proxy.process is not None or now < proxy.started_at + PROXY_PAUSE:
            return
        proxy.started_at, proxy.arguments, self._heard_at = now, (agent_socket,), now
        try:
            proxy.process, self._link = self._children.start_proxy(agent_socket)
        except (OSError, subprocess.SubprocessError) as error:
            proxy.failure = f"cannot start ({error})"
        else:
            self._selector.register(self._link, selectors.EVENT_READ, self._receive)

    def _tell_proxy(
        self, to_proxy: socket.socket, served: Mapping[Process, UnitNetwork], desired: Desired
    ) -> None:
        self._opened = {key: dns for key, dns in self._opened.items() if key in served}
        for process, network in served.items():
            if network.dns is None or self._opened.get(process) is network.dns:
                continue
            udp_log = [network.dropped_udp] if network.dropped_udp else []
            unit, name_server = network.unit, network.name_server
            redirected = network.redirected.networks if unit.needs_envoy else ()
            opened = link.Opened(process, unit, name_server, bool(udp_log), redirected)
            with self._maker.open_channel(
                network.namespace.descriptor, network.user, is_marked=not network.marks_calls
            ) as supply:
                link.send(to_proxy, opened, [supply, network.dns, *udp_log, *network.listeners])
            self._opened[process], self._sent = network.dns, None
        units = (link.Served(key, each.unit, _earlier_calls(each)) for key, each in served.items())
        if (node := link.Node(tuple(units), desired.table, self.has_successor)) != self._sent:
            link.send(to_proxy, node)
            self._sent = node

    def _receive(self) -> None:
        if self._link is None:
            return
        try:
            message, _ = link.receive(self._link)
        except BlockingIOError:
            return
        except OSError as error:
            self._kill_proxy(str(error))
            return
        self._heard_at = self._now()
        if isinstance(message, link.Serving):
            self._serving, self._registered = message.processes, message.registered
            self._proxy.failure, self._obstacles = "", message.obstacles
            self._keep_envoys(*self._proxy.arguments)
            self.on_report()
        elif isinstance(message, link.Redirect | link.Cut) and message.process in self._networks:
            self._change_network(self._networks[message.process], message)

    def _change_network(self, network: UnitNetwork, message: link.Redirect | link.Cut) -> None:
        try:
            if isinstance(message, link.Cut):
                network.cut(message.ids)
            else:
                network.redirect(Redirected(*astuple(message)[1:]))
        except (ConnectError, OSError, ValueError) as error:
            log.warning("rules not changed", service=network.unit.name, error=str(error))

    def _kill_proxy(self, why: str) -> None:
        if self._proxy.process is not None and self._proxy.process.poll() is None:
            log.warning("proxy is replaced", cause=why)
            self._proxy.process.kill()
        self._close_link()

    def _close_link(self) -> None:
        if self._link is not None:
            self._selector.unregister(self._link)
            self._link.close()
        self._link, self._opened, self._sent, self._serving = None, {}, None, frozenset()

    # -- Envoys ------------------------------------------------------------------------------------

    def _keep_envoys(self, agent_socket: str) -> None:
        networks = self._networks.items()
        needed = {key for key, each in networks if each.dns is not None and each.unit.needs_envoy}
        for process in needed | self._envoys.keys():
            self._keep_envoy(process, agent_socket, is_needed=process in needed)

    def _keep_envoy(self, process: Process, agent_socket: str, *, is_needed: bool) -> None:
        envoy = self._envoys.setdefault(process, _Child())
        arguments = (self._networks[process].unit.proxy_id, agent_socket) if is_needed else ()
        if envoy.has_ended() and envoy.arguments:
            log.error("Envoy ended", proxy=envoy.arguments[0], how=envoy.failure)
        if envoy.process is not None:
            if envoy.arguments not in {arguments, ()}:
                envoy.process.terminate()
                envoy.arguments = ()
        elif not is_needed:
            self._children.remove_envoy_folder(process)
            del self._envoys[process]
        elif process in self._registered and self._now() >= envoy.started_at + ENVOY_PAUSE:
            network = self._networks[process]
            envoy.started_at, envoy.arguments = self._now(), arguments
            try:
                envoy.process = self._children.start_envoy(
                    process, *arguments, network=network.namespace.descriptor, user=network.user
                )
            except (OSError, subprocess.SubprocessError) as error:
                envoy.failure = f"cannot start ({error})"


def _earlier_calls(network: UnitNetwork) -> tuple[link.EarlierCall, ...]:
    return tuple(link.EarlierCall(each.id, each.peer_host, each.port) for each in network.earlier)
