"""Keeps the workers from opening a listener until the agent has granted its address.

Everything else in a snapshot passes at once, so that a claim never delays a deny.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import msgspec

from lictor.connect.listener_claims import (
    EXPOSED,
    PATH,
    PUBLIC,
    ClaimedListener,
    Listener,
    ListenerClaim,
    ListenerGrants,
    upstream_purpose,
)
from lictor.connect.proxy import ipc
from lictor.connect.proxycfg.agent_api import GRACE, NOT_FOUND, Agent, AgentFailure, AgentRefusal
from lictor.connect.proxycfg.snapshot import OUTBOUND_PORT, TRANSPARENT, Address, Snapshot
from lictor.connect.proxycfg.spec import LOOPBACK
from lictor.error_codes import ErrorCode
from lictor.runtime.interfaces import Clock

RETRY_INTERVAL: Final = 2.0
"""Seconds between claims while a listener is not open."""
RENEW_INTERVAL: Final = 10.0
"""Seconds between claims otherwise, for an agent that has lost its records."""
BIND_TIMEOUT: Final = 5.0
"""Seconds after which an upstream that cannot be bound makes the service unhealthy."""


class ListenerGate:
    """Passes snapshots to ``publish``. ``workers`` gives the state of their listeners."""

    def __init__(
        self,
        agent: Agent,
        clock: Clock,
        publish: Callable[[Snapshot], None],
        workers: Callable[[], Mapping[int, ipc.Configured]],
        *,
        network: str,
        peers: Callable[[], Iterable[str]],
    ) -> None:
        """``network`` and ``peers`` are as in a :class:`ListenerClaim`."""
        self._agent = agent
        self._clock = clock
        self._publish = publish
        self._workers = workers
        self._network = network
        self._peers = peers
        self._snapshot: Snapshot | None = None
        self._listeners: dict[str, Listener] = {}
        """By address, like the two below."""
        self._refusals: dict[str, str] | None = None
        """Empty for a granted address; ``None`` before the first claim."""
        self._failing_since: dict[str, float] = {}
        self._changed = asyncio.Event()
        self._claiming = asyncio.Event()
        self._claiming.set()

    def publish(self, snapshot: Snapshot) -> None:
        """Take a new snapshot."""
        listeners = {
            str(at): Listener(
                purpose=purpose, host="::" if at.dual_stack else at.host, port=at.port, path=at.path
            )
            for at, purpose in _addresses(snapshot)
            if at.port or at.path
        }
        if self._snapshot is None or listeners != self._listeners:
            self._changed.set()
        self._snapshot, self._listeners = snapshot, listeners
        self._forward()

    def stop_claiming(self) -> None:
        """Leave the addresses to another process of this proxy. Snapshots still pass."""
        self._claiming.clear()

    async def run(self) -> None:
        """Claim the addresses until cancelled."""
        await self._changed.wait()
        while True:
            await self._claiming.wait()
            self._changed.clear()
            claimed = self._with_state()
            before, self._refusals = self._refusals, await self._claim(claimed)
            if self._refusals != before:
                self._forward()
            is_open = all(each.is_bound for each in claimed.values())
            is_revoked = self._snapshot is not None and self._snapshot.policy.is_revoked
            pause = RENEW_INTERVAL if is_open or is_revoked else RETRY_INTERVAL
            await self._clock.wait(self._changed, until=self._clock.now() + pause)

    def _forward(self) -> None:
        if self._snapshot is not None and (refusals := self._refusals) is not None:
            granted = {at for at, why in refusals.items() if not why}
            withheld = {at: refusals.get(at, "") for at in self._listeners if at not in granted}
            self._publish(msgspec.structs.replace(self._snapshot, withheld=withheld))

    def _with_state(self) -> dict[str, ClaimedListener]:
        now, workers, listeners = self._clock.now(), self._workers().values(), self._listeners
        bound = {str(at) for each in workers for at in each.listening.values()}
        errors = {at: why for each in workers for at, why in each.bind_errors.items()}
        # without its public port this may be a second copy of a proxy that works
        if any(each.purpose == PUBLIC and at not in bound for at, each in listeners.items()):
            errors = {}
        since = self._failing_since = {at: self._failing_since.get(at, now) for at in errors}
        lasting = {at: errors[at] for at in since.keys() - bound if since[at] + BIND_TIMEOUT <= now}
        return {
            at: ClaimedListener(
                listener=each,
                is_bound=at in bound,
                error="" if each.purpose == EXPOSED else lasting.get(at, ""),
            )
            for at, each in listeners.items()
        }

    async def _claim(self, claimed: dict[str, ClaimedListener]) -> dict[str, str]:
        """The refusal of each address. Without a response, the earlier rulings stand."""
        assert self._snapshot is not None
        claim = ListenerClaim(
            proxy_id=self._snapshot.proxy_id,
            service=self._snapshot.service,
            network=self._network,
            peers=tuple(self._peers()),
            listeners=tuple(claimed.values()),
        )
        try:
            body = msgspec.json.encode(claim)
            reply = await self._agent.request("PUT", PATH, {}, body=body, timeout=GRACE)
            return dict(zip(claimed, reply.decode(ListenerGrants).refusals, strict=False))
        except AgentFailure as failure:
            if _lacks_route(failure):  # Consul, or a blocked route: the first to bind wins
                return dict.fromkeys(claimed, "")
            earlier = self._refusals or {}
            return {at: earlier.get(at, f"not granted by the agent: {failure}") for at in claimed}


def _lacks_route(failure: AgentFailure) -> bool:
    if not isinstance(failure, AgentRefusal):
        return False
    return failure.status == NOT_FOUND or failure.code is ErrorCode.ENDPOINT_BLOCKED


def _addresses(snapshot: Snapshot) -> Iterator[tuple[Address, str]]:
    """Where the workers listen for ``snapshot``, and for what."""
    for path in snapshot.expose.paths:
        yield snapshot.exposed_address(path.listener_port), EXPOSED
    if snapshot.public is not None:
        yield snapshot.public.bind, PUBLIC
    for each in snapshot.upstreams:
        if not each.implicit:
            yield each.bind, upstream_purpose(each.kind, each.name, each.datacenter)
    if snapshot.mode == TRANSPARENT:
        port = snapshot.transparent_proxy.outbound_listener_port or OUTBOUND_PORT
        for host in (LOOPBACK, "::1"):
            yield Address(host=host, port=port), "outbound listener"
