"""A feed: the resources of one client, kept current for as long as its token is authorized.

Streams of equal clients, such as both Envoys of a hot restart, share a feed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Set
from math import inf
from typing import Final

import structlog

from lictor import phrases
from lictor.connect.errors import ConnectError
from lictor.connect.proxycfg.credential_grace import FAIL_CLOSED_AFTER
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.errors import NoToken, RegistryError

from . import lease
from .client import RUNTIME_LAYER, Client, Source
from .compiler import CompiledPart, Compiler
from .kinds import FIRST_HOLD, KINDS, SourceFactory
from .local_agent import LocalAgent
from .proxyless import MAX_SERVICES, ProxylessSource
from .rejection import DEREGISTERED_CODE
from .resource import EXTENSION, LISTENER, RUNTIME, Part, Resources
from .resources import older_envoys
from .resources.authorization import Destination
from .shares import PER_TOKEN, Budget, TokenShare
from .stream import Stream
from .traffic.denied_callers import DeniedCallers
from .traffic.observer import Observer
from .traffic.tap_sender import TapSender

log = structlog.get_logger("xds")

RECHECK_INTERVAL: Final = 2.0
"""Seconds between checks of the token and the registration while nothing changes."""

SLICE: Final = 0.01
"""Seconds of compiling for a proxyless client in one turn."""
OUTDATED: Final = (
    "Envoy's bootstrap is from Lictor 0.3.0 or earlier; "
    "restart Envoy with the `lictor connect envoy` of this release"
)


class StreamError(ConnectError):
    """Ends a stream. ``code`` is the name of a gRPC status code."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


def take(share: TokenShare, budget: Budget, count: int = 1) -> None:
    """Use ``count`` more of a token's ``budget``. Raises StreamError above its limit."""
    if not share.take(budget, count):
        raise StreamError("RESOURCE_EXHAUSTED", f"a token may have {PER_TOKEN[budget]} {budget}")


async def authorize(agent: LocalAgent, token: str, service: str) -> Authorizer:
    """Require a known token, with ``service:write`` on ``service`` if given. Raises StreamError."""
    if agent.removal:
        raise StreamError("PERMISSION_DENIED", agent.removal)
    try:
        authorizer = await agent.authorizer(token)
    except NoToken as error:
        raise StreamError("UNAUTHENTICATED", str(error)) from error
    except RegistryError as error:
        raise StreamError("UNAVAILABLE", "no server can resolve the token") from error
    if service and not authorizer.allows("service", service, "write"):
        raise StreamError(
            "PERMISSION_DENIED", f"{phrases.PERMISSION_DENIED}: service:write on {service}"
        )
    return authorizer


async def authorize_proxy(agent: LocalAgent, client: Client) -> tuple[str, str]:
    """The kind of the client's registration, and the service it acts as. Raises StreamError."""
    if client.is_outdated:
        raise StreamError("FAILED_PRECONDITION", OUTDATED)
    authorizer, found = await authorize(agent, client.token, ""), agent.service(client.node_id)
    service = (found.proxy.destination_service_name or found.name) if found else ""
    if not (
        authorizer.allows("service", service, "write")
        if found
        else authorizer.allows_any("service", "write")
    ):
        message = (
            f"{phrases.PERMISSION_DENIED}: the token needs service:write on the proxy's service"
        )
        raise StreamError("PERMISSION_DENIED", message)
    if found is None:
        message = f"no service with the ID {client.node_id} is registered with this agent"
        raise StreamError("NOT_FOUND", message)
    if found.kind not in KINDS:
        message = f"service {client.node_id} is not a proxy: its kind is {found.kind or 'typical'}"
        raise StreamError("FAILED_PRECONDITION", message)
    if found.kind == "connect-proxy" and not authorizer.allows("intentions", service, "read"):
        message = (
            f"{phrases.PERMISSION_DENIED}: the token needs intention:read on the proxy's service"
        )
        raise StreamError("PERMISSION_DENIED", message)
    return found.kind, service


