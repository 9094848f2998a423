"""Joining a datacenter that has its own records. ``s0`` is the primary, ``far`` the secondary."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from random import Random

import pytest
from support.generated_entries import Entries
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import SimulatedCluster, simulated
from support.soak import sample

from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.errors import Unavailable
from lictor.registry.model.acl import ACLToken, AuthMethod, BindingRule
from lictor.registry.model.commands.acl import SetAuthMethod, SetBindingRule
from lictor.registry.model.commands.federation import (
    ApplyChanges,
    CopyTokens,
    ImportRecords,
    PrepareACLs,
)
from lictor.registry.model.operator.federation import ReadFederation
from lictor.registry.server.federation import join as driver
from lictor.registry.server.federation import join_plan
from lictor.registry.server.replica import Replica

pytestmark = pytest.mark.slow

FAR_ROOT = "bbbbbbbb-0000-0000-0000-000000000001"
TOKENS = {"s0": ROOT, "far": FAR_ROOT, "c": FAR_ROOT, "third": ROOT}
PLAIN = {"primary_datacenter": "dc1", "connect.enabled": True}
SECURED = PLAIN | MANAGED | {"acl.tokens.replication": ROOT}
OWN = {"primary_datacenter": "dc2", "acl.tokens.initial_management": FAR_ROOT}
WAN = {"datacenter": "dc2", "bootstrap_expect": 1, "retry_join": None, "retry_join_wan": ["s0"]}
PLAN, JOIN = "/v1/lictor/federation/plan", "/v1/lictor/federation/join"
CONSENT = {"Keep": "primary", "AcceptChanges": True}
BY_REPLICATION = pytest.mark.parametrize(
    "replicates", [False, True], ids=["resolved", "replicated"]
)


async def apart(cluster, servers, **settings):
    """Two datacenters, each its own authority."""
    await cluster.form(servers, **settings)
    await cluster.add_datacenter(**OWN)

    async def has_ca():
        return (await get(cluster, "far", "/v1/connect/ca/roots"))["ActiveRootID"]

    await eventually(has_ca)


async def as_secondary(cluster, *, replicates=False, **settings):
    """Restart ``far`` with ``dc1`` as its primary: it is then like one of an earlier release."""
    cluster.crash("far")
    own = {"acl.tokens.initial_management": FAR_ROOT, "acl.enable_token_replication": replicates}
    await cluster.start("far", **WAN | own | settings)
    await eventually(lambda: cluster.agents["far"].server.raft.is_leader)

    async def have_met():
        return len(await cluster.get("far", "/v1/catalog/datacenters")) > 1

    await eventually(have_met)


async def until_state(cluster, state, *streams, name="far"):
    async def is_reached():
        found = await cluster.agents[name].server.operate(ReadFederation())
        return all(it.state == state for it in found.streams if it.name in streams or not streams)

    await eventually(is_reached, within=120.0, interval=0.5)


async def get(cluster, name, path):
    return await cluster.call(name, "GET", path, token=TOKENS[name])


async def put(cluster, name, path, **body):
    return await cluster.call(name, "PUT", f"/v1/{path}", body, token=TOKENS[name])


async def entry(cluster, name, kind, service, **fields):
    await put(cluster, name, "config", Kind=kind, Name=service, **fields)


async def intend(cluster, name, source, destination, action):
    path = f"connect/intentions/exact?source={source}&destination={destination}"
    await put(cluster, name, path, Action=action)


async def register(cluster, name, *services):
    for it in services:
        await put(cluster, name, "catalog/register", Node="n", Address="a", Service={"Service": it})


async def allows(cluster, name, source, destination):
    path = f"/v1/connect/intentions/check?source={source}&destination={destination}"
    return (await get(cluster, name, path))["Allowed"]


async def mesh_of(cluster, name):
    """Every config entry and intention, without indexes."""
    found = await get(cluster, name, "/v1/config/")
    return [{k: v for k, v in it.items() if not k.endswith("Index")} for it in found]


async def plan(cluster, at="far", **choices):
    body = {"PrimaryToken": ROOT} | choices
    return await cluster.call(at, "POST", PLAN, body, token=FAR_ROOT)


async def attempt(cluster, at="far", **choices):
    """The status and body of a join with the current digest, unless one is given."""
    body = {"PrimaryToken": ROOT, "Digest": (await plan(cluster, at, **choices))["Digest"]}
    return await cluster.request(at, "PUT", JOIN, body | choices, token=FAR_ROOT)


async def join(cluster, at="far", **choices):
    status, body = await attempt(cluster, at, **choices)
    assert status == 200, body
    await until_state(cluster, "replicating")
    assert await mesh_of(cluster, "far") == await mesh_of(cluster, "s0")
    assert (await plan(cluster, **choices))["Streams"] == []
    return json.loads(body)


def actions(found):
    return {it["ID"]: it["Action"] for it in found["Differences"]}


def effects(found, kind):
    listed = [it for it in found["Effects"] if it["Kind"] == kind]
    return {(it["Datacenter"], it["Subject"], it["After"]) for it in listed}


async def policy(cluster, name, title, key, **more):
    rules = f'key "{key}" {{ policy = "read" }}'
    return await put(cluster, name, "acl/policy", Name=title, Rules=rules, **more)


async def token(cluster, name, *policies, **more):
    links = [{"Name": it} for it in policies]
    return (await put(cluster, name, "acl/token", Policies=links, **more))["SecretID"]


async def readable(cluster, name, secret, query=""):
    """The keys that a token may read. None exists, so such a read gets 404."""
    statuses = {
        key: await cluster.status(name, "GET", f"/v1/kv/{key}{query}", token=secret)
        for key in "abc"
    }
    return "".join(key for key, status in statuses.items() if status == 404)


@asynccontextmanager
async def always(check):
    """Run ``check`` again and again, fast at first, until the block ends."""

    async def repeat():
        for number in range(1000):
            await check()
            await asyncio.sleep(0.0 if number < 10 else 2.0)

    task = asyncio.create_task(repeat())
    yield
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task
    await check()


@simulated(1, form=apart, **PLAIN)
async def test_the_plan_lists_differences_and_verdicts_and_the_join_needs_consent(cluster):
    await cluster.add_datacenter("third", "dc3")
    await register(cluster, "s0", "web", "db")
    await register(cluster, "far", "web", "db", "cache")
    await register(cluster, "third", "cache")
    await intend(cluster, "s0", "web", "db", "allow")
    await intend(cluster, "s0", "db", "web", "deny")
    await intend(cluster, "far", "web", "db", "deny")
    await intend(cluster, "far", "cache", "db", "deny")
    await intend(cluster, "far", "*", "cache", "deny")
    for name in ("s0", "far"):
        await entry(cluster, name, "service-defaults", "same")
        await entry(cluster, name, "service-defaults", "both", Meta={"of": name})
        await entry(cluster, name, "service-defaults", name)
    await as_secondary(cluster)
    before = [await mesh_of(cluster, name) for name in ("s0", "far")]

    found = await plan(cluster)
    assert actions(found) == {
        "intention/web/db": "undecided",
        "intention/db/web": "receive",
        "intention/cache/db": "copy",
        "intention/*/cache": "copy",
        "service-defaults/both": "undecided",
        "service-defaults/far": "copy",
        "service-defaults/s0": "receive",
    }
    assert effects(found, "connection") == {
        ("dc2", "web => db", "allowed"),
        ("dc2", "db => web", "denied"),
        ("dc1", "cache => db", "denied"),
        ("dc3", "web => cache", "denied"),
        ("dc3", "db => cache", "denied"),
    }
    assert (found["EffectCount"], found["Streams"]) == (5, ["mesh", "ca"])
    for choices in (
        {"AcceptChanges": True},
        {"Keep": "primary"},
        CONSENT | {"Digest": found["Digest"]},
        CONSENT | {"KeepLocal": ["intention/web/bd"]},
        CONSENT | {"KeepLocal": ["service-defaults/s0"]},
        CONSENT | {"KeepLocal": ["intention/web/db"], "KeepPrimary": ["intention/web/db"]},
    ):
        assert (await attempt(cluster, **choices))[0] == 500, choices
    assert [await mesh_of(cluster, name) for name in ("s0", "far")] == before

    choices = CONSENT | {"KeepLocal": ["intention/web/db"], "KeepPrimary": ["intention/*/cache"]}
    for name in ("s0", "far"):
        digest = (await plan(cluster, **choices))["Digest"]
        await entry(cluster, name, "service-defaults", name, Meta={"changed": "since"})
        assert (await attempt(cluster, **choices, Digest=digest))[0] == 500
    done = await join(cluster, **choices)
    for name in ("s0", "far", "third"):
        pairs = (("web", "db"), ("cache", "db"), ("db", "web"), ("web", "cache"))
        assert [await allows(cluster, name, *pair) for pair in pairs] == [False, False, False, True]
    assert [it["Meta"] for it in done["ReplacedLocal"]["config_entries"]] == [{"of": "far"}]
    assert [it["Name"] for it in done["ReplacedLocal"]["intentions"]] == ["cache"]
    assert [it["Name"] for it in done["ReplacedPrimary"]["intentions"]] == ["db"]
    for lost in (*done["ReplacedLocal"]["config_entries"], *done["ReplacedLocal"]["intentions"]):
        await put(cluster, "far", "config", **lost)
    assert not await allows(cluster, "s0", "web", "cache")


@simulated(1, form=apart, **PLAIN)
async def test_entries_are_checked_together_and_written_at_once(cluster):
    """One at a time, the primary would accept neither the new protocol nor the new splitter."""
    for name, protocol, other in (("s0", "http", "v1"), ("far", "grpc", "v2")):
        for service in ("web", other):
            await entry(cluster, name, "service-defaults", service, Protocol=protocol)
        splits = [{"Weight": 50}, {"Weight": 50, "Service": other}]
        await entry(cluster, name, "service-splitter", "web", Splits=splits)
    await entry(cluster, "s0", "terminating-gateway", "edge")
    await entry(cluster, "far", "ingress-gateway", "edge")
    await register(cluster, "s0", "web")
    await as_secondary(cluster)
    mixed = CONSENT | {"KeepLocal": ["service-splitter/web"]}
    assert len((await plan(cluster, **mixed))["Problems"]) == 3
    assert (await attempt(cluster, **mixed))[0] == 500
    done = await join(
        cluster, **CONSENT | {"Keep": "local", "KeepPrimary": ["ingress-gateway/edge"]}
    )
    assert effects(done, "routing") == {("dc1", "web", "grpc to v2 in dc1 and web in dc1")}
    assert (await get(cluster, "s0", "/v1/discovery-chain/web"))["Chain"]["Protocol"] == "grpc"


@simulated(1, form=apart, **PLAIN)
async def test_a_redirect_to_the_primary_waits_for_leaves_that_it_accepts(cluster):
    await entry(cluster, "s0", "service-resolver", "db", Redirect={"Datacenter": "dc1"})
    await register(cluster, "far", "db")
    await as_secondary(cluster)
    domain = (await get(cluster, "s0", "/v1/connect/ca/roots"))["TrustDomain"]

    async def check():
        leaf = await get(cluster, "far", "/v1/agent/connect/ca/leaf/web")
        assert domain in leaf["ServiceURI"] or not await mesh_of(cluster, "far")

    async with always(check):
        await join(cluster, **CONSENT)


@pytest.mark.parametrize("seed", sample(range(10), 4))
@simulated(1, form=apart, **PLAIN)
async def test_what_is_replaced_can_be_written_again_for_every_kind(cluster, tmp_path, seed):
    services = ["a", "b"]
    entries = Entries(Random(seed), services, list(range(9001, 9010)), tmp_path)
    for name in ("s0", "far"):
        await register(cluster, name, *services, "api")
        for kind, service, make in entries.slots():
            for _ in range(10 if name == "far" or kind == "inline-certificate" else 0):
                body = make() | {"Kind": kind, "Name": service}
                if await cluster.status(name, "PUT", "/v1/config", body) == 200:
                    break
    await as_secondary(cluster)
    before, found = await mesh_of(cluster, "far"), await plan(cluster)
    assert len({it["Kind"] for it in before}) > 10
    assert "PRIVATE KEY" not in json.dumps(found["Differences"])
    done = await join(cluster, **CONSENT, KeepPrimary=list(actions(found)))
    lost = [it for records in done["ReplacedLocal"].values() for it in records]
    for record in sorted(lost, key=lambda it: KINDS[it["Kind"]].write_order):
        await put(cluster, "far", "config", **record)
    after = await mesh_of(cluster, "s0")
    assert [it for it in before if it not in after] == []


async def with_own_acls(cluster):
    """Give each side ACLs; return the secondary's secrets, with the keys that each may read."""
    for name, key in (("s0", "a"), ("far", "b")):
        await policy(cluster, name, "clash", key)
        await policy(cluster, name, "alike", "c")
        for title in ("clash", "alike"):
            await put(cluster, name, "acl/role", Name=title, Policies=[{"Name": title}])
    await policy(cluster, "s0", "clash-dc2", "a")
    await policy(cluster, "far", "own", "a")
    await intend(cluster, "far", "web", "db", "allow")
    return {
        await token(cluster, "far", "clash", "own"): "ab",
        await token(cluster, "far", "alike", Local=True): "c",
        await token(cluster, "far", Roles=[{"Name": "clash"}, {"Name": "alike"}]): "bc",
    }


