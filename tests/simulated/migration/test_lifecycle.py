"""Plan, start, status and abort, against a scripted Consul. The parts only watch one list."""

import asyncio
import json
from io import BytesIO

import pytest
from support import consul_snapshots as saved
from support.api_writes import KEY
from support.polling import eventually
from support.scripted_consul import SECRET, ScriptedConsul
from support.scripted_migration import (
    ACLS,
    CHECKS,
    LIST,
    MIGRATION,
    ROOT,
    beside_consul,
    findings,
    records,
    replace_parts,
    scheduled_snapshot,
    start,
    status,
    step,
    until_phase,
)
from support.simulated_cluster import SimulatedCluster

from lictor.cli.commands.snapshot.contents import json_lines, load
from lictor.registry.compat.encoding import encode_json
from lictor.registry.hosts.agent_ca import make_root
from lictor.registry.migration.start.initial_state import INDEX_LEAD
from lictor.registry.model.acl import ANONYMOUS_ID, MANAGEMENT_ID
from lictor.registry.model.commands.migration import RecordHostBaseline
from lictor.registry.model.migration.record import MIRROR_CHECK, ConsulAccess
from lictor.registry.state.commands.migration.lifecycle import migration_of


@pytest.fixture(autouse=True)
def _parts(monkeypatch):
    replace_parts(monkeypatch)


@beside_consul(1)
async def test_a_plan_lists_hosts_and_settings_and_changes_neither_side(cluster):
    cluster.consul.settings |= {"HTTPMaxConnsPerClient": 200, "KVMaxValueSize": 1 << 20}
    cluster.consul.records += [
        saved.record(0, saved.NODE | {"Node": "consul", "Service": service})
        for service in (
            None,
            saved.SERVICE | {"Meta": {"external-source": "kubernetes"}},
            saved.SERVICE | {"ID": "esm", "Service": "consul-esm"},
        )
    ]
    before = cluster.servers["s0"].raft.last_index
    plan = (await step(cluster, "plan", token=ROOT)).json()
    assert plan["Refusals"] == []
    assert [each["Name"] for each in plan["Hosts"]] == ["consul", "old"]
    assert plan["Records"]["kv"] == 1
    for named in (
        "http_max_conns_per_client",
        "kv_max_value_size",
        "services consul-esm, db",
        "Kubernetes",
        "snapshots",
        'token "',
    ):
        assert any(named in line for line in plan["Warnings"]), named
    assert not any("transactions of consul-esm" in line for line in plan["Warnings"])  # forwarded
    assert cluster.servers["s0"].raft.last_index == before
    assert {method for method, *_ in cluster.consul.requests} == {"GET"}
    await eventually(lambda: not cluster.consul.connections)
    assert cluster.agents["s0"].migration.driver is None


@beside_consul(1)
async def test_a_plan_refuses_a_shared_gossip_key_and_warns_of_an_unknown_one(cluster):
    bodies = cluster.consul.bodies
    bodies["/v1/agent/self"]["Stats"] = {"serf_lan": {"encrypted": "true"}}
    cases = ([{"Keys": {KEY: 2}}], ["Refusals"]), ([{"Keys": {"a": 2}}], []), ("", ["Warnings"])
    for rings, expected in cases:
        bodies["/v1/operator/keyring"] = rings
        plan = (await step(cluster, "plan", token=ROOT)).json()
        assert [field for field, lines in plan.items() if "gossip key" in str(lines)] == expected
        assert KEY not in str(plan)


@beside_consul(1, encrypt="")
async def test_a_start_is_refused_if_neither_side_has_a_gossip_key(cluster):
    response = await step(cluster, "start", token=ROOT)
    assert (response.status, b"gossip key" in response.body) == (409, True)
    assert records(cluster) == [None]


@beside_consul(1, **{"connect.enabled": True})
async def test_every_agent_tells_its_proxies_of_the_migration_also_after_its_end(cluster):
    async def told():
        await asyncio.sleep(10)
        found = [await cluster.get(name, "/v1/agent/connect/ca/roots") for name in ("s0", "c")]
        return {each.get("MigratedFromConsul") for each in found}

    await cluster.start_client("c", encrypt=KEY, **{"connect.enabled": True})
    assert await told() == {None}
    await start(cluster)
    assert await told() == {True}
    await step(cluster, "abort?force")
    await until_phase(cluster, "aborted")
    assert await told() == {True}


