"""The agent's control socket. Unlike a signal it has a response, and it needs no ACL token."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing, suppress
from pathlib import Path

from lictor.client.http.agent_socket import CONTROL_MODE
from lictor.daemon.listeners import listener_errors
from lictor.process.control import DONE, Request
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.config import Listen
from lictor.registry.errors import RegistryError


class ControlSocket:
    """Serves :mod:`lictor.process.control` to the agent's own user and to root."""

    def __init__(self, path: str) -> None:
        """It is off if ``path`` is empty."""
        self._path = path
        self._server: asyncio.Server | None = None
        self.planned_stop: Request | None = None

    async def open(self, host: AgentFacade) -> None:
        """Begin to serve. Raises OSError."""
        if not self._path:
            return

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with (
                closing(writer),
                suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.LimitOverrunError),
            ):
                word = (await reader.readuntil()).decode(errors="replace").strip()
                writer.write((await self._respond(host, word)).encode(errors="backslashreplace"))

        self._server = await asyncio.start_unix_server(serve, sock=_bind(Path(self._path)))

    def close(self) -> None:
        """Stop accepting."""
        if self._server is not None:
            self._server.close()

    async def _respond(self, host: AgentFacade, word: str) -> str:
        try:
            request = Request(word)
        except ValueError:
            return "the running agent does not know this request"
        if request is Request.RELOAD:
            try:
                await host.reload_config()
            except RegistryError as error:
                return str(error)
        elif request is not self.planned_stop:  # two units report a shutdown
            self.planned_stop = request
            if request is Request.RESTART:
                await host.prepare_restart()
            else:
                await host.prepare_shutdown(is_reboot=request is Request.REBOOT)
        return DONE


def _bind(path: Path) -> socket.socket:
    """A socket that is private before it listens. It replaces only one that nobody serves."""
    with (
        listener_errors("the control socket", Listen(str(path.absolute()), 0)),
        socket.socket(socket.AF_UNIX) as bound,
    ):
        if path.is_socket() and not _is_served(path):
            path.unlink()
        bound.bind(str(path))
        path.chmod(CONTROL_MODE)
        return bound.dup()


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0
