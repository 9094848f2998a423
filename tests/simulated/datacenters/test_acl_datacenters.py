"""Tokens of two datacenters in a simulated world: ``s0`` is in the primary, ``far`` is not."""

from __future__ import annotations

import asyncio
import json
from functools import partial
from itertools import product

import pytest
from structlog.testing import capture_logs
from support.polling import eventually
from support.simulated_acl import DEFAULT_DENY, MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.registry.http.routing.request import LARGE_BODY

BOTH = MANAGED | {
    "acl.enable_token_replication": True,
    "acl.tokens.replication": ROOT,
    "primary_datacenter": "dc1",
}


async def until_known(cluster, name):
    """Wait until ``name`` accepts the management token."""

    async def is_known():
        return await cluster.status(name, "GET", "/v1/acl/token/self", token=ROOT) == 200

    await eventually(is_known)


async def make(cluster, name, what, **body):
    return await cluster.call(name, "PUT", f"/v1/acl/{what}", body, token=ROOT)


async def may_read(cluster, secret, name, path="/v1/kv/a"):
    """The key does not exist, so a permitted read gets 404."""
    status = await cluster.status(name, "GET", path, token=secret)
    return {404: True, 403: False}[status]


async def is_unknown(cluster, secret, name):
    return b"ACL not found" in (await cluster.request(name, "GET", "/v1/kv/a", token=secret))[1]


async def form_both(cluster, servers):
    await cluster.form(servers, **BOTH)
    await cluster.add_datacenter()
    await until_known(cluster, "far")


@pytest.mark.parametrize(("name", "other"), [("far", "s0"), ("s0", "far"), ("c", "s0")])
@simulated(1, form=form_both)
async def test_a_global_token_is_valid_in_both_datacenters(cluster, name, other):
    if name == "c":
        await cluster.start_client(name, datacenter="dc2", retry_join=["far"])
        await until_known(cluster, name)
    policy = await make(cluster, name, "policy", Name="p", Rules='key "a" { policy = "read" }')
    made = await make(cluster, name, "token", Policies=[{"ID": policy["ID"]}])
    secret = made["SecretID"]
    assert await may_read(cluster, secret, name)

    async def is_there():
        return await cluster.status(other, "GET", "/v1/kv/a", token=secret) == 404

    await eventually(is_there)
    assert await may_read(cluster, secret, "s0", "/v1/kv/a?dc=dc2")
    assert await may_read(cluster, secret, name, "/v1/kv/a?dc=dc1")
    changed = await make(cluster, name, f"policy/{policy['ID']}", Name="p")
    assert changed["Rules"] == ""
    assert not await may_read(cluster, secret, name)

    async def is_denied():
        return not await may_read(cluster, secret, other)

    await eventually(is_denied)
    path = f"/v1/acl/token/{made['AccessorID']}"
    assert await cluster.request(name, "DELETE", path, token=ROOT) == (200, b"true")
    await eventually(lambda: is_unknown(cluster, secret, name))
    await eventually(lambda: is_unknown(cluster, secret, other))


@simulated(1, form=form_both)
async def test_a_restore_does_not_revive_what_the_primary_deleted(cluster):
    made = await make(cluster, "s0", "token", Policies=[{"Name": "global-management"}])
    secret = made["SecretID"]

    async def is_there():
        return not await is_unknown(cluster, secret, "far")

    await eventually(is_there)
    backup = await cluster.snapshot("far", token=ROOT)
    path = f"/v1/acl/token/{made['AccessorID']}"
    assert await cluster.request("s0", "DELETE", path, token=ROOT) == (200, b"true")
    await eventually(lambda: is_unknown(cluster, secret, "far"))
    restored = await cluster.request("far", "PUT", f"/v1/snapshot?token={ROOT}", backup)
    assert restored == (200, b"")
    await eventually(lambda: is_unknown(cluster, secret, "far"), within=10.0)


