"""The relay of probes: an unprivileged process that answers at one port of each pod of its node.

It gets its sockets from the proxy's parent, and needs neither that nor the proxy afterwards. So an
outage of the proxy fails no probe, and restarts no application.
"""

from __future__ import annotations

import asyncio
import resource
import socket
import sys
from collections.abc import Callable
from http import HTTPStatus
from ipaddress import ip_address
from pathlib import Path
from typing import Final, override

import lictor.process.structlog_import  # noqa: F401

# isort: split
import structlog

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.admin import TEXT, TIMEOUT, AdminServer, Response
from lictor.connect.sidecar.lifetime import stop_on_signal
from lictor.connect.units import link
from lictor.connect.units.control import RELAY_SOCKET
from lictor.connect.units.model import MAX_PROBES, PROBE_PORT, Unit
from lictor.process.log_output import LOGS
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime

from .probes import Probes

RECONNECT_INTERVAL: Final = 0.2
MAX_REQUESTS: Final = 2 * MAX_PROBES
"""The open connections to one pod's port. Any pod can make them, so one more ends the oldest."""

log = structlog.get_logger("probes")


class PodServer(AdminServer):
    """Serves the port of one pod. It owns ``sockets``, of which the first is the listener."""

    def __init__(
        self, runtime: Runtime, unit: Unit, sockets: list[socket.socket], state: Callable[[], str]
    ) -> None:
        listener, *self._for_probes = sockets
        self._probes, self._state = Probes(runtime, unit, self._for_probes), state
        slowest = max((probe.timeout for probe in (unit.pod.probes if unit.pod else ())), default=0)
        super().__init__(Address(host="", port=PROBE_PORT), self._respond, TIMEOUT + slowest)
        self._is_local: dict[asyncio.Task[object] | None, bool] = {}
        """Whether each request comes from within the pod, oldest first."""
        listener.settimeout(0.0)
        self._listeners = [listener]
        self.start()

    @override
    async def _serve(self, accepted: socket.socket) -> None:
        if len(self._is_local) >= MAX_REQUESTS and (oldest := next(iter(self._is_local))):
            del self._is_local[oldest]
            oldest.cancel()
        request = asyncio.current_task()
        self._is_local[request] = ip_address(accepted.getsockname()[0]).is_loopback
        try:
            await super()._serve(accepted)
        finally:
            self._is_local.pop(request, None)

    async def _respond(self, path: str) -> Response:
        if path != "/ready" or not self._is_local.get(asyncio.current_task()):
            return await self._probes.get(path)
        obstacle = self._state()
        status = HTTPStatus.SERVICE_UNAVAILABLE if obstacle else HTTPStatus.OK
        return status, TEXT, obstacle.encode()

    @override
    async def finish(self) -> None:
        """Also answer the requests that have queued up, and close all sockets."""
        for listener in self._listeners:
            self._accept(listener)
        await super().finish()
        for each in self._for_probes:
            each.close()


class Relay:
    """Serves the pods that the parent at the socket ``address`` sends."""

    def __init__(self, runtime: Runtime, address: str, tasks: asyncio.TaskGroup) -> None:
        self._runtime, self._address, self._tasks = runtime, address, tasks
        self._servers: dict[str, PodServer] = {}
        self._obstacles: dict[str, str] = {}

    async def follow_parent(self) -> None:
        """Stay connected to the parent, until cancelled."""
        loop, lost = asyncio.get_running_loop(), asyncio.Event()
        while True:
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as to_parent:
                to_parent.settimeout(0.0)
                if to_parent.connect_ex(self._address) == 0:
                    lost.clear()
                    loop.add_reader(to_parent, self._receive, to_parent, lost)
                    try:
                        await lost.wait()
                    finally:
                        loop.remove_reader(to_parent)
            await self._runtime.clock.sleep(RECONNECT_INTERVAL)

    def close(self) -> None:
        """Stop serving all pods."""
        for container in tuple(self._servers):
            self._remove(container)

    def _receive(self, to_parent: socket.socket, lost: asyncio.Event) -> None:
        try:
            message, sockets = link.receive(to_parent, MAX_PROBES + 1)
        except OSError as error:
            if not lost.is_set():
                log.warning("parent lost; the probes go on", error=str(error))
            lost.set()
            return
        if isinstance(message, link.PodStates):
            self._obstacles = message.obstacles
            for container in self._servers.keys() - message.obstacles.keys():
                self._remove(container)
        elif isinstance(message, link.Probed):
            container = message.unit.container
            self._remove(container)
            self._servers[container] = PodServer(
                self._runtime, message.unit, sockets, lambda: self._obstacles.get(container, "gone")
            )

    def _remove(self, container: str) -> None:
        if (server := self._servers.pop(container, None)) is not None:
            self._tasks.create_task(server.finish())


def main(data_dir: str) -> None:
    """Run the relay for the parent that uses ``data_dir``, until a signal comes."""
    runtime = system_runtime(batched_udp=False)
    LOGS.configure("info", json=False, wall=runtime.clock.wall)
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))

    async def serve() -> None:
        async with asyncio.TaskGroup() as tasks:
            relay = Relay(runtime, str(Path(data_dir, RELAY_SOCKET)), tasks)
            following = tasks.create_task(relay.follow_parent())
            await stop_on_signal().wait()
            following.cancel()
            relay.close()

    asyncio.run(serve())


if __name__ == "__main__":
    main(*sys.argv[1:])
