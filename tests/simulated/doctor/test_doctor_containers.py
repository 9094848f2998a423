"""What the doctor, the figures and the plan make of containers, which have several ports."""

from __future__ import annotations

import asyncio

import pytest
from support.doctor_findings import SAFE, findings, finds, intend, put
from support.proxy_reports import received, sent
from support.simulated_cluster import simulated

HTTP = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
PERMISSIONS = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
NARROW = {
    "Kind": "service-intentions",
    "Name": "api",
    "Sources": [{"Name": "web", "Permissions": PERMISSIONS}],
}


async def start(cluster, name, status="passing", allow=None, upstreams=(), **meta):
    """Register a container as its sidecar does."""
    meta = {f"external-docker-{key}": it for key, it in (meta | {"name": f"shop-{name}-1"}).items()}
    proxy = {"DestinationServiceName": name, "LocalServicePort": 80, "Mode": "transparent"}
    proxy["Config"] = {"bind_port": 21000} | ({} if allow is None else {"lictor_allow": allow})
    proxy["Upstreams"] = [{"DestinationName": it, "LocalBindPort": 9000} for it in upstreams]
    sidecar = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy}
    for service in ({"Service": name, "Port": 80}, sidecar):
        id_ = service["Service"]
        check = {"CheckID": id_, "Name": "ready", "ServiceID": id_, "Status": status}
        body = {"Service": service | {"Meta": meta}, "Check": check}
        await put(cluster, "catalog/register", {"Node": "apps", "Address": "10.9.0.1"} | body)


async def start_here(cluster, name, key):
    """As ``start``, on the node whose agent takes the reports."""
    proxy = {"DestinationServiceName": name, "Config": {"bind_port": 21000}}
    sidecar = {"Name": f"{name}-proxy", "Kind": "connect-proxy", "Port": 9, "Proxy": proxy}
    meta = {key: f"shop-{name}-1"}
    await put(cluster, "agent/service/register", sidecar | {"Meta": meta})


@pytest.mark.parametrize("key", ["external-docker-name", "pod-name"])
@pytest.mark.parametrize(("reporter", "advice"), [("api", "listen"), ("web", "lictor.closed")])
@simulated(1, **SAFE)
async def test_a_failing_port_is_named_with_its_container_or_pod(cluster, reporter, advice, key):
    for name in ("api", "web"):
        await start_here(cluster, name, key)
    await put(cluster, "lictor/proxies", sent("web", "api", 20, Protocol="tcp", Failures=20))
    path = {"Address": "172.18.0.3", "Port": 9090, "Error": "refused", "ProxyID": "api-proxy"}
    report = {"ProxyID": f"{reporter}-proxy", "Service": reporter, "DataPlane": "builtin"}
    await put(cluster, "lictor/proxies", report | {"Unreached": [path, path | {"Port": 21000}]})
    (found,) = await finds(cluster, "container-port-failing")
    assert all(word in found["Cause"] for word in ("shop-api-1", "9090", "refused"))
    assert (found["Subject"], advice in found["Fix"]) == ("api", True)


@simulated(1, **SAFE)
async def test_advice_names_a_rollout_only_if_there_are_versions_and_no_service_plaintext(cluster):
    await start(cluster, "api")
    await put(cluster, "lictor/proxies", sent("web", "api", 20, Failures=20))
    await put(cluster, "lictor/proxies", sent("web", "plaintext", 9, Protocol="tcp", Failures=9))
    found = await finds(cluster, "traffic-failing")
    assert [each["Subject"] for each in found] == ["web => api", "web"]
    assert "shop-api-1" in found[0]["Cause"]
    assert not any(word in str(found) for word in ("rollout", "plaintext"))
    resolver = {"Kind": "service-resolver", "Name": "api", "Subsets": {"v1": {}}}
    await put(cluster, "config", resolver)
    assert "lictor rollout" in (await finds(cluster, "traffic-failing"))[0]["Fix"]


@pytest.mark.parametrize(
    ("source", "destination", "ports"),
    [
        ("web", "db", []),
        ("*", "*", ["9090"]),
        ("web", "*", ["9090"]),
        ("web", "api", ["80", "9090"]),
    ],
)
@simulated(1, **SAFE)
async def test_a_public_port_that_undoes_a_deny_is_named(cluster, source, destination, ports):
    await start(cluster, "api", public="80,9090", published="80")
    await intend(cluster, source, destination, "deny")
    found = (await findings(cluster)).get("container-port-public", [])
    assert [each["Cause"].split()[1] for each in found] == ports


