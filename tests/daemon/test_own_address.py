"""The host's address changes under a running agent."""

import asyncio

from structlog.testing import capture_logs

from lictor.daemon.own_address import OwnAddresses
from lictor.raft.simulation.world import World
from lictor.registry.config.templates import InterfaceAddress


def test_an_address_is_reported_while_it_is_gone_unless_the_host_never_had_it():
    async def scenario(clock):
        present = []

        async def lines_with(address):
            present[:] = [InterfaceAddress("eth0", address)]
            with capture_logs() as lines:
                await asyncio.sleep(6)
            return lines

        used = ("10.0.0.1", "203.0.113.1")
        watching = asyncio.create_task(OwnAddresses(used, lambda: present, clock).watch())
        assert await lines_with("10.0.0.1") == []
        [line] = await lines_with("10.0.0.2")
        assert line["log_level"] == "error"
        assert "10.0.0.1" in line["reason"]
        assert await lines_with("10.0.0.1") == []
        watching.cancel()

    with World(seed=1) as world:
        world.run(scenario(world.host("a").clock))
