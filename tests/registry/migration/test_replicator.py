"""The replicator against a model of Consul, in virtual time."""

import asyncio
import json
from base64 import b64encode

import pytest
from msgspec.structs import replace
from support import consul_snapshots, host_records
from support.catalog import uid
from support.consul_records import Following
from support.fake_consul import CLUSTER_ID, OWN
from support.scenarios import in_world

from lictor.client.http.keep_alive import Response
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.migration import archives
from lictor.registry.migration.replication import acl, losses
from lictor.registry.model.acl import MANAGEMENT_ID, Link
from lictor.registry.model.commands.acl import ExpireTokens
from lictor.registry.model.commands.ca import TakeSerial
from lictor.registry.model.commands.cluster import RecordSeeds
from lictor.registry.model.commands.federation import StageChanges
from lictor.registry.model.migration.record import ConsulAccess
from lictor.registry.model.replication import StagedPart
from lictor.registry.snapshots.consul.acl import DENY_ALL
from lictor.registry.state.commands.mesh.ca import active_signer
from lictor.registry.state.commands.seeds import is_used, token_seed

BROKEN = Response(500, {}, b"broken")
FILTERED = Response(200, {"x-consul-results-filtered-by-acls": "true"}, b"[]")
READ = 'operator = "read"'
SENTINEL = 'key "a" { policy = "write" sentinel { code = "main = false" } }'
DENY = [{"Name": "web", "Action": "deny", "Precedence": 9, "Type": "consul"}]


def change_migration(f, **fields):
    f.state.migration.put(replace(f.context.migration, **fields), index=f.state.index)


def fill(consul):
    consul.token(1, Local=True, Policies=[{"ID": consul.policy(5, READ)}])
    consul.entry("service-intentions", "db", Sources=DENY)
    consul.entry("service-resolver", "db", ConnectTimeout="3s")
    consul.put("query", "q", consul_snapshots.QUERY | {"Session": uid(8)})


def counts(state):
    tables = (state.tokens, state.policies, state.intentions, state.config_entries, state.queries)
    return [len(table.rows) for table in tables]


@in_world()
async def test_changes_cross_within_a_second_and_idle_leaders_write_nothing(world):
    f = Following(world)
    async with f.leading() as replicator:
        fill(f.consul)
        await asyncio.sleep(1)
        assert counts(f.state) == [2, 1, 1, 1, 1]
        assert f.state.tokens.rows[uid(1)].created_at == 1_704_067_200_500_000_000
        assert f.state.queries.count("session", uid(8))
        index = f.log.index
        f.consul.requests.clear()
        await asyncio.sleep(100)
        assert await replicator.compare() == []
    async with f.leading():
        assert (f.log.index, f.problems) == (index, {})
        assert "snapshot" not in f.consul.requests


@in_world()
async def test_token_churn_costs_a_fetch_each_and_leaves_nothing(world):
    f = Following(world)
    async with f.leading() as replicator:
        f.consul.requests.clear()
        for number in range(10, 30):
            f.consul.token(number)
            f.consul.put("acl/tokens", uid(number - 1), None)
            await replicator.catch_up("acl")
            assert f.state.tokens.rows.keys() == {OWN, uid(number)}
            assert f.consul.requests.count(f"acl/token/{uid(number)}") == 1
        assert not {"snapshot", f"acl/token/{OWN}"} & set(f.consul.requests)


@in_world()
async def test_callers_share_a_round_and_fail_once_it_has_stopped(world):
    f = Following(world)
    async with f.leading() as replicator:
        await asyncio.sleep(1)
        f.consul.requests.clear()
        await asyncio.gather(*(replicator.catch_up("acl") for _ in range(50)))
        assert f.consul.requests.count("acl/tokens") == 1
        waiting = asyncio.create_task(replicator.catch_up())
        await asyncio.sleep(0)
    for call in (waiting, replicator.catch_up()):
        with pytest.raises(RegistryError):
            await call


@pytest.mark.parametrize("has_snapshot", [True, False])
@in_world()
async def test_many_tokens_come_from_a_snapshot_and_in_one_step(
    world, *, has_snapshot, monkeypatch
):
    monkeypatch.setattr(acl, "MAX_FETCHES", 10)
    f = Following(world)
    async with f.leading() as replicator:
        f.consul.before["snapshot"] = lambda: None if has_snapshot else BROKEN
        added = [f.consul.token(number, Description="x" * 40_000) for number in range(10, 40)]
        index = f.log.index
        await replicator.catch_up()
        assert {f.state.tokens.rows[each].modify_index for each in added} == {index + 3}
        assert not f.state.staged_parts.rows
        assert (f"acl/token/{added[0]}" in f.consul.requests) != has_snapshot


