"""The client of Consul's HTTP API, with failover between its servers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Final

import msgspec

from lictor.client.http.keep_alive import Connection, Response
from lictor.client.http.messages import OK, request_head
from lictor.error_classifier import says_mesh_is_off
from lictor.registry.errors import InvalidRequest, Refused, RegistryError, Unavailable
from lictor.registry.model.migration.record import ConsulAccess
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime

from .connections import ServerPool, tls_context

TIMEOUT: Final = 30.0
WATCH_WAIT: Final = 30
"""Seconds that a watch blocks at a time."""
WATCH_SPACING: Final = 0.05
"""Seconds from one request of a watch to its next, at least."""
PROBE_INTERVAL: Final = 2.0
"""Seconds of silence after which a server with waiting requests must show that it is alive."""
PROBE_TIMEOUT: Final = 3.0


class ConsulUnreachable(Unavailable):
    """No server of Consul responded."""

    was_sent = True
    """Whether Consul may have executed the request."""


class ConsulRefused(Refused):
    """Consul responded with an error, or with an incomplete list."""

    status = 0
    body = ""
    """The start of Consul's error message, for the classifier."""


class _Self(msgspec.Struct, rename="pascal"):
    debug_config: dict[str, object]


class ConsulClient:
    """Sends requests to one server of Consul until that fails, and then to the next."""

    def __init__(self, runtime: Runtime, access: ConsulAccess) -> None:
        self._runtime = runtime
        self._clock = runtime.clock
        self._access = ConsulAccess()
        self._pools: list[ServerPool] = []
        """The server in use comes first."""
        self._unusable = "the migration has no credentials for it"
        """Why there are no pools."""
        self.guard: Callable[[str, Response], Awaitable[None]] | None = None
        """Gets the target and the response of each :meth:`read`, and raises to reject it."""
        self._without_mesh: dict[str, Response] = {}
        """By path, the last response if it said that Consul has no mesh."""
        self.configure(access)

    def configure(self, access: ConsulAccess) -> None:
        """Use ``access`` from the next request on. It never raises, as the FSM calls it."""
        if access == self._access:
            return
        self.close()
        self._access, self._pools = access, []
        try:
            context = tls_context(access)
            self._pools = [
                ServerPool(self._runtime, url, context, access.server_name)
                for url in access.addresses
            ]
        except (InvalidRequest, ValueError) as error:  # this OpenSSL may differ from the leader's
            self._unusable = str(error)

    def close(self) -> None:
        """Close the connections, each after its request."""
        for pool in self._pools:
            pool.close()

    async def request(
        self,
        method: str,
        target: str,
        *,
        body: bytes = b"",
        token: str | None = None,
        timeout: float = TIMEOUT,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """The response, of any status, to a request for ``target``, which is escaped already.

        A ``token`` of ``None`` is the migration's own. An empty one is sent as the anonymous token,
        or Consul's server would use its default token. Only a ``GET`` is ever sent twice.

        Raises:
            ConsulUnreachable: there was none within ``timeout`` seconds.
            InvalidRequest: the target or a header has a line break.
        """
        if not self._pools:
            raise _unreachable(self._unusable, was_sent=False)
        secret = self._access.token if token is None else token
        fields = {**(headers or {}), "X-Consul-Token": secret or "anonymous"}
        until = self._clock.now() + timeout
        problems: dict[str, str] = {}
        was_sent = False
        pools = list(self._pools)
        while pools and self._clock.now() < until and (method == "GET" or not was_sent):
            pool, connection = pools.pop(0), None
            request = _encode(pool, method, target, fields, body)
            try:
                connection = await pool.take()
                was_sent = True
                connection.send(request)
                return await self._response(pool, connection, until, can_repeat=method == "GET")
            except OSError as error:
                was_reused = connection is not None and connection.idle_since is not None
                if was_reused and pool.url not in problems:  # the server may only have restarted
                    pools.append(pool)
                problems[pool.url] = f"{pool.url}: {str(error) or 'timed out'}"
                self._leave(pool)
            finally:
                if connection is not None:
                    pool.release(connection)
        raise _unreachable("; ".join(problems.values()), was_sent=was_sent)

    async def get(self, target: str, *, timeout: float = TIMEOUT) -> Response:
        """:meth:`request` for a ``GET`` with the migration's token.

        Consul logs an error for each read that needs its mesh while that is off. So such a read is
        sent again only when the setting has changed.
        """
        path = target.partition("?")[0]
        if (refusal := self._without_mesh.get(path)) is not None and await self._is_mesh_off():
            return refusal
        response = await self.request("GET", target, timeout=timeout)
        self._without_mesh.pop(path, None)
        if response.status != OK and says_mesh_is_off(response.summary):
            self._without_mesh[path] = response
        return response

    async def _is_mesh_off(self) -> bool:
        target = "/v1/agent/self"
        response = await self.request("GET", target)
        if response.status != OK:
            return False
        return decode_response(target, response, _Self).debug_config.get("ConnectEnabled") is False

    async def read(self, target: str, *, timeout: float = TIMEOUT) -> Response:
        """A complete response with status 200 to a ``GET`` with the migration's token.

        Raises:
            ConsulUnreachable, ConsulRefused: there is none.
        """
        response = await self.get(target, timeout=timeout)
        if response.status != OK:
            raise refusal_of(target, response, response.summary)
        if response.headers.get("x-consul-results-filtered-by-acls") == "true":
            raise refusal_of(target, response, "the migration's token may not see all of it")
        if self.guard is not None:
            await self.guard(target, response)
        return response

    async def read_json[T](self, target: str, kind: type[T]) -> T:
        """:meth:`read`, decoded on the loop: only for short responses."""
        return decode_response(target, await self.read(target), kind)

    async def watch(
        self, target: str, *, on_error: Callable[[RegistryError], None] = lambda _: None
    ) -> AsyncGenerator[Response]:
        """Yield a consistent :meth:`read` of ``target``, and another whenever its index changes.

        A failure goes to ``on_error``, and is retried. The first response after it is yielded.
        """
        prefix = f"{target}{'&' if '?' in target else '?'}consistent&wait={WATCH_WAIT}s&index="
        backoff, index = Backoff(0.1, 1.0), 0
        while True:
            began = self._clock.now()
            try:
                response = await self.read(f"{prefix}{index}", timeout=WATCH_WAIT + TIMEOUT)
            except (ConsulUnreachable, ConsulRefused) as error:
                on_error(error)
                index = 0
                await self._clock.sleep(backoff.next())
                continue
            backoff.reset()
            previous, index = index, max(response.consul_index, 1)
            if index != previous:
                yield response
            del response  # it can be large
            await self._clock.sleep(max(0.0, began + WATCH_SPACING - self._clock.now()))

    async def _response(
        self, pool: ServerPool, connection: Connection, until: float, *, can_repeat: bool
    ) -> Response:
        """Wait for the response. A blocking query cannot tell a hung server from an idle one."""
        clock = self._clock
        while not await clock.wait(connection.done, until=min(until, clock.now() + PROBE_INTERVAL)):
            if clock.now() >= until:
                break
            if len(self._pools) > 1 and clock.now() - pool.heard_at >= PROBE_INTERVAL:
                await self._probe(pool)
            if can_repeat and pool.is_suspect and not connection.received_bytes:
                break
        response = connection.response()
        pool.heard_at, pool.is_suspect = clock.now(), False
        if response.status >= 500 and not await self._knows_leader(pool):
            self._leave(pool)
        return response

    async def _probe(self, pool: ServerPool) -> None:
        pool.heard_at = self._clock.now()
        pool.is_suspect = not await self._knows_leader(pool)
        if pool.is_suspect:
            self._leave(pool)

    async def _knows_leader(self, pool: ServerPool) -> bool:
        try:
            connection = await pool.take()
            try:
                connection.send(_encode(pool, "GET", "/v1/status/leader", {}, b""))
                await self._clock.wait(connection.done, until=self._clock.now() + PROBE_TIMEOUT)
                response = connection.response()
            finally:
                pool.release(connection)
        except OSError:
            return False
        return response.status == OK and response.body.strip() != b'""'

    def _leave(self, pool: ServerPool) -> None:
        """Prefer every other server to that of ``pool``."""
        pool.drop_idle()
        self._pools.sort(key=lambda each: each is pool)


def _encode(
    pool: ServerPool, method: str, target: str, headers: Mapping[str, str], body: bytes
) -> bytes:
    fields = {**headers, "Host": pool.authority, "Content-Length": str(len(body))}
    try:
        return request_head(method, target, fields) + body
    except ValueError as error:
        raise InvalidRequest(str(error)) from error


def _unreachable(problems: str, *, was_sent: bool) -> ConsulUnreachable:
    error = ConsulUnreachable(f"cannot reach Consul: {problems or 'timed out'}")
    error.was_sent = was_sent
    return error


def decode_response[T](target: str, response: Response, kind: type[T]) -> T:
    """The JSON of ``response`` as a ``kind``. Raises ``ConsulRefused``."""
    try:
        return msgspec.json.decode(response.body, type=kind)
    except msgspec.DecodeError as error:
        raise refusal_of(target, response, f"unexpected response: {error}") from error


def refusal_of(target: str, response: Response, reason: str) -> ConsulRefused:
    """The error for a ``response`` to a read of ``target`` that cannot be used."""
    error = ConsulRefused(f"cannot read {target.partition('?')[0]} from Consul: {reason}")
    error.status = response.status
    if response.status != OK:
        error.body = response.body[:200].decode(errors="replace")
    return error
