"""The agent's control socket. Unlike a signal it has a response, and it needs no ACL token."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from lictor.client.http.agent_socket import CONTROL_MODE
from lictor.client.http.host_tokens import TOKENS_REQUEST, HostTokens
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

    async def open(self, host: AgentFacade, tokens: Callable[[], HostTokens] = HostTokens) -> None:
        """Begin to serve. Raises OSError."""
        if not self._path:
            return

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with (
                closing(writer),
                suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.LimitOverrunError),
            ):
                word = (await reader.readuntil()).decode(errors="replace").strip()
                if word == TOKENS_REQUEST:
                    writer.write(msgspec.json.encode(tokens()))
                    return
                writer.write((await self._respond(host, word)).encode(errors="backslashreplace"))

        self._server = await asyncio.start_unix_server(
            serve, sock=bind_socket(Path(self._path), CONTROL_MODE)
        )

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
            if refused := await host.refused_services():
                return "the files were applied, but " + "\n".join(refused)
        elif request is not self.planned_stop:  # two units report a shutdown
            self.planned_stop = request
            if request is Request.RESTART:
                await host.prepare_restart()
            else:
                await host.prepare_shutdown(is_reboot=request is Request.REBOOT)
        return DONE


def bind_socket(path: Path, mode: int) -> socket.socket:
    """A socket that has ``mode`` before it listens. It replaces only one that nobody serves."""
    with (
        listener_errors("the control socket", Listen(str(path.absolute()), 0)),
        socket.socket(socket.AF_UNIX) as bound,
    ):
        if path.is_socket() and not _is_served(path):
            path.unlink()
        bound.bind(str(path))
        path.chmod(mode)
        return bound.dup()


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0
