"""The agent's token cache while servers are unreachable."""

from support.scenarios import in_world

from lictor.registry.agent.acl.cache import ACLCache
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.cache import RETRY_INTERVAL
from lictor.registry.config.security import ACLTokens
from lictor.registry.errors import NoLeader
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.token_resolver import Granted
from lictor.registry.state.store import State


class Servers:
    """The servers of one datacenter, which deny everything."""

    there = True

    other = None

    def __init__(self):
        self.reads, self.answers = 0, []

    @property
    def disconnected_for(self):
        return 0.0 if self.there else 10.0

    def with_token(self, _):
        return self

    def for_datacenter(self, _):
        return self.other

    async def read(self, question, **_):
        self.reads += 1
        if not self.there:
            raise NoLeader("No cluster leader")
        answer = Answer(question, Granted("", (), "deny", 0), 1, set(), AnswerCache(State()))
        self.answers.append(answer)
        return answer


@in_world(seed=1)
async def test_an_unreachable_datacenter_does_not_affect_another(world):
    """Otherwise any caller could name it, and get what ``down_policy`` allows on this agent."""
    runtime = world.host("a").runtime
    here = Servers()
    here.other = Servers()
    tokens = AgentTokens(ACLTokens(), runtime.disk)
    known = ACLCache(tokens, here, runtime, node="a", datacenter="dc1", down_policy="allow")
    for datacenter in ("dc1", "dc2"):
        assert not (await known.authorizer("", datacenter)).allows("agent", "a", "write")
    here.other.there = False
    assert (await known.authorizer("", "dc2")).allows("agent", "a", "write")
    assert not (await known.authorizer("", "dc1")).allows("agent", "a", "write")
    await known.close()


@in_world(seed=1)
async def test_retries_in_an_outage_do_not_grow_with_the_tokens(world):
    runtime, servers, count = world.host("a").runtime, Servers(), 300
    tokens = AgentTokens(ACLTokens(), runtime.disk)
    known = ACLCache(
        tokens, servers, runtime, node="a", datacenter="dc1", down_policy="extend-cache"
    )
    for number in range(count):
        known.follow(f"secret-{number}")
    await runtime.clock.sleep(1)
    servers.there = False
    while servers.answers:
        servers.answers.pop().drop()
    await runtime.clock.sleep(1)

    servers.reads = 0
    await runtime.clock.sleep(20)
    assert 0 < servers.reads < count

    servers.there = True
    await runtime.clock.sleep(RETRY_INTERVAL)
    assert len(servers.answers) == count  # each is watched again
    await known.close()
