"""A dry run of several writes of config entries, which finds an order in which each is valid.

The writes are the servers' own commands, applied to a fork of the tables that they change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from typing import Final, NamedTuple

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.connect.discovery.gateway_entries import API_GATEWAY, APIGateway
from lictor.registry.config_entries.kind import LAST
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.mesh import check_permissive
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import spend
from lictor.registry.model.apply import DryRun, EntryWrite, WriteProblem, WriteStep
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    SetConfigEntry,
    SetServiceIntentions,
)
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions
from lictor.registry.state.mesh_config import kind_of, read_entry
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.view import View

from . import jwt_providers
from .config_entries import delete_entry, set_entry, set_intentions
from .intention_guard import check_intention_write
from .intention_order import IntentionChange, order_intentions

EXPOSING: Final = frozenset(kind.name for kind in KINDS.values() if kind.exposes_services)
WRITTEN_TABLES: Final = ("config_entries", "intentions", "virtual_addresses")


class _Change(NamedTuple):
    id: str
    kind: str
    old: AnyConfigEntry | None
    new: AnyConfigEntry | None


def target_of(write: EntryWrite) -> tuple[str, str]:
    """The kind and name of the entry that ``write`` sets or deletes."""
    if isinstance(write, DeleteConfigEntry):
        return write.kind, write.name
    return kind_of(write.entry), write.entry.name


def id_of(write: EntryWrite) -> str:
    """The ID of that entry: ``kind/name``, in lower case."""
    return "/".join(target_of(write)).lower()


def dry_run(state: State, writes: Sequence[EntryWrite]) -> DryRun:
    """Order ``writes``, one for each entry, and try them. ``state`` does not change."""
    by_id = {id_of(write): write for write in writes}
    stages = _stages([_change(state, by_id[id_]) for id_ in sorted(by_id)])
    scratch = copy(state)
    for name in WRITTEN_TABLES:
        setattr(scratch, name, getattr(state, name).fork())
    tx = Transaction(scratch)
    done: list[WriteStep] = []
    problems: dict[str, WriteProblem] = {}

    def attempt(step: WriteStep) -> None:
        tx.begin(scratch.index - scratch.offset + 1, scratch.time)
        try:
            _write(tx, SetServiceIntentions(step.interim) if step.interim else by_id[step.id])
        except Refused:
            tx.rollback()
            raise
        done.append(step)

    try:
        for stage in stages:
            problems |= _settle(stage, attempt)
    finally:
        for name in WRITTEN_TABLES:
            getattr(scratch, name).release()
    return DryRun(steps=tuple(done), problems=tuple(problems.values()))


def _settle(
    steps: list[WriteStep], attempt: Callable[[WriteStep], None]
) -> dict[str, WriteProblem]:
    """Attempt the steps until no more succeed: one may become valid after another."""
    while True:
        problems = {}
        for step in steps:
            try:
                attempt(step)
            except Refused as error:
                problems[step.id] = WriteProblem(id=step.id, error=str(error))
        if len(problems) in {0, len(steps)}:
            return problems
        steps = [step for step in steps if step.id in problems]


def _write(tx: Transaction, write: EntryWrite) -> None:
    if isinstance(write, SetConfigEntry):
        view = View(tx.state)
        old, mesh = read_entry(view, *target_of(write)), read_entry(view, "mesh", "mesh")
        check_permissive(write.entry, old, mesh)
        set_entry(tx, write)
    elif isinstance(write, DeleteConfigEntry):
        delete_entry(tx, write)
    else:
        check_intention_write(tx.state, write)
        set_intentions(tx, write)


def _change(state: State, write: EntryWrite) -> _Change:
    kind, name = target_of(write)
    new = None if isinstance(write, DeleteConfigEntry) else write.entry
    old = read_entry(View(state), kind, name)
    spend(2 * sum(len(each.sources) for each in (old, new) if isinstance(each, ServiceIntentions)))
    return _Change(id_of(write), kind, old, new)


def _stages(changes: list[_Change]) -> list[list[WriteStep]]:
    """What closes access comes before what opens it. Each stage ends before the next begins."""
    first, middle, last, intentions = [], [], [], []
    for change in sorted((each for each in changes if each.old or each.new), key=_rank):
        id_, kind, old, new = change
        if kind == INTENTIONS:
            assert isinstance(old, ServiceIntentions | None)
            assert isinstance(new, ServiceIntentions | None)
            intentions.append(IntentionChange(id_, old, new))
        elif (kind == jwt_providers.KIND and not old) or (kind in EXPOSING and not new):
            first.append(WriteStep(id=id_))
        elif kind == jwt_providers.KIND and not new:
            last.append(WriteStep(id=id_))
        else:
            middle.append(WriteStep(id=id_))
    gateways_change = any(each.kind in EXPOSING and each.old and each.new for each in changes)
    before, after = order_intentions(intentions, gateways_change=gateways_change)
    return [first, before, middle, after, last]


def _rank(change: _Change) -> tuple[int, int]:
    """Writes in the order of their kinds, then deletions in reverse."""
    _, kind, old, new = change
    order = KINDS[kind].write_order
    if new is None:
        return 2, -order
    if kind == API_GATEWAY and _drops_requirement(old, new):
        return 0, LAST + 1  # after the routes, which may take the requirement over
    return (1 if kind in EXPOSING and old is None and order == LAST else 0), order


def _drops_requirement(old: AnyConfigEntry | None, new: AnyConfigEntry) -> bool:
    if not (isinstance(old, APIGateway) and isinstance(new, APIGateway)):
        return False
    return len(new.requirements) < len(old.requirements)
