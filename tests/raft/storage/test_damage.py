"""Every file of a Raft directory, damaged in every way: the loss is detected, or there is none."""

import shutil
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from random import Random

import pytest
from support.damage import KINDS, contents, damaged, replace
from support.soak import SOAK

from lictor.raft.errors import CorruptStorage, StorageError
from lictor.raft.membership import Configuration
from lictor.raft.messages import HardState, make_entry
from lictor.raft.storage import sqlite as storage_module
from lictor.raft.storage.sqlite import SqliteStorage
from lictor.raft.storage.watermark_files import NAMES, WatermarkFiles

ME = 1
ALONE, THREE = Configuration(voters=(ME,)), Configuration(voters=(ME, 2, 3))
STATES = ("log only", "snapshots", "checkpointed", "closed")
TRIES = 300 if SOAK else 6


@pytest.fixture(autouse=True)
def small_wal(monkeypatch):
    monkeypatch.setattr(storage_module, "WAL_LIMIT_BYTES", 512 * 1024)


@dataclass
class Written:
    """The files of a storage at two times, and what it had acknowledged at the later one."""

    older: dict
    files: dict
    entries: list
    hard: HardState
    configuration: Configuration


def written(directory, configuration, state):
    storage = SqliteStorage(directory)
    storage.open(new_node_id=ME)
    storage.bootstrap(configuration)
    entries, older = [], {}
    for term in (2, 3, 4):
        older = contents(directory)
        hard = HardState(term, ME, len(entries) + 1)
        storage.save(hard, [])
        for _ in range(10):
            index = len(entries) + 2
            entries.append(make_entry(index, term, 0, b"value-%03d" % index * 60))
            storage.save(None, entries[-1:])
        if state != "log only" and term < 4:
            header = storage.write_snapshot(index, term, configuration, lambda put: put(b"state"))
            storage.keep_snapshot(header, compact_to=index)
            storage.checkpoint()
    if state == "checkpointed":
        storage.checkpoint()
    files = contents(directory)
    storage.close()
    if state == "closed":
        files = contents(directory)
    shutil.rmtree(directory)
    return Written(older, files, entries, hard, configuration)


def lay_out(directory, files):
    shutil.rmtree(directory, ignore_errors=True)
    for name, content in files.items():
        replace(directory / name, content)


def outcome(directory, was, name):
    """Open the storage and hold it against what was acknowledged."""
    before = contents(directory)
    with closing(SqliteStorage(directory)) as storage:
        try:
            found = storage.open(new_node_id=99)
        except CorruptStorage as error:
            refusal = str(error)
        else:
            return assert_nothing_is_lost_silently(storage, found, was)
    assert was.configuration == ALONE, refusal
    assert name.rpartition("/")[2].removesuffix("-wal") in refusal
    assert "peers.json" in refusal
    assert contents(directory) == before
    return "refused"


def assert_nothing_is_lost_silently(storage, found, was):
    assert (found.node_id, found.hard.term, found.hard.vote) == (ME, was.hard.term, was.hard.vote)
    base = found.snapshot.index if found.snapshot else 0
    after = [entry for entry in found.entries if entry.index > base]
    expected = [entry for entry in was.entries if entry.index > base]
    if found.snapshot is not None:
        assert found.snapshot.configuration == was.configuration
        assert b"".join(storage.read_snapshot(found.snapshot)) == (b"state" if base > 1 else b"")
    if found.lost is None:
        assert after == expected
    else:
        assert was.configuration != ALONE
        assert found.lost.position == (was.hard.term, was.entries[-1].index)
        assert after == expected[: len(after)]
    storage.save(found.hard, [make_entry(base + len(after) + 1, was.hard.term, 0, b"x" * 9_000)])
    storage.checkpoint()
    storage.close()
    again = storage.open(new_node_id=99)
    assert (again.entries[-1].data, again.lost is None) == (b"x" * 9_000, found.lost is None)
    return "harmless" if found.lost is None else "recovering"


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("configuration", [ALONE, THREE], ids=["alone", "in a cluster"])
def test_damage_of_any_file_is_detected_or_harmless(tmp_path, configuration, state):
    directory = tmp_path / "raft"
    was = written(directory, configuration, state)
    rng, outcomes = Random(state), set()
    for name, content in was.files.items():
        for kind in KINDS:
            varies = kind in {"flipped bit", "cut"} and name.startswith("raft.db")
            for _ in range(TRIES if varies else 1):
                broken = damaged(content, kind, rng, older=was.older.get(name))
                lay_out(directory, {**was.files, name: broken})
                outcomes.add(outcome(directory, was, name))
    assert outcomes == {"harmless", "refused" if configuration == ALONE else "recovering"}


