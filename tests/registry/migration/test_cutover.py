"""The cutover against a model of Consul: what it takes over, and how an attempt fails."""

import asyncio
from functools import partial
from itertools import count

import pytest
from msgspec.structs import replace
from support.catalog import SECOND, check, node, service, uid
from support.consul_snapshots import read, record
from support.cutover import HEAD_START, Leader
from support.fake_consul import ALIVE, FAILED, LATENCY, LEFT, lock
from support.scenarios import in_world

from lictor.registry.errors import Gone, Refused, Unavailable
from lictor.registry.migration.cutover import monitor
from lictor.registry.migration.cutover.delta import MAX_KEY_BYTES
from lictor.registry.migration.cutover.monitor import MAX_FINDINGS, SCAN_INTERVAL
from lictor.registry.migration.cutover.unlisted_delays import UnlistedDelays
from lictor.registry.migration.replication.losses import digests
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.history import RollBackKeys
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, SetKey
from lictor.registry.model.commands.migration import (
    CompleteCutover,
    RecordHostBaseline,
    SetMigrationPhase,
    StageCutover,
)
from lictor.registry.model.commands.sessions import DestroySession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.migration.record import Fingerprint
from lictor.registry.model.questions.kv import ListKeys, ReadKey
from lictor.registry.model.questions.sessions import ListSessions
from lictor.registry.server.quota import growth_of
from lictor.registry.state.store import State


def raw_key(name, value=b"raw"):
    indexes = {"CreateIndex": 1, "ModifyIndex": 1, "LockIndex": 0}
    return record(2, {"Key": name, "Value": value, "Flags": 0, "Session": "", **indexes})


def tombstone(prefix):
    return record(5, {"Key": prefix, "ModifyIndex": 1})


def amend(leader, **fields):
    leader.state.migration.put(replace(leader.migration, **fields), index=leader.state.index)


def start_with_a_key(leader, *, age=60, **fields):
    leader.old.commit(SetKey("from before the start", b""))
    fingerprint = Fingerprint(key_index=leader.old.index)
    started_at = int((leader.clock.wall() - age) * SECOND)
    amend(leader, fingerprint=fingerprint, started_at=started_at, **fields)


@in_world()
async def test_keys_locks_and_sessions_arrive_with_their_indexes(world):
    async with Leader(world) as leader:
        consul = leader.old
        consul.commit(*(SetKey(f"k/{n}", b"v" * (n % 3), 2**64 - 1) for n in range(2100)))
        consul.lock("job", 1, ttl="10s")
        await leader.finish()
        theirs, ours = consul.state, State.restored(leader.log.frames())
        assert ours.kv.rows == theirs.kv.rows
        assert ours.sessions.rows[uid(1)].create_index == theirs.sessions.rows[uid(1)].create_index
        assert not ours.staged_sessions.rows
        assert not leader.can_lock("job")
        failed = check("host", "serfHealth", status="critical")
        leader.commit(RegisterEntity(node("host"), checks=(failed,)))
        assert not leader.state.kv.rows["job"].session


@pytest.mark.parametrize("consul_index", [10, 5 * HEAD_START])
@in_world()
async def test_no_index_goes_back(world, *, consul_index):
    async with Leader(world) as leader:
        leader.old.index = consul_index
        leader.old.commit(SetKey("a/1", b""), SetKey("a/2", b""), DeleteKey("a/2"))
        await leader.finish()
        questions = [ReadKey("a/1"), ReadKey("a/2"), ListKeys("a/"), ListSessions()]
        indexes = [leader.log.answers.get(each).index for each in questions]
        assert min(indexes) > leader.old.index
        leader.commit(SetKey("a/1", b"new"))
        assert leader.state.kv.rows["a/1"].modify_index > max(indexes)


