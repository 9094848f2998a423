"""The doctor, the status routes and the metrics show each fault of a federation, and no other."""

from __future__ import annotations

import asyncio
import platform

import pytest
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.error_codes import ErrorCode
from lictor.registry.doctor.checks import CHECKS
from lictor.registry.errors import Refused

pytestmark = pytest.mark.slow

MESH = {"connect.enabled": True}
SECONDARY = {"primary_datacenter": "dc1"}
CODES = {*CHECKS["datacenters"], "ca-intermediate-expiring"}


async def checks(cluster, at="s0", query="", token=""):
    found = await cluster.call(at, "GET", f"/v1/lictor/doctor{query}", token=token)
    return {check["Code"]: check for check in found["Checks"] if check["Code"] in CODES}


async def finds(cluster, *codes, **options):
    """Wait until exactly ``codes`` have findings, or all checks pass; return those of the first."""
    found = {}

    async def exactly():
        found.update(await checks(cluster, **options))
        if not codes:
            return all(check["Status"] == "ok" for check in found.values())
        return {code for code, check in found.items() if check["Findings"]} == set(codes)

    try:
        await eventually(exactly, interval=2.0)
    except AssertionError:
        pytest.fail(f"expected {codes}: {[it for it in found.values() if it['Status'] != 'ok']}")
    return found[codes[0]]["Findings"] if codes else []


async def gauges(cluster, at, token=""):
    """By name, without the host's, and labels."""
    found = await cluster.call(at, "GET", "/v1/agent/metrics", token=token)
    host = f".{platform.node()}."
    return {
        (each["Name"].replace(host, ".", 1), *sorted(each["Labels"].values())): each["Value"]
        for each in found["Gauges"]
    }


async def write(cluster, kind, name, at="s0", **fields):
    await cluster.call(at, "PUT", "/v1/config", {"Kind": kind, "Name": name, **fields})


async def register(cluster, at, service, status="passing"):
    check = {"CheckID": service["Service"], "Name": "up", "ServiceID": service["Service"]}
    body = {"Node": "apps", "Address": "10.9.0.1", "Service": service | {"Port": 21000}}
    await cluster.call(
        at, "PUT", "/v1/catalog/register", body | {"Check": check | {"Status": status}}
    )


async def call_api(cluster, **upstream):
    upstreams = [{"DestinationName": "api", "LocalBindPort": 9191, **upstream}]
    proxy = {"DestinationServiceName": "web", "Upstreams": upstreams}
    await register(cluster, "s0", {"Service": "web-proxy", "Kind": "connect-proxy", "Proxy": proxy})


@simulated(1, **MESH)
async def test_a_lost_primary_is_seen_from_both_sides(cluster, world):
    await cluster.add_datacenter(**SECONDARY)
    await cluster.start_client()
    for at in ("s0", "c", "far"):
        await finds(cluster, at=at)
    status = await cluster.get("c", "/v1/lictor/federation?dc=dc2")
    assert (status["Datacenter"], status["PrimaryDatacenter"]) == ("dc2", "dc1")
    assert {it["Name"]: it["State"] for it in status["Streams"]} == dict.fromkeys(
        ("mesh", "ca"), "replicating"
    )
    for route in ("federation", "datacenters", "doctor"):
        assert await cluster.status("s0", "GET", f"/v1/lictor/{route}?dc=dc9") == 500
    seen = await gauges(cluster, "far")
    assert seen["consul.leader.replication.config-entries.status",] == 1
    assert seen["lictor_membership_wan_servers", "alive", "dc1"] == 1
    assert not any("replication" in name for name, *_ in await gauges(cluster, "s0"))

    cluster.crash("s0")
    assert await finds(cluster, "datacenter-unreachable", "replication-failing", at="far")
    await asyncio.sleep(120)
    (found,) = await finds(cluster, "datacenter-unreachable", "replication-failing", at="far")
    assert (found["Subject"], found["Severity"]) == ("dc1", "error")
    assert "force-leave" in found["Fix"]
    assert (await checks(cluster, "far"))["trust-domain-mismatch"]["Status"] == "skipped"
    seen = await gauges(cluster, "far")
    assert seen["consul.leader.replication.config-entries.status",] == 0
    assert seen["lictor_replication_state", "failing", "mesh"] == 1
    assert seen["lictor_replication_lag_seconds", "mesh"] > 120
    assert seen["lictor_membership_wan_servers", "alive", "dc1"] == 0

    await cluster.restart("s0")
    await finds(cluster, at="far")
    await finds(cluster, at="c")

    cluster.wipe("s0")
    await cluster.start("s0")
    for at in ("s0", "far"):
        found = await finds(cluster, "replication-halted", "trust-domain-mismatch", at=at)
        assert {it["Subject"] for it in found} == {"dc2"}

    cluster.crash("far")
    await asyncio.sleep(120)
    await finds(cluster, "datacenter-unreachable")
    assert (await checks(cluster))["replication-failing"]["Status"] == "skipped"
    listed = (await cluster.get("s0", "/v1/lictor/datacenters"))["Datacenters"]
    assert [(it["Datacenter"], it["Status"]) for it in listed] == [
        ("dc1", "alive"),
        ("dc2", "failed"),
    ]


