"""Tokens of two datacenters in a simulated world: ``s0`` is in the primary, ``far`` is not."""

from __future__ import annotations

import json

import pytest
from support.operated_cluster import Operated
from support.polling import eventually
from support.simulated_snapshots import save

from lictor.raft.simulation.world import World

ROOT = "aaaaaaaa-0000-0000-0000-00000000000a"
BOTH = {
    "acl.enabled": True,
    "acl.default_policy": "deny",
    "acl.enable_token_replication": True,
    "acl.tokens.initial_management": ROOT,
    "acl.tokens.replication": ROOT,
    "primary_datacenter": "dc1",
}


class Federated(Operated):
    """Both, once they know the same tokens."""

    async def form(self):
        await self.start("s0")
        await self.leader()
        wan = {"retry_join": None, "retry_join_wan": [self.world.host("s0").address]}
        await self.start("far", datacenter="dc2", **wan)
        await self.until_known("far")

    async def until_known(self, name):
        """Wait until ``name`` accepts requests."""

        async def is_known():
            return (await self.request_as(ROOT, name, "GET", "/v1/acl/token/self"))[0] == 200

        await eventually(is_known)

    async def request_as(self, secret, name, method, path, body=None):
        mark = "&" if "?" in path else "?"
        content = b"" if body is None else json.dumps(body).encode()
        return await self.ask(name, method, f"{path}{mark}token={secret}", content)

    async def make(self, name, what, **body):
        """What ``name`` says that it made."""
        status, text = await self.request_as(ROOT, name, "PUT", f"/v1/acl/{what}", body)
        assert status == 200, text
        return json.loads(text)

    async def may_read(self, secret, name, path="/v1/kv/a"):
        """404 is what there is to be read."""
        status, _ = await self.request_as(secret, name, "GET", path)
        return {404: True, 403: False}[status]

    async def is_unknown(self, secret, name):
        return b"ACL not found" in (await self.request_as(secret, name, "GET", "/v1/kv/a"))[1]


def play(scenario, *, seed=1, **flags):
    async def story(world):
        cluster = Federated(world, 1, **{**BOTH, **flags})
        await cluster.form()
        await scenario(cluster, world)
        await cluster.close()

    with World(seed=seed) as world:
        world.run(story(world))


@pytest.mark.parametrize(("name", "other"), [("far", "s0"), ("s0", "far"), ("client", "s0")])
def test_a_token_holds_in_both_wherever_it_is_made(name, other):
    async def scenario(cluster, _):
        if name == "client":
            near = {"server": None, "bootstrap_expect": None, "retry_join": ["far"]}
            await cluster.start(name, datacenter="dc2", **near)
            await cluster.until_known(name)
        policy = await cluster.make(name, "policy", Name="p", Rules='key "a" { policy = "read" }')
        made = await cluster.make(name, "token", Policies=[{"ID": policy["ID"]}])
        secret = made["SecretID"]
        assert await cluster.may_read(secret, name)

        async def is_there():
            return (await cluster.request_as(secret, other, "GET", "/v1/kv/a"))[0] == 404

        await eventually(is_there)
        assert await cluster.may_read(secret, "s0", "/v1/kv/a?dc=dc2")
        assert await cluster.may_read(secret, name, "/v1/kv/a?dc=dc1")
        changed = await cluster.make(name, f"policy/{policy['ID']}", Name="p")
        assert changed["Rules"] == ""
        assert not await cluster.may_read(secret, name)

        async def is_denied():
            return not await cluster.may_read(secret, other)

        await eventually(is_denied)
        path = f"/v1/acl/token/{made['AccessorID']}"
        assert await cluster.request_as(ROOT, name, "DELETE", path) == (200, b"true")
        await eventually(lambda: cluster.is_unknown(secret, name))
        await eventually(lambda: cluster.is_unknown(secret, other))

    play(scenario)


def test_a_backup_does_not_bring_back_what_the_primary_has_deleted():
    async def scenario(cluster, world):
        made = await cluster.make("s0", "token", Policies=[{"Name": "global-management"}])
        secret = made["SecretID"]

        async def is_there():
            return not await cluster.is_unknown(secret, "far")

        await eventually(is_there)
        backup = await save(cluster.client("far"), f"?token={ROOT}")
        path = f"/v1/acl/token/{made['AccessorID']}"
        assert await cluster.request_as(ROOT, "s0", "DELETE", path) == (200, b"true")
        await eventually(lambda: cluster.is_unknown(secret, "far"))
        restored = await cluster.ask("far", "PUT", f"/v1/snapshot?token={ROOT}", backup)
        assert restored == (200, b"")
        await eventually(lambda: cluster.is_unknown(secret, "far"), within=10.0)

    play(scenario)