def with_body(path, body):
    return lambda consul: consul.bodies.update({path: body})


def with_record(kind, content):
    return lambda consul: consul.records.append(saved.record(kind, content))


MANAGES = {"ID": MANAGEMENT_ID}
MIRRORED = saved.CHECK | {"CheckID": MIRROR_CHECK, "ServiceID": "", "ServiceName": ""}
NESTED = {"ACLsEnabled": True, "ACLDefaultPolicy": "allow"}
REFUSALS = [
    ("dc2", with_body("/v1/catalog/datacenters", ["dc1", "dc2"])),
    ("dc0", lambda consul: consul.settings.update(PrimaryDatacenter="dc0")),
    ("datacenter is east", lambda consul: consul.config.update(Datacenter="east")),
    ("acl.enabled", lambda consul: consul.settings.update(ACLsEnabled=False)),
    ("acl.default_policy", lambda consul: consul.settings.update(ACLDefaultPolicy="allow")),
    ("acl.default_policy", lambda consul: consul.settings.update(ACLResolverSettings=NESTED)),
    ("key_list_policy", lambda consul: consul.settings.update(ACLEnableKeyListPolicy=True)),
    ("connect.enabled", lambda consul: consul.settings.update(ConnectEnabled=True)),
    ("Enterprise", lambda consul: consul.config.update(Version="1.19.2+ent.fips1402")),
    ("resource-apis", lambda consul: consul.settings.update(Experiments=["resource-apis"])),
    ("client agent", lambda consul: consul.config.update(Server=False)),
    ("same cluster", lambda consul: consul.config.update(NodeID="other")),
    ("global-management", with_body("/v1/acl/token/self", {"Policies": [MANAGES, {"ID": "p"}]})),
    ("global-management", lambda consul: consul.statuses.update({"/v1/agent/self": 403})),
    ("/v1/agent/self", with_body("/v1/agent/self", "<html>")),
    ("/v1/snapshot", lambda consul: consul.statuses.update({"/v1/snapshot": 500})),
    ("snapshot", lambda consul: consul.records.append(b"\x02")),
    ("s0", with_record(0, saved.NODE | {"Node": "S0"})),
    ("another migration", with_record(0, saved.NODE | {"Check": MIRRORED})),
    ("vault", with_record(15, {"ClusterID": ROOT, "Provider": "vault"})),
    ("-accept-loss", with_record(63, {})),
    ("cannot reach", lambda consul: consul.host.crash()),
]


@beside_consul(1, **{"connect.enabled": False})
async def test_a_consul_that_does_not_fit_is_refused_by_name(cluster, world):
    for number, (named, spoil) in enumerate(REFUSALS):
        cluster.consul = await ScriptedConsul(world, f"consul{number}").start()
        spoil(cluster.consul)
        response = await step(cluster, "start", token=ROOT)
        assert response.status == 409, named
        assert named in " ".join(response.json()["Refusals"])
    itself = await step(
        cluster, "start", token=ROOT, Addresses=[f"{world.host('s0').address}:8500"]
    )
    assert "Lictor" in itself.json()["Refusals"][0]
    assert records(cluster) == [None]


@beside_consul(1)
async def test_a_snapshot_that_consul_fails_to_forward_is_requested_again(cluster, monkeypatch):
    consul, respond, statuses = cluster.consul, cluster.consul.respond, iter([500, 200] * 2)

    async def fail_every_other_snapshot(target):
        if target == "/v1/snapshot":
            consul.statuses[target] = next(statuses)
        return await respond(target)

    monkeypatch.setattr(consul, "respond", fail_every_other_snapshot)
    assert (await step(cluster, "plan", token=ROOT)).json()["Refusals"] == []
    assert (await step(cluster, "start", token=ROOT)).status == 200


@beside_consul(1, **{"acl.down_policy": "deny"})
async def test_a_down_policy_that_cannot_be_enforced_is_refused(cluster):
    [refusal] = (await step(cluster, "start", token=ROOT)).json()["Refusals"]
    assert "acl.down_policy" in refusal