@simulated(1, form=form_both)
async def test_a_local_token_is_valid_only_in_its_datacenter(cluster):
    policies = [{"Name": "global-management"}]
    made = await make(cluster, "far", "token", Local=True, Policies=policies)
    await make(cluster, "s0", "token", Description="another")

    async def both_are_there():
        return {"another", ""} <= {
            token["Description"] for token in await cluster.get("far", "/v1/acl/tokens", token=ROOT)
        }

    await eventually(both_are_there)
    assert await may_read(cluster, made["SecretID"], "far")
    status, body = await cluster.request("s0", "GET", "/v1/kv/a", token=made["SecretID"])
    assert (status, body) == (403, b"ACL not found")
    await cluster.start_client("c", datacenter="dc2", retry_join=["far"])
    await until_known(cluster, "c")
    for name in ("far", "c"):  # elsewhere the token is anonymous, not unknown
        remote = await cluster.request(name, "GET", "/v1/kv/a?dc=dc1", token=made["SecretID"])
        assert remote[0] == 403
        assert b"Permission denied: " in remote[1]
        names = await cluster.request(
            name, "GET", "/v1/catalog/services?dc=dc1", token=made["SecretID"]
        )
        assert names == (200, b"{}")
        changed = await cluster.request(
            name, "PUT", "/v1/kv/a?dc=dc1", "value", token=made["SecretID"]
        )
        assert b"Permission denied: " in changed[1]
    # what is the same everywhere takes a token that the primary knows
    refused = await cluster.request(
        "far", "PUT", "/v1/acl/policy", {"Name": "p"}, token=made["SecretID"]
    )
    assert refused[0] == 403
    path = f"/v1/acl/token/{made['AccessorID']}"
    assert await cluster.request("far", "DELETE", path, token=ROOT) == (200, b"true")


@simulated(1, form=form_both)
async def test_replicated_acls_apply_while_the_primary_is_unreachable(cluster, world):
    async def made_again(cluster):
        made = await cluster.request("far", "PUT", "/v1/acl/policy", {"Name": "p"}, token=ROOT)
        return made[0] == 200

    def status():
        return cluster.get("far", "/v1/acl/replication")

    async def all_is_copied():
        return (await status())["ReplicatedTokenIndex"] > 0

    await eventually(all_is_copied)
    found = await status()
    assert (found["Enabled"], found["Running"]) == (True, True)
    assert (found["SourceDatacenter"], found["ReplicationType"]) == ("dc1", "tokens")
    assert found["LastSuccess"] > "2"
    assert not (await cluster.get("s0", "/v1/acl/replication"))["Enabled"]
    world.cut("s0", "far")
    world.cut("far", "s0")
    assert await may_read(cluster, ROOT, "far")

    async def is_noticed():
        return (await status())["LastError"] > found["LastSuccess"]

    await eventually(is_noticed, within=900.0)
    assert await may_read(cluster, ROOT, "far")
    refused = await cluster.request("far", "PUT", "/v1/acl/policy", {"Name": "p"}, token=ROOT)
    assert refused[0] == 500
    world.heal()
    await eventually(lambda: made_again(cluster))


@simulated()
async def test_a_missing_replication_token_is_reported(cluster):
    await cluster.form(1, datacenter="dc2", **{**BOTH, "acl.tokens.replication": ""})
    found = await cluster.get("s0", "/v1/acl/replication")
    assert (found["Enabled"], found["Running"]) == (True, False)


@pytest.mark.parametrize("setting", ["primary_datacenter", "acl_datacenter"])
@simulated()
async def test_a_secondary_without_replication_refuses_the_bootstrap(cluster, setting):
    await cluster.form(1, datacenter="dc2", **{"acl.enabled": True, setting: "dc1"})
    for body in (b"", json.dumps({"BootstrapSecret": ROOT}).encode()):
        status, text = await cluster.request("s0", "PUT", "/v1/acl/bootstrap", body)
        assert (status, b'"dc1"' in text) == (403, True)
    assert not cluster.agents["s0"].server.machine.state.bootstrap.rows


@simulated()
async def test_a_secondary_keeps_the_tokens_that_it_bootstrapped_itself(cluster):
    await cluster.form(1, datacenter="dc2", **DEFAULT_DENY)
    await make(cluster, "s0", "bootstrap", BootstrapSecret=ROOT)
    cluster.crash("s0")
    await cluster.start("s0", primary_datacenter="dc1")
    await until_known(cluster, "s0")
    made = await make(cluster, "s0", "token", Policies=[{"Name": "global-management"}])
    assert await may_read(cluster, made["SecretID"], "s0")


@simulated(1, form=form_both)
async def test_a_local_token_that_can_find_nothing_elsewhere_is_named_in_the_log(cluster):
    made = await make(cluster, "far", "token", Local=True, Policies=[{"Name": "global-management"}])
    with capture_logs() as logs:
        for _ in range(3):
            await cluster.get("far", "/v1/lictor/health/connect/api?dc=dc1", token=made["SecretID"])
    warnings = [each for each in logs if each["log_level"] == "warning"]
    assert [each["accessor"] for each in warnings] == [made["AccessorID"]]


async def administrator_of(cluster, datacenter):
    rules = 'acl = "write" mesh = "write"'
    await make(cluster, "s0", "policy", Name=datacenter, Rules=rules, Datacenters=[datacenter])
    return (await make(cluster, "s0", "token", Policies=[{"Name": datacenter}]))["SecretID"]


