"""Autopilot decisions: server health, promotion to voter and dead server removal.

Pure: server status and the time come in; decisions go out with their reasons.
``autopilot_loop.py`` applies them.

Source: Consul's autopilot, as observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from lictor.raft.config import UNKNOWN_AGE
from lictor.raft.membership import Configuration
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.config.sections import Autopilot
from lictor.registry.model.records import AutopilotSettings

ALIVE: Final = "alive"
LEAVING: Final = "leaving"
LEFT: Final = "left"
FAILED: Final = "failed"
NONE: Final = "none"
"""Serf statuses of a server; ``NONE`` if gossip does not know it."""

UNKNOWN_CONTACT: Final = -1e-9
"""Last contact of a server that has never answered. Source: observed, minus one nanosecond."""

MIN_VOTERS: Final = 3
"""The smallest cluster that tolerates a failure."""


def overridden(given: Autopilot, stored: AutopilotSettings) -> list[str]:
    """The settings that an agent's configuration changes, but for which the cluster has its own."""
    wanted, default = settings_of(given), settings_of(Autopilot())
    return [
        name
        for name in given.__struct_fields__
        if getattr(wanted, name) not in {getattr(default, name), getattr(stored, name)}
    ]


def settings_of(given: Autopilot) -> AutopilotSettings:
    """An agent's autopilot configuration as the replicated record."""
    return AutopilotSettings(
        cleanup_dead_servers=given.cleanup_dead_servers,
        last_contact_threshold=round(given.last_contact_threshold * NANOSECONDS),
        max_trailing_logs=given.max_trailing_logs,
        min_quorum=given.min_quorum,
        server_stabilization_time=round(given.server_stabilization_time * NANOSECONDS),
        redundancy_zone_tag=given.redundancy_zone_tag,
        disable_upgrade_migration=given.disable_upgrade_migration,
        upgrade_version_tag=given.upgrade_version_tag,
        create_index=0,
        modify_index=0,
    )


DEFAULTS: Final = settings_of(Autopilot())
"""The settings until the first leader has written its own."""


class ServerMember(msgspec.Struct, frozen=True, kw_only=True):
    """A server as gossip reports it."""

    raft_id: int
    name: str
    node_id: str
    address: str
    """``host:port``."""
    status: str
    version: str = ""
    format_version: int = 0
    """0 if it is not known."""
    read_replica: bool = False
    will_return: bool = False
    """Whether it has announced a restart or a reboot."""


class Stats(msgspec.Struct, frozen=True):
    """The Raft statistics that a server reports."""

    last_contact: float
    """Seconds since it heard from the leader; 0 on the leader."""
    last_term: int
    last_index: int
    storage_fault: str = ""
    """Why it cannot store entries reliably; empty if it can."""


class Health(msgspec.Struct, frozen=True, kw_only=True):
    """The leader's assessment of one server."""

    server: ServerMember
    leader: bool
    voter: bool
    stats: Stats | None
    """``None`` if it did not answer."""
    last_known: Stats | None = None
    """``stats``, or else the last ones with their age; ``None`` if it has never answered."""
    polled_at: float = 0.0
    healthy: bool
    reason: str
    """Why it is unhealthy; empty if it is healthy."""
    since: float | None = None
    """When its health last changed, by the leader's clock; ``None`` if it has never answered."""
    since_wall: float = 0.0
    """The same in seconds since the Unix epoch."""


class Removal(msgspec.Struct, frozen=True):
    """The dead server to remove next, or why there is none."""

    server: ServerMember | None
    reason: str


class Promotion(msgspec.Struct, frozen=True):
    """The learner to promote next, or why there is none."""

    raft_id: int | None
    reason: str


def unknown_to_gossip(configuration: Configuration, raft_id: int) -> ServerMember:
    """A Raft member that gossip does not know."""
    return ServerMember(
        raft_id=raft_id,
        name="",
        node_id=configuration.name(raft_id),
        address=configuration.address(raft_id) or "",
        status=NONE,
    )


def assess(
    before: Mapping[int, Health],
    configuration: Configuration,
    *,
    seen: Mapping[int, ServerMember],
    stats: Mapping[int, Stats],
    leader: int,
    settings: AutopilotSettings,
    now: float,
    wall: float,
    matched: Mapping[int, int],
) -> dict[int, Health]:
    """The health of every member of ``configuration``, by ascending Raft id.

    ``before`` is the previous result; ``stats`` has the servers that answered, the leader too.
    ``matched`` has the last index that each follower has acknowledged to this leader.
    """
    led = stats[leader]
    found: dict[int, Health] = {}
    for member in configuration.members:
        server = seen.get(member) or unknown_to_gossip(configuration, member)
        reported = stats.get(member)
        reason = unhealthy_reason(server.status, reported, led=led, settings=settings)
        previous = before.get(member)
        last_known = reported or _aged(previous, matched.get(member, 0), now)
        since, since_wall = (now, wall) if last_known is not None else (None, 0.0)
        if previous is not None and previous.since is not None and previous.healthy == (not reason):
            since, since_wall = previous.since, previous.since_wall
        found[member] = Health(
            server=server,
            leader=member == leader,
            voter=member in configuration.all_voters,
            stats=reported,
            last_known=last_known,
            polled_at=now,
            healthy=not reason,
            reason=reason,
            since=since,
            since_wall=since_wall,
        )
    return found


