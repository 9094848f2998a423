"""Which records the audit log keeps, what they name, and that a log with gaps is verified."""

from __future__ import annotations

import json
from random import Random
from types import SimpleNamespace

import msgspec
import pytest
from support.catalog import SECOND, Log, check, node, service, token, uid
from support.simulated_acl import ROOT, policy

from lictor.cli.commands import audit as command_line
from lictor.cli.main import run
from lictor.process.errors import Failure
from lictor.registry.fsm.apply import apply
from lictor.registry.model.audit import AuditEvent, BrokenChain, verify
from lictor.registry.model.commands import log_entry
from lictor.registry.model.commands.acl import DeletePolicy, DeleteToken, SetToken
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.catalog import RegisterEntity, UpdateCoordinates
from lictor.registry.model.commands.cluster import SetFormat
from lictor.registry.model.commands.federation import ApplyChanges
from lictor.registry.model.commands.history import PurgeHistory, RecordAudit, SetRetention
from lictor.registry.model.commands.kv import DeleteKey, SetKey
from lictor.registry.model.commands.log_entry import Entry
from lictor.registry.model.commands.mesh import DeleteIntention
from lictor.registry.model.commands.sessions import DestroySession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation, NodeOperation
from lictor.registry.model.history import Retention, timestamp
from lictor.registry.model.questions.history import ReadAudit, SearchAudit
from lictor.registry.model.replication import Changes, Cursor
from lictor.registry.state.store import State

TEAM = Origin("team", "10.0.0.9")
HOUR = 3600 * SECOND


def audited(max_bytes=1 << 20, *, fair=True):
    log = Log()
    log.do(SetRetention(Retention(HOUR, 1 << 20, max_bytes, fair=fair)))
    return log


def records(log):
    return [json.loads(each.line) for each in log.state.audit.read(0)]


def named(log, command):
    log.do(command, TEAM)
    return records(log)[-1]["Objects"]


def acl_change(number):
    return policy(ROOT, f'key "{number}" {{ policy = "read" }}')


def no_change():
    return ApplyOperations(tuple(KeyOperation("delete", f"{n:500}") for n in range(128)))


def exported(log, between_pages=lambda: None):
    def get(_path, query):
        after = int(query["after"]) if "after" in query else None
        page = log.value(ReadAudit(after, min(5, int(query["limit"])), "all" in query))
        between_pages()
        body = b"[%b]" % b",".join(page.lines)
        return SimpleNamespace(decode=lambda kind: msgspec.json.decode(body, type=kind))

    return list(command_line._exported(SimpleNamespace(get=get), 0))


@pytest.mark.parametrize("batch_size", [1, 6])
def test_a_deleted_tokens_description_is_recorded_from_format_14_on(batch_size):
    commands = [SetFormat(13, hold=True), SetToken(token(1, description="before"))]
    commands += [DeleteToken(uid(1)), SetFormat(14, hold=False)]
    commands += [SetToken(token(2, description="after")), DeleteToken(uid(2))]
    entries = [(n, log_entry.encode(Entry(0, TEAM, it))) for n, it in enumerate(commands, 2)]
    log = audited()
    for start in range(0, len(entries), batch_size):
        log.machine.apply(entries[start : start + batch_size])
    deletes = [each for each in records(log) if each["Operation"] == "acl-token-delete"]
    assert [each.get("FormerDescriptions") for each in deletes] == [None, {uid(2): "after"}]
    verify(each.line for each in log.state.audit.read(0))


def test_traffic_displaces_no_protected_record():
    limit, changes = 16_000, 15
    log = audited(limit)
    for number in range(changes):
        log.commit(acl_change(number), origin=TEAM)
        for value in range(70):
            log.time += SECOND
            for command in (
                SetKey("tf/state", b"%d" % value),
                RegisterEntity(node("n", address=f"10.0.0.{value}"), service("web")),
                PurgeHistory("tf/state", False),
                RecordAudit((AuditEvent("", "", "PUT /v1/acl/token", (), denied=True),)),
            ):
                log.do(command, TEAM)
                assert log.state.audit.size_bytes <= limit
    kept = records(log)
    assert kept[-1]["Seq"] > 100 * len(kept)
    assert sum(each["Operation"] == "acl-policy-set" for each in kept) == changes
    assert len(log.value(SearchAudit(99, object="acl-policies/"))) == changes
    consecutive = log.value(ReadAudit(0, 1000)).lines
    assert verify(consecutive)[0].complete_from == 0
    assert len(consecutive) > 10

    log.time += HOUR + 1
    log.do(SetKey("late", b""))
    assert [each["Objects"] for each in records(log)] == [["kv/late"]]