@in_world()
async def test_the_parts_of_a_former_leader_are_discarded(world):
    f = Following(world)
    part = StagedPart(stream="acl", attempt="old", number=1, content=b"x")
    f.log.commit(StageChanges(part))
    async with f.leading():
        assert (f.state.staged_parts.rows, list(f.state.tokens.rows)) == ({}, [OWN])


@pytest.mark.parametrize("response", [BROKEN, FILTERED, Response(200, {}, b"[{")])
@pytest.mark.parametrize("path", ["acl/tokens", "acl/policies", "query", "config/proxy-defaults"])
@in_world()
async def test_a_failed_list_deletes_nothing(world, *, path, response):
    f = Following(world)
    fill(f.consul)
    async with f.leading() as replicator:
        index = f.log.index
        f.consul.before = dict.fromkeys([path, "config/"], lambda: response)
        assert await replicator.compare()
        assert f.problems["replication"]
        f.consul.before.clear()
        await asyncio.sleep(2)
        assert (f.log.index, f.problems) == (index, {})


@pytest.mark.parametrize("path", ["acl/tokens", "query"])
@in_world()
async def test_a_list_that_was_shortened_for_a_moment_deletes_nothing(world, *, path):
    f = Following(world)
    fill(f.consul)

    def lose_and_regain_rights():
        f.consul.token(999_999, Policies=[{"ID": MANAGEMENT_ID}])
        return Response(200, {}, b"[]")

    async with f.leading() as replicator:
        f.consul.before[path] = lose_and_regain_rights
        with pytest.raises(RegistryError):
            await replicator.catch_up()
        assert counts(f.state) == [2, 1, 1, 1, 1]


@pytest.mark.parametrize("fault", ["down", "revoked", "restricted"])
@in_world()
async def test_copies_stay_without_access_and_follow_again_with_it(world, *, fault):
    f = Following(world)
    fill(f.consul)
    async with f.leading():
        f.consul.is_down = fault == "down"
        if fault == "revoked":
            f.consul.put("acl/tokens", OWN, None)
        elif fault == "restricted":
            f.consul.token(999_999, Policies=[{"ID": MANAGEMENT_ID}, {"ID": uid(5)}])
        f.consul.put("acl/tokens", uid(1), None)
        await asyncio.sleep(60)
        assert f.problems["replication"]
        assert counts(f.state) == [2, 1, 1, 1, 1]
        f.consul.is_down = False
        f.consul.token(999_999, Policies=[{"ID": MANAGEMENT_ID}])
        await asyncio.sleep(2)
        assert (list(f.state.tokens.rows), f.problems) == ([OWN], {})


@in_world()
async def test_a_hidden_secret_is_never_stored(world):
    f = Following(world)
    async with f.leading():
        f.consul.token(1, SecretID="<hidden>")
        f.consul.put("query", "q", consul_snapshots.QUERY | {"Token": "<hidden>"})
        await asyncio.sleep(1)
        assert counts(f.state) == [1, 0, 0, 0, 0]
        assert f.problems["replication"]


@in_world()
async def test_an_unreadable_record_delays_no_revocation_and_no_deny(world):
    f = Following(world)
    f.log.commit(RecordSeeds(()))
    f.consul.token(1, Policies=[{"ID": MANAGEMENT_ID}])
    async with f.leading():
        f.consul.policy(5, ["not", "text"])
        f.consul.put("acl/tokens", uid(1), None)
        f.consul.entry("service-intentions", "db", Sources=DENY)
        await asyncio.sleep(1)
        assert counts(f.state) == [1, 0, 1, 0, 0]
        assert f.problems["replication"]
        assert is_used(f.state, token_seed("secret-1")), "a server's configuration could revive it"


@in_world()
async def test_a_token_is_never_stored_without_the_deny_that_it_had(world):
    f = Following(world)
    f.consul.token(1, Policies=[{"ID": f.consul.policy(5, 'operator = "deny"')}])
    seen = []

    def delete_both():
        f.consul.before.clear()
        f.consul.put("acl/tokens", uid(1), None)
        f.consul.put("acl/policies", uid(5), None)

    async with f.leading() as replicator:
        await asyncio.sleep(1)
        f.log.machine.listen(lambda _: seen.append(counts(f.state)[:2]))
        f.consul.before["acl/policies"] = delete_both
        await replicator.catch_up("acl")
        assert seen == [[1, 1], [1, 0]]