def _aged(previous: Health | None, matched: int, now: float) -> Stats | None:
    """The stats of a silent server. It may have stored entries after it last reported."""
    if previous is None or (stats := previous.last_known) is None:
        return None
    silence = stats.last_contact + now - previous.polled_at
    return Stats(min(silence, UNKNOWN_AGE), stats.last_term, max(stats.last_index, matched))


def unhealthy_reason(
    status: str, stats: Stats | None, *, led: Stats, settings: AutopilotSettings
) -> str:
    """Why a server is unhealthy; empty if it is healthy. ``led`` is the leader's own stats."""
    if status != ALIVE:
        return f"serf status is {status}"
    if stats is None:
        return "it does not answer"
    if stats.storage_fault:
        return stats.storage_fault
    contact = round(stats.last_contact * NANOSECONDS)
    if contact > settings.last_contact_threshold:
        if stats.last_contact >= UNKNOWN_AGE:
            return "it has not caught up with the leader since it started"
        return f"it heard from the leader {stats.last_contact:.3f} s ago"
    if stats.last_term != led.last_term:
        return f"its log ends in term {stats.last_term}, the leader's in {led.last_term}"
    trailing = led.last_index - stats.last_index
    if trailing > settings.max_trailing_logs:
        return f"it trails by {trailing} entries"
    return ""


def failure_tolerance(health: Iterable[Health]) -> int:
    """How many healthy voters can fail without losing quorum."""
    voters = [each for each in health if each.voter]
    healthy = sum(each.healthy for each in voters)
    return max(0, healthy - (len(voters) // 2 + 1))


def desired_voters(voters: int, expect: int) -> int:
    """The number of voters that autopilot maintains in a cluster that has ``voters``.

    It is ``expect``, the servers' ``bootstrap_expect``. If that is not set, or the cluster was
    shrunk below it, it is the largest odd number that the cluster has: a removal from an odd
    number of voters does not lower the quorum.
    """
    if MIN_VOTERS <= expect <= voters:
        return expect
    return max(MIN_VOTERS, voters if voters % 2 else voters - 1)


def promotion(
    configuration: Configuration,
    health: Mapping[int, Health],
    settings: AutopilotSettings,
    *,
    now: float,
    expect: int = 0,
) -> Promotion:
    """The learner to promote now: one that has been healthy for the stabilization time.

    It need not wait if the cluster lacks a voter and one more does not raise the quorum: then
    even an unstable server only adds to the failure tolerance.
    """
    reasons = []
    voters = len(configuration.all_voters)
    is_needed = voters % 2 == 0 and voters < (settings.min_quorum or max(expect, MIN_VOTERS))
    stabilization = 0.0 if is_needed else settings.server_stabilization_time / NANOSECONDS
    for learner in configuration.learners:
        found = health.get(learner)
        if found is None:
            continue
        name = found.server.name or found.server.address
        if found.server.read_replica:
            reasons.append(f"{name} is a read replica")
        elif not found.healthy or found.since is None:
            reasons.append(f"{name}: {found.reason or 'it is new'}")
        elif now - found.since < stabilization:
            reasons.append(f"{name} is healthy for {now - found.since:.1f} s only")
        else:
            return Promotion(learner, f"{name} is healthy for {now - found.since:.1f} s")
    return Promotion(None, "; ".join(reasons) or "every member votes")


def removal(
    configuration: Configuration,
    dead: Sequence[ServerMember],
    settings: AutopilotSettings,
    *,
    expect: int = 0,
) -> Removal:
    """Which of the ``dead`` members to remove next, or why none.

    A dead read replica or learner can always be removed. Voters are removed only if at most
    (n - 1) / 2 of all n are dead, and never below the minimum quorum or, if that is not set, below
    :func:`desired_voters`. A voter that stays can vote as soon as it returns.
    """
    if not dead:
        return Removal(None, "no server is dead")
    if not settings.cleanup_dead_servers:
        return Removal(None, "dead servers are not to be removed")
    voters = set(configuration.all_voters)
    for server in dead:
        if server.raft_id not in voters:
            return Removal(server, "it is dead and has no vote")
    gone, size = len(dead), len(voters)
    if size - gone < settings.min_quorum:
        return Removal(
            None,
            f"removing {gone} of {size} servers would leave fewer than the minimal quorum"
            f" of {settings.min_quorum}",
        )
    if not settings.min_quorum and size <= (desired := desired_voters(size, expect)):
        return Removal(None, f"the cluster needs {desired} voters, and there is no replacement")
    if gone > (size - 1) // 2:
        return Removal(None, f"{gone} of {size} servers are dead: too many to remove any safely")
    return Removal(dead[0], f"{gone} of {size} servers are dead")
