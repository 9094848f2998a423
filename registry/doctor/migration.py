"""The checks of a live migration from Consul."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.model.migration.api import MigrationPart, MigrationStatus

from .facts import Facts, Finding, error, known, warning

EXPIRY_WARNING: Final = 30 * 86_400
EXPIRY_ERROR: Final = 86_400
"""Both are seconds before a credential expires."""


def stopped(facts: Facts) -> Iterator[Finding]:
    """No migration from Consul is halted or aborted, or has failed closed."""
    status = known(facts.migration)
    if status.closed:
        yield error(
            "access",
            f"The migration failed closed at {rfc3339(status.closes_at)}: Lictor rejects Consul's "
            "tokens, signs no certificate, and denies calls in the mesh.",
            "Restore replication; see `lictor migrate status`. To trust the outdated copies for "
            "longer, repeat `lictor migrate start` with a higher -max-stale.",
        )
    if status.halted:
        yield error(
            "migration",
            f"{status.halted}. Changes no longer cross between the two sides.{_deadline(status)}",
            "If Consul's data are right, repeat `lictor migrate start` with -resync.",
        )
    elif status.phase == "aborted":
        yield warning(
            "migration",
            "The migration was aborted. This cluster refuses keys and sessions, and its copies "
            f"of Consul's tokens and intentions are outdated.{_deadline(status)}",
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
                "Moved hosts may deny what these records allow; see `lictor migrate status`. "
                "Change them in Consul, or repeat `lictor migrate start` with -accept-loss.",
            )
        elif part.problems:
            finding = error if part.name == "replication" else warning  # it carries revocations
            yield finding(
                part.name,
                _summary(part) + (_deadline(status) if finding is error else ""),
                "See `lictor migrate status`. To replace the addresses or the token for Consul, "
                "repeat `lictor migrate start`.",
            )


def credentials(facts: Facts) -> Iterator[Finding]:
    """A migration's token and client certificate for Consul do not expire soon."""
    status = known(facts.migration)
    ends = {"token": status.token_expires_at, "client certificate": status.certificate_expires_at}
    for name, end in ends.items():
        if end and (left := end - facts.now) < EXPIRY_WARNING:
            finding = error if left < EXPIRY_ERROR else warning
            yield finding(
                name,
                f"The migration needs its {name} to reach Consul, but that is valid only until "
                f"{rfc3339(end)}.",
                f"Repeat `lictor migrate start` with a new {name}.",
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


def _deadline(status: MigrationStatus) -> str:
    is_pending = status.closes_at and not status.closed
    return f" Lictor fails closed at {rfc3339(status.closes_at)}." if is_pending else ""
