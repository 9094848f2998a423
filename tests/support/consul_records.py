"""A replicator in virtual time, between a state machine and a fake Consul."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

from lictor.registry.migration.context import Context
from lictor.registry.migration.replication.replicator import Replicator
from lictor.registry.model.migration.record import Migration
from lictor.runtime.tasks import cancel_and_wait
from support.catalog import Log
from support.fake_consul import FakeConsul


class Following:
    """Lictor's state, its Consul, and the leader's context."""

    def __init__(self, world):
        runtime = world.host("leader").runtime
        self.log = log = Log()
        migration = Migration(id="m", phase="mirroring")
        log.state.migration.put(migration, index=0)

        async def execute_here(write):
            return log.commit(write.command)

        raft = SimpleNamespace(read_index=lambda **_: asyncio.sleep(0))
        server = SimpleNamespace(machine=log.machine, raft=raft, execute_here=execute_here)
        config = SimpleNamespace(
            datacenter="dc1", acl=SimpleNamespace(enabled=True, down_policy="extend-cache")
        )
        lan = SimpleNamespace(members=list, force_leave=None)
        self.context = Context(config, runtime, server, lan, migration)
        self.consul = FakeConsul(runtime, latency=0.001)
        self.consul.rotate()
        self.context.consul = self.consul.client
        self.problems = self.context.problems

    @property
    def state(self):
        return self.log.state

    @asynccontextmanager
    async def leading(self):
        """Run a new leader's replicator, which has caught up."""
        replicator = Replicator(self.context)
        task = asyncio.create_task(replicator.run())
        try:
            await replicator.catch_up()
            yield replicator
            assert not self.consul.writes
        finally:
            await cancel_and_wait(task)