@simulated(1, **MESH, **MANAGED)
async def test_a_replication_token_that_is_missing_unknown_or_too_weak(cluster):
    settings = {"acl.enable_token_replication": True, "acl.tokens.initial_management": None}

    async def fix_for(secret):
        cluster.crash("far")
        own = {
            "acl.tokens.replication": secret,
            "retry_join_wan": [cluster.world.host("s0").address],
        }
        await cluster.start(
            "far",
            datacenter="dc2",
            bootstrap_expect=1,
            retry_join=None,
            **SECONDARY | settings | own,
        )
        await asyncio.sleep(10)
        (found,) = await finds(cluster, "replication-failing", token=ROOT)
        assert (found["Subject"], found["Severity"]) == ("dc2", "error")
        return found["Fix"]

    await cluster.add_datacenter(**SECONDARY | settings)
    (unadmitted,) = await finds(cluster, "datacenter-unreachable", token=ROOT)
    assert "set-agent-token" in unadmitted["Fix"]
    await cluster.manage("PUT", "/v1/lictor/operator/raft/admit/far.dc2")
    assert "set-agent-token" in await fix_for(None)
    assert "set-agent-token" in await fix_for("eeeeeeee-0000-0000-0000-000000000000")
    weak = await cluster.create_token('acl = "read"')
    assert "a policy with" in await fix_for(weak)
    await finds(cluster, "replication-failing", at="far", token=ROOT)

    strong = {"Token": await cluster.create_token('acl = "write"')}
    await cluster.call("far", "PUT", "/v1/agent/token/replication", strong, token=ROOT)
    await finds(cluster, token=ROOT)
    await finds(cluster, at="far", token=ROOT)
    assert await cluster.status("far", "GET", "/v1/lictor/doctor", token="unknown") == 403

    hidden = await checks(cluster, token=weak)
    assert not any(check["Findings"] for check in hidden.values())
    assert {code for code, check in hidden.items() if check["Status"] == "ok"} == {
        "ca-intermediate-expiring",
        "datacenter-unreachable",
        "trust-domain-mismatch",
    }
    for route in ("federation", "datacenters"):
        assert await cluster.status("far", "GET", f"/v1/lictor/{route}", token=weak) == 403

    cluster.wipe("s0")  # the secondary knows no token of the new primary
    other = ROOT.replace("a", "b")
    await cluster.start("s0", **{"acl.tokens.initial_management": other})
    await cluster.call("far", "PUT", "/v1/agent/token/replication", {"Token": other}, token=ROOT)
    for at in ("s0", "far"):
        await finds(cluster, "replication-halted", "trust-domain-mismatch", at=at, token=other)

    cluster.crash("s0")
    await asyncio.sleep(60)
    await finds(cluster, "datacenter-unreachable", "replication-failing", at="far", token=other)


@simulated(1, **MESH)
async def test_a_datacenter_that_is_its_own_primary_and_then_not_federated(cluster):
    await cluster.add_datacenter()
    await write(cluster, "service-defaults", "own", at="far")
    (found,) = await finds(cluster, "primary-mismatch", "trust-domain-mismatch")
    assert (found["Subject"], found["Severity"]) == ("dc2", "warning")
    await call_api(cluster, Datacenter="dc2")
    mismatches = ("upstream-datacenter-untrusted", "trust-domain-mismatch")
    (found,) = await finds(cluster, *mismatches, "primary-mismatch")
    assert (found["Subject"], found["Severity"]) == ("web => api", "error")

    cluster.crash("far")
    await cluster.add_datacenter(**SECONDARY)
    (found,) = await finds(cluster, "datacenter-not-federated", *mismatches)
    assert "federation join" in found["Fix"]
    await finds(cluster, "datacenter-not-federated", mismatches[1], query="?dc=dc2")