@in_world()
async def test_a_new_loss_fails_closed_until_it_is_corrected(world):
    f = Following(world)
    fill(f.consul)
    async with f.leading() as replicator:
        f.consul.policy(5, SENTINEL)
        source = {"Name": "web", "Action": "allow", "OnlyOnTuesdays": True}
        f.consul.entry("service-intentions", "db", Sources=[source])
        await replicator.catch_up()
        assert f.state.tokens.rows[uid(1)].policies == (Link(id=DENY_ALL.id),)
        assert list(f.state.policies.rows) == [DENY_ALL.id]
        assert [each.sources[0].action for each in f.state.intentions.rows.values()] == ["deny"]
        assert len(f.problems["losses"]) == 3
        f.consul.policy(5, READ)
        f.consul.entry("service-intentions", "db", Sources=DENY)
        await replicator.catch_up()
        assert f.state.tokens.rows[uid(1)].policies == (Link(id=uid(5)),)
        assert (list(f.state.policies.rows), f.problems) == ([uid(5)], {})


@in_world()
async def test_only_losses_that_the_import_did_not_have_are_reported(world):
    f = Following(world)
    stored = consul_snapshots.entry({"Kind": "service-defaults", "Name": "a", "X": 1, "Y": 1})
    change_migration(f, known_losses=losses.digests(consul_snapshots.read(stored)[0]))
    f.consul.entry("service-defaults", "a", Y=1, X=1)
    async with f.leading() as replicator:
        assert not f.problems
        f.consul.entry("service-defaults", "a", Y=1, X=1, Z=1)
        f.consul.entry("new-kind", "b")
        f.consul.policy(5, 'key "a" { policy = "WRITE" }')
        await replicator.catch_up()
        assert len(f.problems["losses"]) == 3
        for number in range(50):
            f.consul.entry("new-kind", f"b{number}")
        await replicator.catch_up()
        assert len(f.problems["losses"]) == losses.MAX_NAMED + 2


@in_world()
async def test_wider_grants_and_skipped_firewalls_stay_only_where_the_import_had_them(world):
    f = Following(world)
    rules, wasm = 'key "a" { policy = "WRITE" }', [{"Name": "builtin/wasm"}]
    keys = [f.consul.entry("service-defaults", name, EnvoyExtensions=wasm) for name in "ab"]
    for number in (5, 6):
        f.consul.token(number, Policies=[{"ID": f.consul.policy(number, rules)}])
    _, imported = consul_snapshots.read(
        consul_snapshots.entry(f.consul.lists["config/"][keys[0]]),
        consul_snapshots.record(19, f.consul.lists["acl/policies"][uid(5)]),
    )
    f.state.config_entries = imported.config_entries
    change_migration(f, known_losses=losses.accepted_by_import((), imported))
    for _term in range(2):
        async with f.leading():
            entries, tokens = f.state.config_entries.rows, f.state.tokens.rows
            assert [entries[key].envoy_extensions[0].required for key in keys] == [False, True]
            assert [tokens[uid(n)].policies[0].id for n in (5, 6)] == [uid(5), DENY_ALL.id]
            assert len(f.problems["losses"]) == 3


@in_world()
async def test_a_down_policy_that_is_not_enforced_is_reported(world):
    f = Following(world)
    f.context.config.acl.down_policy = "deny"
    async with f.leading():
        assert "acl.down_policy" in f.problems["replication"][0]


@in_world()
async def test_a_consul_without_a_mesh_is_no_problem(world):
    f = Following(world)
    disabled = Response(500, {}, b"rpc error making call: Connect must be enabled")
    f.consul.before = dict.fromkeys(["connect/ca/roots", "connect/intentions"], lambda: disabled)
    f.consul.has_mesh = False
    async with f.leading() as replicator:
        assert (f.state.ca_roots.rows, f.problems) == ({}, {})
        f.consul.requests.clear()
        await replicator.catch_up()
        assert not f.consul.before.keys() & set(f.consul.requests)
        f.consul.has_mesh, f.consul.before = True, {}
        await replicator.catch_up()
        assert f.state.ca_roots.rows


@in_world()
async def test_permissive_mode_stays_only_where_the_import_had_it(world):
    f = Following(world)
    f.consul.entry("mesh", "", AllowEnablingPermissiveMutualTLS=True)
    old = f.consul.entry("service-defaults", "old", MutualTLSMode="permissive")
    entries = map(consul_snapshots.entry, f.consul.lists["config/"].values())
    change_migration(f, known_losses=losses.accepted_by_import(*consul_snapshots.read(*entries)))
    new = f.consul.entry("service-defaults", "new", MutualTLSMode="permissive")
    async with f.leading():
        modes = [f.state.config_entries.rows[key].mutual_tls_mode for key in (old, new)]
        assert modes == ["permissive", "strict"]
        assert any("service-defaults/new" in line for line in f.problems["losses"])


