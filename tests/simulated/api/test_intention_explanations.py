"""``intention explain`` states what a caller would meet, or that it cannot know."""

from __future__ import annotations

import re

import pytest
from support.doctor_findings import SAFE, put
from support.simulated_acl import ROOT, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.connect.records import CONTAINER_NAME, DOCKER_MESH_SERVICE, INBOUND_PORT, OUTBOUND_ONLY

GET_ROOT = {"Action": "allow", "HTTP": {"PathExact": "/", "Methods": ["GET"]}}
NO_ADMIN = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}


@pytest.fixture
def lictor(monkeypatch, capfd):
    return SimulatedCLI(monkeypatch, capfd)


def decision(text):
    return re.search("Decision: +(.*)", text)[1]


def instance(name, **fields):
    return {"Node": "n", "Address": "::1", "Service": {"Service": name, "Port": 1} | fields}


def sidecar(name, config=None, **fields):
    proxy = {"DestinationServiceName": name, "Config": config or {}}
    return instance(f"{name}-sidecar-proxy", Kind="connect-proxy", Proxy=proxy, **fields)


def undeclared(name, port=15006):
    meta = {CONTAINER_NAME: f"shop-{name}-1", OUTBOUND_ONLY: "true"}
    return sidecar(name, {INBOUND_PORT: port}, Meta=meta, ID="undeclared")


async def register(cluster, *bodies):
    for body in bodies:
        await put(cluster, "catalog/register", body)


async def permit(cluster, *permissions, protocol="http", others=None):
    await put(cluster, "config", {"Kind": "service-defaults", "Name": "api", "Protocol": protocol})
    sources = [{"Name": "web", "Permissions": permissions}, *([others] if others else [])]
    await put(cluster, "config", {"Kind": "service-intentions", "Name": "api", "Sources": sources})


async def explain(cluster, query="", source="web", **options):
    path = f"/v1/lictor/intentions/explain?source={source}&destination=api{query}"
    return await cluster.call("s0", "GET", path, **options)


@simulated(1, **SAFE)
async def test_permissions_are_explained_by_requests_that_they_are_about(cluster, lictor):
    await register(cluster, sidecar("web"), sidecar("api"))
    await permit(cluster, NO_ADMIN, GET_ROOT)
    found = await explain(cluster)
    samples = [(each["Request"]["Path"], each["Allowed"]) for each in found["Samples"]]
    assert samples == [("/admin", False), ("/", True)]
    assert (found["Allowed"], found["OtherRequests"]["Allowed"]) == (False, False)
    for each in found["Samples"]:
        single = await explain(cluster, f"&path={each['Request']['Path']}")
        assert (single["Allowed"], single["Reason"]) == (each["Allowed"], each["Reason"])
        assert not single.keys() & {"Samples", "Warnings", "Unseen"}
    code, text = await lictor(cluster, "intention", "explain", "web", "api")
    assert (code, "Denied" in decision(text), "GET /admin" in text) == (1, False, True)
    assert "Samples" not in await explain(cluster, "&port=9187")


@pytest.mark.parametrize(
    ("others", "allowed"), [(None, True), ({"Name": "*", "Action": "deny"}, False)]
)
@simulated(1, **SAFE)
async def test_the_decision_on_other_requests_is_that_of_such_a_request(cluster, others, allowed):
    await permit(cluster, NO_ADMIN, others=others)
    assert (await explain(cluster))["OtherRequests"]["Allowed"] == allowed
    assert (await explain(cluster, "&path=/other"))["Allowed"] == allowed


@pytest.mark.parametrize(
    ("body", "protocol", "word"),
    [(undeclared("api"), "http", "shop-api-1"), (sidecar("api"), "tcp", "tcp")],
)
@simulated(1, **SAFE)
async def test_a_permission_allows_nothing_at_a_proxy_that_sees_no_request(
    cluster, body, protocol, word
):
    await register(cluster, sidecar("web"), body)
    await permit(cluster, GET_ROOT, protocol=protocol)
    for query in ("", "&path=/"):
        found = await explain(cluster, query)
        assert (found["Allowed"], word in found["Reason"]) == (False, True)
        assert "Samples" not in found
    await register(cluster, sidecar("api", {"protocol": "http"}, ID="second"))
    found = await explain(cluster, "&path=/")
    assert (found["Allowed"], word in found["Reason"]) == (True, True)
    assert found["Warnings"]


@pytest.mark.parametrize(
    ("bodies", "words"),
    [
        ([sidecar("web"), sidecar("api")], []),
        ([undeclared("web", 0), undeclared("api") | {"Node": "m"}], []),
        ([instance("web", Kind="ingress-gateway"), instance("api", Connect={"Native": True})], []),
        ([sidecar("api")], ['"web"']),
        ([sidecar("web")], ['"api"']),
        ([], ['"web"', '"api"']),
        ([sidecar("Web"), sidecar("api")], ['"Web"']),
        ([instance("web"), instance("api")], ["sidecar", "sidecar"]),
        ([sidecar("web"), undeclared("api", 0)], ["accepts none"]),
    ],
)
@simulated(1, **SAFE)
async def test_an_end_that_is_not_in_the_mesh_is_named(cluster, lictor, bodies, words):
    await register(cluster, *bodies)
    warnings = (await explain(cluster)).get("Warnings", [])
    assert all(word in warning for word, warning in zip(words, warnings, strict=True))
    code, text = await lictor(cluster, "intention", "explain", "web", "api")
    assert (code, decision(text) == "Allowed") == (0, not words)


@simulated(1, **SAFE)
async def test_a_container_that_an_invalid_label_has_closed_is_named(cluster):
    notes = "shop-db-1: other\nshop-api-1: the label lictor.allow is invalid: 'a b'"
    check = {"Name": "mesh", "ServiceID": DOCKER_MESH_SERVICE, "Status": "warning", "Notes": notes}
    await register(cluster, sidecar("web"), instance(DOCKER_MESH_SERVICE) | {"Check": check})
    (warning,) = (await explain(cluster))["Warnings"]
    assert ("lictor.allow is invalid" in warning, "shop-db-1" in warning) == (True, False)


@pytest.mark.parametrize(
    "rules",
    [
        'service "api" { policy = "deny" intentions = "read" } node_prefix "" { policy = "read" }',
        'service_prefix "" { policy = "read" }',
    ],
)
@with_acls(1, **{"acl.tokens.agent": ROOT, "default_intention_policy": "allow"})
async def test_the_explanation_is_the_same_whether_or_not_hidden_ends_exist(cluster, rules):
    token = await cluster.create_token(rules)
    absent = await explain(cluster, token=token)
    for body in (sidecar("web"), instance("api"), sidecar("api", {"lictor_allow": ""})):
        await cluster.manage("PUT", "/v1/catalog/register", body)
    assert await explain(cluster, token=token) == absent
    assert "Warnings" not in absent
    assert all(name in absent["Unseen"] for name in ('"web"', '"api"'))