@in_world()
async def test_the_history_begins_at_the_switch(world):
    async with Leader(world) as leader:
        leader.old.commit(SetKey("a", b"old"))
        before = leader.state.index
        await leader.finish()
        switched = leader.state.index
        leader.commit(SetKey("a", b"new"))
        back = partial(RollBackKeys, key="", recurse=True, expected=leader.state.index)
        assert isinstance(leader.log.do(back(to=before)), Gone)
        leader.commit(back(to=switched))
        assert leader.state.kv.rows["a"].value == b"old"
        leader.log.time += 7200 * SECOND
        leader.log.commit(SetKey("later", b""))
        assert leader.state.history.extent.floor > switched
        with pytest.raises(Gone):
            leader.state.history.resolve(before, 0, now=leader.state.index)


@pytest.mark.parametrize("steps", range(22))
@in_world()
async def test_a_new_leader_resumes_from_any_step_and_loses_no_write(world, *, steps):
    async with Leader(world) as leader:
        consul = leader.old
        consul.lock("job", 1)

        async def forward_writes():
            for number in range(1000):
                if leader.migration.phase == "finished":
                    return
                if not leader.is_holding:
                    consul.commit(SetKey(f"k{number}", b"v"), DeleteKey(f"k{number - 3}"))
                await leader.clock.sleep(LATENCY / 2)

        writer = asyncio.create_task(forward_writes())
        await leader.begin()
        await leader.clock.sleep(steps * LATENCY)
        await leader.elect()
        await writer
        assert leader.migration.phase == "finished"
        assert leader.state.kv.rows == consul.state.kv.rows
        assert not leader.can_lock("job")


@pytest.mark.parametrize("behavior", ["release", "delete"])
@pytest.mark.parametrize("ends_while_held", [False, True])
@in_world()
async def test_a_lock_delay_lasts_as_long_as_in_consul(world, *, behavior, ends_while_held):
    async with Leader(world) as leader:
        consul, end = leader.old, DestroySession(uid(1))
        consul.commit(SetKey("free", b""), SetKey("/refused in a probe", b""))
        consul.lock("job", 1, behavior=behavior, lock_delay=20 * SECOND)
        if ends_while_held:
            consul.after_snapshot = lambda: leader.is_holding and consul.commit(end)
        else:
            consul.commit(end)
        await leader.finish()
        assert uid(1) not in leader.state.sessions.rows
        assert leader.can_lock("free")
        await leader.elect()
        await leader.clock.sleep(19)
        assert not leader.can_lock("job")
        await leader.clock.sleep(2)
        assert leader.can_lock("job")


@in_world()
async def test_without_consul_a_lock_delay_lasts_as_long_as_one_can(world):
    async with Leader(world) as leader:
        leader.old.lock("job", 1)
        leader.old.commit(DestroySession(uid(1)), SetKey("job", b"resets the lock index"))
        await leader.finish()
        leader.old.is_down = True
        await leader.clock.sleep(59)
        assert not leader.can_lock("job")
        await leader.clock.sleep(2)
        assert leader.can_lock("job")
        assert not leader.problems


@in_world()
async def test_a_session_whose_host_has_just_died_ends_with_its_lock_delay(world):
    async with Leader(world) as leader:
        leader.old.lock("job", 1)
        leader.commit(DeregisterEntity("host", check_id="serfHealth"))
        await leader.finish()
        assert not leader.state.sessions.rows
        assert not leader.state.kv.rows["job"].session
        assert leader.commit(lock("job", 2)) is False


@in_world()
async def test_direct_writes_that_do_not_stop_fail_the_attempt_and_leave_no_copy(world):
    async with Leader(world) as leader:
        consul, numbers = leader.old, count()
        consul.lock("job", 1)
        consul.after_snapshot = lambda: consul.commit(SetKey("busy", b"%d" % next(numbers)))
        assert "busy" in await leader.why_finish_fails(force=True)
        await leader.clock.sleep(60)
        assert (leader.migration.phase, leader.holds) == ("mirroring", 1)
        assert not leader.state.kv.rows
        assert not leader.state.staged_sessions.rows
        consul.after_snapshot = lambda: None
        await leader.finish()
        assert leader.state.kv.rows == consul.state.kv.rows


@in_world()
async def test_the_hold_is_bounded(world):
    async with Leader(world) as leader:
        leader.catch_up = lambda: leader.clock.sleep(1000 * leader.is_holding)
        began = leader.clock.now()
        assert "-max-hold" in await leader.why_finish_fails(max_hold_seconds=3)
        assert 3 < leader.clock.now() - began < 3.5


