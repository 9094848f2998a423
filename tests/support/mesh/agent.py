"""An agent whose answers a test sets, and coroutines in virtual time."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine
from typing import Any

from lictor.connect.proxycfg.agent_api import AgentFailure, AgentRefusal, AgentUnreachable, Reply
from lictor.raft.simulation.event_loop import VirtualLoop
from lictor.runtime.system import SystemClock

from .authority import DOMAIN

MATCH = "/v1/connect/intentions/match"
SELF = "/v1/agent/self"


class LoopClock(SystemClock):
    """The running loop's time."""

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def wall(self) -> float:
        return self.now()

    async def wait(self, event: asyncio.Event, *, until: float | None) -> bool:
        if until is None:
            return await super().wait(event, until=None)
        try:
            async with asyncio.timeout_at(until):
                await event.wait()
        except TimeoutError:
            return event.is_set()
        return True


def in_virtual_time[T](main: Callable[[], Coroutine[Any, Any, T]]) -> T:
    loop = VirtualLoop()
    try:
        return loop.run_until_complete(main())
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


class ScriptedAgent:
    """Answers what was set for a path; who waits is woken when that is set anew."""

    def __init__(self) -> None:
        self.index = 10
        self.answers: dict[str, tuple[int, Any]] = {}
        self.writes: list[tuple[str, bytes]] = []
        self.requests: list[tuple[str, dict[str, str]]] = []
        self.away = False
        self.waiting = 0
        self._news = asyncio.Event()

    def set(self, path: str, value: object) -> None:
        """From now on ``value``, or an ``AgentFailure``, is the answer to ``path``."""
        self.index += 1
        self.answers[path] = (self.index, value)
        self._wake()

    def leave(self) -> None:
        """Be unreachable until :meth:`come_back`."""
        self.away = True
        self._wake()

    def come_back(self) -> None:
        self.away = False

    async def request(self, method, path, query, *, body=b"", timeout):
        self.requests.append((f"{method} {path}", dict(query)))
        if body:
            self.writes.append((f"{method} {path}", body))
        since = query.get("index", "0") if "hash" not in query else query["hash"]
        async with asyncio.timeout(60 if "wait" in query else None) as limit:
            while True:
                if self.away:
                    raise AgentUnreachable("connection refused")
                index, value = self.answers.get(path, (0, AgentRefusal(404, "not here")))
                if isinstance(value, AgentFailure):
                    raise value
                if "wait" not in query or since != str(index):
                    break
                self.waiting += 1
                try:
                    await self._news.wait()
                except asyncio.CancelledError:
                    if not limit.expired():
                        raise
                    break
                finally:
                    self.waiting -= 1
        return Reply(json.dumps(value).encode(), str(index), str(index))

    def _wake(self) -> None:
        self._news.set()
        self._news = asyncio.Event()


def chain(service, *, splits=(), failover=(), protocol="tcp"):
    """The discovery chain of ``service``. ``splits`` are pairs of a service and its weight."""
    resolved = [name for name, _ in splits] or [service]
    targets = {name: f"{name}.default.dc1" for name in (*resolved, *failover)}
    nodes = {}
    for name in resolved:
        target = targets[name]
        resolver = {"ConnectTimeout": "3s", "Target": target}
        if failover:
            resolver["Failover"] = {"Targets": [targets[other] for other in failover]}
        nodes[f"resolver:{target}"] = {"Type": "resolver", "Name": target, "Resolver": resolver}
    start = next(iter(nodes))
    if splits:
        start = f"splitter:{service}.default"
        legs = [{"Weight": part, "NextNode": f"resolver:{targets[name]}"} for name, part in splits]
        nodes[start] = {"Type": "splitter", "Name": f"{service}.default", "Splits": legs}
    return {
        "Chain": {
            "ServiceName": service,
            "Namespace": "default",
            "Datacenter": "dc1",
            "Protocol": protocol,
            "StartNode": start,
            "Nodes": nodes,
            "Targets": {
                target: {
                    "ID": target,
                    "Service": name,
                    "Namespace": "default",
                    "Datacenter": "dc1",
                    "MeshGateway": {},
                    "Subset": {},
                    "SNI": f"{target}.internal.{DOMAIN}",
                    "Name": f"{target}.internal.{DOMAIN}",
                }
                for name, target in targets.items()
            },
        }
    }