@beside_consul(1)
async def test_malformed_credentials_are_refused_without_being_shown(cluster):
    urls = ("", "ftp://a", "http://u:hunter2@a", "a:x", "a:99999", "a/v1", "[::1", "a..b", "a\nb")
    for access in (
        *({"Addresses": [url]} for url in urls),
        {"Addresses": []},
        {"Addresses": ["a"] * 17},
        {"Token": "hunter2\r\nA: b"},
        {"ServerName": ".a"},
    ):
        response = await step(cluster, "plan", token=ROOT, **access)
        assert (response.status, b"hunter2" in response.body) == (400, False), access
    assert not cluster.consul.requests


@beside_consul(1)
async def test_a_cluster_with_data_or_another_datacenter_is_refused(cluster):
    await cluster.put("s0", "mine", token=ROOT)
    await cluster.add_datacenter(primary_datacenter="dc1")
    refusals = (await step(cluster, "start", token=ROOT)).json()["Refusals"]
    assert ["dc2" in refusals[0], "1 key" in refusals[1]] == [True, True]
    assert await cluster.get("s0", "/v1/kv/mine?raw", token=ROOT) == 1


@beside_consul(3)
async def test_the_import_replaces_the_tokens_and_leaves_the_keys_with_consul(cluster):
    await cluster.start_client()
    await asyncio.sleep(3)
    cluster.consul.records.append(saved.record(63, {}))
    assert (await step(cluster, "start?accept-loss", token=ROOT, at="c")).status == 200
    await until_phase(cluster, "mirroring")
    await cluster.restart(await cluster.leader())
    await asyncio.sleep(10)
    for name, server in cluster.servers.items():
        state = server.machine.state
        assert set(state.nodes.rows) == {"ext", "c", *cluster.names}
        assert not state.kv.rows
        assert await cluster.status(name, "GET", MIGRATION, token=ROOT) == 403
    unchanged = await cluster.response("c", "GET", "/v1/catalog/node/ext", token=SECRET)
    assert int(unchanged.headers["x-consul-index"]) > INDEX_LEAD


@pytest.mark.parametrize("moment", ["survey", "staged", "imported"])
@beside_consul(3)
async def test_a_start_is_repeated_after_the_leader_crashes(cluster, moment):
    leader = await cluster.leader()
    machine = cluster.servers[leader].machine
    reached = {
        "survey": lambda: cluster.consul.requests,
        "staged": lambda: machine.state.staged,
        "imported": lambda: migration_of(machine.state),
    }
    first = asyncio.create_task(step(cluster, "start", token=ROOT))
    await eventually(reached[moment], interval=0.0002)
    cluster.crash(leader)
    first.cancel()
    await asyncio.sleep(5)
    await start(cluster, token=SECRET if moment == "imported" else ROOT)
    assert len({each.id for each in records(cluster)}) == 1


@pytest.mark.parametrize(
    ("checks", "halts", "copies"),
    [
        pytest.param(None, False, True, id="its own nodes"),
        pytest.param([{}], True, False, id="aborted"),
        pytest.param([{}, {"Notes": "another"}], True, False, id="another migration"),
        pytest.param([], False, False, id="hidden from the token"),
    ],
)
@beside_consul(3)
async def test_a_new_leader_goes_on_only_if_consul_has_its_nodes(cluster, checks, halts, copies):
    await start(cluster)
    cluster.crash(await cluster.leader())
    if checks is not None:
        cluster.consul.bodies[CHECKS] = checks
    await asyncio.sleep(10)
    found = await status(cluster)
    assert bool(found["Halted"]) == halts
    assert any(part["Problems"] for part in found["Parts"]) != copies


@beside_consul(1)
async def test_repeating_the_start_imports_once_and_replaces_the_credentials(cluster):
    await asyncio.gather(start(cluster), start(cluster))
    await start(cluster, token=SECRET, Token="second")
    assert (await step(cluster, "start", Addresses=[f"{cluster.consul.url[:-1]}1"])).status == 409
    assert [path for _, path, _ in cluster.consul.requests].count("/v1/snapshot") == 1
    cluster.consul.requests.clear()
    await asyncio.sleep(40)
    assert {token for *_, token in cluster.consul.requests} == {"second"}


@beside_consul(1)
async def test_the_audit_log_names_the_operator_and_nothing_shows_the_token(cluster):
    await start(cluster)
    await start(cluster, token=SECRET, Token="hunter2b")
    state = load(BytesIO(await scheduled_snapshot(cluster)))[1]
    shown = [await status(cluster, "?compare"), list(json_lines({}, state)), records(cluster)]
    await step(cluster, "abort")
    audit = await cluster.get("s0", "/v1/lictor/audit?limit=1000", token=SECRET)
    assert "hunter2" not in repr([shown, audit])
    attributed = json.dumps([each for each in audit if each["Accessor"]])
    assert all(tag in attributed for tag in ("restore", "migration-access", "migration-phase"))