@pytest.mark.parametrize("is_committed", [False, True])
@in_world()
async def test_writes_are_held_until_the_outcome_of_the_switch_is_known(world, *, is_committed):
    async with Leader(world) as leader:
        write, lost = leader.write, []

        async def without_quorum(command, *origin):
            if lost or isinstance(command, CompleteCutover):
                lost.append(command)
                raise Unavailable("unknown outcome")
            return await write(command, *origin)

        leader.write = without_quorum
        await leader.begin()
        await leader.clock.sleep(30)
        assert leader.is_holding
        leader.write = write
        if is_committed:
            leader.commit(lost[0])
        await leader.clock.sleep(1)
        assert not leader.is_holding
        assert isinstance(leader.log.do(lost[0]), Refused)
        assert leader.migration.phase == ("finished" if is_committed else "mirroring")


@in_world()
async def test_an_abort_during_the_hold_prevents_the_switch(world):
    async with Leader(world) as leader:
        abort = SetMigrationPhase(leader.id, "aborting")
        leader.old.lock("job", 1)
        leader.old.after_snapshot = lambda: leader.is_holding and leader.commit(abort)
        await leader.begin()
        await leader.clock.sleep(5)
        await leader.cutover.discard()
        assert (leader.migration.phase, leader.is_holding) == ("aborting", False)
        assert not leader.state.kv.rows
        assert not leader.state.sessions.rows


@in_world()
async def test_a_host_that_swaps_back_during_the_hold_prevents_the_switch(world):
    async with Leader(world) as leader:
        consul = leader.old
        consul.after_snapshot = lambda: leader.is_holding and consul.members.update(c1=ALIVE)
        assert "c1" in await leader.why_finish_fails(force=True)
        with pytest.raises(Refused, match="c1"):
            await leader.begin(force=True)


@in_world()
async def test_an_empty_list_of_members_does_not_count_as_moved_hosts(world):
    async with Leader(world) as leader:
        leader.old.members.clear()
        with pytest.raises(Refused, match="token"):
            await leader.begin(force=True)


@in_world()
async def test_a_damaged_snapshot_fails_the_attempt(world):
    async with Leader(world) as leader:
        whole = leader.old.archive()
        leader.old.archive = lambda: whole[:-20]
        assert "snapshot" in await leader.why_finish_fails(force=True)


def stop_host(leader, name, **instances):
    leader.commit(RecordHostBaseline(leader.migration.id, name, instances))


@in_world()
async def test_a_host_that_has_arrived_or_had_no_services_needs_no_force(world):
    async with Leader(world) as leader:
        stop_host(leader, "empty")
        stop_host(leader, "arrived", web="passing")
        alive = check("arrived", "serfHealth", status="passing")
        leader.commit(RegisterEntity(node("arrived"), checks=(alive,)))
        await leader.finish()


@in_world()
async def test_a_session_on_a_server_of_consul_prevents_even_a_forced_finish(world):
    async with Leader(world) as leader:
        leader.old.lock("job", 1, on="old", name="backup")
        assert "backup" in await leader.why_finish_fails(force=True)
        assert not leader.holds
        assert not leader.state.kv.rows


LEFT_BEHIND = {
    "crashed": lambda it: it.old.members.update(crashed=FAILED),
    "stranded": lambda it: stop_host(it, "stranded", web="passing"),
    "exporter": lambda it: it.commit(RegisterEntity(node("old"), service("exporter"))),
    "differs": lambda it: it.differences.append("differs"),
    "lost": lambda it: it.report("losses", "lost"),
    "huge": lambda it: it.old.records.append(raw_key("huge", bytes(MAX_KEY_BYTES))),
    "latin": lambda it: it.old.records.append(raw_key(b"latin\xe9")),
}