@simulated(1, **SAFE, default_intention_policy="deny")
async def test_the_default_deny_spares_entrances_and_services_that_allow_all(cluster):
    await start(cluster, "front", public="80", published="80")
    await start(cluster, "api", public="80")
    assert [each["Subject"] for each in await finds(cluster, "container-port-public")] == ["api"]
    await intend(cluster, "*", "api", "allow")
    await finds(cluster)
    await put(cluster, "config", HTTP)
    await put(cluster, "config", NARROW)
    await finds(cluster, "container-port-public")


@simulated(1, **SAFE)
async def test_a_critical_container_is_listed_once_and_is_no_dead_end(cluster):
    await start(cluster, "web")
    await start(cluster, "api", "critical")
    await intend(cluster, "web", "api", "allow")
    await put(
        cluster, "config", {"Kind": "service-resolver", "Name": "api", "ConnectTimeout": "9s"}
    )
    (found,) = await finds(cluster, "service-no-healthy-instance")
    assert (found["Subject"], "shop-api-1:80" in found["Cause"]) == ("api", True)


@pytest.mark.parametrize(
    ("failures", "has_recovered"),
    [([500, 500, 0, 0, 0, 0], True), ([500] * 6, False), ([500, *[0] * 4, 500, *[0] * 4], False)],
)
@simulated(1, **SAFE)
async def test_one_run_of_failures_is_no_fault_once_calls_work(cluster, failures, has_recovered):
    await start(cluster, "api")
    for count in failures:
        await put(cluster, "lictor/proxies", sent("web", "api", count or 2, Failures=count))
        await asyncio.sleep(5)
    assert ("traffic-failing" not in await findings(cluster)) == has_recovered
    (api,) = (await cluster.get("s0", "/v1/lictor/traffic/services?service=api"))["Services"]
    assert api["Inbound"].get("Recovered", False) == has_recovered


@simulated(1, **SAFE)
async def test_connections_to_other_ports_leave_the_request_figures_alone(cluster):
    await start(cluster, "api")
    await put(cluster, "config", HTTP)
    await put(cluster, "lictor/proxies", sent("web", "api", 20))
    await put(cluster, "lictor/proxies", sent("web", "api", 7, Protocol="tcp", Failures=1))
    await put(cluster, "lictor/proxies", received("web", "api", 6, Protocol="tcp", Failures=2))
    (api,) = (await cluster.get("s0", "/v1/lictor/traffic/services?service=api"))["Services"]
    assert (api["Inbound"]["Requests"], api["Inbound"]["Failures"]) == (20, 0)
    edges = (await cluster.get("s0", "/v1/lictor/traffic"))["Edges"]
    assert [(it["Protocol"], it["Requests"]) for it in edges] == [("http", 20), ("tcp", 7)]


@pytest.mark.parametrize(("is_declared_first", "effects"), [(True, ["breaks"]), (False, [])])
@simulated(1, **SAFE)
async def test_permissions_break_the_other_ports_in_use(cluster, is_declared_first, effects):
    await start(cluster, "api")
    if is_declared_first:
        await put(cluster, "config", HTTP)
    flow = {"Source": "web", "Destination": "api", "Protocol": "tcp", "Allowed": True, "Count": 1}
    flow |= {"FirstSeen": 2**40, "LastSeen": 2**40}
    request = flow | {"Protocol": "http", "Method": "GET", "Path": "/"}
    await put(cluster, "lictor/flows", [flow, request])
    await asyncio.sleep(15)
    if not is_declared_first:
        await put(cluster, "config", HTTP)
    plan = await cluster.call("s0", "POST", "/v1/lictor/intentions/plan", [NARROW])
    assert [each["Effect"] for each in plan["Changes"]] == effects
    suggestion = await cluster.get("s0", "/v1/lictor/intentions/suggest")
    assert suggestion["Entries"][0]["Sources"][0]["Action"] == "allow"


@simulated(1, **SAFE)
async def test_a_label_is_named_only_if_it_is_the_cause_of_a_denial(cluster):
    await start(cluster, "db", allow="web, eve:1, api:80")
    await start(cluster, "job", upstreams=["db"])
    await intend(cluster, "eve", "db", "deny")
    for source in ("web", "eve", "api", "seed"):
        await put(cluster, "lictor/proxies", received(source, "db", 1, Protocol="tcp", Denied=1))
    found = (await findings(cluster))["container-label-denied"]
    assert {finding["Subject"]: finding["Severity"] for finding in found} == {
        "job => db": "error",
        "api => db": "warning",
        "seed => db": "warning",
    }
    for finding in found:
        assert all(word in finding["Cause"] for word in ("lictor.allow", "shop-db-1"))
