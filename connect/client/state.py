"""The current configuration snapshot of a Connect-native service, and what is derived from it.

A new leaf or new roots apply to new connections and close none, unless the connection epoch
changes. New intentions replace the RBAC filter and trigger a callback.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, TypeAlias
from weakref import WeakSet

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.config_entries import InstanceRateLimits
from lictor.connect.proxy.io import epoll
from lictor.connect.proxy.policy.key_misses import KeyMisses
from lictor.connect.proxy.policy.rate_limit import RateLimiter
from lictor.connect.proxy.policy.rbac import RBACFilter
from lictor.connect.proxy.policy.upstream import EndpointSelector, Key
from lictor.connect.proxy.tls.contexts import (
    BadCredentials,
    BadPeer,
    Contexts,
    contexts,
    identity_of,
    tls_inputs,
)
from lictor.connect.proxycfg.agent_api import Agent, AgentFailure, AgentRefusal
from lictor.connect.proxycfg.snapshot import (
    EPOCH_GRACE,
    Address,
    Bounds,
    Policy,
    Snapshot,
    Upstream,
)
from lictor.connect.proxycfg.spec import ProxySpec, UpstreamSpec
from lictor.connect.proxycfg.watcher import ConfigWatcher, Status
from lictor.registry.acl.auth.provider_keys import load_key_set
from lictor.runtime.interfaces import Runtime
from lictor.runtime.logs.library_log import LibraryLog

from .errors import NotReached, NotReady
from .routing import failover_order, failover_orders
from .spellings import Spellings
from .tls import AuthorizedStream, Unwelcome

log = LibraryLog("mesh", fallback="lictor.mesh")

Name: TypeAlias = tuple[str, str]
"""A service and its datacenter (empty: local)."""

ENDPOINTS_TIMEOUT: Final = 3.0
"""Seconds after which an upstream without a response is assumed to have no endpoint."""
MAX_WATCHED: Final = 64
"""Maximum watched upstreams; the least recently used one is evicted.