class Feed:
    """The resources of one client. Nothing is published without a check of the token."""

    def __init__(self, agent: LocalAgent, client: Client, former: Feed | None = None) -> None:
        """``former`` is that of the same Envoy's last stream. Its counts and taps go on."""
        self.client = client
        self.kind = ""
        self.service = ""
        self.deregistered_at: float | None = None
        """Set while a scheduler drains the proxy."""
        self.resources: Resources | None = None
        self.staged: dict[str, CompiledPart] = {}
        """The parts of ``resources`` that change in steps."""
        self._unsupported: tuple[str, ...] = ()
        self.certificate_expiry = 0
        self.trust = ""
        now = agent.runtime.clock.now
        self.observer: Observer = former.observer if former else Observer(now=now)
        self.taps: TapSender = former.taps if former else TapSender(agent, self.observer.tap)
        self.taps.token = client.token
        self.callers = DeniedCallers(client.node_id)
        self.streams: list[Stream] = []
        """Those that deliver ``resources``, oldest first."""
        self._held: dict[str, Mapping[str, str]] = {}
        """By type, the versions that a reconnected Envoy has listed, until they are compared."""
        self.error: StreamError | None = None
        """Why the feed has ended."""
        self.listeners: set[Callable[[], None]] = set()
        """Called when ``resources`` or ``error`` changes."""
        self._agent = agent
        self._share = agent.share(client.token)
        self._services = 0
        """How many a proxyless client has taken of its token's budget."""
        self._source: Source | None = None
        self._names: Set[str] = frozenset()
        self._parts: Iterable[Part] | None = None
        self._outage_seen_at = -inf
        self._changed = asyncio.Event()
        self.task = asyncio.get_running_loop().create_task(self._run())

    def subscribe(self, listeners: Set[str]) -> None:
        """Pass on the names of the listeners that the client asks for. Raises StreamError."""
        if self.client.proxyless:
            count = min(len(listeners), MAX_SERVICES)
            take(self._share, "proxyless services", count - self._services)
            self._services = count
        self._names = listeners
        if self._source is not None:
            self._source.subscribe(listeners)

    def note_held(self, type_url: str, versions: Mapping[str, str]) -> None:
        """Note the resources that the client has from an earlier stream."""
        if versions and type_url in {EXTENSION, RUNTIME} and not self.client.proxyless:
            self._held[type_url] = versions
            self._compare_held()

    def _compare_held(self) -> None:
        """Enforce all denies anew if Envoy had other intentions, or was still enforcing one."""
        if self.resources is None or not self._held:
            return
        held, self._held = self._held, {}
        filters = (Destination(each.service, "").resource("rbac") for each in self.callers.tables)
        for type_url, name in ((RUNTIME, RUNTIME_LAYER), *((EXTENSION, each) for each in filters)):
            current = self.resources[type_url].get(name)
            if current and held.get(type_url, {}).get(name) not in {None, current.version}:
                self.callers.assume_deny(now=self._agent.runtime.clock.now())
                self._changed.set()
                return

    def close(self) -> None:
        """Stop watching, when the last stream has ended."""
        self.task.cancel()
        self._share.take("proxyless services", -self._services)
        self._services = 0

    @property
    def reports_traffic(self) -> bool:
        """Whether the client sends its access logs to the agent."""
        return self.client.reports_traffic and self.observer.is_enabled

    def errors(self) -> list[str]:
        """The watches that fail at present."""
        if self.deregistered_at is not None:  # that of its registration is expected to
            return []
        return self._source.errors() if self._source is not None else []

    def denials(self) -> dict[str, str]:
        """The errors of the watches that lack a permission, by path."""
        return self._source.denials() if self._source is not None else {}

    def unsupported(self) -> list[str]:
        """The settings that could not be followed."""
        return [*(self._source.unsupported() if self._source else ()), *self._unsupported]

    async def _run(self) -> None:
        try:
            await self._share.take_turn()
            self._source = (await self._check())(self._agent, self.client, self._received)
            self._source.subscribe(self._names)
            async with asyncio.TaskGroup() as group:
                group.create_task(self._source.run())
                await self._publish()
        except* StreamError as errors:
            self.error = next(each for each in errors.exceptions if isinstance(each, StreamError))
        except* Exception:
            log.exception("building the configuration failed", proxy=self.client.node_id)
            self.error = StreamError("INTERNAL", "building the configuration failed")
        self._notify()

    async def _check(self) -> SourceFactory:
        """Authorize the client for its current registration, and return its kind's source."""
        if self.client.proxyless:  # it needs no registration, and sees what its token may read
            self.service = self.client.identity
            authorizer = await authorize(self._agent, self.client.token, self.service)
            if not authorizer.allows_any("service", "read"):
                message = (
                    f"{phrases.PERMISSION_DENIED}: the token needs service:read on some service"
                )
                raise StreamError("PERMISSION_DENIED", message)
            return ProxylessSource
        try:
            kind, service = await authorize_proxy(self._agent, self.client)
        except StreamError as error:
            if error.code != DEREGISTERED_CODE or not self._may_drain():
                raise
            await authorize(self._agent, self.client.token, self.service)
            return KINDS[self.kind]
        self.deregistered_at = None
        if self.kind and (kind, service) != (self.kind, self.service):
            raise StreamError("ABORTED", "the proxy was registered again as another service")
        self.kind, self.service = kind, service
        return KINDS[kind]

    def _may_drain(self) -> bool:
        """Whether a deregistered proxy keeps its stream, and so still follows the intentions."""
        if not self.client.is_scheduled or self.resources is None:
            return False
        now = self._agent.runtime.clock.now()
        if self.deregistered_at is None:
            self.deregistered_at = now
        return now < self.deregistered_at + (self.client.fail_closed_after or FAIL_CLOSED_AFTER)

    def _received(self, parts: Iterable[Part]) -> None:
        self._parts = parts
        self._changed.set()

    async def _publish(self) -> None:
        clock, compiler, drainer = self._agent.runtime.clock, Compiler(), self.observer.drainer
        latest: list[Part] = []
        while True:
            now = clock.now()
            until = self.callers.next_check(now=now, latest=now + RECHECK_INTERVAL)
            if await clock.wait(self._changed, until=until):
                await self._share.take_turn()
            self._changed.clear()
            if self.resources is None and self._envoy_knows_more(clock.now()):
                await self._check()
                continue
            parts, self._parts = self._parts, None
            if parts is not None and self.client.proxyless:
                parts = await self._prepared(compiler, parts)
            await self._check()
            if parts is not None:
                latest = [*parts, *lease.parts(self.client)]
                self.observer.follow(self.kind, self.service, latest)
                self.callers.follow(latest, now=clock.now())
                drainer.follow(latest, now=clock.now())
            has_changed = self._check_callers() | drainer.check(now=clock.now())
            if not has_changed and parts is None:
                continue
            applied = self.callers.applied(drainer.applied(latest))
            compiler.update(older_envoys.adapted(applied, self.client.version))
            for text in compiler.unsupported:
                if text not in self._unsupported:
                    log.warning("setting not applied", proxy=self.client.node_id, reason=text)
            self.certificate_expiry, self.trust = compiler.certificate_expiry, compiler.trust
            self.resources, self._unsupported = compiler.resources, compiler.unsupported
            self.staged = compiler.staged
            self._compare_held()
            self._notify()

    def _envoy_knows_more(self, now: float) -> bool:
        """Whether an outage has left gaps in the parts, and each Envoy has a configuration.

        After the outage the watches get only a limited time, because one may fail for good.
        """
        if self._agent.is_outage:
            self._outage_seen_at = now
        listeners = (each.subscriptions.get(LISTENER) for each in self.streams)
        return (
            now < self._outage_seen_at + FIRST_HOLD
            and self._source is not None
            and self._source.is_partial
            and all(each is not None and each.held for each in listeners)
        )

    def _check_callers(self) -> bool:
        since = self.streams[-1].waiting_since() if self.streams else None  # older ones may be dead
        return self.callers.check(now=self._agent.runtime.clock.now(), waiting_since=since)

    async def _prepared(self, compiler: Compiler, parts: Iterable[Part]) -> list[Part]:
        """``parts``, compiled over several turns: the client decides how many there are."""
        clock, prepared = self._agent.runtime.clock, []
        until = clock.now() + SLICE
        for part in parts:
            compiler.prepare(part)
            prepared.append(part)
            if clock.now() >= until:
                await self._share.take_turn()
                until = clock.now() + SLICE
        return prepared

    def _notify(self) -> None:
        for listener in tuple(self.listeners):
            listener()