@simulated(1, **MESH, primary_datacenter="dc0")
async def test_a_primary_that_was_never_seen(cluster):
    (found,) = await finds(cluster, "datacenter-unreachable", "replication-failing")
    assert found["Subject"] == "dc0"


@simulated(1, **MESH)
async def test_paths_to_other_datacenters(cluster):
    gateway = {"Service": "edge", "Kind": "mesh-gateway"}
    await cluster.add_datacenter(**SECONDARY)
    await call_api(cluster, Datacenter="dc9")
    (found,) = await finds(cluster, "upstream-datacenter-unknown")
    assert (found["Subject"], found["Severity"]) == ("web => api", "error")

    await call_api(cluster)
    await write(cluster, "service-resolver", "api", Failover={"*": {"Datacenters": ["dc2", "dc9"]}})
    await write(cluster, "service-resolver", "old", Redirect={"Datacenter": "dc8"})
    found = await finds(cluster, "upstream-datacenter-unknown")
    assert [(it["Subject"], it["Severity"]) for it in found] == [
        ("service-resolver/old", "warning"),
        ("web => api", "warning"),
    ]
    await cluster.call("s0", "DELETE", "/v1/config/service-resolver/old")
    await write(cluster, "service-resolver", "api", Redirect={"Datacenter": "dc2"})
    await finds(cluster)

    await write(cluster, "proxy-defaults", "global", MeshGateway={"Mode": "local"})
    assert len(await finds(cluster, "mesh-gateway-missing")) == 2
    await register(cluster, "far", gateway)
    (found,) = await finds(cluster, "mesh-gateway-missing")
    assert "dc1 has no" in found["Cause"]
    await call_api(cluster, MeshGateway={"Mode": "remote"})
    await finds(cluster)
    await register(cluster, "far", gateway, "critical")
    await finds(cluster, "mesh-gateway-missing")
    await call_api(cluster, MeshGateway={"Mode": "none"})
    await finds(cluster)

    await call_api(cluster, Datacenter="dc2")
    await write(cluster, "service-intentions", "api", Sources=[{"Name": "web", "Action": "deny"}])
    await cluster.call("s0", "DELETE", "/v1/config/service-resolver/api")
    everything = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
    assert [it["Status"] for it in everything if it["Code"] == "upstream-denied"] == ["error"]


@simulated(1, **MESH)
async def test_an_intermediate_that_is_not_renewed_and_a_slow_first_copy(cluster, world):
    await cluster.add_datacenter(**SECONDARY)
    await finds(cluster)
    world.host("s0").clock.wall_error = 300 * 86_400
    (found,) = await finds(cluster, "ca-intermediate-expiring")
    assert (found["Subject"], found["Severity"]) == ("dc2: intermediate", "warning")
    world.host("s0").clock.wall_error = 0

    (stream, *_) = cluster.servers["far"].leader.streams
    stream.reset()
    stream.succeeded = stream.failed = lambda *_: None
    assert (await checks(cluster))["replication-lagging"]["Status"] == "skipped"
    await finds(cluster, "replication-lagging")


@simulated(1, **MESH)
async def test_the_remedy_follows_the_error(cluster):
    await cluster.add_datacenter(**SECONDARY)
    await finds(cluster)
    leader = cluster.servers["far"].leader
    stream = leader.streams[-1]
    stream.succeeded = lambda _: None
    for code, fix in {
        ErrorCode.UPGRADE_INCOMPLETE: "that it names",
        ErrorCode.VAULT_FAILED: "Vault",
        ErrorCode.UNAVAILABLE: "retry_join_wan",
        ErrorCode.REFUSED: "logs",
    }.items():
        message = f"Permission denied, or in truth {code}"
        stream.failed(Refused(message, code=code))
        (found,) = await finds(cluster, "replication-failing")
        assert message in found["Cause"]
        assert fix in found["Fix"]


@simulated(1, **MESH, **MANAGED)
async def test_a_secondary_with_another_default_policy(cluster):
    settings = {"acl.tokens.replication": ROOT, "acl.tokens.initial_management": None}
    await cluster.add_datacenter(**SECONDARY | settings | {"acl.default_policy": "allow"})
    for at, other in (("s0", "dc2"), ("far", "dc1")):
        (found,) = await finds(cluster, "default-policy-mismatch", at=at, token=ROOT)
        assert found["Subject"] == other
