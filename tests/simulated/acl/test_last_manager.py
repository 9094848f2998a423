"""No request removes the last token that manages ACLs, and a dry run predicts each ACL write."""

import asyncio
import json

import pytest
from support.cases.acl_login_cases import method, proof, rule
from support.mentions import Mentions
from support.polling import eventually
from support.simulated_acl import MANAGED, READER, ROOT, WRITER, accessor, grant, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import CALLER, simulated

from lictor.registry.model.commands.acl import DeleteToken
from lictor.registry.model.operator.tokens import TryACLWrites
from lictor.registry.rpc import versions

MANAGES = {"Policies": [{"Name": "global-management"}]}
WRITES_ACLS = 'acl = "write"'
LAST = "manage ACLs"
DRY_RUN = "/v1/lictor/acl/dry-run"


@pytest.fixture
def cli(monkeypatch, capfd):
    return SimulatedCLI(monkeypatch, capfd)


async def accessor_of(cluster, secret):
    return (await cluster.call("s0", "GET", "/v1/acl/token/self", token=secret))["AccessorID"]


async def manages(cluster, secret):
    return await cluster.status("s0", "GET", "/v1/lictor/acl/token-users", token=secret) == 200


async def hand_over(cluster, rules=WRITES_ACLS):
    """Leave ``WRITER`` as the only manager, through a policy whose ID is its secret."""
    await grant(cluster, WRITER, rules)
    await cluster.apply(DeleteToken(await accessor_of(cluster, ROOT)))


async def remarks(cluster, kind, id_="", body=None, *, token=ROOT, at="c"):
    write = {"Kind": kind, "ID": id_, "Body": body, "Delete": body is None}
    found = await cluster.call(at, "POST", DRY_RUN, {"Writes": [write]}, token=token)
    return [f"{remark['Level']}: {remark['Text']}" for remark in found["Remarks"]]


async def write(cluster, kind, id_="", body=None, *, token=ROOT, at="c"):
    path = f"/v1/acl/{kind}/{id_}".rstrip("/")
    verb = "DELETE" if body is None else "PUT"
    status, text = await cluster.request(at, verb, path, b"" if body is None else body, token=token)
    return status, text.decode()


async def log_in(cluster):
    """The secret of a manager from a login."""
    await cluster.manage("PUT", "/v1/acl/auth-method", method())
    binding = rule(BindType="policy", BindName="global-management")
    await cluster.manage("PUT", "/v1/acl/binding-rule", binding)
    now = int(cluster.world.host(CALLER).runtime.clock.wall())
    body = {"AuthMethod": "j", "BearerToken": proof(sub="web", iat=now, exp=now + 1000)}
    return (await cluster.call("s0", "POST", "/v1/acl/login", body))["SecretID"]


@with_acls(3)
async def test_no_write_takes_the_last_manager(cluster):
    await grant(cluster, READER, 'acl = "deny"')
    expiring = await cluster.manage("PUT", "/v1/acl/token", MANAGES | {"ExpirationTTL": "1h"})
    await hand_over(cluster)
    for at in ("c", await cluster.leader(), await cluster.follower()):
        for attempt in (
            ("token", accessor(WRITER), {}),
            ("token", accessor(WRITER), {"Policies": [{"ID": WRITER}, {"ID": READER}]}),
            ("token", accessor(WRITER)),
            ("policy", WRITER),
            ("policy", WRITER, {"Name": "p", "Rules": 'acl = "read"'}),
            ("policy", WRITER, {"Name": "p", "Rules": WRITES_ACLS, "Datacenters": ["dc2"]}),
        ):
            caller = {"token": expiring["SecretID"], "at": at}
            assert await remarks(cluster, *attempt, **caller) == [Mentions(f"refusal ... {LAST}")]
            assert await write(cluster, *attempt, **caller) == (500, Mentions(LAST))
    assert (await write(cluster, "token", expiring["AccessorID"], token=WRITER))[0] == 200
    assert (await write(cluster, "token", accessor(WRITER), MANAGES, token=WRITER))[0] == 200


@with_acls(1)
async def test_the_last_login_stays_until_there_is_another_manager(cluster):
    secret = await log_in(cluster)
    assert await remarks(cluster, "auth-method", "j", token=secret) == [
        Mentions("warning ... tokens (1)"),
        Mentions("warning ... your own token is deleted"),
    ]
    state = cluster.agents["s0"].server.machine.state
    state.tokens.delete(await accessor_of(cluster, ROOT), index=state.index)  # an older release
    assert await write(cluster, "auth-method", "j", token=secret) == (500, Mentions(LAST))
    assert await cluster.status("c", "POST", "/v1/acl/logout", token=secret) == 500
    assert (await write(cluster, "token", "", MANAGES, token=secret))[0] == 200
    assert await cluster.status("c", "POST", "/v1/acl/logout", token=secret) == 200


