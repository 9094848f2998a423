"""The catalog mirror against a model of Consul: ownership, swaps and failures."""

import asyncio
from functools import partial
from random import Random

import msgspec
import pytest
from msgspec.structs import replace
from support.catalog import check, node, service, session, uid
from support.catalog_mirror import Leader
from support.fake_consul import ALIVE, FAILED, LEAVING, LEFT
from support.scenarios import in_world, run_by

from lictor.connect.records import Locality
from lictor.error_codes import ErrorCode
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.errors import Refused, Unavailable
from lictor.registry.membership.events import MemberStatus
from lictor.registry.migration.catalog.leftovers import remove_leftovers
from lictor.registry.migration.catalog.records import AGENT_KEY, MIRROR_KEY
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.migration import (
    ApplyConsulChanges,
    MirrorNode,
    SetMigrationPhase,
    SetNodeOwner,
)
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    NodeOperation,
    ServiceOperation,
)
from lictor.registry.model.migration.record import MIRROR_CHECK
from lictor.registry.model.replication import ConsulChanges
from lictor.registry.state.commands.federation.replicated_changes import changes_of
from lictor.registry.state.store import ONLY

ID = uid(1)
both_ways = pytest.mark.parametrize(("owner", "other"), [("old", "new"), ("new", "old")])


def play(scenario, **settings):
    @in_world(**settings)
    async def with_leader(world):
        async with Leader(world) as leader, asyncio.timeout(600):
            await scenario(leader)

    with_leader()


mirrored = run_by(play)


async def host_in_consul(leader):
    leader.old.members["host"] = ALIVE
    leader.old.set_liveness("host", id=ID)
    leader.old.register("host", service("web"), id=ID)
    await leader.settle()
    assert leader.new.instances("host")


async def host_in_lictor(leader):
    leader.set_member("host", node_id=ID)
    leader.new.set_liveness("host", id=ID)
    leader.new.register("host", service("web"), id=ID)
    assert await leader.mirror.ensure_node("Host")
    leader.old.commit(CreateSession(session(uid(9), "host", node_checks=(MIRROR_CHECK,))))


@both_ways
@mirrored
async def test_an_instance_never_appears_without_its_checks(leader, *, owner, other):
    source, copy, seen = getattr(leader, owner), getattr(leader, other), set()
    checks = [check("n", f"c{at}", service_id="web", output="x" * 4000) for at in range(100)]
    copy.machine.listen(lambda _: copy.instances("n") and seen.add(len(copy.statuses("n"))))
    source.register("n", service("web"), *checks, check("n", "disk", status="critical"))
    await leader.settle()
    assert seen == {101}
    assert copy.state.checks.rows["n", "c99"].output == "x" * 4000


@both_ways
@mirrored
async def test_what_is_gone_leaves_nothing_behind(leader, *, owner, other):
    source, copy = getattr(leader, owner), getattr(leader, other)
    for at in range(70):
        source.register("n", service(f"s{at}", locality=Locality(region="r")))
    await leader.mirror.catch_up()
    assert len(copy.instances("n")) == 70
    source.commit(*(DeregisterEntity("n", service_id=f"s{at}") for at in range(69)))
    await leader.settle()
    assert list(copy.instances("n")) == ["s69"]
    source.commit(DeregisterEntity("n"))
    await leader.settle()
    assert not copy.has("n")
    assert not source.has("n")
    assert [*leader.state.node_owners.rows] == [*leader.mirror._nodes.digests] == ["server"]
    assert not leader.mirror._nodes._forms


@mirrored
async def test_an_idle_mirror_writes_nothing_although_consul_drops_a_field(leader):
    await host_in_consul(leader)
    leader.new.register("n", service("web", locality=Locality(region="r")))
    await leader.settle()
    before = leader.old.writes, leader.new.index
    await leader.settle(90)
    assert await leader.mirror.compare() == []
    assert (leader.old.writes, leader.new.index) == before
    assert not leader.problems


@mirrored
async def test_a_refused_instance_is_reported_and_blocks_nothing_else(leader):
    leader.new.register("n", service("bad"), check("n", "c", service_id="bad"))
    await leader.settle()
    leader.old.refused_instances.add("bad")
    failed = check("n", "c", service_id="bad", status="critical")
    leader.new.register("n", service("bad", port=1), failed)
    leader.new.register("n", service("good"))
    await leader.settle(20)
    assert "good" in leader.old.instances("n")
    assert leader.old.statuses("n") == {"c": "critical"}
    [difference] = await leader.mirror.compare()
    assert '"bad"' in difference
    assert leader.problems == {"catalog": (difference,)}
    leader.old.refused_instances.clear()
    await leader.settle(31)
    assert leader.old.instances("n")["bad"].port == 1
    assert not leader.problems


