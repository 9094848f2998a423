"""On the reference site the doctor names each planted fault, and passes once it is repaired."""

import pytest
from support.doctor_faults import FAULTS, checks, quiet, until_healthy, until_named
from support.site.base import on_site
from support.site.simulated import SimulatedSite
from support.soak import ALL_CASES

from lictor.raft.simulation.world import World

pytestmark = pytest.mark.slow

CHEAP = (
    "another_client_has_no_agent_token",
    "a_dns_token_reads_one_team",
    "a_default_subset_matches_nothing",
    "a_redirect_names_no_service",
    "a_redirect_leads_to_a_service_that_denies_the_caller",
    "one_leg_of_a_split_has_no_instance",
    "a_gateway_s_certificate_expires_in_two_days",
)
PUBLIC = {"token-reads-nothing", "raft-no-leader", "ca-not-initialized", "ca-root-expiring"}
PUBLIC |= {"ca-intermediate-expiring"}


@pytest.fixture(scope="module")
def own_site():
    with World(seed=1) as world:
        site = SimulatedSite(world)
        site.run(site.build())
        site.run(quiet(site))
        site.run(until_healthy(site))
        yield site
        site.run(site.cluster.close())


@pytest.mark.parametrize("name", FAULTS if ALL_CASES else CHEAP)
@on_site
async def test_a_fault_is_named_until_it_is_repaired(own_site, name):
    async with FAULTS[name](own_site) as (code, *words):
        assert (await until_named(own_site, code, *words))["Fix"]
    await until_healthy(own_site)


@on_site
async def test_the_leader_names_the_leaves_that_its_own_clock_has_postdated(own_site):
    async with FAULTS["the_leader_s_clock_is_ahead"](own_site) as finding:
        await until_named(own_site, *finding, at=await own_site.leader(), within=60)
    await until_healthy(own_site)


@on_site
async def test_a_client_agent_sees_a_healthy_site_too(own_site):
    await until_healthy(own_site, at="c1")


@pytest.mark.parametrize("holder", [None, "shop"])
@on_site
async def test_what_a_token_cannot_see_does_not_pass(own_site, holder):
    async with FAULTS["the_sidecar_behind_a_route_is_dead"](own_site):
        await until_named(own_site, "gateway-dead-end")
        found = await checks(own_site, "c0", holder)
    passed = {
        code for code, it in found.items() if it["Status"] == "ok" and it["Group"] != "datacenters"
    }
    assert passed <= PUBLIC | ({"member-failed"} if holder else set())
    assert found["token-reads-nothing"]["Status"] == ("ok" if holder else "error")
    assert "bank" not in str(found)


@on_site
async def test_a_team_is_told_of_its_own_faults(own_site):
    async with FAULTS["a_default_subset_matches_nothing"](own_site):
        check = (await checks(own_site, "c0", "shop"))["upstream-dead-end"]
    assert (check["Status"], bool(check["Reason"])) == ("error", True)


@on_site
async def test_a_team_is_told_which_of_its_calls_were_not_seen(own_site):
    async with FAULTS["a_redirect_names_no_service"](own_site):
        found = await checks(own_site, "c0", "shop")
    for code in ("upstream-dead-end", "upstream-not-found", "upstream-denied"):
        assert found[code]["Status"] == "skipped"
        assert "shop-web => shop-api" in found[code]["Reason"]
