"""Undoing a delete, through the API and the command line."""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode

import pytest
from msgspec.structs import replace
from support.simulated_acl import READER, ROOT, accessor, grant, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.registry.fsm import chunking
from lictor.registry.http.api.history import undelete as route
from lictor.registry.model.commands.cluster import ReapTombstones
from lictor.registry.model.commands.kv import DeleteTree
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.format_version import for_version

UNDELETE, HISTORY = "/v1/lictor/undelete/kv", "/v1/lictor/history"
EXCLUDING = {"history.exclude": ["app/vault/", "app/vault/deep/"]}


@pytest.fixture
def lictor(monkeypatch, capfd):
    run = SimulatedCLI(monkeypatch, capfd)

    def without_earlier_logs(*arguments, **options):
        capfd.readouterr()
        return run(*arguments, **options)

    return without_earlier_logs


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(chunking, "KEYS_PER_COMMAND", 4)
    monkeypatch.setattr(route, "BATCH_KEYS", 3)


def state_of(cluster):
    return cluster.agents["s0"].server.machine.state


def stored(cluster):
    return {key: entry.value for key, entry in state_of(cluster).kv.rows.items()}


async def fill(cluster, *keys, value=b"old"):
    for start in range(0, len(keys), 1000):
        some = keys[start : start + 1000]
        await cluster.apply(ApplyOperations(tuple(KeyOperation("set", k, value) for k in some)))


async def delete(cluster, path):
    await cluster.call("s0", "DELETE", f"/v1/kv/{path}", token=ROOT)
    return state_of(cluster).kv.index


async def deletes(cluster, rest=""):
    return (await cluster.get("s0", f"{HISTORY}/deletes/{rest}", token=ROOT))["Deletes"]


async def set_quota(cluster, max_bytes):
    agent = cluster.agents["s0"]
    config = replace(agent.config, limits=replace(agent.config.limits, state_max_bytes=max_bytes))
    await cluster.world.host("s0").spawn(agent.apply_config(config))


def reasons(done):
    return {each["Key"]: each["Reason"] for each in done["Skipped"]}


@simulated(1)
async def test_newer_work_stays_and_a_second_undo_changes_nothing(cluster, lictor):
    await fill(cluster, "inv/earlier", "inv/a", "inv/b", "inv/c")
    await delete(cluster, "inv/earlier")
    index = await delete(cluster, "inv/?recurse")
    await fill(cluster, "inv/new", "inv/c", value=b"new")
    code, text = await lictor(cluster, "kv", "undelete", "-recurse", "-dry-run", "inv/")
    assert (code, f"-index={index}" in text, len(stored(cluster))) == (0, True, 2)
    code, text = await lictor(cluster, "kv", "undelete", "-recurse", "inv/")
    assert (code, "skip inv/c" in text) == (0, True)
    expected = {"inv/a": b"old", "inv/b": b"old", "inv/c": b"new", "inv/new": b"new"}
    assert stored(cluster) == expected
    written = state_of(cluster).kv.index
    code, text = await lictor(cluster, "kv", "undelete", "-recurse", "-format=json", "inv/")
    assert reasons(json.loads(text)) == {"inv/a": "present", "inv/b": "present", "inv/c": "written"}
    assert (code, state_of(cluster).kv.index) == (0, written)


@simulated(1)
async def test_a_delete_of_a_prefix_that_is_no_folder_is_undone_alone(cluster, lictor):
    await fill(cluster, "app/db/host", "app/dbpool", "app/web/port")
    index = await delete(cluster, "app/db?recurse")
    await fill(cluster, "app/web/port", value=b"new")
    _, row, _ = (await lictor(cluster, "kv", "deleted")).text.splitlines()
    assert (row.split()[0], row.split()[3:5]) == (str(index), ["2", "app/db*"])
    code, text = await lictor(cluster, "kv", "undelete", "app/db")
    assert (code, "-recurse" in text) == (1, True)
    assert (await lictor(cluster, "kv", "undelete", f"-index={index}")).code == 0
    assert stored(cluster) == {"app/db/host": b"old", "app/dbpool": b"old", "app/web/port": b"new"}
    assert await deletes(cluster) == []


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("seed", range(3))
@simulated(3)
async def test_keys_that_are_written_during_the_undo_keep_their_values(cluster, seed):
    await cluster.start_client()
    await cluster.until_ready("c")
    keys = [f"app/{number:02}" for number in range(30)]
    await fill(cluster, *keys)
    await delete(cluster, "app/?recurse")

    async def write():
        for key in reversed(keys[seed::2]):
            assert await cluster.writes("s1", key, b"busy")

    writer = asyncio.create_task(write())
    done = await cluster.call("c", "PUT", f"{UNDELETE}/app/?recurse")
    await writer
    await asyncio.sleep(1)
    assert stored(cluster) == {key: b"busy" if key in keys[seed::2] else b"old" for key in keys}
    assert sorted([*done["Restored"], *reasons(done)]) == keys
    assert set(reasons(done).values()) == {"written"}
    assert len(done["Skipped"]) > 3, "the writer must overtake the plan"


