"""What the doctor says about pods, the DaemonSet that serves them, and servers in pods."""

import asyncio

import pytest
from support.doctor_findings import SAFE, findings, finds, intend, put
from support.simulated_cluster import simulated

from lictor.connect.discovery.release import VERSION_PREFIX

GONE = "rollout-version-gone"


async def start(cluster, name, version="", *, status="passing", is_pod=True):
    """Register the proxy of a pod, or of a program on a host."""
    id_ = f"{name}-{version}"
    meta = {"version": version} | ({"pod-name": id_} if is_pod else {})
    proxy = {"DestinationServiceName": name, "Mode": "transparent"}
    service = {"ID": id_, "Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 21000}
    check = {"CheckID": id_, "Name": "ready", "ServiceID": id_, "Status": status}
    body = {"Service": service | {"Proxy": proxy, "Meta": meta}, "Check": check}
    await put(cluster, "catalog/register", {"Node": f"of-{name}", "Address": "10.9.0.1"} | body)


async def release(cluster, version):
    resolver = {"Kind": "service-resolver", "Name": "api", "DefaultSubset": version}
    resolver["Subsets"] = {version: {"Filter": f"Service.Meta.version == {version}"}}
    await put(cluster, "config", resolver | {"Meta": {VERSION_PREFIX + version: version}})


@simulated(1, **SAFE)
async def test_a_version_without_a_pod_is_a_warning_and_an_error_only_for_hosts(cluster):
    await release(cluster, "v2")
    await start(cluster, "api", "v3")
    (found,) = await finds(cluster, GONE)
    assert found["Severity"] == "warning"
    assert "lictor rollout api -to=v3 -steps=100" in found["Fix"]

    await start(cluster, "web")
    await intend(cluster, "web", "api", "allow")
    await finds(cluster, GONE)
    await start(cluster, "web", is_pod=False)
    assert (await finds(cluster, "upstream-dead-end", GONE))[0]["Severity"] == "error"
    await start(cluster, "api", "v2")
    await finds(cluster)


@pytest.mark.parametrize("other", [{"status": "critical"}, {"is_pod": False}])
@simulated(1, **SAFE)
async def test_a_version_is_a_dead_end_if_no_other_pod_is_ready(cluster, other):
    await release(cluster, "v2")
    await start(cluster, "api", "v3", **other)
    await start(cluster, "web")
    await intend(cluster, "web", "api", "allow")
    assert (await findings(cluster)).keys() & {GONE, "upstream-dead-end"} == {"upstream-dead-end"}


@pytest.mark.parametrize(("nodes", "shared"), [("abc", []), ("aba", ["a"]), ("aabbc", [])])
@simulated()
async def test_servers_that_would_take_the_quorum_with_their_node_are_named(cluster, nodes, shared):
    await cluster.form(len(nodes), **SAFE)
    for number, node in enumerate(nodes):
        await cluster.stop(f"s{number}")
        settings = {"node_meta": {"kubernetes-node": node}, "bootstrap_expect": len(nodes)}
        await cluster.start(f"s{number}", **SAFE, **settings)
    await cluster.leader()
    await asyncio.sleep(30)
    found = (await findings(cluster)).get("servers-share-node", [])
    assert [each["Subject"].split()[-1] for each in found] == shared
    assert all("s0, s2" in each["Cause"] and "delete pod s2" in each["Fix"] for each in found)


@simulated(1, **SAFE)
async def test_the_problems_of_pods_and_a_silent_node_have_a_code_of_their_own(cluster):
    notes = "shop/web-1: intentions are not enforced for this pod: it is older\nshop/db: closed"
    check = {"CheckID": "a", "TTL": "15s", "Status": "warning", "Notes": notes}
    body = {"ID": "a", "Name": "lictor-pod-mesh", "Check": check}
    await put(cluster, "agent/service/register", body)
    found = await finds(cluster, "pod-mesh-problem")
    assert [(each["Subject"], each["Severity"]) for each in found] == [
        ("shop/web-1 on s0", "error"),
        ("shop/db on s0", "warning"),
    ]
    await asyncio.sleep(25)
    (silent,) = (await findings(cluster))["pod-mesh-problem"]
    assert (silent["Subject"], "lictor-proxy" in silent["Cause"]) == ("s0", True)
