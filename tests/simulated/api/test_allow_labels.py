"""What ``explain``, ``check``, ``plan`` and ``suggest`` make of ``lictor.allow``."""

from __future__ import annotations

import asyncio
import json
import re

import pytest
from support.doctor_findings import SAFE, intend, put
from support.simulated_acl import MANAGED
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.connect.intentions import stopped_services
from lictor.connect.intentions.allow_label import CONFIG_KEY, LABEL
from lictor.connect.records import CONTAINER_NAME, DOCKER_MESH_SERVICE, INBOUND_PORT, OUTBOUND_ONLY
from lictor.connect.units.labels import allowed_callers

SUGGEST = "/v1/lictor/intentions/suggest"


@pytest.fixture
def lictor(monkeypatch, capfd):
    return SimulatedCLI(monkeypatch, capfd)


async def start(cluster, service, label=None, number=1, **proxy):
    """Register the proxy of a container whose declared port is 5432."""
    proxy |= {"DestinationServiceName": service, "LocalServicePort": 5432}
    proxy["Config"] = {} if label is None else {CONFIG_KEY: label}
    fields = {"ID": f"{service}-{number}-proxy", "Service": f"{service}-proxy", "Port": 21000}
    fields |= {"Kind": "connect-proxy", "Proxy": proxy}
    fields["Meta"] = {CONTAINER_NAME: f"shop-{service}-{number}"}
    await put(cluster, "catalog/register", {"Node": "n", "Address": "::1", "Service": fields})


async def seen(cluster, *pairs, allowed=True):
    flow = {"Protocol": "tcp", "Allowed": allowed, "Count": 1, "FirstSeen": 2**40}
    flow["LastSeen"] = 2**40
    await put(cluster, "lictor/flows", [flow | {"Source": a, "Destination": b} for a, b in pairs])
    await asyncio.sleep(11)


async def explain(cluster, source, query=""):
    ends = f"source={source}&destination=db"
    explanation = await cluster.get("s0", f"/v1/lictor/intentions/explain?{ends}{query}")
    if not query:
        check = await cluster.get("s0", f"/v1/connect/intentions/check?{ends}")
        assert check["Allowed"] == explanation["Allowed"]
    return explanation["Allowed"], LABEL in explanation["Reason"]


@simulated(1, **SAFE)
async def test_explain_and_check_name_the_label_that_denies(cluster, lictor):
    await start(cluster, "db", "web, prometheus:9187")
    assert await explain(cluster, "web") == (True, False)
    assert await explain(cluster, "blog") == (False, True)
    assert await explain(cluster, "prometheus") == (False, True)
    assert await explain(cluster, "prometheus", "&path=/") == (False, True)
    for port, code in ((9187, 0), (9188, 1), (0, 2), ("http", 2)):
        arguments = ("intention", "explain", f"-port={port}", "prometheus", "db")
        assert (await lictor(cluster, *arguments))[0] == code
    assert (await lictor(cluster, "intention", "explain", "-port=1", "-path=/", "a", "db"))[0] == 2
    await intend(cluster, "web", "db", "deny")
    assert await explain(cluster, "web") == (False, False)


@simulated(1, **SAFE)
async def test_a_container_without_a_declared_port_is_explained_too(cluster):
    configs = {"server": {CONFIG_KEY: "web:8001", INBOUND_PORT: 15006}, "job": {INBOUND_PORT: 0}}
    for name, config in configs.items():
        proxy = {"DestinationServiceName": "db", "Config": config}
        fields = {"ID": name, "Service": "db-sidecar-proxy", "Kind": "connect-proxy", "Port": 1}
        fields |= {"Proxy": proxy, "Meta": {CONTAINER_NAME: name, OUTBOUND_ONLY: "true"}}
        await put(cluster, "catalog/register", {"Node": "n", "Address": "::1", "Service": fields})
    assert await explain(cluster, "web", "&port=8001") == (True, False)
    assert await explain(cluster, "web", "&port=8002") == (False, True)
    assert await explain(cluster, "blog") == (False, True)


@simulated(1, **SAFE)
async def test_a_call_that_only_some_instances_deny_is_allowed_with_a_remark(cluster):
    await start(cluster, "db", "")
    assert await explain(cluster, "web") == (False, True)
    await start(cluster, "db", number=2)
    assert await explain(cluster, "web") == (True, True)


@simulated(1, **SAFE, default_intention_policy="deny")
async def test_a_plan_opens_no_call_that_the_label_denies(cluster):
    await start(cluster, "db", "web")
    await start(cluster, "blog", Upstreams=[{"DestinationName": "db", "LocalBindPort": 1}])
    await seen(cluster, ("web", "db"), ("blog", "db"), allowed=False)
    draft = {"Kind": "service-intentions", "Name": "db"}
    draft["Sources"] = [{"Name": "*", "Action": "allow"}]
    plan = await cluster.call("s0", "POST", "/v1/lictor/intentions/plan", [draft])
    assert [change["Source"] for change in plan["Changes"]] == ["web"]
    assert not plan.get("Declared")


