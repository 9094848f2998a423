"""Gives a running Envoy its new credentials, and does for the agent what xDS cannot.

That is to fail the admin API's ``/ready``, to close the connection of a denied caller, to a
version without traffic or to a vanished host, to close all connections when the agent rejects the
proxy, and to refuse callers of a stopped application.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from lictor.connect import keepalive
from lictor.connect.xds import runtime_keys as keys

from .application import ApplicationProbe
from .files import Mirror, joined_certificates, token_secret
from .handshakes import STATS, Handshakes

STATUS_INTERVAL: Final = 0.9
"""Seconds between readings of Envoy's state: every second step."""
RECONNECT_DELAY: Final = 1.5
"""Seconds after a change of the token by which Envoy has read it."""
TLS_REJECTED: Final = "TLS to the agent fails; check the CA and the client certificate"
LEASE_EXPIRED: Final = "the agent has been unreachable for longer than -fail-closed-after"


class Settings(NamedTuple):
    """What the command passes to the parent, as JSON. It has no secret."""

    credential_grace: float
    agent_host: str
    """Of the gRPC port; for a Unix socket, its path."""
    agent_port: int
    has_tls: bool
    token_files: dict[str, str]
    """The private copy of the token file, by the path of that file."""
    ca_directories: dict[str, str]
    """The same for directories of CAs."""
    parent_layer_path: str = ""
    """The file of runtime values that a sidecar polls."""


class Process(Protocol):
    """The Envoy that is monitored."""

    pid: int
    is_leaving: bool

    def admin(self, method: str, target: str) -> str:
        """The body of a response of its admin API. Raises OSError."""

    def has_connections(self) -> bool:
        """Whether a connection to one of its listeners may be open. Raises OSError."""

    def restart(self) -> None:
        """Kill it and start another, which has no listener until the agent accepts it."""


