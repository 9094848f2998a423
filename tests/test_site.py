"""The reference site is secured, shared, old, busy and ordinary, in both of its forms."""

import os
import subprocess

import pytest
from support.doctor_faults import until_named
from support.network_client import fetch
from support.processes import lictor_command
from support.site import layout, ordinary
from support.site.base import FIRST_KEY, on_site

pytestmark = pytest.mark.slow


@on_site
async def test_all_agents_are_members_with_a_gossip_key_and_verified_tls(site):
    for name in site.names:
        api = site.api(name)
        members = await api.get("/v1/agent/members")
        assert sorted(each["Name"] for each in members) == sorted(site.names)
        assert (await api.get("/v1/agent/self"))["Stats"]["serf_lan"]["encrypted"] == "true"
    peers = await site.api("c0").get("/v1/operator/raft/configuration")
    assert [each["Voter"] for each in peers["Servers"]] == [True] * 3


@on_site
async def test_every_host_is_recorded_and_has_fetched_its_credentials(site):
    async def all_have_confirmed():
        hosts = await site.api("c0").get("/v1/lictor/hosts")
        return {each["Name"] for each in hosts if each["Generation"]} == set(site.names)

    await site.until(all_have_confirmed)


@on_site
async def test_a_client_agent_without_a_certificate_reaches_no_server(simulated_site):
    site = simulated_site
    site.overrides["c1"] = {"tls.defaults.cert_file": "", "tls.defaults.key_file": ""}
    site.kill("c1")
    await site.launch("c1")
    try:
        with pytest.raises(AssertionError, match="not within"):
            await site.until(lambda: site.api("c1").get("/v1/catalog/nodes"), within=2)
    finally:
        site.overrides["c1"] = {}
        await site.restart("c1")


@on_site
async def test_a_request_without_a_token_sees_and_changes_nothing(site):
    for name in site.names:
        anonymous = site.api(name, None)
        assert await anonymous.get("/v1/catalog/services") == {}
        assert (await anonymous.request("PUT", "/v1/kv/shop/a", "1")).status == 403


@on_site
async def test_only_the_set_up_token_is_a_management_token(site):
    tokens = await site.api("s0").get("/v1/acl/tokens")
    policies = [link["Name"] for each in tokens for link in each.get("Policies") or ()]
    assert sorted(policies) == ["bank", "global-management", "lictor-metrics", "operator", "shop"]
    assert len(set(site.tokens.values())) == len(site.tokens) == len(tokens) - 1  # anonymous


@pytest.mark.parametrize(("team", "other"), [layout.TEAMS, layout.TEAMS[::-1]])
@on_site
async def test_a_team_cannot_touch_what_the_other_owns(site, team, other):
    def requests(owner):
        defaults = {"Kind": "service-defaults", "Name": f"{owner}-web", "Protocol": "http"}
        intention = f"/v1/connect/intentions/exact?source=x&destination={owner}-new"
        return [
            ("GET", f"/v1/kv/{owner}/old"),
            ("PUT", f"/v1/kv/{owner}/new", "1"),
            ("PUT", "/v1/config", defaults),
            ("PUT", intention, {"Action": "deny"}),
            ("PUT", "/v1/agent/service/register", {"Name": f"{owner}-new"}),
            ("GET", f"/v1/agent/connect/ca/leaf/{owner}-web"),
        ]

    api = site.api("c0", team)
    assert [(await api.request(*each)).status for each in requests(team)] == [200] * 6
    assert [(await api.request(*each)).status for each in requests(other)] == [403] * 6
    await api.put(f"/v1/agent/service/deregister/{team}-new")


@on_site
async def test_every_agent_resolves_services_with_the_token_it_stored(site):
    for name in site.names:
        assert (await site.dns(name, "bank-api.service.consul")).rr


