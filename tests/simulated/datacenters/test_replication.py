"""Intentions, config entries and ACLs in two datacenters: ``s0`` is the primary, ``far`` is not."""

import asyncio

import pytest
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.registry.model.operator.federation import ReadFederation
from lictor.registry.server.federation import stream
from lictor.registry.state import table

PLAIN = {"primary_datacenter": "dc1"}
SECURED = PLAIN | MANAGED | {"acl.enable_token_replication": True, "acl.tokens.replication": ROOT}
WAN = {"datacenter": "dc2", "bootstrap_expect": 1, "retry_join": None, "retry_join_wan": ["s0"]}
WEB = "/v1/config/service-defaults/web"


def defaults(name="web", **meta):
    return {"Kind": "service-defaults", "Name": name, "Meta": meta}


def intentions(action, name="db"):
    sources = [{"Name": "web", "Action": action}]
    return {"Kind": "service-intentions", "Name": name, "Sources": sources}


async def write(cluster, name, entry, query="", token=ROOT):
    return await cluster.call(name, "PUT", f"/v1/config{query}", entry, token=token)


async def names(cluster, name):
    found = await cluster.get(name, "/v1/config/service-defaults", token=ROOT)
    return {entry["Name"] for entry in found}


async def until_names(cluster, expected, name="far", **options):
    async def are_there():
        return await names(cluster, name) == set(expected)

    await eventually(are_there, **options)


async def until_state(cluster, state, *streams):
    async def is_reached():
        found = await cluster.agents["far"].server.operate(ReadFederation())
        return all(each.state == state for each in found.streams if each.name in streams)

    await eventually(is_reached, within=120.0)


async def form_both(cluster, servers, **settings):
    await cluster.form(servers, **settings)
    await cluster.add_datacenter()
    await until_state(cluster, "replicating", "acl", "tokens", "mesh")


async def restart_far(cluster, **settings):
    cluster.crash("far")
    await cluster.start("far", **WAN | settings)
    await eventually(lambda: cluster.agents["far"].server.raft.is_leader)


@pytest.mark.parametrize("settings", [PLAIN, SECURED], ids=["plain", "secured"])
@pytest.mark.parametrize(("here", "there"), [("s0", "far"), ("far", "s0"), ("c", "s0")])
@simulated()
async def test_a_write_in_either_datacenter_holds_in_both(cluster, here, there, settings):
    await form_both(cluster, 1, **settings)
    if here == "c":
        await cluster.start_client(datacenter="dc2", retry_join=["far"])
        await eventually(lambda: cluster.writes("c", token=ROOT))

    async def allows(name):
        path = "/v1/connect/intentions/check?source=web&destination=db"
        return (await cluster.get(name, path, token=ROOT))["Allowed"]

    async def until(allowed):
        async def agrees():
            return await allows(there) == allowed

        assert await allows(here) == allowed
        await eventually(agrees, within=0.5)

    body = {"SourceName": "web", "DestinationName": "db", "Action": "allow"}
    created = await cluster.call(here, "POST", "/v1/connect/intentions", body, token=ROOT)
    await until(True)
    path = f"/v1/connect/intentions/{created['ID']}"
    await cluster.call(here, "PUT", path, body | {"Action": "deny"}, token=ROOT)
    await until(False)
    await write(cluster, here, intentions("allow"))
    await until(True)
    await write(cluster, here, defaults())
    await until_names(cluster, ["web"], there, within=0.5)
    await cluster.call(here, "DELETE", WEB, token=ROOT)
    assert await names(cluster, here) == set()
    await until_names(cluster, [], there, within=0.5)


@simulated(1, form=form_both, **SECURED)
async def test_the_primary_authorizes_and_both_audit_logs_name_the_author(cluster):
    secret = await cluster.create_token('service "web" { policy = "write" }')
    assert await cluster.status("far", "PUT", "/v1/config", defaults("db"), token=secret) == 403
    await write(cluster, "far", defaults(), token=secret)
    for name in ("s0", "far"):
        records = await cluster.get(name, "/v1/lictor/audit", token=ROOT)
        found = [one for one in records if "config-entries/service-defaults/web" in one["Objects"]]
        assert [one["Accessor"] for one in found] == [cluster.accessors[secret]]
        path = "/v1/lictor/history/config/service-defaults/web"
        assert cluster.accessors[secret] in str(await cluster.get(name, path, token=ROOT))