@pytest.mark.parametrize("fault", ["down", "filtered"])
@mirrored
async def test_nothing_is_removed_while_consul_cannot_be_read(leader, *, fault):
    await host_in_consul(leader)
    leader.old.is_down = fault == "down"
    leader.old.set_management(is_granted=fault == "down")
    leader.old.register("later")
    leader.new.register("ours")
    await leader.settle(10)
    assert leader.new.instances("host")
    assert leader.problems
    leader.old.is_down = False
    leader.old.set_management(is_granted=True)
    await leader.settle(3)
    assert leader.new.has("later")
    assert leader.old.has("ours")
    assert not leader.problems


@mirrored
async def test_a_token_that_lacked_its_rights_for_one_read_removes_nothing(leader):
    await host_in_consul(leader)
    created, changes = leader.state.nodes.rows["host"], ["internal/ui/node/host", "acl/token/self"]

    def change_token(path):
        if [path] == changes[:1]:
            changes.pop(0)
            leader.old.set_management(is_granted=not changes)

    leader.old.before = {path: partial(change_token, path) for path in changes}
    leader.old.register("host", service("db"), id=ID)
    await leader.settle()
    assert not changes
    assert leader.state.nodes.rows["host"] is created
    assert set(leader.new.instances("host")) == {"web", "db"}


@mirrored
async def test_no_late_reap_ends_the_session_of_a_host_that_left_consul(leader):
    await host_in_consul(leader)
    leader.old.members["host"] = LEFT
    leader.old.commit(DeregisterEntity("host"))
    await leader.settle()
    await host_in_lictor(leader)
    await leader.settle(10)
    assert "host" not in leader.old.members
    assert leader.old.state.sessions.rows


@mirrored
async def test_a_host_that_registered_again_as_it_left_is_copied_only_after_the_prune(leader):
    await host_in_consul(leader)
    leader.old.members["host"] = LEFT
    leader.old.commit(DeregisterEntity("host"))
    leader.old.register("host", service("web"), id=ID)
    await leader.settle()
    was_copied = []

    def look(_):
        web = leader.old.instances("host").get("web")
        was_copied.append(web is not None and MIRROR_KEY in (web.meta or ()))

    leader.old.machine.listen(look)
    leader.set_member("host", node_id=ID)
    await leader.settle()
    leader.new.set_liveness("host", id=ID)
    await leader.settle(10)
    assert "host" not in leader.old.members
    assert was_copied[-1]
    assert was_copied == sorted(was_copied), "Consul's leader deleted the copy"


@mirrored
async def test_a_killed_host_moves_once_consul_has_noticed_and_keeps_its_instances(leader):
    await host_in_consul(leader)
    copied = leader.new.instances("host")
    leader.set_member("host", node_id=ID)
    ensured = asyncio.create_task(leader.mirror.ensure_node("host"))
    await leader.settle(5)
    assert not ensured.done()
    leader.old.members["host"] = FAILED
    leader.old.set_liveness("host", "critical", id=ID)
    assert await ensured
    leader.new.set_liveness("host", id=ID)
    await leader.settle(10)
    assert leader.old.statuses("host") == {MIRROR_CHECK: "passing"}
    assert leader.new.instances("host") == copied


@mirrored
async def test_an_agent_with_a_new_id_gets_the_name_of_a_failed_host(leader):
    await host_in_consul(leader)
    leader.set_member("host", node_id=uid(2))
    await leader.settle()
    leader.old.members["host"] = FAILED
    leader.old.set_liveness("host", "critical", id=ID)
    await leader.settle()
    leader.new.set_liveness("host", id=uid(2))
    assert await leader.mirror.ensure_node("host")
    assert leader.old.state.nodes.rows["host"].id == uid(2)
    assert not leader.old.instances("host")


@pytest.mark.parametrize(
    ("name", "status"), [("host", ALIVE), ("host", LEAVING), ("server", FAILED)]
)
@mirrored
async def test_a_live_member_or_a_server_of_consul_is_not_taken_over(leader, *, name, status):
    await host_in_consul(leader)
    leader.old.members[name] = status
    leader.old.set_liveness("server", "critical")
    leader.set_member(name, node_id=ID)
    with pytest.raises(Unavailable):
        await leader.mirror.ensure_node(name)
    await leader.settle(10)
    assert leader.old.writes == 0
    assert leader.state.node_owners.rows[name].side == "consul"
    assert f'"{name}"' in leader.problems["catalog"][0]


@mirrored
async def test_a_host_that_fails_in_lictor_loses_its_sessions_in_consul(leader):
    await host_in_lictor(leader)
    leader.set_member("host", MemberStatus.FAILED)
    leader.new.set_liveness("host", "critical", id=ID)
    await leader.settle()
    assert not leader.old.state.sessions.rows