@BY_REPLICATION
@simulated(1, form=apart, **SECURED)
async def test_own_tokens_keep_their_permissions_throughout(cluster, replicates):
    secrets = await with_own_acls(cluster)
    theirs = await token(cluster, "s0", "clash")
    shared = await token(cluster, "s0", "alike")
    secrets[await token(cluster, "far", "alike", SecretID=shared)] = "c"
    await as_secondary(cluster, replicates=replicates)
    await cluster.start_client(datacenter="dc2", retry_join=["far"])
    await eventually(lambda: cluster.writes("c", token=FAR_ROOT))

    async def check():
        assert {it: await readable(cluster, "far", it) for it in secrets} == secrets
        assert await readable(cluster, "far", shared, "?dc=dc1") == "c"
        assert await allows(cluster, "c", "web", "db")

    async with always(check):
        done = await join(cluster, "c")
    assert actions(done).items() >= {
        ("policy/clash", "rename"), ("policy/alike", "replace"), ("policy/own", "copy"),
        ("role/clash", "rename"), ("role/alike", "replace"), ("policy/clash-dc2", "receive"),
    }  # fmt: skip
    assert not any(secret in json.dumps(done) for secret in (*secrets, ROOT, FAR_ROOT))
    assert [await readable(cluster, name, theirs) for name in ("s0", "far")] == ["a", "a"]
    assert await cluster.status("s0", "GET", "/v1/kv/a", token=FAR_ROOT) == 403
    accessor = (await cluster.get("s0", "/v1/acl/token/self", token=shared))["AccessorID"]
    await cluster.manage("DELETE", f"/v1/acl/token/{accessor}")
    await asyncio.sleep(35)
    assert await readable(cluster, "far", shared) == ""