@pytest.mark.parametrize("name", LEFT_BEHIND)
@in_world()
async def test_what_would_be_left_behind_is_named_and_needs_force(world, *, name):
    async with Leader(world) as leader:
        leader.old.members.update(departed=LEFT)
        LEFT_BEHIND[name](leader)
        failure = await leader.why_finish_fails()
        assert name in failure
        assert "departed" not in failure
        assert not leader.holds
        await leader.finish(force=True)


@in_world()
async def test_a_key_that_is_not_utf_8_displaces_no_other(world):
    async with Leader(world) as leader:
        leader.old.records += [raw_key(b"a\x80"), raw_key(b"b\x80"), raw_key(b"b\x81", b"2nd")]
        leader.old.commit(SetKey("a\ufffd", b"valid"))
        await leader.finish(force=True)
        values = {key: entry.value for key, entry in leader.state.kv.rows.items()}
        assert values == {"a\ufffd": b"valid", "b\ufffd": b"raw"}


@in_world()
async def test_the_copy_counts_against_the_quota_and_its_removal_does_not(world):
    leader = Leader(world)
    leader.old.commit(SetKey("a", bytes(5000)))
    keys = tuple(leader.old.state.kv.rows.values())
    [growth] = growth_of(leader.state, StageCutover(leader.id, keys=keys))
    assert growth.size_bytes > 5000
    assert not growth_of(leader.state, StageCutover(leader.id, deleted_keys=("a",)))


async def finish_with_locks_and_tokens(leader):
    consul = leader.old
    consul.commit(SetKey("plain", b""))
    consul.lock("released", 1)
    consul.lock("deleted", 2, behavior="delete")
    consul.records += [record(17, {"ModifyIndex": 1, "ExpirationTime": at}) for at in (None, "t")]
    await leader.finish()


@in_world()
async def test_what_ends_by_itself_is_not_reported_and_the_credentials_are_erased(
    world, *, monkeypatch
):
    monkeypatch.setattr(monitor, "WATCH_TIME", 200)
    async with Leader(world) as leader:
        await finish_with_locks_and_tokens(leader)
        leader.old.commit(DestroySession(uid(1)), DestroySession(uid(2)))
        leader.old.records.pop()
        await leader.clock.sleep(190)
        await leader.elect()
        assert not leader.migration.has_ended
        await leader.clock.sleep(20)
        assert leader.migration.has_ended
        assert not leader.migration.cutover.findings
        assert not leader.migration.cutover.locks
        assert leader.state.kv.rows["deleted"].session == uid(2)


LATE = {
    "new": lambda it: it.commit(SetKey("new", b"")),
    "plain": lambda it: it.commit(DeleteKey("plain")),
    "released": lambda it: it.commit(DestroySession(uid(1)), SetKey("released", b"other")),
    "session": lambda it: it.lock("job", 3),
    "token": lambda it: it.records.pop(0),
    "intention": lambda it: it.records.append(
        record(16, {"Key": "connect-intentions", "Value": 99})
    ),
    "returned": lambda it: it.members.update(returned=ALIVE),
}


@pytest.mark.parametrize("name", LATE)
@in_world()
async def test_a_use_of_consul_after_the_switch_is_reported_by_every_leader(world, *, name):
    async with Leader(world) as leader:
        await finish_with_locks_and_tokens(leader)
        LATE[name](leader.old)
        await leader.clock.sleep(SCAN_INTERVAL + 5)
        leader.old.is_down = True
        await leader.elect()
        await leader.clock.sleep(1)
        assert name in leader.problems["cutover"][0]


@in_world()
async def test_a_session_that_is_still_renewed_in_consul_is_reported(world):
    async with Leader(world) as leader:
        leader.old.lock("job", 1, ttl="15s")
        await leader.finish()
        await leader.clock.sleep(SCAN_INTERVAL + 5)
        assert not leader.problems
        await leader.clock.sleep(SCAN_INTERVAL + 5)
        assert "host" in leader.problems["cutover"][0]


@in_world()
async def test_the_findings_are_bounded(world):
    async with Leader(world) as leader:
        await leader.finish()
        leader.old.commit(*(SetKey(f"k{n}", b"") for n in range(2 * MAX_FINDINGS)))
        await leader.clock.sleep(10)
        assert len(leader.migration.cutover.findings) == MAX_FINDINGS


