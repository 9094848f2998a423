"""The agent as the xDS server uses it: its HTTP API in process, with a stream's token.

Going through the API gives Envoy exactly the data and the ACL filtering that the built-in proxy
gets. No socket is involved, so a watch costs no file descriptor and needs no HTTP listener.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple
from weakref import WeakValueDictionary

from lictor.connect.proxycfg.agent_api import (
    DEFAULT_POLICY,
    FILTERED,
    LAST_KNOWN,
    AgentRefusal,
    AgentUnreachable,
    Query,
    Reply,
    age_of,
)
from lictor.connect.traffic.telemetry import ProxyReport
from lictor.registry.acl.authorizer import MANAGEMENT, Authorizer
from lictor.registry.agent.acl.cache import DENY_ALL, ACLCache
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.cache import is_outage
from lictor.registry.agent.local_state import LocalState
from lictor.registry.agent.mesh.lost_streams import LostStreams
from lictor.registry.agent.mesh.proxy_refusals import ProxyRefusals
from lictor.registry.backend.interface import Backend
from lictor.registry.http.routing.response import Wire
from lictor.registry.http.server.local_calls import LocalCalls
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.records import NodeService
from lictor.runtime.interfaces import Clock, Runtime

from .shares import TokenShare


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentFacts:
    """The agent's settings that the xDS server needs."""

    node_name: str
    datacenter: str
    down_policy: str
    domain: str = "consul"
    """Of its DNS interface."""


class LocalAgent:
    """Access to this agent."""

    def __init__(
        self,
        facts: AgentFacts,
        runtime: Runtime,
        *,
        calls: LocalCalls,
        local: LocalState,
        backend: Backend,
        tokens: AgentTokens | None,
        acls: ACLCache | None,
        leaf_postdated_to: Callable[[str], int],
        refusals: ProxyRefusals,
        lost_streams: LostStreams,
        proxy_reported: Callable[[ProxyReport, str], None],
    ) -> None:
        self.facts = facts
        self.leaf_postdated_to = leaf_postdated_to
        """When a service's leaf begins, if that is in the future; otherwise 0."""
        self.refusals = refusals
        self.lost_streams = lost_streams
        self.proxy_reported = proxy_reported
        """Takes a report that the servers accepted, and its token."""
        self.removal = ""
        """Why this host is no longer a member of the cluster; empty while it is."""
        self.runtime = runtime
        self._calls = SharedCalls(calls, runtime.clock)
        self._local = local
        self._backend = backend
        self._turns = asyncio.Lock()
        self._shares: WeakValueDictionary[str, TokenShare] = WeakValueDictionary()
        self._tokens = tokens
        self._acls = acls

    @property
    def is_outage(self) -> bool:
        """Whether it has had no contact with a leader for longer than a failover takes."""
        return is_outage(self._backend)

    def share(self, token: str) -> TokenShare:
        """The share of ``token``, which lasts while it is referred to; without ACLs, of all."""
        key = self._secret(token) if self._acls is not None else ""
        share = self._shares.get(key)
        if share is None:
            share = TokenShare(self.runtime.clock, self._turns, is_limited=self._acls is not None)
            self._shares[key] = share
        return share

    def service(self, service_id: str) -> NodeService | None:
        """A registration with this agent, whatever the token."""
        found = self._local.services.get(service_id)
        return found.record if found else None

    def api(self, token: str) -> TokenAPI:
        """The HTTP API for the holder of ``token``."""
        return TokenAPI(self._calls, token)

    def backend(self, token: str) -> Backend:
        """The servers, for the holder of ``token``."""
        return self._backend.with_token(self._secret(token))

    async def authorizer(self, token: str) -> Authorizer:
        """The permissions of ``token``.

        Raises:
            NoToken: it does not exist.
            RegistryError: no server can resolve it.
        """
        if self._acls is None:
            return MANAGEMENT
        servers = self.backend(token)
        found = await self._acls.authorizer(self._secret(token), self.facts.datacenter)
        if found is DENY_ALL and self.facts.down_policy == "deny":  # an outage, or no permissions
            found = (await servers.read(ReadRights(), mode="stale")).value.authorizer
        return found

    def _secret(self, token: str) -> str:
        return token or (self._tokens.default if self._tokens is not None else "")


class _Request(NamedTuple):
    method: str
    path: str
    query: tuple[tuple[str, str], ...]
    token: str
    body: bytes


class _Call:
    """A request in progress, and the number of watches that wait for it."""

    def __init__(self, task: asyncio.Task[Wire | None]) -> None:
        self.task = task
        self.waiters = 0
        self.done = asyncio.Event()
        task.add_done_callback(lambda _: self.done.set())

    def reply(self) -> Reply:
        task = self.task
        response = task.result() if task.done() and not task.cancelled() else None
        if response is None:
            raise AgentUnreachable("the agent did not respond")
        index = response.header("X-Consul-Index")
        if response.status != 200:
            text = response.body.decode(errors="replace")
            raise AgentRefusal(response.status, text, index, code=response.code)
        is_filtered = bool(response.header(FILTERED))
        content_hash = response.header("X-Consul-ContentHash")
        age = age_of(response.header(LAST_KNOWN))
        default = response.header(DEFAULT_POLICY)
        return Reply(
            response.body, index, content_hash, is_filtered, age=age, default_policy=default
        )


class SharedCalls:
    """Calls the API. Equal reads that are in progress with the same token share one call."""

    def __init__(self, calls: LocalCalls, clock: Clock) -> None:
        self._calls = calls
        self._clock = clock
        self._reads: dict[_Request, _Call] = {}

    async def send(self, request: _Request, *, timeout: float) -> Reply:
        """The reply. The last waiter to leave cancels the call. Raises AgentFailure."""
        call = self._reads.get(request)
        if call is None or call.task.done():
            method, path, query, token, body = request
            call = _Call(self._calls.call(method, path, dict(query), token, body))
            if method == "GET":
                self._reads[request] = call
        call.waiters += 1
        try:
            await self._clock.wait(call.done, until=self._clock.now() + timeout)
        finally:
            call.waiters -= 1
            if not call.waiters:
                call.task.cancel()
                if self._reads.get(request) is call:
                    del self._reads[request]
        return call.reply()


class TokenAPI:
    """Implements :class:`~lictor.connect.proxycfg.agent_api.Agent` for one token."""

    def __init__(self, calls: SharedCalls, token: str) -> None:
        self._calls = calls
        self._token = token

    async def request(
        self, method: str, path: str, query: Query, *, body: bytes = b"", timeout: float
    ) -> Reply:
        """Send one request."""
        request = _Request(method, path, tuple(query.items()), self._token, body)
        return await self._calls.send(request, timeout=timeout)