Each needs two or more connections to the agent, which accepts 200 per address.
"""
_LEAF: Final = "/v1/agent/connect/ca/leaf/"
EPOCH_ENDED: Final = "a rotation of the mesh root closes all connections"
NO_ADDRESS: Final = Address(host="", port=0)


class MeshState:
    """The snapshot and its derived state. ``on_policy`` is called when the RBAC filter changes."""

    def __init__(
        self,
        agent: Agent,
        service: str,
        runtime: Runtime,
        *,
        bounds: Bounds,
        fail_closed_after: float | None,
        credential_grace: float,
    ) -> None:
        self.service = service
        self.runtime = runtime
        self.bounds = bounds
        self.rbac = RBACFilter(Policy(), service)
        self.limiter = RateLimiter(InstanceRateLimits())
        self.on_policy: Callable[[], None] = lambda: None
        self.on_change: Callable[[Snapshot, Snapshot], None] = lambda _before, _after: None
        self._followed: OrderedDict[Name, float] = OrderedDict()
        """Per upstream, the time until which missing endpoints may still arrive."""
        self._selectors: dict[Name, dict[tuple[str, ...], EndpointSelector]] = {}
        self._dialed: WeakSet[AuthorizedStream] = WeakSet()
        self._contexts: Contexts | None = None
        self._snapshot: Snapshot | None = None
        self.spellings = Spellings(agent)
        self._denial: AgentRefusal | None = None
        """The agent's 403 for our leaf."""
        self._changed = asyncio.Event()
        self._feed = ConfigWatcher(
            agent,
            runtime.clock,
            runtime.rng,
            self._desired_spec(),
            self._take,
            bounds=bounds,
            fail_closed_after=fail_closed_after,
            credential_grace=credential_grace,
            on_status=self._on_watch,
            load_keys=lambda provider: load_key_set(provider, runtime.disk),
        )
        self.key_misses = KeyMisses(self._feed.refetch_keys)

    async def run(self) -> None:
        """Watch the agent until cancelled."""
        try:
            await self._feed.run()
        except Exception:
            log.exception("agent watch stopped")
            self.rbac = RBACFilter(Policy(closed="the agent watch has stopped"), self.service)
            raise

    def status(self) -> Status:
        """The status of the config watcher."""
        return self._feed.status()

    async def ready(self, until: float) -> None:
        """Wait for the leaf certificate and the roots.

        Raises:
            NotReady: the token is denied, or they did not arrive by ``until``.
        """
        while self._contexts is None:
            if self._denial is not None:
                why = f"the token needs service:write on {self.service}: {self._denial}"
                raise NotReady(why) from self._denial
            if not await self._next(until):
                failing = self.status().failing.items()
                why = "; ".join(f"{path}: {failure}" for path, failure in failing)
                raise NotReady(why or "the agent has not supplied a certificate yet")

    @property
    def snapshot(self) -> Snapshot:
        """The current snapshot.

        Raises:
            NotReady: there is none yet.
        """
        if self._snapshot is None:
            raise NotReady("the agent has not supplied a certificate yet")
        return self._snapshot

    @property
    def contexts(self) -> Contexts:
        """The TLS contexts for new connections.

        Raises:
            NotReady: there is no leaf yet.
        """
        if self._contexts is None:
            raise NotReady("there is no certificate yet")
        return self._contexts

    def identity_in(self, stream: AuthorizedStream) -> ServiceIdentity:
        """The service identity in the peer's certificate.

        Raises:
            Unwelcome: it does not name exactly one service of our trust domain.
        """
        domain, wall = self.snapshot.trust_domain, self.runtime.clock.wall()
        try:
            return identity_of(
                stream, trust_domain=domain, others=self.snapshot.other_trust_domains, wall=wall
            )
        except BadPeer as error:
            raise Unwelcome(str(error)) from error

    def upstream_identity_in(self, stream: AuthorizedStream) -> ServiceIdentity:
        """:meth:`identity_in` for an outbound stream, which ends if our credential is revoked."""
        if self.rbac.policy.is_revoked:
            raise Unwelcome(self.rbac.policy.closed)
        self._dialed.add(stream)
        return self.identity_in(stream)

    async def selector_for(self, name: Name, until: float) -> EndpointSelector:
        """The endpoint selector for an upstream, which is watched from now on.

        It has no endpoints if none exist or none arrived by ``until``.

        Raises:
            NotReached: the service has failed closed, because its credential is rejected.
        """
        if self.rbac.policy.is_revoked:
            raise NotReached(f"{name[0]} was not reached: {self.rbac.policy.closed}")
        clock, rng = self.runtime.clock, self.runtime.rng
        self._follow(name)
        deadline = min(self._followed[name], until)
        while (upstream := self._upstream(name)) is None or not _any_endpoint(upstream):
            if not await self._next(deadline):
                break
        if upstream is None:
            upstream = Upstream(name=name[0], datacenter=name[1], bind=NO_ADDRESS)
        order = failover_order(upstream, rng)
        selectors = self._selectors.setdefault(name, {})
        if order not in selectors:
            selectors[order] = EndpointSelector(
                clock.now, rng, msgspec.structs.replace(upstream, order=order)
            )
        return selectors[order]

    async def next_policy(self, until: float) -> bool:
        """Wait for other intentions or keys; return whether they arrived by ``until``."""
        before = self.rbac
        while self.rbac is before:
            if not await self._next(until):
                return False
        return True

    def is_selected(self, name: Name, key: Key) -> bool:
        """Whether a new connection to the upstream could go to the endpoint ``key``."""
        if name in self._followed:
            self._followed.move_to_end(name)
        for way in self._selectors.get(name, {}).values():
            usable = way.detector.usable(now=self.runtime.clock.now()).keys
            if key in usable and key in way.endpoints:
                priority = way.endpoints[key].priority
                if not priority or all(way.endpoints[each].priority >= priority for each in usable):
                    return True
        return False

    # -- internals ---------------------------------------------------------------------------------

    def _follow(self, name: Name) -> None:
        if name not in self._followed:
            self._followed[name] = self.runtime.clock.now() + ENDPOINTS_TIMEOUT
            if len(self._followed) > MAX_WATCHED:
                gone, _ = self._followed.popitem(last=False)
                self._selectors.pop(gone, None)
            self._feed.want(self._desired_spec())
        self._followed.move_to_end(name)

    def _desired_spec(self) -> ProxySpec:
        return ProxySpec(
            proxy_id=self.service,
            service=self.service,
            upstreams=tuple(
                UpstreamSpec(name=name, datacenter=datacenter, bind=NO_ADDRESS)
                for name, datacenter in self._followed
            ),
        )

    def _upstream(self, name: Name) -> Upstream | None:
        upstreams = self._snapshot.upstreams if self._snapshot else ()
        return next((one for one in upstreams if (one.name, one.datacenter) == name), None)

    async def _next(self, until: float) -> bool:
        """Wait for the next snapshot; return whether one arrived."""
        return await self.runtime.clock.wait(self._changed, until=until)

    def _take(self, snapshot: Snapshot) -> None:
        """Apply ``snapshot``."""
        before, self._snapshot = self._snapshot, snapshot
        if before is None or tls_inputs(snapshot) != tls_inputs(before):
            try:
                self._contexts = contexts(epoll, *tls_inputs(snapshot))
            except BadCredentials as error:
                log.error("leaf not usable", error=str(error))  # noqa: TRY400 - no traceback
        if before is None or snapshot.policy != before.policy:
            self.rbac = RBACFilter(snapshot.policy, self.service)
            self.on_policy()
        if before is not None:
            self.on_change(before, snapshot)
            self._end_dialed(before, snapshot)
        if snapshot.native_rate_limits != self.limiter.limits:
            self.limiter = RateLimiter(snapshot.native_rate_limits)
        for upstream in snapshot.upstreams:
            selectors = self._selectors.get((upstream.name, upstream.datacenter), {})
            for order in set(selectors) - set(failover_orders(upstream)):
                del selectors[order]
            for order, way in selectors.items():
                way.update(msgspec.structs.replace(upstream, order=order))
        self._wake()

    def _end_dialed(self, before: Snapshot, snapshot: Snapshot) -> None:
        """End the open outbound streams if our credential is revoked, or their epoch is over."""
        if snapshot.policy.is_revoked:
            _revoke(self._dialed, snapshot.policy.closed)
        elif snapshot.connection_epoch != before.connection_epoch:
            present = self._dialed.copy()
            asyncio.get_running_loop().call_later(EPOCH_GRACE, _revoke, present, EPOCH_ENDED)

    def _on_watch(self, what: str, failure: AgentFailure | None) -> None:
        _log_watch(what, failure)
        if what.startswith(_LEAF) and isinstance(failure, AgentRefusal) and failure.status == 403:
            self._denial = failure
            self._wake()

    def _wake(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()


def _revoke(streams: WeakSet[AuthorizedStream], why: str) -> None:
    while streams:
        streams.pop().revoke(why)


def _any_endpoint(upstream: Upstream) -> bool:
    return any(cluster.endpoints for cluster in upstream.clusters.values())


def _log_watch(what: str, failure: AgentFailure | None) -> None:
    if failure is None:
        log.info("agent watch recovered", question=what)
    else:
        log.warning("agent watch failed", question=what, error=str(failure))
