"""A leader's cutover in virtual time, between a state machine and a fake Consul."""

import asyncio
from contextlib import asynccontextmanager

from lictor.registry.migration.context import Context
from lictor.registry.migration.cutover.cutover import Cutover
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.migration.cutover import CutoverOptions
from lictor.registry.model.migration.record import MIRROR_CHECK, ConsulAccess, Migration
from lictor.runtime.tasks import cancel_and_wait
from support.catalog import SECOND, Log, check, node, session, uid
from support.fake_consul import LATENCY, FakeConsul, lock

HEAD_START = 1_000_000


class Leader(Context):
    """A context without a server. It also stands for the forwarder, mirror and replicator."""

    def __init__(self, world):
        self.id, self.runtime = "m", world.host("leader").runtime
        self.clock, self.log = self.runtime.clock, Log()
        self.old = FakeConsul(self.runtime, name="old")
        for name in ("host", "old"):
            self.old.register(name, None, check(name, MIRROR_CHECK))
        self.machine, self.consul = self.log.machine, self.old.client
        self.problems, self.synced_at, self.differences = {}, {}, []
        self.is_holding, self.holds = False, 0
        self.state.offset = self.state.restored_at = HEAD_START
        self.log.with_history()
        self.commit(RegisterEntity(node("host"), checks=(check("host", "serfHealth"),)))
        access = ConsulAccess(addresses=("http://consul",))
        self.state.migration.extend([Migration(id=self.id, phase="mirroring", consul=access)])
        self.task = None

    async def __aenter__(self):
        await self.elect()
        return self

    async def __aexit__(self, *_):
        if self.task.done():
            self.task.result()
        await cancel_and_wait(self.task)

    async def elect(self):
        """End the current leader's term, and begin another's."""
        await cancel_and_wait(self.task)
        self.problems.clear()
        self.cutover = Cutover(self, self, self, self.hold)
        self.task = asyncio.create_task(self.cutover.run())

    def commit(self, *commands):
        self.log.time = int(self.clock.wall() * SECOND)
        return self.log.commit(*commands)

    async def write(self, command, origin=SERVER):
        await self.clock.sleep(LATENCY)
        return self.commit(command)

    @asynccontextmanager
    async def hold(self):
        self.is_holding = True
        self.holds += 1
        try:
            yield
        finally:
            self.is_holding = False

    async def catch_up(self):
        await self.clock.sleep(LATENCY)

    async def release(self):
        await self.write(DeregisterEntity("old"))

    async def compare(self):
        return self.differences

    async def begin(self, **options):
        await self.cutover.begin(CutoverOptions(**options), SERVER)

    async def finish(self, **options):
        """Run an attempt that must succeed."""
        failure = await self.why_finish_fails(**options)
        assert not failure, failure

    async def why_finish_fails(self, **options):
        """Run an attempt to its end, and return why it failed; empty if it succeeded."""
        await self.begin(**options)
        for _ in range(1000):
            await self.clock.sleep(0.1)
            if self.migration.phase != "finishing":
                assert not self.is_holding
                return self.migration.cutover.failure
        raise AssertionError("the attempt does not end")

    def can_lock(self, key):
        return self.commit(CreateSession(session(uid(99), "host")), lock(key, 99))
