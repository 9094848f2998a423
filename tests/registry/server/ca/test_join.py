"""The change of the trust domain, with each provider on either side."""

import asyncio
from itertools import product
from types import SimpleNamespace

import pytest
from support.linked_cas import Datacenter
from support.polling import eventually

from lictor.connect.ca import certificates
from lictor.raft.simulation.world import World
from lictor.registry.agent.mesh.leaf_certs import LeafCerts
from lictor.registry.errors import Unavailable
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.server.ca.join_survey import Survey
from lictor.registry.state.commands.mesh.ca import has_own_ca


def play(story, providers=("consul", "consul")):
    """Run ``story`` with a primary, and a secondary that has a CA of its own."""

    async def whole(world):
        one, two = Datacenter(world, "dc1", providers[0]), Datacenter(world, "dc2", providers[1])
        alone = SimpleNamespace(lan_members=list, areas=list)
        two.survey = Survey("dc2", alone, None, list)
        for each in (one, two):
            await each.lead()
        two.primary = one
        await two.lead()
        await story(one, two)
        for each in (one, two):
            await each.ca.step_down()

    with World(seed=1) as world:
        world.run(whole(world))


@pytest.mark.parametrize("providers", list(product(("consul", "vault"), repeat=2)), ids="-".join)
def test_every_new_leader_signs_and_goes_on_with_the_change(providers):
    async def story(one, two):
        old = two.root
        await two.ca.join.join(SERVER)
        await two.lead()
        assert await two.is_trusted_by(old)
        assert {root.id for root in two.roots} == {old.id, one.root.id}
        await eventually(lambda: two.root.id == one.root.id)
        await two.lead()
        assert await two.is_trusted_by(one.root)
        await eventually(lambda: two.ca.health.state == "replicating")
        assert not has_own_ca(two.server.state)
        await asyncio.sleep(230)
        roots = two.server.value(ReadCARoots())
        assert (len(roots.roots), roots.other_trust_domains) == (1, ())
        assert await two.is_trusted_by(one.root)

    play(story, providers)


def test_nothing_changes_without_the_primary_and_a_promotion_ends_the_change():
    async def story(_, two):
        before = two.server.value(ReadCARoots())
        two.is_cut_off = True
        with pytest.raises(Unavailable):
            await two.ca.join.join(SERVER)
        assert two.server.value(ReadCARoots()) == before
        two.is_cut_off = False
        await two.ca.join.join(SERVER)
        await asyncio.sleep(2)
        two.is_cut_off = True
        await asyncio.sleep(30)
        assert (two.ca.health.state, two.root.id) == ("failing", before.active_root_id)
        two.primary = None
        await two.lead()
        await asyncio.sleep(210)
        await two.lead()
        assert two.server.value(ReadCARoots()) == before

    play(story)


@pytest.mark.parametrize("delayed", ["request", "response"])
def test_a_leaf_that_is_on_its_way_during_the_switch_ends_up_in_the_new_domain(delayed):
    async def story(one, two):
        async def pass_switch(what):
            if what == delayed and two.server.value(ReadCARoots()).other_trust_domains:
                await eventually(lambda: two.root.id == one.root.id)
                await asyncio.sleep(1)

        async def sign_leaf(request, *, token):
            await pass_switch("request")
            issued = await two.ca.sign(request)
            await pass_switch("response")
            return issued

        await two.configure(leaf_cert_ttl="130s")
        two.server.sign_leaf = sign_leaf
        leaves = LeafCerts(
            two.runtime, two.server, datacenter="dc2", make_key=certificates.make_key
        )
        await leaves.get("api")
        await two.ca.join.join(SERVER)
        await leaves.get("web")
        await asyncio.sleep(35)
        leaf, _, _ = await leaves.get("web")
        assert one.root.external_trust_domain in leaf.service_uri
        await leaves.close()

    play(story)
