"""The label ``lictor.allow`` reaches a proxy's policy from its registration."""

import pytest
from support.mesh.agent import in_virtual_time
from support.mesh.watching import Following, agent_of_web, registration

from lictor.connect.intentions.allow_label import CONFIG_KEY


def snapshot_of(**config):
    proxy = registration(**config)
    proxy["Proxy"] |= {"MutualTLSMode": "permissive"}
    agent = agent_of_web()
    agent.set("/v1/agent/service/web-sidecar-proxy", proxy)
    agent.set("/v1/config/mesh/mesh", {"AllowEnablingPermissiveMutualTLS": True})

    async def main():
        async with Following(agent) as following:
            return following.newest

    return in_virtual_time(main)


def test_the_policy_has_the_label_and_the_declared_port():
    assert snapshot_of().policy.allow_list is None
    snapshot = snapshot_of(**{CONFIG_KEY: "api:80"})
    assert snapshot.policy.allow_list.ports_by_caller == {"api": (80,)}
    assert snapshot.policy.allow_list.declared_port == snapshot.public.app.port


@pytest.mark.parametrize(("config", "mode"), [({}, "permissive"), ({CONFIG_KEY: ""}, "strict")])
def test_the_label_rules_out_plaintext_callers(config, mode):
    assert snapshot_of(**config).mutual_tls_mode == mode