@simulated(1, form=apart, **SECURED)
async def test_a_change_of_permissions_is_listed_and_needs_a_choice(cluster):
    anonymous = "acl/token/00000000-0000-0000-0000-000000000002"
    shared = "cccccccc-0000-0000-0000-000000000001"
    for name, key in (("s0", "a"), ("far", "b")):
        await policy(cluster, name, "p", key)
        await put(cluster, name, "acl/role", Name="ops", Policies=[{"Name": "p"}])
        await put(cluster, name, anonymous, Policies=[{"Name": "p"}])
        await token(cluster, name, "p", SecretID=shared)
    config = {"JWKSURL": "https://keys.invalid/"}
    await cluster.agents["far"].server.write(auth_method(config))
    for bound in ("ops", "${value.team}"):
        await cluster.agents["far"].server.write(binding_rule(bound))
    await as_secondary(cluster)
    found = await plan(cluster)
    assert list(actions(found).values()).count("undecided") == 2
    assert [after for _, _, after in effects(found, "token")] == ["p, with other rules"] * 2
    assert {after for _, _, after in effects(found, "login")} == {
        "another role ops",
        "role ops-dc2",
    }
    await join(cluster, **CONSENT, KeepLocal=["token/anonymous"])
    for name in ("s0", "far"):
        assert [await readable(cluster, name, it) for it in ("", shared)] == ["b", "a"]
    rules = await get(cluster, "far", "/v1/acl/binding-rules")
    assert {it["BindName"] for it in rules} == {"ops-dc2", "${value.team}"}


