"""The agent's token cache while servers are unreachable."""

from support.scenarios import in_world

from lictor.registry.agent.acl.cache import ACLCache
from lictor.registry.agent.acl.tokens import AgentTokens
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

    def with_token(self, _):
        return self

    def for_datacenter(self, _):
        return self.other

    async def read(self, question, **_):
        if not self.there:
            raise NoLeader("No cluster leader")
        return Answer(question, Granted("", (), "deny"), 1, set(), AnswerCache(State()))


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