@pytest.mark.parametrize("query", ["?dc=dc1", ""])
@simulated(1, form=form_both)
async def test_the_primary_authorizes_writes_of_global_records(cluster, query):
    await cluster.start_client("c", datacenter="dc2", retry_join=["far"])
    await until_known(cluster, "c")
    allowed, denied = [await administrator_of(cluster, each) for each in ("dc1", "dc2")]

    async def write(name, method, path, body=b""):
        assert await cluster.status(name, method, path + query, body, token=denied) == 403
        return await cluster.call(name, method, path + query, body, token=allowed)

    for name in ("far", "c"):
        for what, key in (("token", "AccessorID"), ("policy", "ID"), ("role", "ID")):
            made = await write(name, "PUT", f"/v1/acl/{what}", {"Name": "x"})
            path = f"/v1/acl/{what}/{made[key]}"
            await write(name, "PUT", path, {"Name": "y"})
            if what == "token":
                await write(name, "PUT", f"{path}/clone", {})
            await write(name, "DELETE", path)
        invalid = {"Policies": [{"Name": "missing"}]}
        path = f"/v1/acl/token{query}"
        assert await cluster.status(name, "PUT", path, invalid, token=allowed) == 500


@simulated(1, form=form_both)
async def test_the_named_datacenter_authorizes_and_stores_its_own_records(cluster):
    await cluster.start_client()
    await until_known(cluster, "c")
    for datacenter, status in (("dc1", 403), ("dc2", 200)):
        secret = await administrator_of(cluster, datacenter)
        for path, body in (
            ("acl/token", {"Local": True}),
            ("internal/service-virtual-ip", {"Service": "web"}),
        ):
            found = await cluster.status("c", "PUT", f"/v1/{path}?dc=dc2", body, token=secret)
            assert found == status
        path, body = "/v1/internal/acl/authorize?dc=dc2", [{"Resource": "acl", "Access": "write"}]
        [decision] = await cluster.call("c", "POST", path, body, token=secret)
        assert decision["Allow"] == (status == 200)
    for name, count in (("s0", 0), ("far", 1)):
        tokens = await cluster.get(name, "/v1/acl/tokens", token=ROOT)
        assert sum(each["Local"] for each in tokens) == count


@simulated(1, form=form_both)
async def test_the_body_chooses_the_catalog_and_who_checks_the_token(cluster):
    await cluster.start_client("c")
    await until_known(cluster, "c")
    tokens = {}
    for server, name in (("s0", "dc1"), ("far", "dc2")):
        own = [{"NodeName": "x", "Datacenter": name}]
        made = await make(cluster, server, "token", NodeIdentities=own)
        tokens[name] = made["SecretID"]

    async def holders():
        path = "/v1/catalog/node/x?dc="
        return [it for it in tokens if await cluster.call("s0", "GET", path + it, token=ROOT)]

    for agent, query, field, padding in product(
        ("s0", "c"), ("", "?dc=dc1", "?dc=dc2"), ("", "dc1", "dc2"), (0, LARGE_BODY)
    ):
        meant, other = ("dc2", "dc1") if field == "dc2" else ("dc1", "dc2")
        node = {"Datacenter": field, "Node": "x", "Address": "10.0.0.9"}
        body = json.dumps(node).encode() + b" " * padding
        for verb, expected in (("register", [meant]), ("deregister", [])):
            send = partial(cluster.request, agent, "PUT", f"/v1/catalog/{verb}{query}")
            assert (await send(body, token=tokens[other]))[0] == 403
            assert (await send(body, token=tokens[meant]))[0] == 200
            assert await holders() == expected
            unknown = await send(node | {"Datacenter": "dc9"}, token=ROOT)
            assert (unknown[0], b"No path to datacenter" in unknown[1]) == (500, True)


@simulated(1, form=form_both)
async def test_a_coordinate_goes_to_the_datacenter_of_the_query_or_else_of_the_body(cluster):
    put = partial(cluster.call, "s0", "PUT", token=ROOT)
    for node, query, field in (("x", "", "dc2"), ("y", "?dc=dc2", "dc1")):
        await put("/v1/catalog/register", {"Datacenter": "dc2", "Node": node, "Address": "::1"})
        body = {"Datacenter": field, "Node": node, "Coord": {"Vec": [0.5] * 8}}
        await put(f"/v1/coordinate/update{query}", body)
        await asyncio.sleep(10)
        assert await cluster.call("far", "GET", f"/v1/coordinate/node/{node}", token=ROOT)
