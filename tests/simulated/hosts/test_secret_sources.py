"""No secret comes from the runtime's fast generator, whose output any caller can collect."""

from random import Random, SystemRandom

from support.managed import Managed, start_enrolled
from support.simulated_cluster import simulated

from lictor.registry.hosts import invitation_text
from lictor.runtime.system import system_runtime


class RecordingRandom(Random):
    """Keeps its output as hex, in both byte orders."""

    output = ""

    def getrandbits(self, k):
        bits = super().getrandbits(k)
        self.output += f"{bits:032x}{bits.to_bytes(k // 8 + 1, 'little').hex()}"
        return bits


def test_a_real_process_gets_its_secrets_from_the_kernel():
    assert isinstance(system_runtime(batched_udp=False).secure_rng, SystemRandom)


@simulated()
async def test_secrets_and_ids_that_give_access_are_from_the_secure_generator(cluster, tmp_path):
    secure = RecordingRandom(1)
    object.__setattr__(cluster.world.host("s0").runtime, "secure_rng", secure)
    site = await Managed(cluster, tmp_path).form()
    text = await site.invite()
    agent = await start_enrolled(cluster, "web", text)
    await site.call("PUT", "/v1/lictor/rotation", {"Secret": "gossip-key"})
    [stored] = site.state().host_secrets.rows.values()
    secrets = [
        invitation_text.decode(text).secret,
        agent.tokens.agent,
        stored.next_gossip_key.hex(),
        (await site.call("PUT", "/v1/session/create"))["ID"],
        (await site.call("POST", "/v1/query", {"Name": "q", "Service": {"Service": "db"}}))["ID"],
    ]
    assert [each for each in secrets if not each or each[-12:] not in secure.output] == []
