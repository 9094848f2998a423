"""Checks of what agents have measured of their clocks, disks and network."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from statistics import median_low
from typing import Final

from lictor.connect.ca.clock_skew import CLOCK_SKEW
from lictor.plurals import counted
from lictor.raft.core.recent import FLUSHES, WINDOW
from lictor.registry.compat import durations

from . import paths
from .cluster import UNSEEN, first_names, require_all_agents
from .facts import Facts, Finding, Skipped, error, known, warning

MAX_OFFSET: Final = 30.0
"""Seconds. A report can wait several seconds for a leader, and that delay looks like an offset."""

SLOW_FLUSH: Final = 0.25
"""Seconds: half of the shortest election timeout."""

MANY_ELECTIONS: Final = 3

DAY: Final = 86_400


def clock_offsets(facts: Facts) -> Iterator[Finding]:
    """The clock of every agent agrees with the leader's."""
    reports = known(facts.agents)
    offsets = {it.node: it.clock_offset for it in reports if it.clock_offset is not None}
    differing = {node: it for node, it in offsets.items() if MAX_OFFSET < abs(it) < inf}
    leader = next((it.node for it in reports if it.is_leader), "")
    if differing and leader:
        usual = median_low(differing.values())
        agreeing = [node for node, it in differing.items() if abs(it - usual) <= MAX_OFFSET]
        if 2 * len(agreeing) > len(offsets):
            yield _offset_finding(leader, -usual, f"those of {first_names(agreeing)}")
            for node in agreeing:
                del differing[node]
    for node, offset in differing.items():
        yield _offset_finding(node, offset, f"that of the leader {leader}".strip())
    require_all_agents(facts)
    if unread := [it.node for it in reports if it.clock_offset is None]:
        raise Skipped(f"{first_names(unread)}: not seen, the leader has not read the clock yet")


def _offset_finding(node: str, offset: float, other: str) -> Finding:
    size = round(abs(offset))
    amount = counted(round(size / DAY), "day") if size > 2 * DAY else durations.format(size)
    return (error if size >= CLOCK_SKEW else warning)(
        node,
        f"its clock is {amount} {'ahead of' if offset > 0 else 'behind'} {other}",
        "Correct the wrong clock, and run NTP on every host. From an hour on, certificates fail.",
    )


def slow_flushes(facts: Facts) -> Iterator[Finding]:
    """Every server flushes its log quickly."""
    for node, measured in paths.measurements(facts):
        if (seconds := measured.flush_seconds) >= SLOW_FLUSH:
            yield warning(
                node,
                f"each of its last {FLUSHES} flushes to disk took at least {seconds:.2f} s",
                "Writes wait for flushes. Check the load on its disk and CPU, and keep its "
                "data_dir on a local SSD.",
            )
    _require_servers_measured(facts)


def frequent_elections(facts: Facts) -> Iterator[Finding]:
    """The cluster keeps its leader."""
    counts = ((each.elections, node) for node, each in paths.measurements(facts))
    count, node = max(counts, default=(0, ""))
    if count >= MANY_ELECTIONS:
        yield warning(
            "raft",
            f"{node} has seen {count} elections in the last {WINDOW / 60:.0f} minutes that no "
            "leader asked for",
            "Check the servers for crashes, pauses and full CPUs, and their links for loss and "
            "delay. If you cannot improve those, raise performance.raft_multiplier.",
        )
    _require_servers_measured(facts)


def failing_paths(facts: Facts) -> Iterator[Finding]:
    """Agents reach the live agents that they connect to."""
    for node, measured in paths.measurements(facts):
        for path in measured.paths:
            if path.is_alive and path.is_lasting:
                cause = f"{paths.describe(node, path)} (for {durations.format(path.seconds)})"
                yield warning(f"{node} to {path.peer}", cause, paths.advice(path))
    require_all_agents(facts)


def _require_servers_measured(facts: Facts) -> None:
    reports = {it.node: it for it in known(facts.agents)}
    reasons = []
    for server in known(facts.servers):
        report = reports.get(server.name)
        if report is None:
            reasons.append(f"{server.name or server.address}: not seen, no report for this token")
        elif report.state != "reported":
            reasons.append(f"{server.name}: {UNSEEN[report.state]}")
    if reasons:
        raise Skipped("; ".join(reasons))