@beside_consul(1)
async def test_the_status_lists_lasting_differences_and_the_hosts_that_are_left(cluster):
    assert (await status(cluster, token=ROOT))["Phase"] == "none"
    await start(cluster)
    assert (await status(cluster, "?compare"))["InSync"] is True
    cluster.consul.bodies[LIST] = ["lasts", "is under way"]
    comparing = asyncio.create_task(status(cluster, "?compare"))
    await asyncio.sleep(1)
    cluster.consul.bodies[LIST] = ["lasts", "is new"]
    found = await comparing
    assert (found["InSync"], found["Parts"][0]["Differences"]) == (False, ["lasts"])
    assert [each["Name"] for each in found["ConsulHosts"] if not each["Server"]] == ["old"]


@beside_consul(3)
async def test_a_lost_host_is_reported_by_the_next_leader_until_it_is_accepted(cluster):
    await start(cluster)
    await cluster.apply(RecordHostBaseline(records(cluster)[0].id, "gone", {"pay": "passing"}))
    cluster.crash(await cluster.leader())
    for query, expected in (
        ("", 400),
        ("host=gone&instance=", 400),
        ("host=other", 409),
        ("host=gone&instance=other", 409),
        ("host=gone&instance=pay", 200),
        ("host=Gone", 200),
    ):
        found = await status(cluster, "?compare")
        assert (found["InSync"], len(found["IncompleteSwaps"])) == (False, 1)
        assert (await step(cluster, f"accept?{query}")).status == expected
    assert (await status(cluster, "?compare"))["InSync"]


@beside_consul(1)
async def test_an_outage_of_consul_is_reported_in_detail_only_to_management(cluster):
    reader = "bbbbbbbb-1111-1111-1111-111111111111"
    policy = saved.POLICY | {"Rules": 'operator = "read"', "Datacenters": None}
    token = saved.TOKEN | {"AccessorID": ROOT, "SecretID": reader}
    cluster.consul.records += [saved.record(19, policy), saved.record(17, token)]
    await start(cluster)
    assert await findings(cluster) == {}
    cluster.consul.host.crash()
    await asyncio.sleep(70)
    assert await findings(cluster) == {"migration-not-syncing": "error"}
    found = await status(cluster, "?compare")
    assert (found["InSync"], found["ConsulHosts"]) == (False, None)
    assert cluster.consul.url in found["Parts"][0]["Problems"][0]
    assert (
        cluster.consul.url not in (await status(cluster, token=reader))["Parts"][0]["Problems"][0]
    )
    assert await cluster.status("s0", "GET", f"{MIGRATION}?compare", token=reader) == 403
    await cluster.apply(RecordHostBaseline(records(cluster)[0].id, "gone", {}))
    assert not (await status(cluster, token=reader))["IncompleteSwaps"]
    for name in ("plan", "start", "accept?host=gone", "abort"):
        assert (await step(cluster, name, token=reader)).status == 403
    await cluster.consul.start()
    await asyncio.sleep(10)
    assert await findings(cluster) == {}


@pytest.mark.parametrize("event", ["restored", "rebuilt"])
@beside_consul(1)
async def test_a_consul_with_other_data_halts_the_migration_until_the_operator_decides(
    cluster, event
):
    def copied():
        return cluster.agents["s0"].migration.driver.leadership.replicator.copied

    consul, anonymous = cluster.consul, cluster.consul.bodies[f"/v1/acl/token/{ANONYMOUS_ID}"]
    await start(cluster)
    await asyncio.sleep(2)
    anonymous["CreateTime"] = "2020-01-01T05:30:00.123456789+05:30"  # a leader in another zone
    consul.set_index(200)
    await eventually(lambda: 200 in copied())
    if event == "rebuilt":
        anonymous["CreateTime"] = "2021-01-01T00:00:07.5Z"
        await asyncio.sleep(2)
    consul.set_index(150 if event == "restored" else 300)
    await eventually(lambda: records(cluster)[0].halted)
    assert copied() == [90, 200]
    consul.set_index(400)
    await cluster.restart("s0")
    await asyncio.sleep(10)
    assert (copied(), await findings(cluster)) == ([], {"migration-stopped": "error"})
    assert (await step(cluster, "start?accept-loss")).status == 409
    assert (await step(cluster, "start?resync")).status == 200
    assert await findings(cluster) == {}
    assert await eventually(copied) == [400]


