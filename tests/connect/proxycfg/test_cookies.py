"""A caller generates a hash cookie, unless a terminating gateway chooses the instance."""

import asyncio

from support.mesh.agent import chain, in_virtual_time
from support.mesh.watching import Following, agent_of_web, instance

COOKIE = {"Field": "cookie", "FieldValue": "lb", "CookieConfig": {"Session": True}}


def test_the_cookie_is_left_to_terminating_gateways_while_only_they_serve():
    async def main():
        agent, hashed = agent_of_web(), chain("db", splits=[("db", 50), ("spare", 50)])
        for node in hashed["Chain"]["Nodes"].values():
            node["LoadBalancer"] = {"Policy": "maglev", "HashPolicies": [COOKIE]}
        agent.set("/v1/discovery-chain/db", hashed)
        gateway, sidecar = instance("exit", 8443), instance("db", 80)
        gateway["Service"] |= {"Kind": "terminating-gateway", "Proxy": {}}
        for name in ("db", "spare"):
            agent.set(f"/v1/health/connect/{name}", [gateway])
        async with Following(agent) as following:

            def generating():
                nodes = following.newest.upstreams[0].chain.nodes.values()
                return {
                    one.name for one in nodes if one.load_balancer.hash_policies[0].cookie_config
                }

            assert generating() == set()
            agent.set("/v1/health/connect/db", [gateway, sidecar])
            await asyncio.sleep(0.5)
            assert generating() == {"db.default", "db.default.dc1"}

    in_virtual_time(main)
