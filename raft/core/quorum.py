"""Quorum arithmetic for commits and elections, as pure functions.

A joint quorum needs both majorities; an empty one agrees to everything. A voter that has ``moved``
is part of no majority, but all voters together are always a quorum; see ``placement.py``.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import Enum

EVERYTHING = 2**63 - 1
"""The commit index of an empty majority; no index is greater."""


class VoteResult(Enum):
    """The state of an election."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


def majority_committed(
    voters: Sequence[int], acknowledged: Mapping[int, int], moved: Collection[int] = ()
) -> int:
    """The highest index that more than half of ``voters`` acknowledged.

    A voter missing in ``acknowledged`` counts as 0. ``EVERYTHING`` when there are no voters.
    """
    count = len(voters)
    if count == 0:
        return EVERYTHING
    if count == 1:
        return acknowledged.get(voters[0], 0)
    indexes = sorted([acknowledged.get(voter, 0) for voter in voters])
    if moved:
        stayed = {voter: index for voter, index in acknowledged.items() if voter not in moved}
        return max(indexes[0], majority_committed(voters, stayed))
    return indexes[(count - 1) // 2]


def committed(
    voters: Sequence[int],
    outgoing: Sequence[int],
    acknowledged: Mapping[int, int],
    moved: Collection[int] = (),
) -> int:
    """The highest index that both halves acknowledged."""
    index = majority_committed(voters, acknowledged, moved)
    return min(index, majority_committed(outgoing, acknowledged, moved)) if outgoing else index


def majority_vote(
    voters: Sequence[int], votes: Mapping[int, bool], moved: Collection[int] = ()
) -> VoteResult:
    """The result among ``voters``; a voter missing in ``votes`` has not replied."""
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1

    def is_won(*, missing: bool) -> bool:
        yes = [voter for voter in voters if votes.get(voter, missing)]
        return len(yes) == len(voters) or sum(voter not in moved for voter in yes) >= needed

    if is_won(missing=False):
        return VoteResult.WON
    return VoteResult.PENDING if is_won(missing=True) else VoteResult.LOST


def vote_result(
    voters: Sequence[int],
    outgoing: Sequence[int],
    votes: Mapping[int, bool],
    moved: Collection[int] = (),
) -> VoteResult:
    """The joint result: won in both halves, lost in either, otherwise pending."""
    results = (majority_vote(voters, votes, moved), majority_vote(outgoing, votes, moved))
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON
