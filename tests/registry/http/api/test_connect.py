"""Mesh endpoints over an in-memory state: behavior that cannot be compared with Consul 1.8."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.memory_server import MemoryAgent
from support.mentions import Mentions

from lictor.registry.errors import NoLeader
from lictor.registry.rpc.protocol import Area

RULES = {
    "Kind": "service-intentions",
    "Name": "db",
    "Sources": [
        {
            "Name": "web",
            "Permissions": [
                {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
                {"Action": "allow", "HTTP": {"Header": [{"Name": "X-User", "Present": True}]}},
            ],
        },
        {"Name": "*", "Action": "deny"},
    ],
}


async def written(agent, body=None):
    received = await agent.put("/v1/config", json.dumps(body or RULES).encode())
    assert (received.status, received.body) == (200, b"true"), received.text


async def test_a_resolver_prints_its_timeout_first(agent):
    """As Consul 1.8.7 does."""
    await written(agent, {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": "9s"})
    one = b'{"ConnectTimeout":"9s","Kind":"service-resolver","Name":"a","CreateIndex":'
    assert (await agent.get("/v1/config/service-resolver/a")).body.startswith(one)
    assert (await agent.get("/v1/config/service-resolver")).body.startswith(b"[" + one)


@pytest.mark.parametrize(
    ("query", "allowed", "permission"),
    [
        ("", False, None),
        ("&path=/admin/x", False, 0),
        ("&path=/x/..//%2561dmin", False, 0),
        ("&path=/x%252Fy&header=x-user:eve", False, None),
        ("&path=/x&header=x_user:eve", False, None),
        ("&path=/x&header=x-user:eve", True, 1),
        ("&path=/x", False, None),
        ("&method=put&header=X-User:%20eve", True, 1),
    ],
)
async def test_explain_decides_and_says_why(agent, query, allowed, permission):
    await written(agent)
    path = f"/v1/lictor/intentions/explain?source=web&destination=db{query}"
    found = json.loads((await agent.get(path)).body)
    assert found["Allowed"] is allowed
    assert found.get("Permission") == permission
    assert found["Precedence"] == 9
    assert found["Index"] > 0
    assert [(one["Rule"]["SourceName"], one["Decides"]) for one in found["Considered"]] == [
        ("web", True),
        ("*", query == "&path=/x"),
    ]


async def test_explain_rejects_a_malformed_header(agent):
    path = "/v1/lictor/intentions/explain?source=a&destination=b&header=x"
    received = await agent.get(path)
    assert (received.status, received.text) == (400, 'header "x" is not of the form name:value')


async def test_explain_refuses_a_path_that_no_sidecar_takes(agent):
    received = await agent.get("/v1/lictor/intentions/explain?source=a&destination=b&path=admin")
    assert received.status == 400
    assert received.text.startswith('a sidecar would reject the path "admin": ')


async def test_permissions_deny_a_bare_connection_and_authorize_says_so(agent):
    await written(agent)
    checked = await agent.get("/v1/connect/intentions/check?source=web&destination=db")
    assert json.loads(checked.body) == {"Allowed": False}
    asked = {"Target": "db", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/web"}
    received = await agent.request(
        "POST", "/v1/agent/connect/authorize", json.dumps(asked).encode()
    )
    reply = json.loads(received.body)
    assert reply["Authorized"] is False
    assert reply["Reason"].startswith("Matched L7 intention: PERMISSIONS default/web => ")


async def test_an_exact_intention_keeps_its_id(agent):
    path = "/v1/connect/intentions/exact?source=web&destination=api"
    assert (await agent.put(path, b'{"Action": "allow", "Meta": {"a": "b"}}')).body == b"true"
    first = json.loads((await agent.get(path)).body)
    assert (await agent.put(path, b'{"Action": "deny"}')).body == b"true"
    second = json.loads((await agent.get(path)).body)
    assert first["ID"]
    assert second["ID"] == first["ID"]
    assert second["CreatedAt"] == first["CreatedAt"]
    assert (first["Action"], second["Action"]) == ("allow", "deny")
    assert (await agent.get(f"/v1/connect/intentions/{first['ID']}")).status == 200
    assert (await agent.request("DELETE", path)).body == b"true"
    assert (await agent.get(path)).status == 404


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ({"Permissions": [{"Action": "allow"}]}, "Permissions[0].HTTP is required"),
        (
            {"Action": "allow", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]},
            "Action and Permissions",
        ),
        ({"Permissions": [{"Action": "x", "HTTP": {"Methods": ["GET"]}}]}, 'Action is "x"'),
    ],
)
async def test_permissions_of_an_exact_intention_are_validated(agent, body, words):
    path = "/v1/connect/intentions/exact?source=web&destination=api"
    received = await agent.put(path, json.dumps(body).encode())
    assert received.status == 500
    assert words in received.text


async def test_an_intention_moves_atomically_under_concurrent_updates(agent):
    path = "/v1/connect/intentions"
    rule = {"SourceName": "web", "DestinationName": "db", "Action": "allow"}
    made = await agent.request("POST", path, json.dumps(rule).encode())
    one = f"{path}/{json.loads(made.body)['ID']}"
    bodies = [json.dumps(rule | {"DestinationName": name}).encode() for name in ("a", "b", "c")]
    replies = await asyncio.gather(*(agent.put(one, body) for body in bodies))
    assert [reply.status for reply in replies] == [200, 200, 200]
    (left,) = json.loads((await agent.get(path)).body)
    assert left["DestinationName"] in {"a", "b", "c"}
    assert json.loads((await agent.get(one)).body) == left


async def test_lists_can_be_filtered(agent):
    await written(agent)
    await written(agent, {"Kind": "service-defaults", "Name": "a", "Meta": {"team": "x"}})
    await written(agent, {"Kind": "service-defaults", "Name": "b"})
    found = await agent.get("/v1/connect/intentions?filter=SourceName==web")
    assert [rule["SourceName"] for rule in json.loads(found.body)] == ["web"]
    found = await agent.get("/v1/config/service-defaults?filter=Meta.team==x")
    assert [entry["Name"] for entry in json.loads(found.body)] == ["a"]
    assert (await agent.get("/v1/config/service-defaults?filter=((")).status == 500


async def test_a_cas_delete_returns_its_result(agent):
    await written(agent, {"Kind": "service-defaults", "Name": "a"})
    path = "/v1/config/service-defaults/a"
    assert (await agent.request("DELETE", f"{path}?cas=99999")).body == b"false"
    index = json.loads((await agent.get(path)).body)["ModifyIndex"]
    assert (await agent.request("DELETE", f"{path}?cas={index}")).body == b"true"


@pytest.mark.parametrize(
    "entry",
    [
        {"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": True}},
        {
            "Kind": "exported-services",
            "Name": "default",
            "Services": [{"Name": "web", "Consumers": [{"Peer": "east"}]}],
        },
    ],
)
async def test_newer_config_entry_kinds_are_accepted(agent, entry):
    await written(agent, entry)
    name = entry.get("Name", "mesh")
    found = json.loads((await agent.get(f"/v1/config/{entry['Kind']}/{name}")).body)
    assert {key: found[key] for key in entry} == entry


async def test_connect_endpoints_fail_when_connect_is_disabled():
    async with MemoryAgent(connect=False) as agent:
        for path in ("/v1/connect/ca/roots", "/v1/connect/ca/configuration"):
            received = await agent.get(path)
            assert received.status == 500
            assert "Connect must be enabled" in received.text


async def test_intentions_of_one_destination_support_blocking_queries(agent):
    await written(agent)
    path = "/v1/connect/intentions/match?by=destination&name=db"
    assert "X-Consul-Index" not in (await agent.get(path)).headers  # as Consul has it
    first = await agent.get(f"{path}&index=0")
    assert [rule["SourceName"] for rule in json.loads(first.body)["db"]] == ["web", "*"]
    index = first.headers["X-Consul-Index"]
    waiting = asyncio.ensure_future(agent.get(f"{path}&index={index}&wait=30s"))
    await written(agent, RULES | {"Sources": [{"Name": "*", "Action": "deny"}]})
    second = await waiting
    assert [rule["SourceName"] for rule in json.loads(second.body)["db"]] == ["*"]
    assert int(second.headers["X-Consul-Index"]) > int(index)


async def test_a_new_datacenter_is_listed_at_once(agent, monkeypatch):
    async def areas():
        return [Area("dc1"), Area("dc2")]

    paths = ("/v1/internal/federation-states", "/v1/internal/federation-states/mesh-gateways")
    before = [json.loads((await agent.get(path)).body) for path in paths for _ in range(2)]
    assert [len(found) for found in before] == [1, 1, 0, 0]
    monkeypatch.setattr(agent.server, "areas", areas)
    monkeypatch.setattr(agent.server, "for_datacenter", lambda _: agent.server, raising=False)
    after = json.loads((await agent.get(paths[0])).body)
    assert [state["Datacenter"] for state in after] == ["dc1", "dc2"]


GATEWAY = {
    "Node": "gw", "Address": "10.0.0.9",
    "Service": {"Service": "mesh-gateway", "Kind": "mesh-gateway", "Port": 8443},
}  # fmt: skip


async def test_gateways_of_every_datacenter_support_blocking_queries(agent, monkeypatch):
    async def areas():
        return [Area("dc1"), Area("dc2")]

    async with MemoryAgent() as far:
        monkeypatch.setattr(agent.server, "areas", areas)
        monkeypatch.setattr(agent.server, "for_datacenter", lambda _: far.server, raising=False)
        path = "/v1/internal/federation-states"
        for each in (far, agent):
            before = await agent.get(path)
            index = before.headers["X-Consul-Index"]
            waiting = asyncio.ensure_future(agent.get(f"{path}?index={index}&wait=60s"))
            one = asyncio.ensure_future(
                agent.get("/v1/internal/federation-state/dc2?index=1&wait=60s")
            )
            await each.put("/v1/catalog/register", json.dumps(GATEWAY).encode())
            after = await waiting
            assert len(after.body) > len(before.body)
            assert int(after.headers["X-Consul-Index"]) > int(index)
            assert b"10.0.0.9" in (await one).body
        far.server.leads = agent.server.leads = False
        monkeypatch.setattr(far.server, "read", _unreachable)
        assert (await agent.get(path + "?stale")).body == after.body


async def _unreachable(*_, **__):
    raise NoLeader("rpc error")


async def test_only_the_first_roots_request_is_a_cache_miss(agent):
    observed = [
        (await agent.get("/v1/agent/connect/ca/roots")).headers["X-Cache"] for _ in range(4)
    ]
    assert observed == ["MISS", "HIT", "HIT", "HIT"]


@pytest.mark.parametrize(("length", "status"), [(256, 200), (257, 400)])
async def test_the_protocol_name_length_is_limited(agent, length, status):
    body = json.dumps({"OverrideProtocol": "x" * length}).encode()
    assert (await agent.request("POST", "/v1/discovery-chain/a", body)).status == status


async def test_a_source_is_the_same_in_any_letter_case(agent):
    path = "/v1/connect/intentions"
    rule = {"SourceName": "Web", "DestinationName": "db", "Action": "deny"}
    made = json.loads((await agent.request("POST", path, json.dumps(rule).encode())).body)
    sources = [{"Name": name, "Action": "deny"} for name in ("web", "WEB")]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    received = await agent.put("/v1/config", json.dumps(entry).encode())
    assert received.status == 500
    assert received.text == Mentions('Sources[1] ... "WEB"')
    await written(agent, entry | {"Sources": sources[:1]})
    (found,) = json.loads((await agent.get(path)).body)
    assert (found["SourceName"], found["ID"]) == ("web", made["ID"])


async def test_a_service_linked_twice_to_a_gateway_is_listed_once(agent):
    shared = {"Kind": "service-defaults", "Name": "db", "Protocol": "http"}
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "db"}, {"Name": "db"}]}
    for body in (shared, {"Kind": "ingress-gateway", "Name": "door", "Listeners": [listener]}):
        await written(agent, body)
    (row,) = json.loads((await agent.get("/v1/catalog/gateway-services/door")).body)
    assert (row["Service"]["Name"], row["Port"]) == ("db", 80)