@mirrored
async def test_a_returned_host_keeps_only_what_its_agent_has_registered(leader):
    await host_in_lictor(leader)
    leader.new.register("host", service("later"), check("host", "disk"), id=ID)
    await leader.settle()
    writes = leader.old.writes
    await host_in_consul(leader)
    assert leader.old.writes == writes  # it is alive on both sides
    leader.set_member("host", MemberStatus.FAILED)
    await leader.settle()
    for side in (leader.old, leader.new):
        assert list(side.instances("host")) == ["web"]
        assert side.statuses("host") == {"serfHealth": "passing"}
    assert not leader.pool
    assert not await leader.mirror.ensure_node("host")


@pytest.mark.parametrize("case", ["left", "killed", "aborting"])
@mirrored
async def test_a_returned_host_whose_join_consul_has_missed_gets_its_liveness(leader, *, case):
    if case == "killed":
        await host_in_lictor(leader)
    leader.old.members["host"] = LEAVING
    leader.old.register("host", service("web"), id=ID, meta={AGENT_KEY: ""})
    await leader.settle()
    leader.set_member("host", MemberStatus.FAILED)
    await leader.settle()
    assert "serfHealth" not in leader.old.statuses("host")
    leader.old.members["host"] = ALIVE
    if case == "aborting":
        await leader.stop()
        leader.new.commit(SetMigrationPhase(leader.id, "aborting"))
        await leader.mirror.remove_all()
    await leader.settle()
    assert leader.old.statuses("host") == {"serfHealth": "passing"}
    assert list(leader.old.instances("host")) == ["web"]


@mirrored
async def test_catching_up_reads_only_the_nodes_that_have_changed(leader):
    await host_in_consul(leader)
    leader.old.requests.clear()
    leader.old.register("theirs")
    leader.new.register("ours")
    await leader.mirror.catch_up()
    assert leader.new.has("theirs")
    assert leader.old.has("ours")
    assert "internal/ui/node/host" not in leader.old.requests


@pytest.mark.parametrize("is_contested", [False, True])
@mirrored
async def test_a_new_leader_without_gossip_changes_nothing(leader, *, is_contested):
    await host_in_lictor(leader)
    if is_contested:
        await host_in_consul(leader)
    await leader.settle()
    before = leader.old.writes, leader.new.index
    leader.pool.clear()
    await leader.elect()
    await leader.settle(10)
    assert (leader.old.writes, leader.new.index) == before


@mirrored
async def test_forged_marks_change_no_owner(leader):
    marked = service("web", meta={MIRROR_KEY: "true"})
    leader.old.register("theirs", marked, check("theirs", MIRROR_CHECK, notes=leader.id))
    leader.new.register("ours", service("db"), check("ours", MIRROR_CHECK))
    await leader.settle()
    assert leader.old.statuses("ours") == {}
    leader.old.register("ours", service("db", port=1), check("ours", "serfHealth"))
    await leader.settle()
    assert leader.old.instances("theirs")
    assert leader.new.instances("theirs")
    assert leader.new.instances("ours")["db"].port == 80


@mirrored
async def test_a_node_with_the_id_of_one_on_the_other_side_removes_nothing(leader):
    await host_in_consul(leader)
    leader.new.register("clone", service("db"), id=ID)
    await leader.settle()
    assert await leader.mirror.compare() == []
    for side in (leader.old, leader.new):
        assert side.instances("host")
        assert side.instances("clone")


@mirrored
async def test_a_name_that_both_sides_register_at_once_is_left_alone(leader):
    leader.old.register("n", service("a"))
    leader.new.register("n", service("b"))
    assert len(await leader.mirror.compare()) == 1
    assert (*leader.old.instances("n"), *leader.new.instances("n")) == ("a", "b")


@mirrored
async def test_an_instance_that_others_add_to_an_external_copy_stays(leader):
    leader.new.register("n", service("ours"))
    await leader.settle()
    leader.old.register("n", service("theirs"), check("n", "c", service_id="theirs"))
    leader.old.commit(DeregisterEntity("n", service_id="ours"))
    assert len(await leader.mirror.compare()) == 1
    assert set(leader.old.instances("n")) == {"ours", "theirs"}
    leader.new.commit(DeregisterEntity("n"))
    await leader.settle()
    for side in (leader.old, leader.new):
        assert (*side.instances("n"), *side.statuses("n")) == ("theirs", "c")