def auth_method(config):
    return SetAuthMethod(
        AuthMethod(name="m", type="jwt", config=config, create_index=0, modify_index=0)
    )


def binding_rule(name):
    fields = {"description": "", "selector": "", "create_index": 0, "modify_index": 0}
    return SetBindingRule(
        BindingRule(id=name, auth_method="m", bind_type="role", bind_name=name, **fields)
    )


@simulated(1, form=apart, **SECURED)
async def test_it_needs_a_management_token_of_each_side_and_a_replication_token(cluster):
    await policy(cluster, "far", "p", "a")
    weak = await token(cluster, "far", "p")
    await put(cluster, "s0", "acl/policy", Name="operator", Rules='operator = "write"')
    operator = await token(cluster, "s0", "operator")
    await as_secondary(cluster, **{"acl.tokens.replication": operator})
    for here, there in ((weak, ROOT), (ROOT, ROOT), (FAR_ROOT, operator), (FAR_ROOT, "")):
        body = {"PrimaryToken": there}
        assert await cluster.status("far", "POST", PLAN, body, token=here) == 403
    assert await cluster.status("s0", "POST", PLAN, token=ROOT) == 500
    assert await cluster.status("far", "POST", PLAN, {"Keep": "both"}, token=FAR_ROOT) == 400
    assert await cluster.status("far", "PUT", JOIN, {"PrimaryToken": ROOT}, token=FAR_ROOT) == 400
    assert (await attempt(cluster))[0] == 500
    assert "p" not in {it["Name"] for it in await get(cluster, "s0", "/v1/acl/policies")}
    await put(cluster, "far", "agent/token/replication", Token=ROOT)
    await join(cluster, Tokens="global")
    assert await readable(cluster, "s0", weak) == "a"
    for name, operation in (("s0", "join-import"), ("far", f"PUT {JOIN}")):
        records = await get(cluster, name, "/v1/lictor/audit?limit=1000")
        assert any(it["Accessor"] for it in records if it["Operation"] == operation), name
        assert ROOT not in json.dumps(records)


