"""Adapters between ``lictor.client`` and the agent interface of the mesh's watches."""

from __future__ import annotations

from urllib.parse import unquote, urlsplit

import aiohttp

from lictor.client import errors
from lictor.client.core.response import INDEX, Response
from lictor.client.http import messages
from lictor.client.http.aio import AsyncHTTPClient
from lictor.client.http.base import encoded
from lictor.client.http.settings import ConnectionSettings
from lictor.client.options import USER_AGENT
from lictor.connect.proxycfg.agent_api import (
    DEFAULT_POLICY,
    LAST_KNOWN,
    MAX_RESPONSE,
    Agent,
    AgentFailure,
    AgentRefusal,
    AgentUnreachable,
    Credential,
    Query,
    Reply,
    age_of,
)


class ClientAgent:
    """The agent that ``http`` reaches, with ``prefix`` before each path."""

    def __init__(self, http: AsyncHTTPClient, prefix: str = "") -> None:
        self._http = http
        self._prefix = prefix

    @property
    def url(self) -> str:
        """The agent's base URL."""
        return self._http.endpoint.url + self._prefix

    def route(self) -> tuple[ConnectionSettings, str, bool]:
        """For another process: the settings, the prefix, and whether a proxy is in between."""
        return self._http.settings, self._prefix, self._http.endpoint.proxy is not None

    def credential(self) -> Credential:
        """See :class:`~lictor.connect.proxycfg.agent_api.Authenticated`."""
        return Credential(self._http.credentials.token(), self._http.endpoint.context)

    async def request(
        self, method: str, path: str, query: Query, *, body: bytes = b"", timeout: float
    ) -> Reply:
        """See :class:`~lictor.connect.proxycfg.agent_api.Agent`."""
        try:
            response = await self._http.request(
                method, self._prefix + path, query, body=body, timeout=timeout
            )
        except errors.Refused as error:
            index = error.headers.get(INDEX, "")
            raise AgentRefusal(error.status, error.body, index, code=error.code) from error
        except errors.ClientError as error:
            raise AgentUnreachable(str(error)) from error
        if len(response.body) > MAX_RESPONSE:
            raise AgentUnreachable(f"the response is larger than {MAX_RESPONSE} bytes")
        index = response.headers.get(INDEX, "")
        age = age_of(response.headers.get(LAST_KNOWN, ""))
        return Reply(
            response.body,
            index,
            response.content_hash,
            response.is_filtered,
            age=age,
            default_policy=response.headers.get(DEFAULT_POLICY, ""),
        )


class HTTPAgent(ClientAgent):
    """The agent at ``address`` (such as ``http://127.0.0.1:8500``); the caller owns ``session``."""

    def __init__(self, session: aiohttp.ClientSession, address: str, *, token: str = "") -> None:
        url = urlsplit(address if "://" in address else f"http://{address}")
        user, _, host = url.netloc.rpartition("@")
        settings = ConnectionSettings(
            address=f"{url.scheme}://{host}", token=token, basic_auth=unquote(user)
        )
        http = AsyncHTTPClient(settings, user_agent=USER_AGENT, session=session)
        http.endpoint.proxy = None  # the session has its own, if any
        super().__init__(http, unquote(url.path).rstrip("/"))


class AgentTransport:
    """``agent`` as the transport of the client's operations."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent

    async def request(
        self, method: str, path: str, query: messages.Query | None, *, body: object, timeout: float
    ) -> Response:
        """See :class:`lictor.client.tasks.Transport`; parameters are not repeated."""
        given = {name: str(value) for name, value in (query or {}).items() if value is not None}
        try:
            reply = await self._agent.request(
                method, path, given, body=encoded(body), timeout=timeout
            )
        except AgentFailure as failure:
            if isinstance(original := failure.__cause__, errors.ClientError):
                raise original from None
            if isinstance(failure, AgentRefusal):
                raise errors.refusal(failure.status, str(failure), {}) from failure
            raise errors.Unreachable(str(failure)) from failure
        return Response(reply.body, {INDEX: reply.index})