@pytest.mark.parametrize(
    "write",
    [
        RegisterEntity(node("DB"), service("other")),
        DeregisterEntity("DB"),
        ApplyOperations((NodeOperation("delete", node("db")),)),
        ApplyOperations((ServiceOperation("set", "db", service("other")),)),
        ApplyOperations((CheckOperation("set", check("db", "c")),)),
    ],
)
@mirrored
async def test_an_external_node_is_consuls_until_the_finish(leader, *, write):
    leader.old.register("db", service("db"))
    await leader.settle()
    assert leader.new.do(write).code is ErrorCode.OWNED_BY_CONSUL
    await leader.stop()
    leader.state.migration.rows[ONLY] = replace(leader.migration, phase="finished")
    await leader.mirror.release()
    assert list(leader.state.nodes.rows) == ["db"]
    assert not leader.state.node_owners.rows
    leader.new.commit(write)


@mirrored
async def test_a_late_copy_overwrites_no_node_of_lictor(leader):
    leader.new.register("n", service("web"))
    assert isinstance(leader.new.do(MirrorNode(leader.id, node("N"))), Refused)
    leader.new.commit(SetNodeOwner(leader.id, "n", None, removes_copy=True))
    assert leader.new.instances("n")
    assert isinstance(leader.new.do(MirrorNode("earlier", node("other"))), Refused)


@mirrored
async def test_an_abort_removes_only_the_copies_and_survives_an_outage(leader):
    await host_in_lictor(leader)
    leader.old.register("db", service("db"))
    await leader.settle()
    await leader.stop()
    leader.new.commit(SetMigrationPhase(leader.id, "aborting"))
    leader.old.set_management(is_granted=False)
    with pytest.raises(Refused):
        await leader.mirror.remove_all()
    leader.old.set_management(is_granted=True)
    await leader.mirror.remove_all()
    assert set(leader.old.state.nodes.rows) == {"server", "db"}
    assert set(leader.state.nodes.rows) == {"host"}
    assert not leader.state.node_owners.rows


@pytest.mark.parametrize("seed", range(5))
@mirrored
async def test_the_sides_converge_through_outages_and_elections(leader, *, seed):
    rng, expected = Random(seed), {f"{side}{at}": {} for side in ("old", "new") for at in range(2)}
    for _ in range(150):
        name, id_, roll = rng.choice(list(expected)), f"s{rng.randrange(3)}", rng.random()
        source = getattr(leader, name[:3])
        if roll < 0.55:
            status = expected[name][id_] = rng.choice(["passing", "critical"])
            source.register(name, service(id_), check(name, id_, service_id=id_, status=status))
        elif roll < 0.75:
            source.commit(DeregisterEntity(name, service_id=id_))
            expected[name].pop(id_, None)
        elif roll < 0.9:
            source.commit(DeregisterEntity(name))
            expected[name].clear()
        else:
            await leader.elect()
        leader.old.is_down = rng.random() < 0.05
        await leader.settle(rng.expovariate(15))
    leader.old.is_down = False
    await leader.settle(4)
    for side in (leader.old, leader.new):
        assert {name: side.statuses(name) for name in expected} == expected
    assert set(leader.old.state.nodes.rows) == set(leader.state.nodes.rows)


@pytest.mark.parametrize(
    ("kind", "name"), [("proxy-defaults", "global"), ("service-defaults", "web")]
)
@mirrored
async def test_consuls_copy_of_a_sidecar_follows_its_defaults(leader, *, kind, name):
    def replicate(entry):
        changes = changes_of([("config_entries", (kind, name), entry)], ConsulChanges)
        leader.new.commit(ApplyConsulChanges(leader.id, msgspec.msgpack.encode(changes), 1))

    async def copied():
        await leader.settle()
        return leader.old.instances("n")["p"].proxy

    proxy = replace(service("p").proxy, destination_service_name="web")
    leader.new.register("n", service("p", kind="connect-proxy", proxy=proxy))
    plain = await copied()
    fields = {"Name": name, "Mode": "transparent", "TransparentProxy": {"DialedDirectly": True}}
    replicate(read_entry(kind, fields))
    merged = await copied()
    assert (merged.mode, merged.transparent_proxy.dialed_directly) == ("transparent", True)
    assert await leader.mirror.compare() == []
    replicate(None)
    assert await copied() == plain


@mirrored
async def test_leftovers_go_without_a_leader_but_nodes_in_use_need_force(leader):
    await host_in_lictor(leader)
    leader.new.register("external", service("db"))
    await leader.settle()
    await leader.stop()
    old = leader.old
    old.register("theirs", service("cache"))
    with pytest.raises(Refused, match="external, host"):
        await remove_leftovers(leader.consul, force=False)
    assert old.state.sessions.rows

    old.members["host"] = ALIVE
    old.register("host", service("own"), id=ID)
    with pytest.raises(Refused, match="external"):
        await remove_leftovers(leader.consul, force=False)
    assert (old.statuses("host"), [*old.instances("host")]) == ({"serfHealth": "passing"}, ["own"])
    assert not old.state.sessions.rows
    await remove_leftovers(leader.consul, force=True)
    assert set(old.state.nodes.rows) == {"server", "host", "theirs"}