@pytest.mark.parametrize("everything", [BROKEN, Response(200, {"x-consul-index": "1"}, b"[]")])
@in_world()
async def test_entries_are_read_by_kind_if_the_whole_list_fails_or_is_stale(world, *, everything):
    f = Following(world)
    fill(f.consul)
    f.consul.before["config/"] = lambda: everything
    f.consul.before["config/mesh"] = lambda: Response(500, {}, b"invalid config entry kind: mesh")
    async with f.leading():
        assert counts(f.state) == [2, 1, 1, 1, 1]


@in_world()
async def test_entries_of_later_releases_keep_their_times_and_bytes(world):
    f = Following(world)
    [root] = f.consul.lists["connect/ca/roots"].values()
    trusted = {"TrustedCA": {"InlineBytes": b64encode(root["RootCert"].encode()).decode()}}
    cluster = {"TLSCertificates": trusted, "ConnectTimeout": 5 * 10**9}
    remote = {"URI": "https://keys.test/", "CacheDuration": 10**9, "JWKSCluster": cluster}
    key = f.consul.entry("jwt-provider", "p", JSONWebKeySet={"Remote": remote}, Hash=2**63)
    source = DENY[0] | {"LegacyID": uid(4), "LegacyCreateTime": "1970-01-01T00:00:17Z"}
    f.consul.entry("service-intentions", "db", Sources=[source], JWT={"Providers": [{"Name": "p"}]})
    async with f.leading():
        [entry] = f.state.intentions.rows.values()
        assert entry.jwt is not None
        assert entry.sources[0].legacy_create_time == 17 * 10**9
        assert trusted["TrustedCA"]["InlineBytes"] in repr(f.state.config_entries.rows[key])
        assert not f.problems


@in_world()
async def test_an_unchanged_intention_follows_its_jwt_provider(world):
    f = Following(world)
    keys = {"Remote": {"URI": "https://keys.test/"}}
    f.consul.entry("jwt-provider", "p", JSONWebKeySet=keys)
    jwt = {"Providers": [{"Name": "p", "VerifyClaims": [{"Path": ["admin"], "Value": "true"}]}]}
    f.consul.entry("service-intentions", "DB", Sources=[DENY[0] | {"Action": "allow"}], JWT=jwt)
    async with f.leading() as replicator:
        await replicator.catch_up()
        assert [each.sources[0].action for each in f.state.intentions.rows.values()] == ["allow"]
        assert len(f.problems["losses"]) == 1, "the claim also matches a boolean"
        f.consul.entry("jwt-provider", "p", JSONWebKeySet=keys, NewCondition=True)
        await replicator.catch_up()
        assert [each.sources[0].action for each in f.state.intentions.rows.values()] == ["deny"]


@in_world()
async def test_a_new_legacy_token_works_before_and_while_it_gets_its_accessor(world):
    f = Following(world)
    fields = {"Rules": READ, "CreateTime": "0001-01-01T00:00:00Z"}
    stored = f.consul.lists["acl/tokens"][f.consul.token(1, AccessorID="", **fields)]
    legacy = stored | {"ID": "secret-1", "Name": "", "Type": "client"}
    f.consul.before["acl/list"] = lambda: Response(200, {}, json.dumps([legacy]).encode())
    seen = []
    async with f.leading() as replicator:
        assert "secret-1" in {each.secret_id for each in f.state.tokens.rows.values()}
        f.log.machine.listen(lambda _: seen.append(set(f.state.tokens.rows)))
        f.consul.token(1, **fields)
        await replicator.catch_up()
        assert seen == [{OWN, uid(1)}]


@in_world()
async def test_a_token_that_expired_here_first_is_not_written_again(world):
    f = Following(world)
    f.consul.token(1, ExpirationTime="1970-01-01T00:00:10Z")
    async with f.leading() as replicator:
        f.log.time = 11 * 10**9
        assert f.log.commit(ExpireTokens()) == 1
        await replicator.catch_up()
        assert list(f.state.tokens.rows) == [OWN]


