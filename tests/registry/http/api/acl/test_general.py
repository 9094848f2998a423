"""``/v1/acl`` with ACLs disabled, and behavior that cannot be compared with Consul 1.8."""

from __future__ import annotations

import json

import pytest
from support.memory_server import MemoryAgent

from lictor.registry.acl.authorizer import granted
from lictor.registry.acl.templated_policies import TEMPLATES
from lictor.registry.http.api.acl.general import route
from lictor.registry.model.acl import TemplatedPolicy
from lictor.registry.model.commands.acl import InitializeACL

ROWS = [(row.method, row.path) for row in route.rows]


@pytest.mark.parametrize(("method", "path"), ROWS, ids=lambda part: part)
async def test_without_acls_everything_is_refused_whatever_else_is_wrong(method, path):
    async with MemoryAgent() as agent:
        path = path.replace("{", "").replace("}", "")
        received = await agent.request(method, f"{path}?stale&consistent&ns=x", b"{")
    assert (received.status, received.text) == (401, "ACL support disabled")


async def test_fields_come_in_consuls_order():
    async with MemoryAgent(acl_enabled=True) as agent:
        agent.server.apply(InitializeACL())
        body = {
            "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
            "ServiceIdentities": [{"ServiceName": "web"}],
            "Policies": [{"Name": "global-management"}],
            "ExpirationTTL": "1h",
        }
        made = json.loads((await agent.put("/v1/acl/token", json.dumps(body).encode())).body)
    assert list(made) == [
        "AccessorID", "SecretID", "Description", "Policies", "ServiceIdentities", "NodeIdentities",
        "Local", "ExpirationTime", "CreateTime", "Hash", "CreateIndex", "ModifyIndex",
    ]  # fmt: skip


@pytest.mark.parametrize("kind", ["token", "policy", "role"])
async def test_a_hash_that_is_sent_may_be_any_text(kind):
    body = {"Hash": "é!"} | ({} if kind == "token" else {"Name": "n"})
    async with MemoryAgent(acl_enabled=True) as agent:
        made = await agent.put(f"/v1/acl/{kind}", json.dumps(body).encode())
    assert made.status == 200


async def test_a_blocking_query_on_policies_sees_a_new_one():
    async with MemoryAgent(acl_enabled=True) as agent:
        agent.server.apply(InitializeACL())
        seen = (await agent.get("/v1/acl/policies")).headers["X-Consul-Index"]
        client = await agent.connect()
        waiting = client.request("GET", f"/v1/acl/policies?index={seen}&wait=60s")
        await agent.put("/v1/acl/policy", b'{"Name": "new"}')
        assert "new" in (await waiting).text
        await client.close()


@pytest.mark.parametrize("name", TEMPLATES)
async def test_the_preview_of_every_template_is_a_policy_that_can_be_written(name):
    async with MemoryAgent(acl_enabled=True) as agent:
        path = f"/v1/acl/templated-policy/preview/{name}"
        rules = json.loads((await agent.request("POST", path, b'{"name": "a"}')).body)["Rules"]
        made = await agent.put("/v1/acl/policy", json.dumps({"Name": "p", "Rules": rules}).encode())
    assert made.status == 200
    assert "{{" not in rules


@pytest.mark.parametrize("holder", ["token", "role"])
@pytest.mark.parametrize(
    ("template", "name", "complaint"),
    [
        ("builtin/none", "a", "not a templated policy"),
        ("builtin/node", "", "name is required"),
        ("builtin/service", 'a" { policy = "read" } acl = "write" service "b', "invalid name"),
    ],
)
async def test_a_templated_policy_needs_a_template_and_a_valid_name(
    holder, template, name, complaint
):
    body = {"TemplatedPolicies": [{"TemplateName": template, "TemplateVariables": {"Name": name}}]}
    body |= {"Name": "r"} if holder == "role" else {}
    async with MemoryAgent(acl_enabled=True) as agent:
        refused = await agent.put(f"/v1/acl/{holder}", json.dumps(body).encode())
    assert complaint in refused.text


def test_a_templated_policy_applies_only_in_its_datacenters():
    policy = TemplatedPolicy(template_name="builtin/dns", datacenters=("dc2",))
    assert [len(granted((), templated=[policy], datacenter=dc)) for dc in ("dc1", "dc2")] == [0, 1]


def test_a_template_that_only_consul_knows_grants_nothing():
    policy = TemplatedPolicy(template_name="builtin/workload-identity")
    assert granted((), templated=[policy], datacenter="dc1") == ()


@pytest.mark.parametrize("zone", ["+02:00", "-03:30", "Z"])
async def test_an_expiration_time_keeps_its_zone(zone):
    written = f"2090-01-01T01:00:00{zone}"
    async with MemoryAgent(acl_enabled=True) as agent:
        made = await agent.put("/v1/acl/token", json.dumps({"ExpirationTime": written}).encode())
        path = f"/v1/acl/token/{json.loads(made.body)['AccessorID']}"
        for answer in (made, await agent.put(path, b"{}"), await agent.put(f"{path}/clone", b"{}")):
            assert json.loads(answer.body)["ExpirationTime"] == written
