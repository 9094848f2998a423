"""Many watchers within one budget of connections."""

import asyncio
from random import Random
from types import SimpleNamespace

from support.mesh.agent import LoopClock, in_virtual_time

from lictor.connect.proxycfg.agent_api import Credential, Question, Reply, watch
from lictor.connect.proxycfg.shared_agent import ProxyAgent, SharedAgent

INTENTIONS = "/v1/connect/intentions/match"


class Agent:
    """Every resource changes at once. Requests below ``/slow`` take long."""

    def __init__(self):
        self.index, self.open, self.peak = 1, [], 0
        self.changed = asyncio.Event()

    async def request(self, method, path, query, *, body=b"", timeout, token=""):
        self.open.append((token, path))
        self.peak = max(self.peak, len(self.open))
        try:
            await asyncio.sleep(timeout if path.startswith("/slow") else 0.001)
            if query.get("wait") == "60s" and query["index"] == str(self.index):
                await self.changed.wait()
            return Reply(token.encode(), str(self.index))
        finally:
            self.open.remove((token, path))


def proxy_agent(shared, token=""):
    return ProxyAgent(shared, SimpleNamespace(credential=lambda: Credential(token)))


def watching(client, path):
    replies = []
    watcher = watch(client, LoopClock(), Random(1), Question(path), replies.append, replies.append)
    return asyncio.ensure_future(watcher), replies


def test_identical_watches_share_a_connection_only_with_the_same_token():
    async def main():
        agent = Agent()
        shared = SharedAgent(agent, LoopClock(), 16)
        clients = [proxy_agent(shared, token) for token in ("", "", "other")]
        (first, _), (second, replies), (third, others) = (watching(it, "/a") for it in clients)
        await asyncio.sleep(1)
        assert sorted(agent.open) == [("", "/a"), ("other", "/a")]
        first.cancel()
        agent.index = 2
        agent.changed.set()
        await asyncio.sleep(1)
        assert (replies[-1], others[-1]) == (Reply(b"", "2"), Reply(b"other", "2"))
        second.cancel()
        third.cancel()
        await asyncio.sleep(1)
        assert agent.open == []

    in_virtual_time(main)


def test_watches_beyond_the_budget_poll_and_slow_requests_delay_no_intention():
    async def main():
        agent = Agent()
        shared = SharedAgent(agent, LoopClock(), 16)
        clients = [proxy_agent(shared) for _ in range(30)]
        slow = [watching(clients[0], f"/slow/{number}") for number in range(20)]
        others = [watching(it, f"/v1/config/{at}") for at, it in enumerate(clients[1:])]
        urgent = [watching(it, f"{INTENTIONS}/{at}") for at, it in enumerate(clients)]
        await asyncio.sleep(5)
        agent.index = 2
        agent.changed.set()
        for seconds, watches in ((1.1, urgent), (2.0, others)):
            await asyncio.sleep(seconds)
            assert {replies[-1].index for _, replies in watches} == {"2"}
        assert agent.peak <= 16
        for task, _ in slow + others + urgent:
            task.cancel()

    in_virtual_time(main)


def test_while_it_economizes_it_frees_its_connections_and_still_sees_changes():
    async def main():
        agent = Agent()
        shared = SharedAgent(agent, LoopClock(), 128)
        watches = [watching(proxy_agent(shared), f"{INTENTIONS}/{at}") for at in range(30)]
        await asyncio.sleep(1)
        shared.economize()
        await asyncio.sleep(0.1)
        agent.peak, agent.index = len(agent.open), 2
        await asyncio.sleep(1.1)
        assert {replies[-1].index for _, replies in watches} == {"2"}
        assert agent.peak <= 3
        shared.use_whole_budget()
        await asyncio.sleep(3)
        assert len(agent.open) == 30
        for task, _ in watches:
            task.cancel()

    in_virtual_time(main)
