"""A follower's handling of appends, heartbeats and snapshots.

An acknowledgement is sent only after the entries that it covers are on disk.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from lictor.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    SnapshotHeader,
)

from .election import Role
from .watermark import Watermark

if TYPE_CHECKING:
    from .raft import Core


def on_append(core: Core, message: AppendEntries) -> None:
    """Append the entries, or reject them with a hint at where the logs may match."""
    _follow_leader(core, message.sender)
    log = core.log
    if _conflicts(core, message):
        return
    if message.checksums:
        core.matched = 0  # this leader has matched nothing yet, whatever another of its term had
    if message.prev_index < log.committed:
        # C5: what is committed here is not taken to be the leader's before it was compared
        compared = max(core.matched, message.prev_index + len(message.entries))
        _acknowledge(core, message.sender, min(log.committed, compared))
        return
    proven = log.maybe_append(
        message.prev_index, message.prev_term, message.entries, message.commit
    )
    if proven is not None:
        _acknowledge(core, message.sender, proven)
        _maybe_recovered(core, message.commit)
        return
    hint, hint_term = log.find_conflict_by_term(
        min(message.prev_index, log.last_index), message.prev_term
    )
    core.send_after_persist(
        AppendEntriesReply(
            core.id,
            message.sender,
            core.term,
            message.prev_index,
            reject=True,
            hint_index=hint,
            hint_term=hint_term,
        )
    )


def on_heartbeat(core: Core, message: Heartbeat) -> None:
    """Reset the election timer and advance the commit index.

    The leader sends no index beyond what this member acknowledged. A shorter log has lost entries:
    the whole directory may be an older copy, which no check on disk can detect. Such a log may also
    hold entries that were replaced since, so only the prefix known to match is committed.
    """
    _follow_leader(core, message.sender)
    log = core.log
    if message.commit > log.last_index and core.lost is None:
        core.lost = Watermark(core.id, recovering=True, is_exact=False)
    matching = log.last_index if log.last_term == core.term else core.matched
    log.commit_to(min(message.commit, matching))
    _maybe_recovered(core, message.leader_commit)
    core.leader_refuses_writes = message.refuses_writes
    core.send(HeartbeatReply(core.id, message.sender, core.term, message.round, core.lacks_space))


def on_partial_message(core: Core, leader: int) -> None:
    """Stand in for the heartbeats that wait behind a large message of this term's ``leader``."""
    _follow_leader(core, leader)
    core.send(HeartbeatReply(core.id, leader, core.term, round=0, lacks_space=core.lacks_space))


def on_snapshot(core: Core, message: InstallSnapshot) -> None:
    """Accept a snapshot, which is already on this member's disk."""
    _follow_leader(core, message.sender)
    for term, index in (*message.terms, (message.snapshot.term, message.snapshot.index)):
        if core.detect_conflict(index, term):
            return
    restored = _restore(core, message.snapshot)
    _acknowledge(core, message.sender, core.log.last_index if restored else core.log.committed)


def _conflicts(core: Core, message: AppendEntries) -> bool:
    """Compare ``message`` with the part of the log that it overlaps (C5)."""
    log = core.log
    if core.detect_conflict(message.prev_index, message.prev_term):
        return True
    # equal indexes and terms prove equal logs only if no member has ever lost its vote
    if message.checksums and log.matches(message.prev_index, message.prev_term):
        index = log.mismatch(message.prev_index, message.checksums)
        if index is not None:
            core.stop(f"other commands between entries {index} and {message.prev_index}")
            return True
    for entry in message.entries[: max(0, log.last_index - message.prev_index)]:
        if log.differs(entry):
            core.stop(f"another command in entry {entry.index}")
        if core.conflict or core.detect_conflict(entry.index, entry.term):
            return True
    return False


def _restore(core: Core, snapshot: SnapshotHeader) -> bool:
    log = core.log
    if snapshot.index <= log.committed:
        return False
    # accepted even if it is older than the change that added this member
    if log.matches(snapshot.index, snapshot.term):
        log.commit_to(snapshot.index)
        return False
    # its configuration takes effect on installation: the write in flight may still
    # deliver committed entries, which are applied to the previous configuration
    log.restore(snapshot)
    return True


def _maybe_recovered(core: Core, leader_commit: int) -> None:
    """End the recovery once the log has all committed and all acknowledged entries (C4).

    An entry of the leader's own term follows everything that earlier leaders committed.
    """
    lost, log = core.lost, core.log
    if (
        lost is not None
        and log.committed >= leader_commit
        and log.term(core.matched) == core.term
        and (log.last_term, log.last_index) >= lost.position
    ):
        core.lost = None


def _acknowledge(core: Core, leader: int, index: int) -> None:
    core.matched = max(core.matched, index)
    core.send_after_persist(AppendEntriesReply(core.id, leader, core.term, index))


def _follow_leader(core: Core, leader: int) -> None:
    if core.role is not Role.FOLLOWER:
        core.become_follower(core.term, leader)
    core.election_elapsed = 0
    core.leader = core.term_leader = leader
