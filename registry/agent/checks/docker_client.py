"""A minimal Docker Engine API client, over a unix socket or TCP."""

from __future__ import annotations

import os
from typing import Final
from urllib.parse import quote

import aiohttp
import msgspec

from lictor.runtime.http_client import read_prefix
from lictor.runtime.tls_context import HTTP1, client_context

from .docker import StreamDemuxer, create_failed, inspect_failed, start_failed
from .result import ProbeFailed, Tail
from .script import CommandResult

DEFAULT_HOST: Final = "unix:///var/run/docker.sock"
MAX_RESPONSE: Final = 64 * 1024
"""Size limit of a response other than command output, in bytes."""
MAX_ERROR_BYTES: Final = 1024
"""Bytes of an error response that are reported."""
CHUNK_BYTES: Final = 64 * 1024


class _Created(msgspec.Struct):
    id: str = msgspec.field(name="Id")


class _Inspected(msgspec.Struct):
    exit_code: int | None = msgspec.field(name="ExitCode", default=None)


class RealContainers:
    """Runs commands through the engine at ``host``; every run has a connection of its own."""

    def __init__(self, host: str = "") -> None:
        self._host = host or DEFAULT_HOST

    async def run(
        self, container: str, command: tuple[str, ...], *, timeout: float, keep: int
    ) -> CommandResult:
        """See :class:`~.docker.ContainerProber`."""
        tail = Tail(keep)
        connector, base = self._connector()
        limit = aiohttp.ClientTimeout(total=timeout)  # per request; only the start takes long
        async with aiohttp.ClientSession(base, connector=connector, timeout=limit) as session:
            exchange = _Exchange(session, self._host, container)
            exit_code: int | None
            try:
                exit_code = await exchange.run(command, tail)
            except TimeoutError:
                exit_code = None
        return CommandResult(exit_code=exit_code, output=tail.content, total=tail.total)

    def _connector(self) -> tuple[aiohttp.BaseConnector, str]:
        scheme, _, rest = self._host.partition("://")
        if scheme == "unix":
            return aiohttp.UnixConnector(rest), "http://docker"
        if scheme in {"tcp", "http"}:
            return aiohttp.TCPConnector(ssl=client_context(protocols=HTTP1)), f"http://{rest}"
        raise ProbeFailed(f"invalid Docker host {self._host}; correct DOCKER_HOST")


class _Exchange:
    """Creates, starts and inspects one command."""

    def __init__(self, session: aiohttp.ClientSession, host: str, container: str) -> None:
        self._session = session
        self._host = host
        self._container = container

    async def run(self, command: tuple[str, ...], tail: Tail) -> int:
        """Run ``command``, write its output to ``tail``, and return its exit code.

        Raises:
            ProbeFailed: the engine is unreachable, or returned an error.
            TimeoutError: the check timed out.
        """
        step = "create"
        try:
            created = await self._create(command)
            step = "start"
            await self._start(created, tail)
            step = "inspect"
            return await self._inspect(created)
        except TimeoutError:
            raise
        except (aiohttp.ClientError, OSError, ValueError) as error:
            why = self._not_reached(error)
            raise ProbeFailed(
                f"cannot {step} the command in the container {self._container}: {why}"
            ) from error

    async def _create(self, command: tuple[str, ...]) -> str:
        body = {
            "AttachStdin": False,
            "AttachStdout": True,
            "AttachStderr": True,
            "Tty": False,
            "Cmd": command,
        }
        path = f"/containers/{quote(self._container, safe='')}/exec"
        async with self._session.post(path, json=body) as response:
            if response.status != 201:
                detail = await _error_body(response)
                raise ProbeFailed(create_failed(self._container, response.status, detail))
            return (await _decode(response, _Created)).id

    async def _start(self, command: str, tail: Tail) -> None:
        demuxer = StreamDemuxer(tail.add)
        path = f"/exec/{quote(command, safe='')}/start"
        async with self._session.post(path, json={"Detach": False, "Tty": False}) as response:
            if response.status != 200:
                detail = await _error_body(response)
                raise ProbeFailed(start_failed(self._container, command, response.status, detail))
            async for chunk in response.content.iter_chunked(CHUNK_BYTES):
                demuxer.feed(chunk)

    async def _inspect(self, command: str) -> int:
        async with self._session.get(f"/exec/{quote(command, safe='')}/json") as response:
            if response.status != 200:
                detail = await _error_body(response)
                raise ProbeFailed(inspect_failed(self._container, command, response.status, detail))
            code = (await _decode(response, _Inspected)).exit_code
        if code is None:
            raise ProbeFailed(f"the command in container {self._container} has not ended")
        return code

    def _not_reached(self, error: Exception) -> str:
        cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
        if isinstance(cause, OSError) and cause.errno is not None:
            return f"cannot connect to {self._host}: {os.strerror(cause.errno).lower()}"
        return str(error) or type(error).__name__


async def _decode[AnswerT](response: aiohttp.ClientResponse, shape: type[AnswerT]) -> AnswerT:
    """Decode a JSON response; raises ValueError if it is malformed or too large."""
    return msgspec.json.decode(await read_prefix(response, MAX_RESPONSE), type=shape)


async def _error_body(response: aiohttp.ClientResponse) -> str:
    return (await read_prefix(response, MAX_ERROR_BYTES)).decode("utf-8", "replace")