@pytest.mark.slow
def test_a_flipped_bit_in_the_headers_and_small_tables_is_detected_or_harmless(tmp_path):
    directory = tmp_path / "raft"
    was = written(directory, THREE, "log only")
    lay_out(directory, was.files)
    with closing(SqliteStorage(directory)) as storage:
        storage.open(new_node_id=ME)
    files = contents(directory)
    database, rng = files["raft.db"], Random(0)
    offsets = [at for at in range(5 * 4096) if at < 120 or database[at]]
    for at in rng.sample(offsets, min(len(offsets), 10 * TRIES)):
        for bit in rng.sample(range(8), min(8, TRIES // 6)):
            broken = database[:at] + bytes([database[at] ^ 1 << bit]) + database[at + 1 :]
            lay_out(directory, {**files, "raft.db": broken})
            assert outcome(directory, was, "raft.db") in {"harmless", "recovering"}


def test_a_crash_between_the_log_and_the_watermark_is_no_damage(tmp_path, monkeypatch):
    directory = tmp_path / "raft"
    lay_out(directory, written(directory, THREE, "closed").files)
    storage = SqliteStorage(directory)
    last = storage.open(new_node_id=ME).entries[-1].index
    write, images = WatermarkFiles.write, []

    def photographed(marks, mark):
        images.append(contents(directory))
        write(marks, mark)

    monkeypatch.setattr(WatermarkFiles, "write", photographed)
    storage.save(HardState(6, 2, 0), [make_entry(last + 1, 5, 0, b"")])
    storage.save(None, [make_entry(last - 3, 4, 0, b"a shorter log, of an earlier term")])
    storage.close()
    assert len(images) == 4
    for image in images:
        lay_out(directory, image)
        with closing(SqliteStorage(directory)) as again:
            assert again.open(new_node_id=ME).lost is None


def test_a_torn_last_write_that_was_not_acknowledged_vanishes(tmp_path):
    directory = tmp_path / "raft"
    was = written(directory, ALONE, "log only")
    lay_out(directory, was.files)
    with closing(SqliteStorage(directory)) as storage:
        storage.open(new_node_id=ME)
        marks = {name: (directory / name).read_bytes() for name in NAMES}
        storage.save(None, [make_entry(was.entries[-1].index + 1, 4, 0, b"torn")])
        files = contents(directory)
    lay_out(directory, {**files, **marks, "raft.db-wal": files["raft.db-wal"][:-100]})
    assert outcome(directory, was, "raft.db-wal") == "harmless"


@pytest.mark.parametrize("configuration", [ALONE, THREE], ids=["alone", "in a cluster"])
def test_a_log_without_either_watermark_cannot_be_trusted(tmp_path, configuration):
    directory = tmp_path / "raft"
    was = written(directory, configuration, "closed")
    lay_out(directory, {**was.files, **dict.fromkeys(NAMES)})
    assert outcome(directory, was, "watermark.0") in {"refused", "recovering"}


def as_version_1(directory):
    for name in NAMES:
        (directory / name).unlink()
    with closing(sqlite3.connect(directory / "raft.db")) as db, db:
        db.execute("DELETE FROM meta WHERE key NOT IN ('format', 'node_id')")


def test_snapshots_without_a_log_are_damage_also_in_format_version_1(tmp_path):
    directory = tmp_path / "raft"
    was = written(directory, ALONE, "closed")
    lay_out(directory, was.files)
    as_version_1(directory)
    (directory / "raft.db").write_bytes(b"")
    assert outcome(directory, was, "raft.db") == "refused"


def test_a_member_that_has_lost_its_vote_for_good_goes_on_under_a_new_id(tmp_path):
    directory = tmp_path / "raft"
    lay_out(directory, written(directory, THREE, "closed").files)
    as_version_1(directory)
    (directory / "raft.db").unlink()
    with closing(SqliteStorage(directory)) as storage:
        found = storage.open(new_node_id=99)
    assert (found.node_id, found.is_new, found.lost.is_exact) == (99, False, False)


def test_an_unusable_database_is_moved_aside_and_not_deleted(tmp_path):
    directory = tmp_path / "raft"
    was = written(directory, THREE, "closed")
    lay_out(directory, {**was.files, "raft.db": b"garbage" * 1_000})
    assert outcome(directory, was, "raft.db") == "recovering"
    assert (directory / "damaged-1" / "raft.db").read_bytes() == b"garbage" * 1_000


def test_a_later_format_is_not_taken_for_damage(tmp_path):
    directory = tmp_path / "raft"
    lay_out(directory, {**written(directory, THREE, "closed").files, **dict.fromkeys(NAMES)})
    with closing(sqlite3.connect(directory / "raft.db")) as db, db:
        db.execute("UPDATE meta SET value = CAST('2' AS BLOB) WHERE key = 'format'")
    with pytest.raises(StorageError, match="a format this version cannot read"):
        SqliteStorage(directory).open(new_node_id=ME)


def test_an_older_snapshot_does_not_undo_a_forced_configuration(tmp_path):
    directory = tmp_path / "raft"
    was = written(directory, THREE, "closed")
    lay_out(directory, was.files)
    with closing(SqliteStorage(directory)) as storage:
        storage.open(new_node_id=ME)
        forced = storage.write_snapshot(25, 4, ALONE, lambda put: put(b"state"))
        storage.keep_snapshot(forced, compact_to=25)
        storage.close()
        storage.open(new_node_id=ME)
    max((directory / "snapshots").iterdir()).write_bytes(b"")
    with pytest.raises(CorruptStorage, match="ends too early"):
        SqliteStorage(directory).open(new_node_id=ME)
