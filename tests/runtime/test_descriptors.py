"""The descriptor budget keeps the highest numbers free for Raft and files."""

import asyncio
from types import SimpleNamespace

import pytest
from support.scenarios import in_world

from lictor.runtime.descriptors import CHECK_INTERVAL, DescriptorBudget, Priority, ceiling
from lictor.runtime.system import SystemClock, SystemNetwork


class Transport:
    def __init__(self, number):
        self.number, self.is_open = number, True

    def get_extra_info(self, _):
        return SimpleNamespace(fileno=lambda: self.number)

    def abort(self):
        self.is_open = False

    def is_closing(self):
        return not self.is_open


@pytest.mark.parametrize("limit", [64, 100, 1024, 1 << 20])
def test_each_priority_leaves_descriptors_to_the_next(limit):
    ceilings = [ceiling(limit, priority) for priority in reversed(Priority)]
    assert limit // 2 < ceilings[0] < ceilings[1] < ceilings[2] < ceilings[3] < limit
    assert limit - ceilings[0] <= 256


@in_world()
async def test_a_lowered_limit_closes_only_the_connections_in_its_reserves(world):
    clock = world.host("a").runtime.clock
    limits = [1024]
    budget = DescriptorBudget(clock, lambda: limits[-1])
    clients = [Transport(number) for number in range(130) if number != 80]
    peer = Transport(80)
    assert all(budget.admit(each, Priority.CLIENT) for each in clients)
    assert budget.admit(peer, Priority.RAFT)
    limits.append(100)
    await asyncio.sleep(2 * CHECK_INTERVAL)
    closed = {each.number for each in (*clients, peer) if not each.is_open}
    assert closed == set(range(ceiling(100, Priority.CLIENT), 100)) - {80}


async def test_connections_are_refused_while_descriptors_are_short():
    class BannerProtocol(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"hello")
            transport.close()

    async def read_banner():
        reader, writer = await asyncio.open_connection(*listener.address)
        try:
            return await reader.read()
        finally:
            writer.close()

    limits = [8]
    budget = DescriptorBudget(SystemClock(), lambda: limits[-1])
    network = budget.network(SystemNetwork(), Priority.CLIENT)
    listener = await network.serve_stream(BannerProtocol, "127.0.0.1", 0)
    assert await read_banner() == b""
    with pytest.raises(OSError, match="Too many open files"):
        await network.connect_datagrams(asyncio.DatagramProtocol, *listener.address)
    limits.append(1 << 20)
    assert await read_banner() == b"hello"
    await listener.close()