@simulated(1, form=form_both, **PLAIN)
async def test_check_and_set_takes_the_index_that_either_datacenter_shows(cluster, world):
    for number in range(50):
        await cluster.put("s0", "k", b"%d" % number)

    async def cas(index, version):
        return await write(cluster, "far", defaults(version=version), f"?cas={index}")

    async def index(name):
        return (await cluster.get(name, WEB))["ModifyIndex"]

    assert await cas(0, "1")
    assert not await cas(0, "2")
    first = await index("far")
    assert await cas(first, "2")
    assert not await cas(first, "3")
    assert await cas(await index("s0"), "3")
    for version in ("4", "3"):  # the secondary may see neither change
        await write(cluster, "s0", defaults(version=version))
    await asyncio.sleep(1)
    assert await cas(await index("far"), "5")
    assert await cluster.call("far", "DELETE", f"{WEB}?cas={await index('far')}")
    assert await names(cluster, "s0") == set()


@simulated(1, form=form_both, **PLAIN)
async def test_a_secondary_restores_an_intention_with_its_id_in_both(cluster):
    rule = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
    created = await cluster.call("far", "POST", "/v1/connect/intentions", rule)
    then = (await cluster.get("far", "/v1/config/service-intentions/db"))["ModifyIndex"]
    await cluster.call("far", "DELETE", f"/v1/connect/intentions/{created['ID']}")
    path = f"/v1/lictor/rollback/config/service-intentions/db?to={then}&cas=0"
    assert await cluster.call("far", "PUT", path)
    for name in ("s0", "far"):
        assert [each["ID"] for each in await cluster.get(name, "/v1/connect/intentions")] == [
            created["ID"]
        ]


@simulated(1, form=form_both, **SECURED)
async def test_check_and_set_fails_while_the_secondary_is_behind(cluster):
    await write(cluster, "far", defaults(version="1"))
    path = "/v1/agent/token/replication"
    await cluster.call("far", "PUT", path, {"Token": "unknown"}, token=ROOT)
    await until_state(cluster, "failing", "mesh")
    await write(cluster, "s0", defaults(version="2"))
    seen = await cluster.get("far", WEB, token=ROOT)
    assert seen["Meta"] == {"version": "1"}
    assert not await write(cluster, "far", defaults(version="3"), f"?cas={seen['ModifyIndex']}")


@simulated(1, form=form_both, **SECURED)
async def test_a_token_that_sees_only_a_part_replicates_nothing(cluster):
    await write(cluster, "far", defaults())
    secret = await cluster.create_token('acl = "read"')
    await cluster.call("far", "PUT", "/v1/agent/token/replication", {"Token": secret}, token=ROOT)
    await until_state(cluster, "failing", "mesh", "tokens")
    assert await names(cluster, "far") == {"web"}


@simulated(1, form=form_both, **PLAIN)
async def test_many_changes_during_a_partition_arrive_at_once(cluster, world, monkeypatch):
    monkeypatch.setattr(stream, "PART_BYTES", 256)
    monkeypatch.setattr(table, "MAX_TOMBSTONES", 4)
    for number in range(10):
        await write(cluster, "far", defaults(f"old{number}"))
    world.cut("s0", "far")
    world.cut("far", "s0")
    for number in range(10):
        await cluster.call("s0", "DELETE", f"/v1/config/service-defaults/old{number}")
        await write(cluster, "s0", defaults(f"new{number}"))
    await until_state(cluster, "failing", "mesh")
    assert await cluster.status("far", "PUT", "/v1/config", defaults()) == 500
    world.heal()
    await until_names(cluster, [f"new{number}" for number in range(10)], within=120.0)
    state = cluster.agents["far"].server.machine.state
    assert len({entry.modify_index for entry in state.config_entries.rows.values()}) == 1
    assert not state.staged_parts.rows