def test_protected_records_use_free_memory_and_leave_a_part_to_traffic():
    log = audited(16_000)
    for number in range(100):
        log.commit(acl_change(number))
    alone = len(records(log))
    for number in range(100):
        log.commit(SetKey("k", b"%d" % number))
    protected = [each["Seq"] for each in records(log) if each["Operation"] != "kv-set"]
    assert 0.7 * alone <= len(protected) < alone
    assert protected == list(range(102 - len(protected), 102))


@pytest.fixture(scope="module")
def gapped():
    log = audited(9_000)
    for number in range(8):
        log.commit(acl_change(number))
        for value in range(number % 2 * 5):
            log.commit(SetKey("k", b"%d" % value))
    return exported(log)


def test_an_export_with_gaps_reveals_each_changed_removed_or_moved_line(gapped):
    found, has_end = verify(gapped)
    assert (has_end, found.first, found.complete_from > 10) == (True, 1, True)
    for at, line in enumerate(gapped):
        rest = gapped[:at] + gapped[at + 1 :]
        changed = [*gapped[:at], line.replace(b'":', b'":1', 1), *gapped[at + 1 :]]
        moved = ([*rest[:to], line, *rest[to:]] for to in range(len(gapped)) if to != at)
        for lines in (rest, changed, *moved):
            with pytest.raises(BrokenChain):
                verify(lines)


def test_an_export_with_gaps_that_is_cut_short_lacks_its_end_line(gapped):
    with pytest.raises(BrokenChain, match="end line is missing"):
        verify(gapped[:-2])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_an_export_is_verified_however_a_shell_saved_it(gapped, tmp_path, encoding):
    text, path = b"\r\n".join([*gapped, b""]).decode(), tmp_path / "audit.jsonl"
    path.write_bytes(text.encode(encoding))
    assert run(["audit", "verify", str(path)]) == 0
    path.write_bytes(text.replace("kv-set", "kv-get", 1).encode(encoding))
    assert run(["audit", "verify", str(path)]) == 2


def test_another_end_line_hides_no_removal_but_that_of_the_oldest_traffic(gapped):
    end = verify(gapped)[0]
    seqs = [json.loads(line)["Seq"] for line in gapped[:-1]]
    oldest_traffic = next(at for at, line in enumerate(gapped) if b"kv-set" in line)
    for at in set(range(1, len(seqs) - 1)) - {oldest_traffic}:
        complete_from = max(end.complete_from, seqs[at + 1])
        forged = msgspec.structs.replace(end, complete_from=complete_from)
        with pytest.raises(BrokenChain, match="is missing"):
            verify([*gapped[:at], *gapped[at + 1 : -1], forged.line])


def test_an_export_that_is_overtaken_by_eviction_fails():
    log = audited(9_000)

    def write(count=8):
        for _ in range(count):
            log.commit(SetKey("k", b"%d" % log.index))

    write(40)
    with pytest.raises(Failure, match="evicted"):
        exported(log, write)


def test_writes_that_change_nothing_are_limited_by_sender_and_counted():
    log = audited()
    for _ in range(260):
        log.do(no_change(), TEAM)
    log.do(DeleteKey("absent"), Origin("other", "10.0.0.9"))
    log.time += 61 * SECOND
    log.do(SetKey("k", b""), TEAM)
    _, first, other, summary, changed = records(log)
    assert (len(first["Objects"]), other["Accessor"]) == (128, "other")
    assert [summary[name] for name in ("Operation", "Accessor", "Objects")] == [
        "left-out", "team", ["259"],
    ]  # fmt: skip
    assert changed["Outcome"] == "changed"
    log.time += HOUR
    assert named(log, DeleteKey("absent")) == ["kv/absent"]