class Monitor:
    """Call :meth:`step` twice a second."""

    def __init__(self, settings: Settings, envoy: Process, log: Callable[[str], None]) -> None:
        self._settings = settings
        self._envoy = envoy
        self._log = log
        self._tokens = [
            Mirror(source, copy, partial(token_secret, Path(copy).read_bytes()), log)
            for source, copy in settings.token_files.items()
        ]
        self._authorities = [
            Mirror(source, copy, joined_certificates, log)
            for source, copy in settings.ca_directories.items()
        ]
        self._handshakes = Handshakes()
        self._application = ApplicationProbe(envoy.admin, settings.parent_layer_path)
        self._status_at = 0.0
        self._check_at = 0.0
        self._reconnect_at = inf
        self._problem = ""
        self._is_closed = False
        self._is_serving = False
        self._logged_error = ""

    def step(self, now: float) -> None:
        """Do what is due."""
        try:
            self._follow_files(now)
            if self._is_serving and now >= self._check_at:
                self._check_peers(now)
            if is_due := now >= self._status_at:
                self._status_at = now + STATUS_INTERVAL
                self._follow_status(now)
            if self._is_serving and (is_due or self._application.is_down):
                self._application.step()
        except (OSError, ValueError) as error:
            if self._is_serving:  # before that, its admin API may not be open
                self._log_once(f"Cannot monitor Envoy: {error}")

    def _follow_files(self, now: float) -> None:
        for each in self._authorities:
            each.update()
        if any(each.update() for each in self._tokens):
            self._reconnect_at = now + RECONNECT_DELAY
        if now >= self._reconnect_at:  # an open stream keeps the token that it began with
            self._reconnect_at = inf
            self._shut_down(self._is_to_agent, "it uses its old token until that is rejected")

    def _follow_status(self, now: float) -> None:
        entries = json.loads(self._envoy.admin("GET", "/runtime")).get("entries", {})
        values = {name: each["final_value"] for name, each in entries.items()}
        if peers := set(values.get(keys.DENIED_PEERS, "").split()):
            self._shut_down(partial(_is_among, peers), "a deny drains all those of its service")
        if peers := set(values.get(keys.DRAINED_PEERS, "").split()):
            self._shut_down(partial(_is_among, peers), "streams stay at a version without traffic")
        since = self._tls_rejected_since(now)
        if since is not None:
            self._set_problem(TLS_REJECTED)
            if self._is_serving and now >= since + self._settings.credential_grace:
                self._restart()
        elif _is_set(values.get(keys.EXPIRED)):
            self._set_problem(LEASE_EXPIRED)
            self._restart()
        elif _is_set(values.get(keys.REJECTED)):
            self._set_problem(f"the agent rejects it: {values.get(keys.REASON)}")
            if _is_set(values.get(keys.CLOSED)) and not self._is_closed:
                self._close()
        elif self._is_serving:  # while it is not ready, each response ends its connection
            self._set_problem("its program is stopping" if self._envoy.is_leaving else "")

    def _tls_rejected_since(self, now: float) -> float | None:
        if not self._is_serving:
            state = json.loads(self._envoy.admin("GET", "/server_info"))["state"]
            if state in {"LIVE", "DRAINING"}:  # the failures before this are over
                self._handshakes, self._is_serving = Handshakes(), True
        if not self._settings.has_tls:
            return None
        return self._handshakes.rejected_since(self._envoy.admin("GET", STATS), now=now)

    def _set_problem(self, problem: str) -> None:
        if problem == self._problem:
            return
        self._envoy.admin("POST", "/healthcheck/fail" if problem else "/healthcheck/ok")
        self._log(f"Envoy is not ready: {problem}" if problem else "Envoy is ready again")
        self._problem, self._is_closed = problem, False

    def _close(self) -> None:
        """The agent has removed the listeners, but their connections would last for a drain."""
        if self._envoy.has_connections():
            self._restart()
        else:
            self._log("Failing closed: Envoy has no listeners until the agent accepts it")
        self._is_closed = True

    def _restart(self) -> None:
        self._log("Failing closed: restarting Envoy, without listeners until the agent accepts it")
        self._envoy.restart()
        self._handshakes, self._is_serving = Handshakes(), False

    def _is_to_agent(self, connection: socket.socket) -> bool:
        host, port = self._settings.agent_host, self._settings.agent_port
        peer = connection.getpeername()
        if connection.family == socket.AF_UNIX:
            return not port and isinstance(peer, str) and Path(peer).samefile(host)
        if peer[1] != port:
            return False
        return any(peer[0] == each[4][0] for each in socket.getaddrinfo(host, port))

    def _shut_down(self, matches: Callable[[socket.socket], bool], otherwise: str) -> None:
        try:
            from .sockets import shut_down  # ctypes is large, and some Pythons lack it

            shut_down(self._envoy.pid, matches)
        except (ImportError, OSError) as error:
            self._log_once(f"Cannot close single connections of Envoy, so {otherwise}: {error}")

    def _check_peers(self, now: float) -> None:
        self._check_at = now + keepalive.INTERVAL
        try:
            from .sockets import check_peers

            check_peers(self._envoy.pid)
        except (ImportError, OSError) as error:
            self._check_at = inf
            self._log(
                "Cannot watch Envoy's connections, so the kernel's settings decide when some to a "
                f"vanished host end (net.ipv4.tcp_retries2): {error}"
            )

    def _log_once(self, error: str) -> None:
        if error != self._logged_error:
            self._log(error)
        self._logged_error = error


def _is_set(percentage: str | None) -> bool:
    return bool(percentage and float(percentage))


def _is_among(peers: set[str], connection: socket.socket) -> bool:
    if connection.family not in {socket.AF_INET, socket.AF_INET6}:
        return False
    host, port, *_ = connection.getpeername()
    return f"{host.removeprefix('::ffff:')}:{port}>{connection.getsockname()[1]}" in peers