@pytest.mark.parametrize("settings", [PLAIN, SECURED], ids=["plain", "secured"])
@simulated()
async def test_an_empty_primary_halts_replication_until_it_is_restored(cluster, settings):
    await form_both(cluster, 1, **settings)
    await write(cluster, "far", defaults())
    backup = await cluster.snapshot("s0", token=ROOT)
    await write(cluster, "far", defaults("later"))
    cluster.wipe("s0")
    await cluster.start("s0", retry_join_wan=["far"])
    await until_state(cluster, "halted", "acl", "tokens", "mesh")
    assert await names(cluster, "far") == {"web", "later"}
    assert await cluster.status("far", "PUT", "/v1/config", defaults("x"), token=ROOT) == 500
    await cluster.call("s0", "PUT", "/v1/snapshot", backup, token=ROOT)
    await until_names(cluster, ["web"])


@simulated(1, form=form_both, **PLAIN)
async def test_a_primary_whose_disk_was_set_back_is_followed_exactly(cluster, world):
    """It has the same identity, and reuses indexes for other changes."""
    await write(cluster, "far", defaults())
    disk = world.host("s0").disk.backup()
    await write(cluster, "far", defaults("lost"))
    cluster.crash("far", "s0")
    world.host("s0").disk.restore(disk)
    await cluster.start("s0")
    for number in range(10):
        await write(cluster, "s0", defaults(version=str(number)))
    await restart_far(cluster)
    await until_names(cluster, ["web"])


@simulated(1, **PLAIN)
async def test_a_secondary_with_records_of_its_own_runs_as_before(cluster):
    await cluster.add_datacenter(primary_datacenter="dc2")
    await write(cluster, "far", defaults("own"))
    await write(cluster, "s0", defaults())
    await restart_far(cluster)
    await until_state(cluster, "not-federated", "mesh")
    await write(cluster, "far", defaults("more"))
    assert await names(cluster, "far") == {"own", "more"}
    assert await names(cluster, "s0") == {"web"}


@simulated(1, form=form_both, **SECURED)
async def test_what_a_promoted_secondary_wrote_is_never_overwritten(cluster):
    await write(cluster, "far", defaults())
    await restart_far(cluster, primary_datacenter="dc2")
    await write(cluster, "far", defaults("own"))
    assert await names(cluster, "s0") == {"web"}
    await restart_far(cluster)
    await until_state(cluster, "halted", "mesh")
    assert await names(cluster, "far") == {"web", "own"}


@simulated()
async def test_two_datacenters_that_name_each_other_refuse_writes(cluster):
    await cluster.form(1, primary_datacenter="dc2")
    await cluster.add_datacenter(primary_datacenter="dc1")
    await asyncio.sleep(10)
    status, text = await cluster.request("far", "PUT", "/v1/config", defaults())
    assert (status, b"primary_datacenter" in text) == (500, True)


@simulated(1, **PLAIN)
async def test_bootstrap_entries_are_written_only_in_the_primary(cluster):
    await cluster.add_datacenter(**{"config_entries.bootstrap": [defaults("configured")]})
    await write(cluster, "s0", defaults())
    await until_names(cluster, ["web"])


async def policy_names(cluster, name):
    return {each["Name"] for each in await cluster.get(name, "/v1/acl/policies", token=ROOT)}


@simulated(1, **SECURED)
async def test_token_replication_does_not_replace_acls_of_another_origin(cluster):
    await cluster.add_datacenter(primary_datacenter="dc2")
    await cluster.call("far", "PUT", "/v1/acl/policy", {"Name": "own"}, token=ROOT)
    await restart_far(cluster)
    await until_state(cluster, "not-federated", "acl", "tokens")
    assert "own" in await policy_names(cluster, "far")


@simulated(1, form=form_both, **SECURED)
async def test_turning_token_replication_off_deletes_the_copies(cluster):
    secret = await cluster.create_token("")
    accessor = cluster.accessors[secret]
    await eventually(lambda: accessor in cluster.agents["far"].server.machine.state.tokens.rows)
    await restart_far(cluster, **{"acl.enable_token_replication": False})
    await eventually(lambda: accessor not in cluster.agents["far"].server.machine.state.tokens.rows)
    assert (await cluster.get("far", "/v1/acl/replication"))["ReplicationType"] == "policies"