@pytest.mark.parametrize("seed", range(4))
@with_acls(3)
async def test_concurrent_writes_leave_a_manager(cluster, seed):
    secrets = [f"aaaaaaaa-0000-0000-0000-00000000002{n}" for n in range(6)]
    for secret in secrets:
        await grant(cluster, secret, WRITES_ACLS)
    await cluster.apply(DeleteToken(await accessor_of(cluster, ROOT)))
    places = ["c", *cluster.servers]
    attempts = (
        write(
            cluster,
            *[("policy", secret), ("token", accessor(secret), {})][(number + seed) % 2],
            token=secret,
            at=places[number % (seed + 1)],
        )
        for number, secret in enumerate(secrets)
    )
    statuses = [status for status, _ in await asyncio.gather(*attempts)]
    assert sorted(statuses) == [200] * 5 + [500]
    assert [await manages(cluster, secret) for secret in secrets] == [s == 500 for s in statuses]


@with_acls(1)
async def test_a_write_that_takes_the_callers_access_is_reported_as_made(cluster):
    role = await cluster.manage("PUT", "/v1/acl/role", {"Name": "r"} | MANAGES)
    by_role = await cluster.manage("PUT", "/v1/acl/token", {"Roles": [{"Name": "r"}]})
    direct = await cluster.manage("PUT", "/v1/acl/token", MANAGES)
    await grant(cluster, WRITER, WRITES_ACLS)
    for secret, *attempt in (
        (by_role["SecretID"], "role", role["ID"], {"Name": "r", "Description": "new"}),
        (direct["SecretID"], "token", direct["AccessorID"], {"Description": "new"}),
        (WRITER, "policy", WRITER, {"Name": "p", "Description": "new"}),
    ):
        assert Mentions("warning: your own token") in await remarks(cluster, *attempt, token=secret)
        status, text = await write(cluster, *attempt, token=secret)
        assert (status, json.loads(text)["Description"]) == (200, "new")
        assert not await manages(cluster, secret)


@with_acls(1)
async def test_a_dry_run_changes_nothing_and_is_refused_as_its_write(cluster):
    await grant(cluster, WRITER, 'key "a" { policy = "read" }')
    await cluster.manage("PUT", "/v1/acl/auth-method", method())
    unknown, state = WRITER.replace("a", "e"), cluster.agents["s0"].server.machine.state
    for attempt in (
        ("policy", "", {"Name": "x", "Rules": 'key-prefix "a/" { policy = "deny" }'}),
        ("policy", "", {"Name": "x", "Rules": "key {"}),
        ("policy", "", {"Name": "PB"}),
        ("policy", "", {"Name": "x", "Rule": ""}),
        ("policy", "x", {"Name": "x"}),
        ("policy", unknown),
        ("policy", "00000000-0000-0000-0000-000000000002"),
        ("role", "", {"Name": "r", "Policies": [{"Name": "none"}]}),
        ("role", "x"),
        ("token", "", {"SecretID": WRITER}),
        ("token", "", {"ExpirationTTL": "1s"}),
        ("token", "", {"ExpirationTTL": "soon"}),
        ("token", accessor(WRITER), {"Local": True}),
        ("token", await accessor_of(cluster, ROOT)),
        ("auth-method", "J", {"Type": "kubernetes"}),
        ("binding-rule", "", rule(BindType="nothing")),
        ("binding-rule", unknown),
    ):
        index = state.index
        [remark] = await remarks(cluster, *attempt)
        assert state.index == index
        status, text = await write(cluster, *attempt)
        assert (status >= 400, text.endswith(remark.removeprefix("refusal: "))) == (True, True)
    tokens = dict(state.tokens.rows)
    assert await remarks(cluster, "token", accessor(WRITER), {}) == [
        Mentions('warning ... removes the policy "pb"'),
        Mentions("warning ... grants nothing"),
    ]
    assert await remarks(cluster, "policy", WRITER) == [Mentions(accessor(WRITER))]
    assert await remarks(cluster, "token", "", MANAGES) == []
    assert (state.tokens.rows, WRITER in state.policies.rows) == (tokens, True)


