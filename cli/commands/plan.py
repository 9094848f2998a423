"""``lictor plan`` and ``lictor apply``: keys and config entries from a folder."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from lictor.cli.api.changes import Change, changes_between, orphans
from lictor.cli.api.client import Client
from lictor.cli.api.folder import KV, read_folder
from lictor.cli.api.live_state import INVENTORY_PREFIX, Inventory, Stale, read_items, write_changes
from lictor.cli.api.settings import Http
from lictor.cli.console.diff import diff_lines, echo_diff
from lictor.cli.console.errors import Failure, error_prefix, open_error
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.formats import format_flag, read_file, to_json, wants_json
from lictor.cli.console.terminal import echo, echo_data, echo_styled
from lictor.connect.discovery.config_entries import INTENTIONS

from .base import command
from .intention_plan import PLAN, Plan

EXIT_DRIFT: Final = 2
UNKNOWN_INDEX: Final = 2**53
"""Stands in for a create index before the write; no index has more digits."""


class SavedPlan(msgspec.Struct, frozen=True, rename="pascal"):
    """The file of ``plan -out``."""

    name: str
    prune: bool
    changes: dict[str, str]
    """The fingerprint of each change."""


class Difference:
    """How a cluster differs from a folder."""

    def __init__(self, agent: Client, args: tuple[str, ...], name: str, *, prune: bool) -> None:
        if len(args) != 1:
            raise Failure("Error: command requires exactly one argument: the folder")
        folder = Path(args[0])
        desired, skipped = read_folder(folder)
        for path in skipped:
            echo(f"Warning: skipping {path}: it is not in kv/, and not .hcl or .json", err=True)
        if reserved := [id_ for id_ in desired if id_.startswith(f"{KV}/{INVENTORY_PREFIX}")]:
            raise Failure(f"Error: {reserved[0]} is reserved for the inventory of apply")
        self.name = name or folder.resolve().name
        self.inventory = Inventory(agent, self.name)
        if not desired and not self.inventory.owned:
            raise Failure(f"Error: {folder} has no keys in kv/ and no config entries")
        self.live = read_items(agent, {*desired, *self.inventory.owned})
        unwanted = orphans(desired, self.live, self.inventory.owned)
        self.changes = changes_between(desired, self.live) + (unwanted if prune else [])
        self.not_pruned = [] if prune else [change.id for change in unwanted]
        self.saved = SavedPlan(self.name, prune, {c.id: c.fingerprint for c in self.changes})


def _common_flags(function: Callable[..., Any]) -> Callable[..., Any]:
    prune = flag("-prune", BOOL, "Delete what an earlier apply created and DIR no longer has.")
    name = flag("-name", TEXT, "The name of the inventory; that of DIR by default.", default="")
    return prune(name(function))


@command("plan", usage="[options] DIR", http=Http.SERVER)
@_common_flags
@flag("-out", TEXT, "Save the plan in this file, for apply -plan.", default="")
@format_flag
def plan(
    agent: Client, args: tuple[str, ...], prune: bool, name: str, out: str, format: str
) -> int:
    """Prints how the cluster differs from DIR, and which recorded traffic that would break.

    Each file below DIR/kv is a key. Every other .hcl or .json file holds config
    entries, intentions among them. Nothing is written to the cluster.

    Exits 0 if there is no difference, 2 if there is, and 1 on an error.

    $ lictor plan -prune -out=plan.json production
    """
    as_json = wants_json(format)
    found = Difference(agent, args, name, prune=prune)
    traffic = _traffic(agent, found.changes)
    if out:
        try:
            Path(out).write_bytes(msgspec.json.encode(found.saved))
        except OSError as error:
            raise Failure(f"Error saving the plan: {open_error(error, out)}") from error
    if as_json:
        changes = [{"ID": c.id, "Action": c.action, "Diff": _diff(c)} for c in found.changes]
        echo_data(to_json({"Changes": changes, "NotPruned": found.not_pruned, "Traffic": traffic}))
    else:
        _print(found, traffic and msgspec.convert(traffic, Plan))
    return EXIT_DRIFT if found.changes else 0


@command("apply", usage="[options] DIR", http=Http.SERVER)
@_common_flags
@flag("-plan", TEXT, "Apply this saved plan, with its -prune and -name.", default="")
def apply(agent: Client, args: tuple[str, ...], prune: bool, name: str, plan: str) -> None:
    """Writes the keys and config entries of DIR that differ from the cluster's.

    With -plan it writes nothing if DIR or the cluster has changed since the plan
    was saved. Every write uses check-and-set.

    $ lictor apply -plan=plan.json production
    """
    saved = _saved_plan(plan, name, prune=prune) if plan else None
    found = Difference(
        agent, args, saved.name if saved else name, prune=saved.prune if saved else prune
    )
    if saved is not None and saved != found.saved:
        raise Stale(min(saved.changes.items() ^ found.saved.changes.items())[0])
    if found.changes:
        _apply(agent, found)
    echo(f"Applied {len(found.changes)} changes." if found.changes else "No changes.")


def _saved_plan(path: str, name: str, *, prune: bool) -> SavedPlan:
    try:
        saved = msgspec.json.decode(
            read_file(path, failing="Error reading the plan"), type=SavedPlan
        )
    except (ValueError, RecursionError) as error:
        raise Failure(f"Error: {path} is not a plan: {error}") from error
    if (prune and not saved.prune) or name not in {"", saved.name}:
        raise Failure("Error: -prune and -name differ from those of the saved plan")
    return saved


def _apply(agent: Client, found: Difference) -> None:
    """Write the changes, and record what they created, even if one fails."""
    inventory, live = found.inventory, found.live
    owned = {i: at for i, at in inventory.owned.items() if i in live and live[i].create_index == at}
    # first, so that nothing is made if it cannot be recorded, or if another apply is running
    inventory.save(owned | {c.id: UNKNOWN_INDEX for c in found.changes if c.old is None})
    created: set[str] = set()

    def done(change: Change) -> None:
        echo(f"{change.action.capitalize()}d {change.id}")
        if change.old is None:
            created.add(change.id)
        elif change.new is None:
            del owned[change.id]

    try:
        write_changes(agent, found.changes, done)
    finally:
        made = read_items(agent, created)
        inventory.save(owned | {id_: item.create_index for id_, item in made.items()})


def _traffic(agent: Client, changes: Sequence[Change]) -> Any:
    """The response of ``intention plan``; ``None`` if no intentions change."""
    changed = [change for change in changes if change.item.kind == INTENTIONS]
    if not changed:
        return None
    draft = [change.new.document for change in changed if change.new]
    deleted = [change.item.name for change in changed if change.new is None]
    with error_prefix("Error planning intentions"):
        response = agent.post(PLAN, {"delete": deleted}, body=draft)
        response.decode(Plan)
        return response.value()


def _print(found: Difference, traffic: Plan | None) -> None:
    for change in found.changes:
        echo_styled(f"{change.action} {change.id}", bold=True)
        echo_diff(_diff(change))
        echo("")
    if traffic is not None:
        for flow in traffic.changes:
            echo(*flow.lines, "")
        echo(traffic.summary)
    for id_ in found.not_pruned:
        echo(f"Not in the folder; -prune would delete it: {id_}")
    echo(f"Plan: {_summary(found.changes)}." if found.changes else "No changes.")


def _diff(change: Change) -> list[str]:
    return diff_lines(*(item.content if item else None for item in (change.old, change.new)))


def _summary(changes: Sequence[Change]) -> str:
    counts = Counter(change.action for change in changes)
    return ", ".join(f"{counts[action]} to {action}" for action in ("create", "update", "delete"))
