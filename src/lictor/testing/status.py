"""What the servers of a test cluster report about themselves, and what follows from it. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Status:
    """One server's view of its cluster."""

    name: str
    raft_id: int
    term: int
    leader_id: int | None
    is_leader: bool
    voters: frozenset[int]
    commit_index: int
    applied_index: int
    alive: frozenset[str]
    """The members that are alive in its gossip pool."""
    passing: frozenset[str]
    """The nodes whose ``serfHealth`` passes in its catalog."""
    missing: tuple[str, ...]
    """What a first leader sets up, and this server does not have yet."""


Side = Sequence[Status]
"""The running servers that reach each other."""


def has_quorum(side: Side) -> bool:
    """Whether ``side`` can elect a leader."""
    here = {each.raft_id for each in side}
    return any(2 * len(each.voters & here) > len(each.voters) for each in side)


def leader_of(side: Side) -> Status | None:
    """The leader, if a quorum and every other voter of ``side`` follow it in its term."""
    for leader in side:
        if leader.is_leader:
            voters = [each for each in side if each.raft_id in leader.voters]
            agree = {(each.term, each.leader_id) for each in voters}
            if 2 * len(voters) > len(leader.voters) and agree == {(leader.term, leader.raft_id)}:
                return leader
    return None


def unsettled(side: Side, *, index: int) -> str:
    """What ``side`` has yet to do before it serves; empty if nothing.

    Every server must have applied the log up to ``index``. Without a quorum only gossip can settle.
    """
    names = {each.name for each in side}
    for each in side:
        if unseen := names - each.alive:
            return f"{each.name} does not see {min(unseen)} in gossip"
    if not has_quorum(side):
        return ""
    leader = leader_of(side)
    if leader is None:
        return "no leader is elected"
    for each in side:
        if each.raft_id not in leader.voters:
            return f"{each.name} is not a voter"
        if each.applied_index < index:
            return f"{each.name} has not caught up"
        if failing := names - each.passing:
            return f"{min(failing)} is not healthy in the catalog of {each.name}"
        if each.missing:
            return f"{each.name} has no {each.missing[0]}"
    return ""