@simulated(1, **EXCLUDING)
async def test_excluded_and_purged_keys_are_named_and_the_rest_returns(cluster, lictor):
    await fill(cluster, "app/a", "app/leak", "app/vault/key", "app/vault/deep/key")
    assert await cluster.get("s0", f"{HISTORY}/coverage/app/?recurse") == {
        "Count": 4,
        "IsExcluded": False,
        "ExcludedCount": 2,
        "ExcludedKeys": ["app/vault/deep/key", "app/vault/key"],
        "MayOverflow": False,
    }
    await delete(cluster, "app/?recurse")
    await cluster.call("s0", "DELETE", f"{HISTORY}/kv/app/leak")
    plan = await cluster.get("s0", f"{UNDELETE}/app/?recurse")
    assert reasons(plan) == {
        "app/leak": "purged",
        "app/vault/deep/key": "excluded",
        "app/vault/key": "excluded",
    }
    code, text = await lictor(cluster, "kv", "undelete", "-recurse", "app/")
    assert (code, all(key in text for key in reasons(plan))) == (2, True)
    assert (stored(cluster), plan["Incomplete"]) == ({"app/a": b"old"}, False)
    for command, exit_code in (("history", 1), ("undelete", 2)):
        code, text = await lictor(cluster, "kv", command, "app/vault/key")
        assert (code, "history.exclude" in text) == (exit_code, True)


@simulated(1, **EXCLUDING)
async def test_an_undo_is_incomplete_once_the_names_of_excluded_keys_are_gone(cluster):
    await fill(cluster, "app/a", "app/vault/a", "app/vault/b", "app/z", "other")
    index = await delete(cluster, "app/?recurse")
    other = await delete(cluster, "other")
    await cluster.apply(ReapTombstones(("kv",), other))
    done = await cluster.call("s0", "PUT", f"{UNDELETE}/app/?recurse&deleted-at={index}")
    assert (done["Restored"], done["Incomplete"]) == (["app/a", "app/z"], True)
    assert not (await cluster.get("s0", f"{UNDELETE}/other?recurse"))["Incomplete"]


@pytest.mark.usefixtures("small_steps")
@simulated(1, **EXCLUDING)
async def test_a_split_delete_that_ends_in_excluded_keys_is_one_delete(cluster):
    kept = [f"app/{number}" for number in range(6)]
    excluded = [f"app/vault/{number}" for number in range(9)]
    await fill(cluster, *kept, *excluded)
    await delete(cluster, "app/?recurse")
    done = await cluster.call("s0", "PUT", f"{UNDELETE}/app/?recurse")
    assert (done["Restored"], reasons(done)) == (kept, dict.fromkeys(excluded, "excluded"))


@simulated(1, **{"history.max_bytes": 256 << 10})
async def test_keys_that_the_history_has_dropped_are_named(cluster):
    keys = [f"big/{number:04}" for number in range(3000)]
    await fill(cluster, *keys)
    assert (await cluster.get("s0", f"{HISTORY}/coverage/big/?recurse"))["MayOverflow"]
    await delete(cluster, "big/?recurse")
    done = await cluster.call("s0", "PUT", f"{UNDELETE}/big/?recurse")
    assert sorted([*done["Restored"], *reasons(done)]) == keys
    assert set(reasons(done).values()) == {"dropped"}
    assert sorted(stored(cluster)) == done["Restored"] != []


