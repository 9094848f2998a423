"""Watches whatever a gateway's builder reads.

A builder is a function from :class:`Inputs` to parts. It runs again on every change, and the
watches are those that its last run asked for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias, TypeVar

from lictor.connect.proxycfg.agent_api import AgentFailure, Question, Reply, watch
from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.connect.proxycfg.spec import ProxySpec
from lictor.connect.proxycfg.watcher import COALESCE, ConfigWatcher, Status
from lictor.connect.xds.client import Client
from lictor.connect.xds.local_agent import AgentFacts, LocalAgent
from lictor.connect.xds.resource import Part

T = TypeVar("T")


class Inputs(Protocol):
    """What a builder may read. ``None`` means that there is no response yet."""

    client: Client
    facts: AgentFacts

    def read(self, question: Question, shape: type[T]) -> T | None:
        """The latest response to ``question``."""

    def entry(self, kind: str, name: str, shape: type[T]) -> list[T] | None:
        """A config entry in a list, which is empty if it does not exist."""

    def proxy(self, spec: ProxySpec) -> Snapshot | None:
        """The snapshot that a sidecar with ``spec`` would have; one for each ``proxy_id``."""


Builder: TypeAlias = Callable[[Inputs], list[Part] | None]
"""Returns ``None`` while an essential response is missing."""


@dataclass(slots=True)
class _Watch:
    task: asyncio.Task[None]
    value: Any = None
    failure: str = ""


@dataclass(slots=True)
class _Proxy:
    task: asyncio.Task[None]
    watcher: ConfigWatcher
    spec: ProxySpec


class GatewayWatcher:
    """Implements :class:`Inputs`, and publishes what ``build`` makes of them."""

    def __init__(
        self,
        agent: LocalAgent,
        client: Client,
        build: Builder,
        publish: Callable[[list[Part]], None],
    ) -> None:
        self.client = client
        self.facts = agent.facts
        self._api = agent.api(client.token)
        self._runtime = agent.runtime
        self._build = build
        self._publish = publish
        self._group = asyncio.TaskGroup()
        self._changed = asyncio.Event()
        self._watches: dict[Question, _Watch] = {}
        self._proxies: dict[str, _Proxy] = {}
        self._used: set[Question | str] = set()
        self._version = 0

    @property
    def settled(self) -> bool:
        """Whether the latest parts include a response to every watch."""
        return (
            not self._changed.is_set()
            and all(each.value is not None for each in self._watches.values())
            and all(each.watcher.settled for each in self._proxies.values())
        )

    def status(self) -> Status:
        """The current status, with that of the sidecar snapshots."""
        inner = [each.watcher.status() for each in self._proxies.values()]
        failing = {one.path: each.failure for one, each in self._watches.items() if each.failure}
        return Status(
            version=self._version,
            ready=self._version > 0,
            failing=failing | {path: why for each in inner for path, why in each.failing.items()},
            stale=max((each.stale for each in inner), default=0.0),
            closed=next((each.closed for each in inner if each.closed), ""),
            unsupported=tuple(dict.fromkeys(one for each in inner for one in each.unsupported)),
            rejected=tuple(dict.fromkeys(one for each in inner for one in each.rejected)),
        )

    async def run(self) -> None:
        """Watch until cancelled."""
        async with self._group:
            while True:
                self._changed.clear()
                self._used.clear()
                parts = self._build(self)
                for question in self._watches.keys() - self._used:
                    self._watches.pop(question).task.cancel()
                for name in self._proxies.keys() - self._used:
                    self._proxies.pop(name).task.cancel()
                if parts is not None:
                    self._version += 1
                    self._publish(parts)
                await self._changed.wait()
                await self._runtime.clock.sleep(COALESCE)

    def read(self, question: Question, shape: type[T]) -> T | None:
        """See :class:`Inputs`."""
        return self._read(question, lambda reply: reply.decode(shape))

    def entry(self, kind: str, name: str, shape: type[T]) -> list[T] | None:
        """See :class:`Inputs`."""
        question = Question(f"/v1/config/{kind}/{name}", (("durations", "text"),), optional=True)
        return self._read(
            question, lambda reply: [] if reply.body == b"{}" else [reply.decode(shape)]
        )

    def proxy(self, spec: ProxySpec) -> Snapshot | None:
        """See :class:`Inputs`."""
        self._used.add(spec.proxy_id)
        known = self._proxies.get(spec.proxy_id)
        if known is None:
            watcher = ConfigWatcher(
                self._api,
                self._runtime.clock,
                self._runtime.rng,
                spec,
                lambda _: self._changed.set(),
                default_allow=self.facts.default_allow,
                built_in=False,
            )
            known = _Proxy(self._group.create_task(watcher.run()), watcher, spec)
            self._proxies[spec.proxy_id] = known
        elif known.spec != spec:
            known.spec = spec
            known.watcher.want(spec)
        return known.watcher.snapshot

    def _read(self, question: Question, decode: Callable[[Reply], T]) -> T | None:
        self._used.add(question)
        if question not in self._watches:
            self._watches[question] = _Watch(self._group.create_task(self._watch(question, decode)))
        value: T | None = self._watches[question].value
        return value

    async def _watch(self, question: Question, decode: Callable[[Reply], object]) -> None:
        own = self._watches[question]

        def received(reply: Reply) -> None:
            value, own.failure = decode(reply), ""
            if value != own.value:
                own.value = value
                self._changed.set()

        def failed(failure: AgentFailure) -> None:
            own.failure = str(failure)

        await watch(self._api, self._runtime.clock, self._runtime.rng, question, received, failed)
