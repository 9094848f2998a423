"""Which sidecars a node proxy serves."""

import asyncio
import json

import pytest
from support.mesh.agent import LoopClock, in_virtual_time

from lictor.connect.proxycfg.agent_api import AgentRefusal, AgentUnreachable, Reply
from lictor.connect.proxycfg.registrations import PATH, RESTART_GRACE, Registrations

WEB = {"DestinationServiceName": "web", "DestinationServiceID": "web-1"}
SERVICES = {
    "web-1": {},
    "sidecar": {"Kind": "connect-proxy", "Proxy": WEB},
    "run": {"Kind": "connect-proxy", "Proxy": WEB, "Meta": {"lictor-own-proxy": "envoy"}},
    "gateway": {"Kind": "mesh-gateway", "Proxy": {}},
    "self-registered": {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}},
}
SERVED = {"sidecar": "web"}


class Agent:
    services, status = SERVICES, 404

    async def request(self, method, path, query, *, body=b"", timeout):
        if self.services is None:
            raise AgentUnreachable("down")
        if path != PATH and self.status != 200:
            raise AgentRefusal(self.status, "")
        return Reply(json.dumps(self.services).encode())


async def after(registrations, polls):
    for _ in range(polls):
        await registrations.refresh()
    return registrations.sidecars


@pytest.mark.parametrize(("status", "left"), [(404, {}), (200, {}), (403, SERVED), (500, SERVED)])
def test_a_sidecar_is_removed_only_when_the_agent_confirms_it(status, left):
    async def main():
        agent = Agent()
        registrations = Registrations(agent, LoopClock(), "")
        assert await after(registrations, 1) == SERVED
        agent.services, agent.status = {}, status
        assert await after(registrations, 1) == SERVED
        assert await after(registrations, 1) == left

    in_virtual_time(main)


@pytest.mark.parametrize("denied", range(1, 6))
def test_a_sidecar_that_acls_hid_stays_whenever_they_show_it_again(denied):
    class Recovering(Agent):
        to_deny = 0

        async def request(self, *arguments, **options):
            self.services, self.status = ({}, 403) if self.to_deny > 0 else (SERVICES, 200)
            self.to_deny -= 1
            return await super().request(*arguments, **options)

    async def main():
        agent = Recovering()
        registrations = Registrations(agent, LoopClock(), "")
        await registrations.refresh()
        agent.to_deny = denied
        for _ in range(5):
            assert await after(registrations, 1) == SERVED

    in_virtual_time(main)


def test_after_an_outage_a_sidecar_has_time_to_be_registered_again():
    async def main():
        agent = Agent()
        registrations = Registrations(agent, LoopClock(), "")
        await registrations.refresh()
        agent.services = None
        with pytest.raises(AgentUnreachable):
            await registrations.refresh()
        agent.services = {}
        assert await after(registrations, 5) == SERVED
        await asyncio.sleep(RESTART_GRACE + 1)
        assert await after(registrations, 1) == {}

    in_virtual_time(main)