@simulated(1, **SAFE)
async def test_suggested_labels_admit_the_seen_callers_and_nothing_that_is_denied(cluster, lictor):
    await start(cluster, "db--shop")
    await start(cluster, "cache", "prometheus:9187, web--shop")
    await start(cluster, "web--shop")
    await seen(cluster, *((source, "db--shop") for source in ("web--shop", "backup", "eve")))
    await seen(cluster, ("prometheus", "cache"), ("former", "cache"))
    await seen(cluster, ("blog", "db--shop"), allowed=False)
    await intend(cluster, "eve", "db--shop", "deny")
    assert not (await cluster.get("s0", f"{SUGGEST}?labels")).get("Labels")  # no proxy reports
    assert (await lictor(cluster, "intention", "suggest", "-labels"))[0] == 2
    suggestion = await cluster.get("s0", f"{SUGGEST}?labels&force")
    labels = {label["Service"]: label["Allow"] for label in suggestion["Labels"]}
    assert (labels["cache"], labels["web--shop"]) == ("prometheus:9187", "")
    assert allowed_callers(labels["db--shop"], "shop") == "backup, web--shop"
    code, text = await lictor(cluster, "intention", "suggest", "-labels", "-force")
    printed = [json.loads(value) for value in re.findall(rf"(?m)^ +{LABEL}: (.*)$", text)]
    assert (code, printed) == (0, list(labels.values()))


@simulated(1, **SAFE)
async def test_a_caller_whose_name_would_add_entries_to_a_label_is_left_out(cluster):
    await start(cluster, "db")
    await seen(cluster, ("web", "db"), ("a, eve", "db"))
    suggestion = await cluster.get("s0", f"{SUGGEST}?labels&force")
    assert suggestion["Labels"][0]["Allow"] == "web"
    assert any("a, eve" in risk for risk in suggestion["Risks"])


@pytest.mark.parametrize("query", ["", "&labels"])
@simulated(1, **SAFE)
async def test_a_suggestion_names_the_containers_and_jobs_that_made_no_call(cluster, query):
    for service in ("db", "web", "seed"):
        await start(cluster, service)
    await seen(cluster, ("migrate", "db"))  # it has exited
    await asyncio.sleep(120)
    await seen(cluster, ("web", "db"))
    notes = " ".join((await cluster.get("s0", f"{SUGGEST}?force&since=1m{query}"))["Notes"])
    assert all(name in notes for name in ("shop-seed-1", "shop-db-1", "migrate"))
    assert "shop-web-1" not in notes
    suggestion = await cluster.get("s0", f"{SUGGEST}?force{query}")
    assert "migrate" in str(suggestion["Entries"] or suggestion["Labels"])


async def report_stopped(cluster, names):
    fields = {"Service": DOCKER_MESH_SERVICE, "Meta": stopped_services.as_meta(names)}
    await put(cluster, "catalog/register", {"Node": "n", "Address": "::1", "Service": fields})


@pytest.mark.parametrize("query", ["", "&labels"])
@simulated(1, **SAFE)
async def test_a_suggestion_names_the_stopped_containers_that_made_no_call(cluster, query):
    await start(cluster, "db")
    await report_stopped(cluster, {"seed", "migrate", "db"})
    await seen(cluster, ("migrate", "db"))
    notes = " ".join((await cluster.get("s0", f"{SUGGEST}?force{query}"))["Notes"])
    assert re.findall(r"no allowed call from (\w+)", notes) == ["db", "seed"]
    assert "too many" not in notes
    await report_stopped(cluster, {f"{number:060}" for number in range(1000)})
    assert "too many" in " ".join((await cluster.get("s0", f"{SUGGEST}?force{query}"))["Notes"])


@simulated(1, **MANAGED)
async def test_a_suggestion_names_no_stopped_service_that_the_token_may_not_read(cluster):
    fields = {"Service": DOCKER_MESH_SERVICE, "Meta": stopped_services.as_meta({"seed", "secret"})}
    body = {"Node": "n", "Address": "::1", "Service": fields}
    await cluster.manage("PUT", "/v1/catalog/register", body)
    rules = """
        node_prefix "" { policy = "read" }
        service_prefix "" { policy = "read" intentions = "read" }
        service "secret" { policy = "deny" intentions = "read" }
    """
    token = await cluster.create_token(rules)
    response = await cluster.response("s0", "GET", SUGGEST, b"", token=token)
    assert (b"seed" in response.body, b"secret" in response.body) == (True, False)