@simulated(1, form=form_both, **PLAIN)
async def test_a_cached_read_of_a_rebuilt_datacenter_has_its_new_data(cluster):
    async def read():
        return (await cluster.request("far", "GET", "/v1/kv/k?dc=dc1&raw"))[1]

    async def has(value):
        return await read() == value

    for number in range(50):
        await cluster.put("s0", "k", b"%d" % number)
    for _ in range(5):
        assert await read() == b"49"
    index = (await cluster.get("s0", "/v1/kv/k"))[0]["ModifyIndex"]
    cluster.wipe("s0")
    cluster.world.cut("far", "s0")
    server = (await cluster.start("s0", retry_join_wan=["far"])).server
    await eventually(lambda: cluster.writes("s0", "other"))
    await asyncio.sleep(1)
    for _ in range(index - 1 - server.applied_index):
        await cluster.put("s0", "other")
    await cluster.put("s0", "k", b"new")
    assert (await cluster.get("s0", "/v1/kv/k"))[0]["ModifyIndex"] == index
    cluster.world.heal()
    await eventually(lambda: has(b"new"), within=20.0)


def tcp_route(name):
    parents = [{"Kind": "api-gateway", "Name": "front"}]
    return {"Kind": "tcp-route", "Name": name, "Parents": parents, "Services": [{"Name": "db"}]}


async def routes_by_age(cluster, name):
    found = await cluster.get(name, "/v1/config/tcp-route")
    return [it["Name"] for it in sorted(found, key=lambda it: (it["CreateIndex"], it["Name"]))]


@simulated(1, **PLAIN)
async def test_routes_keep_their_order_of_age_through_replication_promotion_and_a_refill(cluster):
    for number in range(100):
        await cluster.put("s0", "k", b"%d" % number)
    for name in "zmy":
        await write(cluster, "s0", tcp_route(name))
    await cluster.add_datacenter()
    await until_state(cluster, "replicating", "mesh")
    assert await routes_by_age(cluster, "far") == list("zmy")

    cluster.crash("far")  # it sees neither step
    await cluster.call("s0", "DELETE", "/v1/config/tcp-route/m")
    await write(cluster, "s0", tcp_route("m"))
    await restart_far(cluster)
    await until_state(cluster, "replicating", "mesh")
    assert await routes_by_age(cluster, "far") == list("zym")

    await restart_far(cluster, primary_datacenter="dc2")
    await write(cluster, "far", tcp_route("a"))
    assert await routes_by_age(cluster, "far") == list("zyma")

    cluster.wipe("s0")
    await cluster.start("s0")
    await restart_far(cluster)
    await until_state(cluster, "halted", "mesh")
    await eventually(lambda: cluster.writes("far", "k?dc=dc1"))
    plan = await cluster.call("far", "POST", "/v1/lictor/federation/plan", {})
    consent = {"Digest": plan["Digest"], "AcceptChanges": True}
    await cluster.call("far", "PUT", "/v1/lictor/federation/join", consent)
    await write(cluster, "far", tcp_route("b"))
    for name in ("s0", "far"):
        assert await routes_by_age(cluster, name) == list("zymab")


@pytest.mark.parametrize(("asked", "datacenter"), [("s0", "dc2"), ("far", "dc1")])
@simulated(1, form=form_both, **SECURED)
async def test_check_and_set_takes_the_index_of_the_datacenter_that_it_names(
    cluster, asked, datacenter
):
    for number in range(20):
        await cluster.put("s0", "k", b"%d" % number, token=ROOT)
    await write(cluster, "far", defaults())

    async def query():
        found = await cluster.get(asked, f"{WEB}?dc={datacenter}", token=ROOT)
        return f"?dc={datacenter}&cas={found['ModifyIndex']}"

    first = await query()
    assert await write(cluster, asked, defaults(version="2"), first)
    assert not await write(cluster, asked, defaults(version="3"), first)
    assert await cluster.call(asked, "DELETE", WEB + await query(), token=ROOT)


@pytest.mark.parametrize("paused", ["s0", "s1", "s2"])
@simulated(3, form=form_both, **PLAIN)
async def test_a_server_that_hangs_in_the_primary_delays_no_change(cluster, world, paused):
    others = [name for name in cluster.names if name != paused]
    world.pause(paused)
    await eventually(lambda: any(cluster.servers[name].raft.is_leader for name in others))
    leader = next(name for name in others if cluster.servers[name].raft.is_leader)
    await write(cluster, leader, defaults())
    await until_names(cluster, ["web"], within=1.5)
    world.resume(paused)