def test_a_record_names_every_target_and_marks_what_it_cuts():
    log = audited()
    for number in range(200):
        log.do(SetKey(f"many/{number}", b""))
    steps = (KeyOperation("delete-tree", "many/"), KeyOperation("set", "zpay/limit"))
    assert named(log, ApplyOperations(steps)) == ["kv/many/*", "kv/zpay/limit"]
    assert named(log, SetKey("k" * 1000, b"")) == [f"kv/{'k' * 541}* (+459 characters)"]

    checks = tuple(check("n", f"c{number}") for number in range(200))
    registered = named(log, RegisterEntity(node("n"), checks=checks))
    assert registered[-1] == "checks/* (+73 more)"
    assert named(log, RegisterEntity(node("n"), checks=checks)) == registered
    removed = named(log, ApplyOperations((NodeOperation("delete", node("n")), steps[1])))
    assert (removed[:2], removed[-1]) == (["nodes/n", "kv/zpay/limit"], "checks/* (+74 more)")

    assert named(log, DeletePolicy(ROOT)) == [f"acl-policies/{ROOT}"]
    assert named(log, DeleteIntention("DB", "web")) == ["intentions/db"]
    assert named(log, DestroySession(ROOT)) == [f"sessions/{ROOT[:8]}"]
    denied = AuditEvent("", "", "PUT /v1/session/destroy/{session}", ("agents/c", ROOT), True)
    assert named(log, RecordAudit((denied,))) == ["agents/c", ROOT[:8]]


def test_a_record_has_the_time_of_its_entry():
    log = audited()
    for log.time in (1, 999_999_000, 999_999_001, SECOND + 1001, 61 * SECOND):
        log.do(SetKey("k", b"%d" % log.time))
        assert records(log)[-1]["Time"] == timestamp(log.time)


def test_a_replication_names_its_records_or_counts_them():
    log = audited()
    one = acl_change(0).policy
    policies = [msgspec.structs.replace(one, id=f"p{n}", name=f"p{n}") for n in range(130)]
    content = msgspec.msgpack.encode(Changes(policies=tuple(policies)))
    objects = named(log, ApplyChanges(Cursor(stream="acl"), log.index, content))
    assert objects[127:129] == ["acl-policies/p127", "acl-policies/* (+2 more)"]
    assert len(log.value(SearchAudit(9, object="acl-policies/p129"))) == 1
    assert log.state.audit.read(0)[-1].is_protected


def test_records_stay_as_older_servers_write_them_until_the_limits_are_fair():
    log = audited(fair=False)
    for _ in range(3):
        log.do(no_change(), TEAM)
    assert named(log, DestroySession(ROOT)) == []
    assert [set(each) & {"PrevProtected"} for each in records(log)] == [set()] * 5
    assert log.state.audit.head() is None
    log.do(SetRetention(Retention(HOUR, 1 << 20, 1 << 20, fair=True)))
    log.commit(acl_change(0))
    assert verify(exported(log))[0].last == 7


@pytest.mark.parametrize("seed", range(4))
def test_the_log_does_not_depend_on_batches_or_snapshots(seed):
    rng, entries, time = Random(seed), [], 0
    for index in range(1, 300):
        time += rng.choice((0, 0, SECOND, 30 * SECOND))
        limits = Retention(400 * SECOND, 1 << 20, rng.choice((4_000, 9_000)), fair=index > 30)
        command = rng.choice(
            [
                *[SetKey("k" * rng.choice((1, 900)), b"%d" % index)] * 9,
                *[acl_change(index)] * 5,
                DeleteKey("absent"),
                ApplyOperations(no_change().operations[:20]),
                UpdateCoordinates(()),
                RecordAudit((AuditEvent("", "", "PUT /v1/kv/{key}", (), denied=True),)),
            ]
        )
        command = SetRetention(limits) if index % 70 == 1 else command
        origin = Origin(rng.choice("ab"), "10.0.0.9")
        entries.append((index, log_entry.encode(Entry(time, origin, command))))
    together, apart = State(), State()
    for start in range(0, len(entries), 25):
        apply(together, batch := entries[start : start + 25])
        for entry in batch:
            apply(apart, [entry])
            if rng.random() < 0.2:
                apart = State.restored(apart.snapshot().frames())
        one, other = (
            (each.read(0), each.read(0, with_older=False), each.head(), each.size_bytes)
            for each in (together.audit, apart.audit)
        )
        assert one == other
