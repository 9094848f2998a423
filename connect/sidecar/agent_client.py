"""A proxy's HTTP client for its agent. aiohttp would add a third to the proxy's memory."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import closing
from typing import Final, TypeAlias

import structlog

from lictor.client.http.credentials import TOKEN_HEADER, Credentials
from lictor.client.http.messages import OK, Message, Query, request_head, request_target
from lictor.connect.proxycfg.agent_api import (
    FILTERED,
    MAX_RESPONSE,
    AgentRefusal,
    AgentUnreachable,
    Credential,
    Reply,
)
from lictor.connect.traffic.tap import TAPPED_HEADER
from lictor.error_classifier import code_of_response

from .options import AgentAddress

MAX_IDLE: Final = 4
"""Connections kept for the next request; a watch reuses its own at once."""

Connection: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]

log = structlog.get_logger("proxy")


def _log_unusable(error: Exception) -> None:
    log.warning("credential file is unusable; the previous one stays in use", error=str(error))


async def _read(response: Message, reader: asyncio.StreamReader) -> None:
    with closing(response):
        while not response.complete:
            response.feed(await reader.read(65536))
            if response.received > MAX_RESPONSE:
                raise ConnectionError(f"the response is larger than {MAX_RESPONSE} bytes")


class HttpAgent:
    """The agent at ``address``. Raises BadConnectionSettings if a credential cannot be read."""

    def __init__(self, address: AgentAddress, *, max_idle: int = MAX_IDLE) -> None:
        self._max_idle = max_idle
        self._address = address
        self._idle: list[Connection] = []
        self._credentials = Credentials(address.settings, on_error=_log_unusable)
        self._idle_context = self.credential().tls

    def credential(self) -> Credential:
        """See :class:`~lictor.connect.proxycfg.agent_api.Authenticated`."""
        return Credential(self._credentials.token(), self._context())

    def _context(self) -> ssl.SSLContext | None:
        return None if self._address.server_name is None else self._credentials.tls_context()

    async def request(
        self,
        method: str,
        path: str,
        query: Query,
        *,
        body: bytes = b"",
        timeout: float,
        token: str = "",
    ) -> Reply:
        """See :class:`~lictor.connect.proxycfg.agent_api.Agent`. ``token`` replaces its own."""
        response = await self.respond(method, path, query, body=body, timeout=timeout, token=token)
        index = response.headers.get("x-consul-index", "")
        if response.status != OK:
            text = response.body.decode(errors="replace")
            code = code_of_response(response.status, text, response.headers)
            raise AgentRefusal(response.status, text, index, code=code)
        content_hash = response.headers.get("x-consul-contenthash", "")
        is_filtered = FILTERED in response.headers
        is_tapped = TAPPED_HEADER.lower() in response.headers
        return Reply(bytes(response.body), index, content_hash, is_filtered, is_tapped)

    async def respond(
        self, method: str, path: str, query: Query, *, body: bytes, timeout: float, token: str = ""
    ) -> Message:
        """The response to a request, whatever its status. Raises AgentUnreachable."""
        credentials = self._credentials
        sent = token or credentials.token()
        response = await self._send(method, path, query, body, timeout, sent)
        if not token and credentials.should_repeat(sent, method, response.status, response.headers):
            response = await self._send(method, path, query, body, timeout, credentials.token())
        return response

    async def _send(
        self, method: str, path: str, query: Query, body: bytes, timeout: float, token: str
    ) -> Message:
        address = self._address
        headers = address.headers | {
            "Accept-Encoding": "identity",
            "Content-Length": str(len(body)),
        }
        if token:
            headers[TOKEN_HEADER] = token
        stale = {"stale": ""} if address.stale and method == "GET" else {}
        target = address.target_prefix + request_target(path, {**address.query, **stale, **query})
        try:
            async with asyncio.timeout(timeout):
                return await self._exchange(request_head(method, target, headers) + body)
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError) as error:
            raise AgentUnreachable(str(error) or type(error).__name__) from error

    def close(self) -> None:
        """Close the idle connections."""
        while self._idle:
            _, writer = self._idle.pop()  # a writer that is freed while open warns
            writer.transport.abort()

    async def _exchange(self, request: bytes) -> Message:
        while True:
            if (context := self._context()) is not self._idle_context:
                self.close()  # they were authenticated with the replaced files
                self._idle_context = context
            reused = bool(self._idle)
            reader, writer = self._idle.pop() if reused else await self._connect(context)
            response = Message()
            try:
                if reader.at_eof() or writer.is_closing():
                    raise reader.exception() or ConnectionError("the agent closed the connection")
                writer.write(request)
                await _read(response, reader)
            except OSError:
                if response.received or not reused:  # else the agent closed it while it was idle
                    raise
            else:
                return response
            finally:
                is_reusable = response.complete and response.keep_alive
                if (
                    is_reusable
                    and context is self._idle_context
                    and len(self._idle) < self._max_idle
                ):
                    self._idle.append((reader, writer))
                else:
                    writer.transport.abort()

    async def _connect(self, context: ssl.SSLContext | None) -> Connection:
        address, proxy = self._address, self._address.http_proxy
        if address.path:
            reader, writer = await asyncio.open_unix_connection(address.path)
        else:
            host, port = proxy[:2] if proxy else (address.host, address.port)
            reader, writer = await asyncio.open_connection(host or "localhost", port)
        if context is None:
            return reader, writer
        try:
            if proxy is not None:
                await _tunnel((reader, writer), address.headers["Host"], proxy[2])
            await writer.start_tls(context, server_hostname=address.server_name)
        except BaseException:
            writer.transport.abort()
            raise
        return reader, writer


async def _tunnel(connection: Connection, authority: str, authorization: str) -> None:
    reader, writer = connection
    headers = {"Host": authority} | (
        {"Proxy-Authorization": authorization} if authorization else {}
    )
    writer.write(request_head("CONNECT", authority, headers))
    status = (await reader.readuntil(b"\r\n\r\n")).partition(b"\r\n")[0].partition(b" ")[2]
    if not status.startswith(b"200"):
        raise ConnectionError(f"the HTTP proxy answered {status[:200].decode('latin-1')}")