@pytest.mark.parametrize(("is_down", "seconds"), [(False, 20), (True, 60)])
@in_world()
async def test_the_lock_delay_of_a_key_that_no_snapshot_names_goes_on(world, *, is_down, seconds):
    async def can_lock(key):
        delays = UnlistedDelays(leader)
        await delays.check(delays.unchecked(lock(key, 99)))
        return leader.can_lock(key)

    async with Leader(world) as leader:
        consul = leader.old
        start_with_a_key(leader)
        consul.lock("a/job", 1, lock_delay=20 * SECOND)
        consul.commit(SetKey("old", b""), DestroySession(uid(1)), DeleteTree("a/"))
        consul.state.kv.forget(consul.index)
        consul.records.append(tombstone("a/"))
        await leader.finish()
        assert not leader.migration.cutover.delayed
        consul.is_down = is_down
        leader.commit(SetKey("a/job", b"is created before it is locked"))
        step = KeyOperation(verb="lock", key="a/job")
        assert UnlistedDelays(leader).unchecked(ApplyOperations((step,))) == ["a/job"]
        await leader.clock.sleep(seconds - 1)
        assert [await can_lock(key) for key in ("a/job", "old", "new", "a/new")] == [
            False,
            True,
            True,
            not is_down,
        ]
        await leader.clock.sleep(2)
        assert await can_lock("a/job")


@pytest.mark.parametrize("others", [0, 3000])
@in_world()
async def test_consul_is_asked_only_about_keys_under_a_deleted_prefix(world, *, others):
    deleted = ["a/j", "long" * 10_000, *(f"jobs/{n}/{'x' * 100}" for n in range(others))]
    async with Leader(world) as leader:
        start_with_a_key(leader)
        leader.old.records += map(tombstone, [*deleted, "bé".encode()[:-1]])
        await leader.finish()
        delays = UnlistedDelays(leader)
        assert all(delays.unchecked(lock(f"{key}ob", 99)) for key in [*deleted, "bé"])
        assert not any(delays.unchecked(lock(key, 99)) for key in ("a/other", "new"))
        assert len(repr(leader.migration.cutover)) < 20_000


@pytest.mark.parametrize("then", [None, {"age": 0}, {"accepted": 1}])
@pytest.mark.parametrize(("is_down", "seconds"), [(False, 20), (True, 60)])
@in_world()
async def test_a_lock_delay_outlasts_a_delete_of_all_keys(world, *, then, is_down, seconds):
    async with Leader(world) as leader:
        consul = leader.old
        start_with_a_key(leader)
        consul.lock("job", 1, lock_delay=20 * SECOND)
        consul.commit(DestroySession(uid(1)), DeleteTree(""), SetKey("later", b""))
        consul.state.kv.forget(consul.index)
        if then:  # the start, or a resync, follows the delete
            start_with_a_key(leader, **then)
        await leader.finish()
        consul.is_down = is_down
        await leader.clock.sleep(seconds - 1)
        delays = UnlistedDelays(leader)
        await delays.check(delays.unchecked(lock("job", 99)))
        assert not leader.can_lock("job")
        await leader.clock.sleep(2)
        assert leader.can_lock("job")


UNREPLICATED = {
    "Permissions": record(42, {"Id": {"Type": {"Group": "auth", "Kind": "TrafficPermissions"}}}),
    "default policies": record(65, {"Name": "default", "ACLs": {"PolicyDefaults": [{"ID": "p"}]}}),
    "peering": record(35, {"Name": "east"}),
    "unknown record": record(63, {}),
}


@pytest.mark.parametrize("name", UNREPLICATED)
@pytest.mark.parametrize("force", [False, True])
@in_world()
async def test_an_unreplicated_record_needs_force_unless_it_was_accepted(world, *, name, force):
    async with Leader(world) as leader:
        leader.old.records.append(UNREPLICATED[name])
        assert name in await leader.why_finish_fails()
        if not force:
            amend(leader, known_losses=digests(read(UNREPLICATED[name])[0]))
        await leader.finish(force=force)
