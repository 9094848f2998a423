"""The checks of a live migration from Consul."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.registry.model.migration.api import MigrationPart

from .facts import Facts, Finding, error, known, warning


def stopped(facts: Facts) -> Iterator[Finding]:
    """No migration from Consul is halted or aborted."""
    status = known(facts.migration)
    if status.halted:
        yield error(
            "migration",
            f"{status.halted}. Changes no longer cross between the two sides.",
            "If Consul's data are right, repeat `lictor migrate start` with -resync.",
        )
    elif status.phase == "aborted":
        yield warning(
            "migration",
            "The migration was aborted. This cluster refuses keys and sessions, and its copies "
            "of Consul's tokens and intentions are outdated.",
            "Stop this cluster, or run `lictor migrate start` again.",
        )


def not_syncing(facts: Facts) -> Iterator[Finding]:
    """A migration from Consul keeps both sides equal."""
    status = known(facts.migration)
    if status.phase == "finished" or status.halted:
        return
    for part in status.parts:
        if part.problems and part.name == "losses":
            yield error(
                part.name,
                _summary(part),
                "Moved hosts treat these records differently. Change them in Consul; "
                "`lictor migrate status` lists them.",
            )
        elif part.problems:
            finding = error if part.name == "replication" else warning  # it carries revocations
            yield finding(
                part.name,
                _summary(part),
                "See `lictor migrate status`. To replace the addresses or the token for Consul, "
                "repeat `lictor migrate start`.",
            )


def consul_in_use(facts: Facts) -> Iterator[Finding]:
    """Nothing uses Consul after the migration has finished."""
    status = known(facts.migration)
    for part in status.parts if status.phase == "finished" else ():
        if part.problems:
            yield error(
                part.name,
                _summary(part),
                "Point those programs and hosts at Lictor, and repeat their writes there. "
                "`lictor migrate status` lists them.",
            )


def _summary(part: MigrationPart) -> str:
    first, *others = part.problems
    more = f" (and {len(others)} more)" if others else ""
    return f"The migration reports: {first}{more}."
