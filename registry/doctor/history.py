"""The check of how far back the history reaches."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.registry.compat import durations

from .facts import Facts, Finding, Skipped, known, warning


def short_reach(facts: Facts) -> Iterator[Finding]:
    """Memory does not cut the history far short of its maximum age."""
    status = known(facts.history)
    if not status.enabled:
        raise Skipped("the history is off")
    if not 0 < status.reach_seconds < status.warn_below_seconds:
        return
    reach, wanted = map(durations.format, (status.reach_seconds, status.max_age_seconds))
    cause = f"It has every change of only the last {reach}, and history.max_age is {wanted}"
    for top in status.largest[:1]:
        what = f'keys below "{top.prefix}"' if top.prefix else f"the table {top.table}"
        cause += f"; changes of {what} fill {100 * top.size_bytes // status.size_bytes}% of it"
    yield warning(
        "history",
        f"{cause}. Quiet objects keep their last revisions.",
        "Add a busy prefix to history.exclude, raise history.max_bytes, or accept this reach by "
        "lowering history.warn_below, on every server.",
    )
