"""Which phase may follow which, and what a restore does with the record."""

import subprocess
import sys
from contextlib import suppress
from itertools import permutations
from typing import get_args

import pytest
from support import consul_snapshots as saved

from lictor.registry.errors import Refused
from lictor.registry.model.commands.migration import (
    HaltMigration,
    SetMigrationAccess,
    SetMigrationPhase,
    SetMigrationStale,
)
from lictor.registry.model.migration.record import ConsulAccess, Fingerprint, Migration, Phase
from lictor.registry.state.commands.migration import lifecycle
from lictor.registry.state.commands.migration.restore import keep_migration
from lictor.registry.state.store import State, Transaction

ACCESS = ConsulAccess(addresses=("http://a:1",), token="t")
RUNNING = ("starting", "mirroring", "finishing", "aborting")


def state_in(phase, *, started_at=1):
    state = State()
    if phase is not None:
        record = Migration(id="m", phase=phase, consul=ACCESS, started_at=started_at)
        state.migration.put(record, index=1)
    return state


def test_only_the_cutover_finishes_and_nothing_follows_the_end():
    possible = set()
    for old, new in permutations(get_args(Phase), 2):
        with suppress(Refused):
            lifecycle.set_phase(Transaction(state_in(old)), SetMigrationPhase("m", new))
            possible.add((old, new))
    assert possible == {
        ("starting", "mirroring"),
        ("starting", "aborting"),
        ("mirroring", "aborting"),
        ("finishing", "aborting"),
        ("aborting", "aborted"),
    }


@pytest.mark.parametrize(
    ("phase", "write"),
    [
        ("mirroring", SetMigrationAccess("former", ACCESS)),
        ("mirroring", SetMigrationAccess("m", ConsulAccess())),
        ("finished", SetMigrationAccess("m", ACCESS)),
        ("aborted", SetMigrationAccess("m", ACCESS)),
    ],
)
def test_credentials_neither_vanish_early_nor_come_back(phase, write):
    with pytest.raises(Refused):
        lifecycle.set_access(Transaction(state_in(phase)), write)


def test_a_halt_from_before_the_operators_decision_has_no_effect():
    tx = Transaction(state_in("mirroring"))
    lifecycle.set_access(tx, SetMigrationAccess("m", ACCESS, Fingerprint()))
    assert not lifecycle.halt(tx, HaltMigration("m", "late", accepted=0))
    assert not lifecycle.migration_of(tx.state).halted


@pytest.mark.parametrize(
    ("current", "snapshot"),
    [
        *((phase, None) for phase in RUNNING),
        *(("finished", phase) for phase in (*RUNNING, "aborted")),
        ("aborted", "mirroring"),
    ],
)
def test_a_restore_neither_ends_a_migration_nor_revives_one(current, snapshot):
    with pytest.raises(Refused):
        keep_migration(state_in(current), state_in(snapshot), time=2)


@pytest.mark.parametrize(
    ("current", "snapshot", "expected"),
    [("finished", None, "finished"), (None, "finished", "finished"), ("aborted", None, None)],
)
def test_a_snapshot_with_keys_restores_after_the_end(current, snapshot, expected):
    restored = state_in(snapshot)
    keep_migration(state_in(current), restored, time=2)
    record = lifecycle.migration_of(restored)
    assert (record and record.phase) == expected
    assert snapshot is None or record.has_ended


def test_an_import_is_refused_if_the_cluster_has_changed_since_the_preflight():
    _, with_key = saved.read(saved.record(2, saved.KEY))
    for state in (with_key, state_in("starting"), state_in("finished")):
        with pytest.raises(Refused):
            keep_migration(state, state_in("starting", started_at=0), time=2)


@pytest.mark.slow
def test_a_server_loads_only_the_endpoint_of_the_package():
    program = (
        "import sys, lictor.daemon.assemble, lictor.daemon.server_role;"
        "print(*(each for each in sys.modules if each.startswith('lictor.registry.migration.')))"
    )
    loaded = subprocess.check_output([sys.executable, "-P", "-c", program], text=True)
    assert loaded.split() == ["lictor.registry.migration.endpoint"]


def test_the_finish_ends_a_closure_for_good():
    tx = Transaction(state_in("finishing"))
    tx.begin(2, 10**15)
    for since in (1, tx.time):  # a later report does not restart the clock
        lifecycle.set_stale(tx, SetMigrationStale("m", since))
        assert lifecycle.migration_of(tx.state).closed
    lifecycle.enter_phase(tx, lifecycle.migration_of(tx.state), "finished")
    with pytest.raises(Refused):
        lifecycle.set_stale(tx, SetMigrationStale("m", 1))
    assert not lifecycle.migration_of(tx.state).closed