@pytest.mark.parametrize(
    ("steps", "replicates"), sample([(n, on) for on in (True, False) for n in range(1, 12)], 11, 6)
)
@simulated(1, form=apart, **SECURED)
async def test_an_interrupted_join_is_finished_by_the_next(cluster, monkeypatch, steps, replicates):
    """Every record is a log entry, and the secondary crashes after ``steps`` of them."""
    monkeypatch.setattr(join_plan, "COMMAND_BYTES", 1)
    monkeypatch.setattr(join_plan, "COMMAND_TOKENS", 2)
    secrets = await with_own_acls(cluster)
    await intend(cluster, "s0", "web", "db", "deny")
    await intend(cluster, "far", "*", "*", "deny")
    await as_secondary(cluster, replicates=replicates)
    choices, left = {"KeepLocal": ["intention/web/db"]}, [steps]

    with monkeypatch.context() as patch:
        patch.setattr(Replica, "write", stopping(Replica.write, left))
        await attempt(cluster, **choices)
    await as_secondary(cluster, replicates=replicates)
    await asyncio.sleep(30)
    assert {it: await readable(cluster, "far", it) for it in secrets} == secrets
    assert await allows(cluster, "far", "web", "db")
    await join(cluster, **choices)
    assert {it: await readable(cluster, "far", it) for it in secrets} == secrets
    assert await allows(cluster, "s0", "web", "db")
    policies = {it["Name"] for it in await get(cluster, "s0", "/v1/acl/policies")}
    assert {it for it in policies if "global" not in it} == {
        "alike", "clash", "clash-dc2", "clash-dc2-2", "own",
    }  # fmt: skip