@pytest.mark.parametrize("restore", ["undelete", "rollback"])
@pytest.mark.parametrize("is_ended", [False, True])
@simulated(1)
async def test_a_locked_key_returns_with_its_flags_and_no_lock(cluster, lictor, restore, is_ended):
    await asyncio.sleep(10)  # until the cluster has recorded its format
    session = (await cluster.call("s0", "PUT", "/v1/session/create", {"NodeChecks": []}))["ID"]
    assert await cluster.writes("s0", f"pg/leader?acquire={session}&flags={2**64 - 1}", b"pg1")
    index = await delete(cluster, "pg/?recurse")
    if is_ended:
        await cluster.call("s0", "PUT", f"/v1/session/destroy/{session}")
    flags = [f"-to={index - 1}", f"-modify-index={index}"] if restore == "rollback" else []
    assert (await lictor(cluster, "kv", restore, *flags, "-recurse", "pg/")).code == 0
    entry = state_of(cluster).kv.rows["pg/leader"]
    assert (entry.value, entry.flags, entry.session, entry.lock_index) == (b"pg1", 2**64 - 1, "", 0)


@simulated(1)
async def test_a_rollback_lists_first_what_it_deletes_and_overwrites(cluster, lictor):
    await fill(cluster, "inv/a", "inv/k")
    index = await delete(cluster, "inv/?recurse")
    await fill(cluster, "inv/k", "inv/new", value=b"new")
    _, text = await lictor(cluster, "kv", "rollback", f"-to={index - 1}", "-recurse", "inv/")
    listed = [line for line in text.splitlines() if " inv/" in line]
    assert listed == ["delete inv/new", "update inv/k", "create inv/a"]


@pytest.mark.parametrize("count", [253, 1025, pytest.param(50_000, marks=pytest.mark.slow)])
@simulated(1)
async def test_a_large_delete_is_one_row_and_one_undo(cluster, lictor, count):
    await cluster.start_client()
    await cluster.until_ready("c")
    keys = [f"bulk/{number:05}" for number in range(count)]
    await fill(cluster, *keys)
    await delete(cluster, "bulk/?recurse")
    listed = json.loads((await lictor(cluster, "kv", "deleted", "-format=json")).text)
    [row] = listed["Deletes"]
    assert (row["Count"], row["Keys"], len(listed["Changes"])) == (count, keys[:5], 100)
    done = await cluster.call("c", "PUT", f"{UNDELETE}/?recurse&deleted-at={row['Index']}")
    assert done["Restored"] == keys
    assert stored(cluster) == dict.fromkeys(keys, b"old")


@pytest.mark.usefixtures("small_steps")
@simulated(1)
async def test_split_deletes_stay_apart_in_pages_and_after_a_snapshot(cluster):
    folders = {name: [f"{name}/{number}" for number in range(9)] for name in "abc"}
    await fill(cluster, *(key for keys in folders.values() for key in keys))
    await asyncio.gather(*(delete(cluster, f"{name}/?recurse") for name in folders))
    await cluster.call("s0", "PUT", "/v1/snapshot", await cluster.snapshot("s0"))
    rows, page = [], ""
    for _ in folders:
        found = await cluster.get("s0", f"{HISTORY}/deletes/?limit=1&page={page}")
        rows, page = rows + found["Deletes"], found["Next"]
    assert sorted((row["Prefix"], row["Count"]) for row in rows) == [(f"{n}/", 9) for n in folders]
    assert page == ""
    await cluster.call("s0", "PUT", f"{UNDELETE}/?recurse&deleted-at={rows[1]['Index']}")
    assert sorted(stored(cluster)) == folders[rows[1]["Prefix"][0]]


@pytest.mark.usefixtures("small_steps")
@simulated(1)
async def test_a_delete_in_the_last_format_names_its_other_parts(cluster, lictor, monkeypatch):
    monkeypatch.setattr("lictor.registry.state.history.deletes.LARGE_STEP", 2)
    monkeypatch.setattr("lictor.registry.model.format_version.Since.DELETE_STEPS", 1000)
    keys = [f"a/{number}" for number in range(9)]
    await fill(cluster, *keys)
    for step in chunking.steps(state_of(cluster), DeleteTree("a/")):
        await cluster.apply(for_version(step, 13))
    rows = await deletes(cluster)
    assert [row["Count"] for row in rows] == [1, 4, 4]
    assert (await lictor(cluster, "kv", "undelete", "-recurse", "a/")).code == 2
    for position, row in enumerate(rows, 1):
        done = await cluster.call("s0", "PUT", f"{UNDELETE}/?recurse&deleted-at={row['Index']}")
        assert done["OtherParts"] == [each["Index"] for each in rows[position:]]
    assert sorted(stored(cluster)) == keys


