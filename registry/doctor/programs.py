"""The checks of what ``lictor run`` has observed about its programs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from lictor.connect.records import (
    KEYS_REFUSED_NOTE,
    LOOPBACK_NOTE,
    OPEN_NOTE,
    READY_CHECK,
    RUN_PREFIX,
)
from lictor.registry.limits.budget import metered

from .cluster import first_names
from .facts import Facts, Finding, Skipped, Unknown, known, warning

MAX_NOTES: Final = 256
"""Characters of a check's notes that are read."""


def open_instances(facts: Facts) -> Iterator[Finding]:
    """No program under lictor run is open around the mesh."""
    for service, places in _noted(facts, OPEN_NOTE):
        yield warning(
            service,
            f"it listens at {places}, where callers need no certificate or intention",
            "Unless the port is meant to be public, add -close-port to its `lictor run`, or let "
            "the program listen only on loopback.",
        )


def loopback_instances(facts: Facts) -> Iterator[Finding]:
    """No program under lictor run advertises an address while it listens only on loopback."""
    for service, places in _noted(facts, LOOPBACK_NOTE):
        yield warning(
            service,
            f"it listens only at {places}, but discovery gives callers another address",
            "Let the program listen on that address, or add -mesh to its `lictor run`. If only its "
            "own host calls it, add -address=127.0.0.1.",
        )


def stopped_restarts(facts: Facts) -> Iterator[Finding]:
    """No -env-restart has undone or refused a change of keys."""
    fix = "Read the log of its `lictor run`, and correct the keys."
    for service, places in _noted(facts, KEYS_REFUSED_NOTE):
        cause = f"its keys were refused {places}, so its next start may fail"
        yield warning(service, cause, fix)
    listed = () if isinstance(facts.run_keys, Unknown) else facts.run_keys
    keys = {each.key: each for each in metered(listed)}
    for key, trial in keys.items():
        folder, _, name = key.rpartition("/")
        lock = keys.get(f"{folder}/.lock")
        is_in_progress = lock and lock.session and lock.session.encode() in (trial.value or b"")
        if name == ".trial" and not is_in_progress:
            yield warning(
                folder.removeprefix(RUN_PREFIX),
                "a restart for changed keys did not lead to a healthy program, and its next "
                "start gets the same keys",
                f"{fix} The key {key} names the instance; delete it to try again.",
            )
    for service, _, _ in _programs(facts):
        known(facts.run_keys)
        if not facts.authorizer.allows("key", f"{RUN_PREFIX}{service}/.trial", "read"):
            raise Skipped(f"the token lacks key:read on {RUN_PREFIX}")


def _programs(facts: Facts) -> Iterator[tuple[str, str, str]]:
    """The service, the node and the notes of each instance under ``lictor run``."""
    for instance in metered(known(facts.instances)):
        for check in instance.checks:
            if check.name == READY_CHECK:
                yield instance.service.name, instance.node.name, check.notes[:MAX_NOTES]


def _noted(facts: Facts, start: str) -> list[tuple[str, str]]:
    """The services with such a note, each with the rest of its notes and their nodes."""
    places: dict[str, set[str]] = defaultdict(set)
    for service, node, notes in _programs(facts):
        for line in notes.splitlines():
            if line.startswith(start):
                places[service].add(f"{line.removeprefix(start)} on {node}".lstrip())
    return [(service, first_names(list(places[service]))) for service in sorted(places)]
