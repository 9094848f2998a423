"""Settings of later Consul versions, in a simulated cluster."""

import asyncio

import pytest
from structlog.testing import capture_logs
from support.polling import eventually
from support.simulated_cluster import FEW, simulated

from lictor.daemon.last_seen import check_absence, record_presence
from lictor.registry.config import InvalidConfig

CALLER = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/web"


@pytest.mark.parametrize(
    ("policy", "acls", "allowed"),
    [("deny", "", False), ("deny", "allow", False), ("allow", "deny", True), ("", "deny", False)],
)
@simulated(seed=3)
async def test_default_intention_policy_decides_where_no_intention_matches(
    cluster, policy, acls, allowed
):
    settings = {"default_intention_policy": policy}
    if acls:
        settings |= {
            "acl.enabled": True,
            "acl.default_policy": acls,
            "acl.tokens.initial_management": "root",
            "acl.tokens.default": "root",
        }
    await cluster.form(1, **settings)
    await asyncio.sleep(5)
    pair = "source=web&destination=db"
    body = {"Target": "db", "ClientCertURI": CALLER}
    authorized = await cluster.call("s0", "POST", "/v1/agent/connect/authorize", body)
    checked = await cluster.call("s0", "GET", f"/v1/connect/intentions/check?{pair}")
    assert (authorized["Authorized"], checked["Allowed"]) == (allowed, allowed)
    assert (authorized["Reason"] == "Default intention policy") == bool(policy)


@simulated(seed=3)
async def test_the_version_and_tagged_addresses_reach_the_api_gossip_and_the_catalog(cluster):
    settings = {"version": "1.19.2", "tagged_addresses": {"vpn": "10.9.9.9"}}
    await cluster.form(1, **settings)
    await asyncio.sleep(5)
    own = await cluster.call("s0", "GET", "/v1/agent/self")
    (server,) = await cluster.call("s0", "GET", "/v1/catalog/service/consul")
    assert {
        own["Config"]["Version"],
        own["DebugConfig"]["Version"],
        own["Stats"]["build"]["version"],
        own["Member"]["Tags"]["build"].removesuffix(":"),
        server["NodeMeta"]["consul-version"],
        server["ServiceMeta"]["version"],
        (await cluster.call("s0", "GET", "/v1/agent/version"))["HumanVersion"],
    } == {"1.19.2"}
    assert server["TaggedAddresses"]["vpn"] == "10.9.9.9"
    assert "lan" in server["TaggedAddresses"]


@pytest.mark.parametrize(("disabled", "status"), [(True, 200), (False, 400)])
@simulated(seed=3)
async def test_key_names_are_validated_on_request(cluster, disabled, status):
    await cluster.form(1, disable_kv_key_validation=disabled)
    for key in ("a%20", "%20a", "a/%252e%252e/b"):
        assert await cluster.status("s0", "PUT", f"/v1/kv/{key}", b"1") == status
    steps = [{"KV": {"Verb": "set", "Key": "a/../b"}}]
    assert await cluster.status("s0", "PUT", "/v1/txn", steps) == status
    assert await cluster.status("s0", "PUT", "/v1/kv/a%20b..c", b"1") == 200
    assert await cluster.status("s0", "DELETE", "/v1/kv/a%20") == 200


@simulated(FEW, seed=3)
async def test_a_client_is_removed_after_the_timeout_that_it_advertises(cluster):
    await cluster.start_client("brief", advertise_reconnect_timeout="1m")
    await cluster.start_client("usual")

    async def members():
        listed = await cluster.get("s0", "/v1/agent/members")
        return {member["Name"] for member in listed} - set(cluster.names)

    await asyncio.sleep(5)
    assert await members() == {"brief", "usual"}
    await cluster.stop("brief")
    await cluster.stop("usual")

    async def one_is_left():
        return await members() == {"usual"}

    await eventually(one_is_left, within=180, interval=5)


@simulated(seed=3)
async def test_a_server_that_was_stopped_for_too_long_does_not_start(cluster, world):
    host = world.host("s0")
    config = cluster.config("s0", server_rejoin_age_max="6h")
    check_absence(config, host.runtime)  # a new data directory
    recording = asyncio.create_task(record_presence(config, host.runtime))
    await asyncio.sleep(10 * 3600)
    recording.cancel()
    await asyncio.sleep(5 * 3600)
    check_absence(config, host.runtime)
    await asyncio.sleep(2 * 3600)
    with pytest.raises(InvalidConfig, match=r"server_rejoin_age_max \(6h0m0s\)"):
        check_absence(config, host.runtime)


@simulated(1, max_query_time="2s")
async def test_max_query_time_bounds_the_queries_that_the_agent_answers_itself(cluster):
    await cluster.call("s0", "PUT", "/v1/agent/service/register", {"Name": "web"})
    content = (await cluster.get("s0", "/v1/agent/service/web"))["ContentHash"]
    for path in (f"/v1/agent/service/web?hash={content}", "/v1/event/list?index=1"):
        await asyncio.wait_for(cluster.get("s0", f"{path}&wait=1m"), 3)


@simulated(1)
async def test_a_changed_autopilot_setting_is_named_as_unused(cluster):
    await asyncio.sleep(3)
    cluster.crash("s0")
    with capture_logs() as lines:
        await cluster.start("s0", **{"autopilot.max_trailing_logs": 9})
        await asyncio.sleep(5)
    assert [each["settings"] for each in lines if "settings" in each] == ["max_trailing_logs"]
