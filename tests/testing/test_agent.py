"""``lictor.testing``'s single agent."""

import asyncio
from contextlib import closing
from dataclasses import replace

import aiohttp
import pytest

from lictor.registry.config import InvalidConfig
from lictor.runtime.system import SystemNetwork, system_runtime
from lictor.testing import background_agent, running_agent


@pytest.mark.parametrize("settings", [{"no_such_setting": 1}, {"dns_config.only_passing": []}])
def test_a_bad_setting_is_refused_by_name(settings):
    (path,) = settings
    with pytest.raises(InvalidConfig, match=path.split(".")[-1]), background_agent(settings):
        pytest.fail("it started")


class SlowLANGossip(SystemNetwork):
    """Binds the second UDP socket late: the first is that of the WAN pool."""

    bound = 0

    async def serve_datagrams(self, *arguments, **options):
        self.bound += 1
        await asyncio.sleep(0.3 if self.bound == 2 else 0)
        return await super().serve_datagrams(*arguments, **options)


@pytest.mark.slow
async def test_the_ca_initializes_while_gossip_is_still_starting():
    runtime = replace(system_runtime(batched_udp=False), network=SlowLANGossip())
    with closing(runtime.disk):
        async with (
            running_agent(runtime=runtime) as agent,
            aiohttp.ClientSession(agent.http_url) as client,
            client.get("/v1/agent/connect/ca/leaf/web") as response,
        ):
            assert response.status == 200
