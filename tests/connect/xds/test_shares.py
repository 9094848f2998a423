"""How tokens share the xDS server's time, in virtual time."""

import asyncio
from contextlib import suppress

from lictor.connect.proxycfg.agent_api import AgentRefusal
from lictor.connect.xds.shares import DENIED_PAUSE, PacedAPI, TokenShare
from lictor.raft.simulation.world import World


def play(story):
    with World(seed=1) as world:
        clock, turns = world.host("a").clock, asyncio.Lock()
        return world.run(story(lambda: TokenShare(clock, turns, is_limited=True)), limit=600)


def test_a_token_with_many_tasks_does_not_delay_another():
    async def story(new_share):
        busy, quiet, order = new_share(), new_share(), []

        async def work(share):
            await share.take_turn()
            order.append(share)

        await asyncio.gather(*map(work, [busy] * 100 + [quiet]))
        return order.index(quiet)

    assert play(story) <= 2


def test_denied_watches_of_all_streams_of_a_token_retry_at_one_rate():
    class Denying:
        requests = 0

        async def request(self, *_, **__):
            self.requests += 1
            raise AgentRefusal(403, "Permission denied")

    async def story(new_share):
        share, agent = new_share(), Denying()

        async def watch(api):
            for _ in range(100):
                with suppress(AgentRefusal):
                    await api.request("GET", "/", {}, timeout=1)

        streams = [PacedAPI(agent, share) for _ in range(10)]
        watches = asyncio.gather(*map(watch, streams * 20), return_exceptions=True)
        await asyncio.sleep(4)
        watches.cancel()
        with suppress(asyncio.CancelledError):
            await watches
        return agent.requests

    assert 200 < play(story) <= 200 + 4 / DENIED_PAUSE
