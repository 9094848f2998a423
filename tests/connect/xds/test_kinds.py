"""A snapshot waits for the watches that it has started, but a change of access does not."""

import asyncio
from types import SimpleNamespace

import pytest
from support.mesh.agent import LoopClock, in_virtual_time

from lictor.connect.xds.kinds import SnapshotSource
from lictor.runtime.tasks import cancel_and_wait


class Watcher:
    """Its snapshots are pairs of a policy and a route."""

    def __init__(self):
        self.settled, self.failing, self.published = True, {}, []
        agent = SimpleNamespace(runtime=SimpleNamespace(clock=LoopClock()))
        source = SnapshotSource(
            agent, self.attach, tuple, self.published.append, access=lambda it: it[0]
        )
        self.task = asyncio.create_task(source.run())

    def attach(self, received):
        self.received = received
        received(("allow", "old"))
        return self

    def status(self):
        return self

    async def run(self):
        await asyncio.Event().wait()

    async def after(self, seconds, *snapshot, settled=False):
        """What is published ``seconds`` after ``snapshot``."""
        await asyncio.sleep(0.01)
        self.settled = settled
        self.received(snapshot)
        await asyncio.sleep(seconds)
        return self.published[-1]


def test_a_route_waits_for_the_endpoints_of_a_slow_server():
    async def story():
        watcher = Watcher()
        assert await watcher.after(2, "allow", "no endpoints") == ("allow", "old")
        assert await watcher.after(0.1, "allow", "new", settled=True) == ("allow", "new")
        await cancel_and_wait(watcher.task)

    in_virtual_time(story)


@pytest.mark.parametrize("cause", ["deny", "failing watch", "hanging watch"])
def test_the_wait_is_short_for(cause):
    async def story():
        watcher = Watcher()
        await watcher.after(5 if cause == "hanging watch" else 0.5, "allow", "no endpoints")
        watcher.failing = {"/v1/health/connect/api": "denied"} if cause == "failing watch" else {}
        snapshot = ("deny" if cause == "deny" else "allow", "other")
        assert await watcher.after(0.4, *snapshot) == snapshot
        await cancel_and_wait(watcher.task)

    in_virtual_time(story)