@with_acls(1)
async def test_a_reader_may_try_only_policies_and_roles(cluster):
    await grant(cluster, READER, 'acl = "read"')
    await grant(cluster, WRITER, 'key_prefix "" { policy = "write" }')
    for secret, kind, expected in (
        (READER, "policy", 200),
        (READER, "token", 403),
        (READER, "auth-method", 403),
        (WRITER, "policy", 403),
        (ROOT, "unknown", 400),
    ):
        body = {"Writes": [{"Kind": kind, "Body": {"Name": "x"}}]}
        assert await cluster.status("c", "POST", DRY_RUN, body, token=secret) == expected


@with_acls(1)
async def test_servers_without_a_dry_run_get_a_note(cluster, monkeypatch):
    monkeypatch.setattr(
        "lictor.registry.rpc.connection.is_known",
        lambda call, _: versions.is_known(call, TryACLWrites.since_rpc - 1),
    )
    assert await remarks(cluster, "role", "", {"Name": "r"}) == [Mentions("note ... older")]


@pytest.mark.parametrize("replicates_tokens", [False, True])
@with_acls(1, primary_datacenter="dc1")
async def test_a_secondary_leaves_the_last_manager_to_the_primary(cluster, replicates_tokens):
    settings = {"acl.tokens.replication": ROOT, "acl.enable_token_replication": replicates_tokens}
    await cluster.add_datacenter(**settings)
    await eventually(lambda: "acl" in cluster.agents["far"].server.machine.state.cursors.rows)
    attempt = ("token", await accessor_of(cluster, ROOT), {})
    local = json.loads((await write(cluster, "token", "", MANAGES | {"Local": True}, at="far"))[1])
    assert await remarks(cluster, *attempt, at="far") == [Mentions(LAST)]
    assert await write(cluster, *attempt, at="far") == (500, Mentions(LAST))
    assert await remarks(cluster, "token", local["AccessorID"], at="far") == []
    assert (await write(cluster, "token", local["AccessorID"], at="far"))[0] == 200


@simulated(1, **MANAGED)
async def test_a_restore_that_drops_the_last_manager_needs_a_lasting_one(cluster):
    archive = await cluster.snapshot("s0", token=ROOT)
    await hand_over(cluster)

    async def new_manager(**fields):
        body = {"Policies": [{"Name": "global-management"}], **fields}
        return (await cluster.call("s0", "PUT", "/v1/acl/token", body, token=WRITER))["SecretID"]

    expiring, lasting = await new_manager(ExpirationTTL="1h"), await new_manager()
    for token in (WRITER, expiring):
        status, _ = await cluster.request("s0", "PUT", "/v1/snapshot", archive, token=token)
        assert (status, await manages(cluster, WRITER)) == (500, True)
    await cluster.call("s0", "PUT", "/v1/snapshot", archive, token=lasting)
    assert [await manages(cluster, it) for it in (ROOT, WRITER, lasting)] == [False, False, True]


@with_acls(1)
async def test_the_commands_show_the_remarks(cluster, cli):
    root = await accessor_of(cluster, ROOT)
    refused = await cli(cluster, "acl", "token", "update", f"-id={root}", "-no-merge", token=ROOT)
    assert refused == (1, Mentions(LAST))
    await grant(cluster, WRITER, WRITES_ACLS)
    made = await cli(cluster, "acl", "token", "update", f"-id={root}", "-no-merge", token=ROOT)
    assert made == (0, Mentions("Warning ... global-management ... your own token"))
    create = ("acl", "policy", "create", "-name=x")
    misspelled = '-rules=key_prefx "a" { policy = "deny" }'
    assert await cli(cluster, *create, misspelled, token=WRITER) == (1, Mentions("key_prefx"))
    ignored = '-rules=namespace "a" {}'
    assert await cli(cluster, *create, ignored, token=WRITER) == (0, Mentions("Warning: Rules"))


@with_acls(1)
async def test_apply_prunes_nothing_if_the_last_manager_would_go(cluster, cli, tmp_path):
    def folder(*items):
        (tmp_path / "items.json").write_text(json.dumps(items))
        return tmp_path

    rules = WRITES_ACLS + ' key_prefix "" { policy = "write" }'
    admin = {"Kind": "acl-policy", "Name": "admin", "Rules": rules}
    assert (await cli(cluster, "apply", folder(admin), token=ROOT)).code == 0
    body = {"Policies": [{"Name": "admin"}]}
    assert (await write(cluster, "token", await accessor_of(cluster, ROOT), body))[0] == 200
    state = cluster.agents["s0"].server.machine.state
    index, other = state.index, admin | {"Name": "other"}
    pruned = await cli(cluster, "apply", "-prune-all", folder(other), token=ROOT)
    assert (pruned, state.index) == ((1, Mentions(f"acl-policy/admin ... {LAST}")), index)
