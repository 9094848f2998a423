"""A leader's catalog mirror in virtual time, between a state machine and a fake Consul."""

import asyncio
from types import SimpleNamespace
from unittest.mock import patch

from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.migration.catalog.mirror import CatalogMirror
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.migration.context import Context
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.migration.record import ConsulAccess, Migration
from lictor.runtime.tasks import cancel_and_wait
from support.fake_consul import LATENCY, Catalog, FakeConsul


class Leader(Context):
    """A context without a server. ``old`` is Consul's catalog, and ``new`` is Lictor's."""

    def __init__(self, world):
        self.id, self.datacenter, self.runtime = "m", "dc1", world.host("leader").runtime
        self.config = SimpleNamespace(acl=SimpleNamespace(enabled=True))
        self.clock = self.runtime.clock
        self.old, self.new = FakeConsul(self.runtime), Catalog()
        self.old.set_liveness("server")
        self.machine = self.new.machine
        access = ConsulAccess(addresses=("http://consul:8500",))
        self.consul = ConsulClient(self.runtime, access)
        self.state.migration.extend([Migration(id=self.id, phase="mirroring", consul=access)])
        self.problems, self.synced_at, self.pool = {}, {}, {}
        self.members = self.pool.values
        self.task = None
        self._patch = patch.object(ConsulClient, "request", self.old.request)

    async def __aenter__(self):
        self._patch.start()
        await self.elect()
        return self

    async def __aexit__(self, *_):
        self._patch.stop()
        await self.stop()
        await cancel_and_wait(*self.old.tasks)

    async def elect(self):
        """End the current leader's term, and begin another's."""
        await self.stop()
        self.mirror = CatalogMirror(self)
        self.task = asyncio.create_task(self.mirror.run())

    async def stop(self):
        task, self.task = self.task, None
        if task is not None and task.done():
            task.result()
        await cancel_and_wait(task)

    async def settle(self, seconds=2.0):
        await self.clock.sleep(seconds)

    async def write(self, command, origin=SERVER):
        await self.clock.sleep(LATENCY)
        return self.new.commit(command)

    async def force_leave(self, name, *, prune):
        assert prune
        del self.pool[name]

    def set_member(self, name, status=MemberStatus.ALIVE, node_id=""):
        self.pool[name] = Member(name, "10.0.0.1", 8301, {"id": node_id}, status)