@on_site
async def test_the_log_is_compacted_and_the_history_has_wrapped(site):
    for name in site.servers:
        raft = (await site.api(name).get("/v1/agent/self"))["Stats"]["raft"]
        assert int(raft["last_snapshot_index"]) > 2 * layout.SERVER_SETTINGS["raft_trailing_logs"]
    api = site.api("c0", "shop")
    (first,) = await api.get(f"/v1/kv/{FIRST_KEY}")
    assert (await api.get("/v1/lictor/history"))["OldestIndex"] > first["ModifyIndex"]
    past = await api.request("GET", f"/v1/kv/shop/?recurse&at={first['ModifyIndex']}")
    assert past.status == 410


@on_site
async def test_the_root_was_rotated(site):
    roots = await site.api("c0").get("/v1/connect/ca/roots")
    assert sorted(root["Active"] for root in roots["Roots"]) == [False, True]
    leaf = await site.api("c0", "shop-web").get("/v1/agent/connect/ca/leaf/shop-web")
    assert leaf["CertPEM"].count("BEGIN CERTIFICATE") == 2  # with the cross-signed root


def test_simulated_agents_have_restarted_and_dropped_their_first_entries(simulated_site):
    hosts = simulated_site.world.hosts
    assert all(hosts[name].starts > 1 for name in simulated_site.names)
    assert all(min(hosts[name].disk.storage().image().log) > 32 for name in simulated_site.servers)


@pytest.mark.acceptance
def test_every_agent_process_has_restarted(process_site):
    for agent in process_site.agents.values():
        assert agent.log_path.read_text().count("dns listener started") > 1


@on_site
async def test_a_lock_is_held_a_check_flaps_and_keys_churn(site):
    (lock,) = await site.api("s0", "bank").get(f"/v1/kv/{layout.LOCK}")
    assert lock["Session"]
    api, statuses, indexes = site.api("s0", "shop"), set(), set()

    async def both_change():
        (check,) = await api.get(f"/v1/health/checks/{layout.FLAPPING}")
        statuses.add(check["Status"])
        keys = await api.request("GET", f"/v1/kv/{layout.CHURN}?keys")
        indexes.add(keys.headers["x-consul-index"])
        return statuses == {"passing", "critical"} and len(indexes) > 2

    await site.until(both_change)
    await site.load.progress(*layout.TEAMS)


@pytest.mark.acceptance
@on_site
async def test_requests_pass_the_gateway_both_data_planes_and_the_teams_routes(process_site):
    site = process_site
    for team in layout.TEAMS:
        response = await site.through_gateway(team, "/v1/orders")
        assert (response.status, response.json()["path"]) == (200, "/orders")
    for each in layout.WORKLOADS:
        proxy = site.proxies[each.name]
        if each.has_envoy:
            assert proxy.stat("listener.*ssl.handshake") > 0
        else:
            assert proxy.status()["Ready"]
    gateway = ("127.0.0.1", site.port(layout.GATEWAY))
    assert (await fetch(site.network, gateway, "GET", "/")).status == 404


@pytest.mark.acceptance
@on_site
async def test_ordinary_programs_keep_one_connection_and_give_up_on_slow_calls(process_site):
    site, pooled = process_site, process_site.load.pooled
    await site.load.progress(*pooled)
    before = [each.connections for each in pooled.values()]
    for team in layout.TEAMS:
        assert await ordinary.give_up(site.port(f"{team}-web upstream"))
    await site.load.progress(*pooled, "check", "writer")
    assert len(before) == 4
    assert [each.connections for each in pooled.values()] == before
    await until_named(site, "protocol-mismatch", "bank-rates")
    around_the_mesh = ("127.0.0.2", site.port("bank-rates"))
    assert (await fetch(site.network, around_the_mesh, "GET", "/")).status == 200


@pytest.mark.acceptance
def test_the_command_line_works_over_https_with_a_teams_environment(process_site):
    output = subprocess.run(
        [*lictor_command(), "kv", "get", FIRST_KEY],
        env=os.environ | process_site.environment("shop"),
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert output.stdout == "1\n"