def test_a_local_token_holds_where_it_was_made():
    async def scenario(cluster, _):
        policies = [{"Name": "global-management"}]
        made = await cluster.make("far", "token", Local=True, Policies=policies)
        await cluster.make("s0", "token", Description="another")

        async def both_are_there():
            _, body = await cluster.request_as(ROOT, "far", "GET", "/v1/acl/tokens")
            return {"another", ""} <= {token["Description"] for token in json.loads(body)}

        await eventually(both_are_there)
        assert await cluster.may_read(made["SecretID"], "far")
        status, body = await cluster.request_as(made["SecretID"], "s0", "GET", "/v1/kv/a")
        assert (status, body) == (403, b"ACL not found")
        near = {"server": None, "bootstrap_expect": None, "retry_join": ["far"]}
        await cluster.start("client", datacenter="dc2", **near)
        await cluster.until_known("client")
        for name in ("far", "client"):  # elsewhere the token is anonymous, not unknown
            remote = await cluster.request_as(made["SecretID"], name, "GET", "/v1/kv/a?dc=dc1")
            assert remote[0] == 403
            assert b"Permission denied: " in remote[1]
            names = await cluster.request_as(
                made["SecretID"], name, "GET", "/v1/catalog/services?dc=dc1"
            )
            assert names == (200, b"{}")
            changed = await cluster.request_as(
                made["SecretID"], name, "PUT", "/v1/kv/a?dc=dc1", "value"
            )
            assert b"Permission denied: " in changed[1]
        # what is the same everywhere takes a token that the primary knows
        refused = await cluster.request_as(
            made["SecretID"], "far", "PUT", "/v1/acl/policy", {"Name": "p"}
        )
        assert refused[0] == 403
        path = f"/v1/acl/token/{made['AccessorID']}"
        assert await cluster.request_as(ROOT, "far", "DELETE", path) == (200, b"true")

    play(scenario)


def test_what_was_copied_is_in_force_while_the_primary_is_out_of_reach():
    async def scenario(cluster, world):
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
        assert await cluster.may_read(ROOT, "far")

        async def is_noticed():
            return (await status())["LastError"] > found["LastSuccess"]

        await eventually(is_noticed, within=900.0)
        assert await cluster.may_read(ROOT, "far")
        refused = await cluster.request_as(ROOT, "far", "PUT", "/v1/acl/policy", {"Name": "p"})
        assert refused[0] == 500
        world.heal()
        await eventually(lambda: made_again(cluster))

    async def made_again(cluster):
        made = await cluster.request_as(ROOT, "far", "PUT", "/v1/acl/policy", {"Name": "p"})
        return made[0] == 200

    play(scenario)


def test_a_missing_replication_token_is_reported():
    async def story(world):
        cluster = Operated(world, 1, **{**BOTH, "acl.tokens.replication": ""})
        await cluster.start("s0", datacenter="dc2")
        await cluster.leader()
        found = await cluster.get("s0", "/v1/acl/replication")
        assert (found["Enabled"], found["Running"]) == (True, False)
        await cluster.close()

    with World(seed=1) as world:
        world.run(story(world))


@pytest.mark.parametrize("setting", ["primary_datacenter", "acl_datacenter"])
def test_a_secondary_without_replication_refuses_the_bootstrap(setting):
    async def story(world):
        cluster = Operated(world, 1, **{"acl.enabled": True, setting: "dc1"})
        await cluster.start("s0", datacenter="dc2")
        await cluster.leader()
        for body in (b"", json.dumps({"BootstrapSecret": ROOT}).encode()):
            status, text = await cluster.ask("s0", "PUT", "/v1/acl/bootstrap", body)
            assert (status, b'"dc1"' in text) == (403, True)
        assert not cluster.agents["s0"].server.machine.state.bootstrap.rows
        await cluster.close()

    with World(seed=1) as world:
        world.run(story(world))


def test_a_secondary_keeps_the_tokens_that_it_bootstrapped_itself():
    async def story(world):
        cluster = Federated(world, 1, **{"acl.enabled": True, "acl.default_policy": "deny"})
        await cluster.start("s0", datacenter="dc2")
        await cluster.leader()
        await cluster.make("s0", "bootstrap", BootstrapSecret=ROOT)
        cluster.crash("s0")
        await cluster.start("s0", datacenter="dc2", primary_datacenter="dc1")
        await cluster.until_known("s0")
        made = await cluster.make("s0", "token", Policies=[{"Name": "global-management"}])
        assert await cluster.may_read(made["SecretID"], "s0")
        await cluster.close()

    with World(seed=1) as world:
        world.run(story(world))