def stopping(write, left):
    """``Replica.write``, with the result of a join's command lost once ``left`` has run out."""

    async def counted(replica, command, origin):
        result = await write(replica, command, origin)
        left[0] -= isinstance(command, ImportRecords | PrepareACLs | ApplyChanges | CopyTokens)
        if left[0] <= 0:
            raise Unavailable("interrupted")
        return result

    return counted


@pytest.mark.parametrize("name", ["s0", "far"])
@simulated(1, form=apart, **PLAIN)
async def test_a_write_during_the_join_is_not_lost(cluster, monkeypatch, name):
    await entry(cluster, "far", "service-defaults", "web")
    await as_secondary(cluster)
    run = driver.Joiner._join

    async def raced(*arguments):
        await entry(cluster, name, "service-defaults", "web", Protocol="http")
        await run(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(driver.Joiner, "_join", raced)
        assert (await attempt(cluster))[0] == 500
    assert (await get(cluster, name, "/v1/config/service-defaults/web"))["Protocol"] == "http"
    assert actions(await plan(cluster)) == {"service-defaults/web": "undecided"}


@simulated(1, **SECURED | {"acl.enable_token_replication": True})
async def test_a_primary_that_came_back_empty_is_refilled(cluster, monkeypatch):
    monkeypatch.setitem(TOKENS, "far", ROOT)
    await put(cluster, "s0", "acl/policy", Name="replication", Rules='acl = "write"')
    await policy(cluster, "s0", "p", "a")
    secret, replication = await token(cluster, "s0", "p"), await token(cluster, "s0", "replication")
    await token(cluster, "s0", "global-management", SecretID=FAR_ROOT)
    await intend(cluster, "s0", "web", "db", "allow")
    await cluster.add_datacenter(**{"acl.tokens.replication": replication})
    await until_state(cluster, "replicating")
    cluster.wipe("s0")
    await cluster.start("s0", retry_join_wan=["far"])
    await asyncio.sleep(30)
    assert (await plan(cluster))["Streams"] == ["acl", "tokens", "mesh", "ca"]
    await join(cluster)
    for name in ("s0", "far"):
        assert await readable(cluster, name, secret) == "a"
        assert await allows(cluster, name, "web", "db")


@simulated(1, form=apart, **SECURED)
async def test_a_snapshot_from_before_the_join_brings_the_former_datacenter_back(cluster):
    await entry(cluster, "s0", "service-defaults", "web", Protocol="http")
    await entry(cluster, "far", "service-defaults", "web")
    await as_secondary(cluster)

    async def own():
        roots = await get(cluster, "far", "/v1/connect/ca/roots")
        return roots["ActiveRootID"], roots["TrustDomain"], await mesh_of(cluster, "far")

    before, backup = await own(), await cluster.snapshot("far", token=FAR_ROOT)
    await join(cluster, **CONSENT)
    await cluster.call("far", "PUT", "/v1/snapshot", backup, token=FAR_ROOT)
    await until_state(cluster, "not-federated")
    assert await own() == before


@simulated(1, **PLAIN)
async def test_what_a_promoted_secondary_wrote_is_merged_when_it_returns(cluster):
    body = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
    created = await cluster.call("s0", "POST", "/v1/connect/intentions", body)
    await cluster.add_datacenter()
    await until_state(cluster, "replicating")
    await as_secondary(cluster, primary_datacenter="dc2")
    await put(cluster, "far", f"connect/intentions/{created['ID']}", **body | {"SourceName": "api"})
    await as_secondary(cluster)
    await until_state(cluster, "halted", "mesh")
    await join(cluster)
    found = await get(cluster, "s0", "/v1/connect/intentions")
    assert {it["SourceName"]: it["ID"] for it in found} == {"web": created["ID"], "api": ""}


@simulated(1, **SECURED)
async def test_a_new_primary_is_refilled_with_the_policies_of_local_tokens(cluster, monkeypatch):
    """Without token replication, the new primary's token is all that the operator has."""
    monkeypatch.setitem(TOKENS, "far", ROOT)
    await policy(cluster, "s0", "p", "a")
    await cluster.add_datacenter()
    await until_state(cluster, "replicating")
    local = await token(cluster, "far", "p", Local=True)
    cluster.wipe("s0")
    await cluster.start("s0", retry_join_wan=["far"])
    await until_state(cluster, "halted")
    await policy(cluster, "s0", "p", "b")
    await token(cluster, "s0", "global-management", SecretID=FAR_ROOT)
    assert actions(await join(cluster)) == {"policy/p": "rename"}
    assert await readable(cluster, "far", local) == "a"


@pytest.mark.parametrize("seed", sample(range(12), 3))
@simulated(1, **SECURED)
async def test_a_join_survives_the_crash_of_the_leader(cluster, world, seed):
    far = SimulatedCluster(world, prefix="b")
    await far.form(3, **SECURED | OWN | {"datacenter": "dc2", "retry_join_wan": ["s0"]})
    await far.start_client(retry_join_wan=None)
    await eventually(lambda: far.writes("c", token=FAR_ROOT))
    await policy(cluster, "s0", "p", "a")
    await policy(cluster, "c", "p", "b")
    secret = await token(cluster, "c", "p")
    await entry(cluster, "c", "service-resolver", "db", Redirect={"Datacenter": "dc2"})
    await register(cluster, "s0", "db")
    far.settings |= {"primary_datacenter": "dc1", "acl.enable_token_replication": seed % 2 == 0}
    for name in far.names:
        await far.restart(name)
        await asyncio.sleep(20)
    body = {"PrimaryToken": ROOT, "Digest": (await plan(cluster, "c", **CONSENT))["Digest"]}
    joining = asyncio.create_task(cluster.status("c", "PUT", JOIN, body | CONSENT, token=FAR_ROOT))
    await asyncio.sleep(0.004 * 2.2**seed)
    await far.restart(await far.leader())
    await joining
    await asyncio.sleep(10)
    assert await readable(cluster, "c", secret) == "b"
    status, text = await attempt(cluster, "c", **CONSENT)
    assert status == 200, text
    assert (await plan(cluster, "c"))["Streams"] == []
    assert await readable(cluster, "c", secret) == "b"
    assert await mesh_of(cluster, "c") == await mesh_of(cluster, "s0") != []
    await far.close()


@simulated(1, form=apart, **SECURED)
async def test_more_records_than_a_log_entry_holds_are_joined(cluster):
    server = cluster.agents["far"].server
    for first in range(0, 12_000, 2000):
        tokens = [numbered_token(number) for number in range(first, first + 2000)]
        await server.write(CopyTokens(written=tuple(tokens)))
    for number in range(1000):
        await entry(cluster, "far", "service-defaults", f"s{number}", Meta={"k": "v" * 500})
        await register(cluster, "s0", f"s{number}")
    await intend(cluster, "far", "*", "*", "allow")
    await as_secondary(cluster)
    done = await join(cluster, **CONSENT)
    assert done["EffectCount"] == 1000 * 999 + 1000
    assert len(done["Effects"]) == 1000
    tokens = cluster.agents["far"].server.machine.state.tokens.rows.values()
    assert sum(it.local for it in tokens) == 12_001


def numbered_token(number):
    ids = {"accessor_id": f"accessor-{number}", "secret_id": f"secret-{number}"}
    return ACLToken(**ids, description="", local=False, create_index=0, modify_index=0)