@in_world()
async def test_the_tokens_of_managed_hosts_stay(world):
    f = Following(world)
    change_migration(f, phase="finished")
    f.log.commit(host_records.adopt(), host_records.invite(), host_records.enroll("h"))
    change_migration(f, phase="mirroring")
    own = set(f.state.tokens.rows)
    async with f.leading():
        assert own
        assert f.state.tokens.rows.keys() == own | {OWN}


@in_world()
async def test_another_consul_is_not_taken_for_the_last_one(world):
    f = Following(world)
    fill(f.consul)
    async with f.leading() as replicator:
        f.consul.lists["acl/policies"][uid(5)]["Rules"] = ""  # at the same index
        change_migration(f, accepted=1)
        await replicator.catch_up()
        assert f.state.policies.rows[uid(5)].rules == ""


@pytest.mark.parametrize("phase", ["finished", "aborting", "aborted"])
@in_world()
async def test_a_late_round_changes_nothing_after_the_end(world, *, phase):
    f = Following(world)
    async with f.leading() as replicator:
        change_migration(f, phase=phase)
        f.consul.token(1)
        with pytest.raises(Refused):
            await replicator.catch_up()
        assert list(f.state.tokens.rows) == [OWN]
        assert any(uid(1) in line for line in await replicator.compare())


@in_world()
async def test_a_new_root_is_trusted_before_its_key_arrives(world):
    f = Following(world)
    async with f.leading() as replicator:
        [old] = f.state.ca_roots.rows
        _, serial, _ = f.log.commit(TakeSerial(CLUSTER_ID))
        f.consul.before["snapshot"] = lambda: BROKEN
        f.consul.requests.clear()
        f.log.time = f.state.time = 5
        new = f.consul.rotate()
        await asyncio.sleep(9)
        assert (f.state.ca_roots.rows.keys(), active_signer(f.state)[0].id) == ({old, new}, old)
        assert f.consul.requests.count("snapshot") == 1 + archives.RETRIES
        assert f.problems["replication"]
        f.consul.before.clear()
        await asyncio.sleep(3)
        assert active_signer(f.state)[1].private_key == f.consul.keys[-1]
        retired = f.state.ca_signers.rows[old]
        assert (retired.private_key, retired.rotated_out_at) == ("", 5)
        f.consul.put("connect/ca/roots", old, None)
        await replicator.catch_up()
        assert list(f.state.ca_roots.rows) == list(f.state.ca_signers.rows) == [new]
        assert f.log.commit(TakeSerial(CLUSTER_ID))[1] == serial + 1 > 2**50


@in_world()
async def test_another_provider_is_trusted_and_reported(world):
    f = Following(world)
    async with f.leading():
        [old] = f.state.ca_roots.rows
        f.consul.requests.clear()
        f.consul.provider = "vault"
        new = f.consul.rotate()
        await asyncio.sleep(5)
        assert (f.state.ca_roots.rows.keys(), active_signer(f.state)[0].id) == ({old, new}, old)
        assert "vault" in f.problems["replication"][0]
        f.consul.put("connect/ca/roots", old, None)
        await asyncio.sleep(5)
        assert (list(f.state.ca_roots.rows), active_signer(f.state)) == ([new], None)
        assert "snapshot" not in f.consul.requests


@pytest.mark.parametrize("operator", [{"Policies": [{"ID": MANAGEMENT_ID}]}, {}])
@pytest.mark.parametrize("rest", [None, {"AccessorID": OWN, "Policies": []}])
@in_world()
async def test_the_migrations_own_token_is_revoked_even_if_it_is_the_last(world, *, operator, rest):
    f = Following(world)
    change_migration(f, consul=ConsulAccess(token="secret-999999"))
    for id_ in (uid(7), MANAGEMENT_ID):
        rules = {"ID": id_, "Name": f"p-{id_}", "Description": "", "Rules": 'acl = "write"'}
        f.consul.put("acl/policies", id_, rules)
    other = f.consul.token(1, **operator)
    async with f.leading() as replicator:
        for failure in (BROKEN, Response(403, {}, b"denied by a proxy")):
            f.consul.before["acl/token/self"] = lambda failure=failure: failure
            await replicator.compare()
            assert f.state.tokens.rows.keys() == {OWN, other}
        f.consul.before.clear()
        f.consul.put("acl/tokens", OWN, rest)
        await asyncio.sleep(2)
        assert (OWN in f.state.tokens.rows, other in f.state.tokens.rows) == (False, True)
        index = f.log.index
        await asyncio.sleep(10)
        assert f.log.index == index
        f.consul.token(999_999, Policies=[{"ID": MANAGEMENT_ID}])
        await asyncio.sleep(2)
        assert f.state.tokens.rows.keys() == {OWN, other}