@pytest.mark.usefixtures("small_steps")
@simulated(3)
async def test_of_two_undos_at_once_neither_reports_a_newer_write(cluster):
    keys = [f"app/{number:02}" for number in range(30)]
    await fill(cluster, *keys)
    await delete(cluster, "app/?recurse")
    undos = (cluster.call(name, "PUT", f"{UNDELETE}/app/?recurse") for name in ("s1", "s2"))
    first, second = await asyncio.gather(*undos)
    assert sorted(first["Restored"] + second["Restored"]) == keys
    assert {*reasons(first).values(), *reasons(second).values()} == {"present"}


@with_acls(1)
async def test_a_token_restores_what_it_may_write_and_learns_no_other_name(cluster, lictor):
    rules = 'key_prefix "t/" { policy = "read" } key_prefix "t/mine/" { policy = "write" }'
    await grant(cluster, READER, rules + ' key_prefix "t/secret/" { policy = "deny" }')
    await fill(cluster, "t/mine/a", "t/theirs/a", "t/secret/a", "t/secret/b", "t/secret/later")
    hidden = await delete(cluster, "t/secret/later")
    index = await delete(cluster, "t/?recurse")
    [row] = (await cluster.get("c", f"{HISTORY}/deletes/", token=READER))["Deletes"]
    assert (row["Count"], row["Prefix"], row["Keys"]) == (1, "t/mine/a", ["t/mine/a"])
    code, text = await lictor(cluster, "kv", "undelete", f"-index={index}", at="c", token=READER)
    assert (code, "skip 1 key" in text, "theirs" in text, "secret" in text) == (
        2,
        True,
        False,
        False,
    )
    assert stored(cluster) == {"t/mine/a": b"old"}
    for method, path, status in (
        ("PUT", f"{UNDELETE}/?recurse&deleted-at={hidden}", 404),
        ("PUT", f"{UNDELETE}/t/theirs/a", 403),
        ("GET", f"{UNDELETE}/t/theirs/?recurse", 403),
        ("GET", f"{HISTORY}/coverage/t/?recurse", 403),
    ):
        assert await cluster.status("c", method, path, token=READER) == status, path
    record = (await cluster.manage("GET", "/v1/lictor/audit/search?object=t/mine/a"))[-1]
    assert (record["Index"], record["Accessor"]) == (state_of(cluster).kv.index, accessor(READER))


@simulated(1)
async def test_an_undo_that_meets_the_quota_reports_its_progress_and_can_be_repeated(cluster):
    keys = [f"big/{number}" for number in range(8)]
    for key in keys:
        await cluster.put("s0", key, bytes(400_000))
    await delete(cluster, "big/?recurse")
    await set_quota(cluster, 2 << 20)
    refused = await cluster.response("s0", "PUT", f"{UNDELETE}/big/?recurse")
    assert (refused.status, refused.headers["x-lictor-error"]) == (500, "quota-exceeded")
    assert f"{len(stored(cluster))} of 8 keys".encode() in refused.body
    await set_quota(cluster, 64 << 20)
    await cluster.call("s0", "PUT", f"{UNDELETE}/big/?recurse")
    found = await cluster.get("s0", "/v1/kv/big/?recurse")
    assert {each["Key"]: len(b64decode(each["Value"])) for each in found} == dict.fromkeys(
        keys, 400_000
    )


@pytest.mark.parametrize(
    ("rest", "status"),
    [
        ("", 400),
        ("k?deleted-at=0", 400),
        ("k?deleted-at=x", 400),
        (f"k?deleted-at={2**64 - 1}", 400),
        ("k?deleted-at=99999", 404),
        ("k?deleted-at=1", 404),
        ("never", 404),
    ],
)
@simulated(1)
async def test_a_request_that_names_no_delete_is_refused(cluster, rest, status):
    await fill(cluster, "k")
    await delete(cluster, "k")
    for method in ("GET", "PUT"):
        assert await cluster.status("s0", method, f"{UNDELETE}/{rest}") == status
    assert stored(cluster) == {}