@beside_consul(1)
async def test_a_snapshot_of_a_migration_restores_only_as_a_halted_one(cluster, world):
    await start(cluster)
    archive = await scheduled_snapshot(cluster)
    assert await cluster.status("s0", "PUT", "/v1/snapshot", archive, token=SECRET) == 500
    cluster.crash("s0")
    rebuilt = SimulatedCluster(world, prefix="t")
    rebuilt.consul = cluster.consul
    await rebuilt.form(1, **ACLS)
    await asyncio.sleep(2)
    cluster.consul.requests.clear()
    await rebuilt.call("t0", "PUT", "/v1/snapshot", archive, token=ROOT)
    assert not await rebuilt.writes("t0", token=SECRET)
    assert (await status(rebuilt))["Halted"]
    assert not cluster.consul.requests
    assert (await step(rebuilt, "start?resync")).status == 200
    assert (await status(rebuilt, "?compare"))["InSync"]
    await rebuilt.close()


@beside_consul(3)
async def test_an_abort_waits_for_hosts_and_consul_and_leaves_nothing_running(cluster):
    await start(cluster)
    first = records(cluster)[0].id
    await cluster.start_client("moved")
    await asyncio.sleep(3)
    refused = await step(cluster, "abort")
    assert (refused.status, b"moved" in refused.body) == (409, True)
    cluster.consul.statuses[LIST] = 500
    assert (await step(cluster, "abort?force")).json()["Phase"] == "aborting"
    await cluster.stop(await cluster.leader())
    await asyncio.sleep(10)
    assert (await step(cluster, "abort")).json()["Phase"] == "aborting"
    cluster.consul.statuses.clear()
    await until_phase(cluster, "aborted")
    await eventually(lambda: not cluster.consul.connections)
    assert {each.consul for each in records(cluster)} == {ConsulAccess()}
    assert not any(cluster.agents[name].migration.driver for name in cluster.servers)
    assert (await step(cluster, "abort")).json()["Phase"] == "aborted"
    assert not await cluster.writes("moved", token=SECRET)
    await start(cluster, token=SECRET)
    assert records(cluster)[0].id != first


@beside_consul(1)
async def test_a_consul_that_is_gone_can_be_abandoned(cluster):
    await start(cluster)
    cluster.consul.host.crash()
    assert (await step(cluster, "abort?abandon")).json()["Phase"] == "aborted"
    assert await findings(cluster) == {"migration-stopped": "warning"}


@beside_consul(1)
async def test_an_external_node_of_lictor_is_lost_neither_to_an_abort_nor_to_an_import(cluster):
    await start(cluster)
    node = {"Node": "billing", "Address": "10.9.0.9"}
    await cluster.call("s0", "PUT", "/v1/catalog/register", node, token=SECRET)
    refused = await step(cluster, "abort")
    assert (refused.status, b"billing" in refused.body, b"Ext" in refused.body) == (
        409,
        True,
        False,
    )
    await step(cluster, "abort?force")
    await until_phase(cluster, "aborted")
    assert "1 external node" in (await step(cluster, "start")).json()["Refusals"][0]


@beside_consul(1)
async def test_a_plan_warns_of_a_client_certificate_that_expires_soon(cluster):
    now = cluster.world.host("s0").runtime.clock.wall()
    for days, warns in ((3, True), (365, False)):
        root, key = make_root(now=now, days=days)
        access = json.loads(encode_json(ConsulAccess(cert_pem=root.certificate, key_pem=key)))
        given = {name: value for name, value in access.items() if value}
        plan = (await step(cluster, "plan", token=ROOT, **given)).json()
        assert any("certificate" in line for line in plan["Warnings"]) is warns


@beside_consul(3)
async def test_a_backup_fails_instead_of_lacking_the_keys(cluster):
    await start(cluster)
    for name in cluster.servers:
        for path in ("/v1/snapshot", "/v1/snapshot?stale"):
            response = await cluster.response(name, "GET", path, token=SECRET)
            assert (response.status, b"Consul" in response.body) == (500, True)
