"""The kinds of proxy: the ``Kind`` of a registration selects its watcher and its builder.

To add a kind, write a watcher like ``ConfigWatcher`` and a pure function from its snapshot to
parts, like ``sidecar.parts``, and enter them in :data:`KINDS`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Set
from functools import partial
from typing import Final, Protocol, TypeAlias

from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.connect.proxycfg.watcher import ConfigWatcher, Status

from . import sidecar
from .client import Client, Publish, Source
from .gateways import api, ingress, mesh, terminating
from .gateways.watcher import Builder, GatewayWatcher
from .local_agent import LocalAgent
from .resource import Part

FIRST_HOLD: Final = 10.0
"""Seconds for which the first snapshot waits for slow watches.

An Envoy that reconnects has a working configuration, which a partial one would break.
"""
HOLD: Final = 3.0
"""The same for later snapshots. A route to a new service gives 503 until it has endpoints."""
SHORT_HOLD: Final = 0.3
"""The same if access changes, or if a watch fails or has already outlasted a wait."""
POLL: Final = 0.02


class Watcher(Protocol):
    """The part of a config watcher that :class:`SnapshotSource` needs."""

    @property
    def settled(self) -> bool:
        """Whether the latest snapshot includes a response to every watch."""

    def status(self) -> Status:
        """The current status."""

    async def run(self) -> None:
        """Watch until cancelled."""


class SnapshotSource[S]:
    """A :class:`~.client.Source` that builds parts from the settled snapshots of a watcher."""

    def __init__(
        self,
        agent: LocalAgent,
        watcher: Callable[[Callable[[S], None]], Watcher],
        parts: Callable[[S], Iterable[Part]],
        publish: Publish,
        *,
        access: Callable[[S], object],
    ) -> None:
        """``watcher`` makes the watcher, given the function that receives its snapshots.

        ``access`` selects the part of a snapshot that enforces intentions.
        """
        self.is_partial = False
        self._access = access
        self._clock = agent.runtime.clock
        self._parts = parts
        self._publish = publish
        self._snapshot: S | None = None
        self._changed = asyncio.Event()
        self._watcher = watcher(self._received)

    def _received(self, snapshot: S) -> None:
        self._snapshot = snapshot
        self._changed.set()

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watcher.run())
            last: S | None = None
            was_settled = False
            while await self._changed.wait():
                began = self._clock.now()
                while not self._watcher.settled:
                    if self._clock.now() - began >= self._hold(last, was_settled=was_settled):
                        break
                    await self._clock.sleep(POLL)
                self._changed.clear()
                last, was_settled = self._snapshot, self._watcher.settled
                assert last is not None
                self.is_partial = not was_settled
                self._publish(self._parts(last))

    def _hold(self, last: S | None, *, was_settled: bool) -> float:
        """For how long the current snapshot waits, given the ``last`` one that was published."""
        if last is None or self._snapshot is None:
            return FIRST_HOLD
        is_only_slow = was_settled and not self._watcher.status().failing
        keeps_access = self._access(last) == self._access(self._snapshot)
        return HOLD if is_only_slow and keeps_access else SHORT_HOLD

    def subscribe(self, listeners: Set[str]) -> None:
        """A proxy gets all its listeners."""

    def errors(self) -> list[str]:
        """The watches that fail at present."""
        return [f"{path}: {error}" for path, error in self._watcher.status().failing.items()]

    def denials(self) -> dict[str, str]:
        """The errors of the watches that lack a permission, by path."""
        return self._watcher.status().denials

    def unsupported(self) -> list[str]:
        """The settings that the watcher has left out."""
        status = self._watcher.status()
        return [*status.unsupported, *status.rejected]


def _sidecar(agent: LocalAgent, client: Client, publish: Publish) -> Source:
    return SnapshotSource[Snapshot](
        agent,
        lambda received: ConfigWatcher(
            agent.api(client.token),
            agent.runtime.clock,
            agent.runtime.rng,
            client.node_id,
            received,
            credential_grace=client.credential_grace,
            built_in=False,
        ),
        lambda snapshot: sidecar.parts(snapshot, client),
        publish,
        access=lambda snapshot: snapshot.policy,
    )


def _gateway(build: Builder, agent: LocalAgent, client: Client, publish: Publish) -> Source:
    watcher = partial(GatewayWatcher, agent, client, build)
    has_intentions = build is terminating.parts
    return SnapshotSource[list[Part]](
        agent, watcher, list, publish, access=lambda parts: parts if has_intentions else None
    )


SourceFactory: TypeAlias = Callable[[LocalAgent, Client, Publish], Source]

KINDS: Final[dict[str, SourceFactory]] = {
    "connect-proxy": _sidecar,
    "api-gateway": partial(_gateway, api.parts),
    "ingress-gateway": partial(_gateway, ingress.parts),
    "mesh-gateway": partial(_gateway, mesh.parts),
    "terminating-gateway": partial(_gateway, terminating.parts),
}
"""By the ``Kind`` of the registration."""
