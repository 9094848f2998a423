"""What one server's copy of the state proposes to Raft."""

import asyncio

from support.scenarios import in_world

from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.commands.log_entry import decode
from lictor.registry.server.replica import Replica

SECOND = 1_000_000_000


class Leader:
    """A Raft member that commits what it is proposed at once; ``times`` are those of its log."""

    is_leader = True

    def __init__(self, runtime, machine):
        self.times = []
        self._machine = machine
        self._replica = Replica(
            node=self, machine=machine, runtime=runtime, address="", older_servers=dict
        )

    def propose(self, data):
        self.times.append(decode(data).time)
        done = asyncio.get_running_loop().create_future()
        [result] = self._machine.apply([(len(self.times), data)])
        done.set_result(result)
        return done

    def write(self):
        self._replica.propose(SetKey("k", b"1"), SERVER)
        return self.times[-1]


@in_world(seed=1)
async def test_log_time_is_monotonic_despite_wall_clock_jumps(world):
    """Locks wait for it: a clock that was two hours ahead would hold them up for two hours."""
    host = world.host("n")
    clock, machine = host.clock, FSM()
    clock.wall_error = 7_200.0
    ahead = Leader(host.runtime, machine)
    began = ahead.write()
    clock.wall_error = 0.0
    await clock.sleep(15.0)
    passed = [ahead.write() - began]

    chunks = []
    machine.snapshot()(chunks.append)
    restarted = FSM()
    restarted.rebuild(chunks)()
    after = Leader(host.runtime, restarted)
    passed.append(after.write() - began)
    await clock.sleep(15.0)
    passed.append(after.write() - began)
    assert [round(each / SECOND) for each in passed] == [15, 15, 30]
