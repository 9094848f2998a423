"""Runs a gateway's builder on a :class:`WatchSet`.

A builder is a function from :class:`Inputs` to parts. It runs again on every change, and the
watches are those that its last run asked for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, TypeAlias

from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.connect.proxycfg.spec import ProxySpec
from lictor.connect.proxycfg.watch_set import COALESCE, WatchSet
from lictor.connect.proxycfg.watcher import ConfigWatcher, Status
from lictor.connect.proxycfg.watches import Reader
from lictor.connect.xds.client import Client
from lictor.connect.xds.local_agent import AgentFacts, LocalAgent
from lictor.connect.xds.resource import Part


class Inputs(Reader, Protocol):
    """What a builder may read. ``None`` means that there is no response yet."""

    client: Client
    facts: AgentFacts

    def entry[T](self, kind: str, name: str, shape: type[T]) -> list[T] | None:
        """A config entry in a list, which is empty if it does not exist."""

    def proxy(self, spec: ProxySpec) -> Snapshot | None:
        """The snapshot that a sidecar with ``spec`` would have; one for each ``proxy_id``."""


Builder: TypeAlias = Callable[[Inputs], list[Part] | None]
"""Returns ``None`` while an essential response is missing."""


@dataclass(slots=True)
class _Proxy:
    task: asyncio.Task[None]
    watcher: ConfigWatcher
    spec: ProxySpec


class GatewayWatcher(WatchSet):
    """Implements :class:`Inputs`, and publishes what ``build`` makes of them."""

    def __init__(
        self,
        agent: LocalAgent,
        client: Client,
        build: Builder,
        publish: Callable[[list[Part]], None],
    ) -> None:
        super().__init__(agent.api(client.token), agent.runtime.clock, agent.runtime.rng)
        self.client = client
        self.facts = agent.facts
        self._build = build
        self._publish = publish
        self._proxies: dict[str, _Proxy] = {}
        self._used_proxies: set[str] = set()
        self._version = 0

    @property
    def settled(self) -> bool:
        """Whether the latest parts include a response to every watch."""
        return (
            not self.changed.is_set()
            and self.answered
            and all(each.watcher.settled for each in self._proxies.values())
        )

    def status(self) -> Status:
        """The current status, with that of the sidecar snapshots."""
        inner = [each.watcher.status() for each in self._proxies.values()]
        return Status(
            version=self._version,
            ready=self._version > 0,
            failing=self.errors
            | {path: why for each in inner for path, why in each.failing.items()},
            denials=self.denials
            | {path: why for each in inner for path, why in each.denials.items()},
            stale=max((each.stale for each in inner), default=0.0),
            closed=next((each.closed for each in inner if each.closed), ""),
            unsupported=tuple(dict.fromkeys(one for each in inner for one in each.unsupported)),
            rejected=tuple(dict.fromkeys(one for each in inner for one in each.rejected)),
        )

    async def run(self) -> None:
        """Watch until cancelled."""
        async with self.group:
            while True:
                self.begin_pass()
                self._used_proxies.clear()
                parts = self._build(self)
                self.sweep()
                for name in self._proxies.keys() - self._used_proxies:
                    self._proxies.pop(name).task.cancel()
                if parts is not None:
                    self._version += 1
                    self._publish(parts)
                await self.changed.wait()
                await self._clock.sleep(COALESCE)

    def proxy(self, spec: ProxySpec) -> Snapshot | None:
        """See :class:`Inputs`."""
        self._used_proxies.add(spec.proxy_id)
        known = self._proxies.get(spec.proxy_id)
        if known is None:
            watcher = ConfigWatcher(
                self._agent,
                self._clock,
                self._rng,
                spec,
                lambda _: self.changed.set(),
                credential_grace=self.client.credential_grace,
                built_in=False,
            )
            known = _Proxy(self.group.create_task(watcher.run()), watcher, spec)
            self._proxies[spec.proxy_id] = known
        elif known.spec != spec:
            known.spec = spec
            known.watcher.want(spec)
        return known.watcher.snapshot
