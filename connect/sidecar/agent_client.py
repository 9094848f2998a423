"""A proxy's HTTP client for its agent. aiohttp would add a third to the proxy's memory."""

from __future__ import annotations

import asyncio
import ssl
from functools import partial
from typing import Final

import structlog

from lictor.client.http.credentials import TOKEN_HEADER, Credentials
from lictor.client.http.keep_alive import Connection, ConnectionPool, Response
from lictor.client.http.messages import OK, Query, request_head, request_target
from lictor.connect.proxycfg.agent_api import (
    DEFAULT_POLICY,
    FILTERED,
    LAST_KNOWN,
    MAX_RESPONSE,
    AgentRefusal,
    AgentUnreachable,
    Credential,
    Reply,
    age_of,
)
from lictor.connect.traffic.tap import TAPPED_HEADER
from lictor.error_classifier import code_of_response
from lictor.runtime.interfaces import Network, Runtime

from .options import AgentAddress

CONNECT_TIMEOUT: Final = 120.0
"""Seconds. The timeout of a request is usually shorter."""
MAX_IDLE: Final = 4
"""Connections kept for the next request; a watch reuses its own at once."""

log = structlog.get_logger("proxy")


def _log_unusable(error: Exception) -> None:
    log.warning("credential file is unusable; the previous one stays in use", error=str(error))


class HttpAgent:
    """The agent at ``address``. Raises BadConnectionSettings if a credential cannot be read."""

    def __init__(
        self, address: AgentAddress, runtime: Runtime, *, max_idle: int = MAX_IDLE
    ) -> None:
        self._max_idle = max_idle
        self._address = address
        self._runtime = runtime
        self._credentials = Credentials(address.settings, on_error=_log_unusable)
        self._credentials.token()  # an unreadable file fails here, and not in a request
        self._open_pool(self._context())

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
        age = age_of(response.headers.get(LAST_KNOWN, ""))
        default = response.headers.get(DEFAULT_POLICY, "")
        return Reply(response.body, index, content_hash, is_filtered, is_tapped, age, default)

    async def respond(
        self, method: str, path: str, query: Query, *, body: bytes, timeout: float, token: str = ""
    ) -> Response:
        """The response to a request, whatever its status. Raises AgentUnreachable."""
        credentials = self._credentials
        sent = token or credentials.token()
        response = await self._send(method, path, query, body, timeout, sent)
        if not token and credentials.should_repeat(sent, method, response.status, response.headers):
            response = await self._send(method, path, query, body, timeout, credentials.token())
        return response

    async def _send(
        self, method: str, path: str, query: Query, body: bytes, timeout: float, token: str
    ) -> Response:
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
            async with self._runtime.clock.timeout(timeout):
                return await self._exchange(request_head(method, target, headers) + body)
        except (OSError, ValueError) as error:
            raise AgentUnreachable(str(error) or type(error).__name__) from error

    def close(self) -> None:
        """Close the connections, each after its request."""
        self._pool.close()

    def _open_pool(self, context: ssl.SSLContext | None) -> None:
        connect = partial(_connect, self._runtime.network, self._address, context)
        self._pool = ConnectionPool(connect, self._runtime.clock.now, self._max_idle)
        self._pool_context = context

    async def _exchange(self, request: bytes) -> Response:
        while True:
            if (context := self._context()) is not self._pool_context:
                self.close()  # they were authenticated with the replaced files
                self._open_pool(context)
            pool = self._pool
            connection = await pool.take()
            try:
                return await connection.exchange(request)
            except OSError:
                if connection.received_bytes or connection.idle_since is None:
                    raise  # else the agent closed it while it was idle
            finally:
                pool.release(connection)


async def _connect(
    network: Network, address: AgentAddress, context: ssl.SSLContext | None
) -> Connection:
    loop, proxy = asyncio.get_running_loop(), address.http_proxy
    new = partial(Connection, MAX_RESPONSE)
    if address.path:
        transport, connection = await loop.create_unix_connection(new, address.path)
    else:
        host, port = proxy[:2] if proxy else (address.host, address.port)
        transport, connection = await network.connect_stream(
            new, host or "localhost", port, timeout=CONNECT_TIMEOUT
        )
    if context is None or connection.error is not None:
        return connection
    try:
        if proxy is not None:
            await _tunnel(connection, address.headers["Host"], proxy[2])
        name = address.server_name
        if secured := await loop.start_tls(transport, connection, context, server_hostname=name):
            connection.connection_made(secured)
        else:  # it was lost just after the handshake
            connection.close()
    except BaseException:
        connection.close()
        raise
    return connection


async def _tunnel(connection: Connection, authority: str, authorization: str) -> None:
    headers = {"Host": authority} | (
        {"Proxy-Authorization": authorization} if authorization else {}
    )
    response = await connection.exchange(request_head("CONNECT", authority, headers))
    connection.end_request()
    if response.status != OK:
        raise ConnectionError(f"the HTTP proxy answered {response.status}")
