"""The watermark: what a member has acknowledged, recorded separately from its log.

A lost tail of a log looks like a write that never happened. So each write of the log is followed by
a write of the watermark, and only then acknowledged. A log that is ahead of the watermark was
interrupted by a crash; a log that is behind it has lost data. No I/O: see ``watermark_files.py``.

Invariants
    M1  The stored log, term and vote cover the stored watermark at every instant. Before a write
        that shortens the log, the watermark is lowered.
    M2  While a member is recovering, its watermark keeps the highest position it ever had.

Source: Alagappan et al., Protocol-Aware Recovery for Consensus-Based Storage (FAST 2018): persist
records, which distinguish a crash from corruption, and two copies of term and vote.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from lictor.raft.errors import InvalidChange
from lictor.raft.membership import Configuration, apply_change_set, decode_change_set
from lictor.raft.messages import Entry, EntryKind, HardState, SnapshotHeader


class Position(NamedTuple):
    """The end of a log. Positions compare as logs do in an election."""

    term: int = 0
    last_index: int = 0


class Watermark(msgspec.Struct, frozen=True, array_like=True):
    """The term, vote and end of the log that one member may have acknowledged."""

    node_id: int
    term: int = 0
    vote: int = 0
    position: Position = Position()
    other_voters: int = 0
    """Voters besides this member, in the last configuration of its log."""
    recovering: bool = False
    """The member may have lost entries, and no leader has brought it up to date since."""
    is_exact: bool = True
    """False if the watermark itself was lost, so that more may have been acknowledged."""

    @property
    def is_blank(self) -> bool:
        """Whether the member has never voted or acknowledged anything."""
        return self.term == 0 and self.position.last_index == 0 and self.is_exact

    @property
    def is_alone(self) -> bool:
        """Whether no other member can lead, and so none can repair this one."""
        return self.other_voters == 0 and (self.position.last_index > 0 or not self.is_exact)

    def shortfall(self, hard: HardState, position: Position) -> str:
        """What a log that ends at ``position`` lacks of this watermark; empty if nothing."""
        if position < self.position:
            return (
                f"the log ends at entry {position.last_index} of term {position.term}, but entry "
                f"{self.position.last_index} of term {self.position.term} was acknowledged"
            )
        if hard.term < self.term:
            return f"the stored term is {hard.term}, but term {self.term} was acknowledged"
        if hard.term == self.term and self.vote not in {0, hard.vote}:
            return f"the vote of term {self.term} is missing"
        return ""

    def floor(self, after: Watermark) -> Watermark:
        """The watermark that holds both before and after a write that leads to ``after`` (M1)."""
        return replace(self, position=after.position) if after.position < self.position else self

    def raised(self, hard: HardState) -> HardState:
        """``hard`` with the term and vote of this watermark, where those are later."""
        if (hard.term, hard.vote != 0) > (self.term, self.vote != 0):
            return hard
        return HardState(self.term, self.vote, hard.commit)


class Summary(msgspec.Struct, frozen=True):
    """What a storage holds, as far as its watermark depends on it. Each write gives a new one."""

    mark: Watermark
    position: Position = Position()
    configurations: tuple[tuple[int, Configuration], ...] = ((0, Configuration()),)
    """The configuration from each index on, ascending; uncommitted ones too."""

    def saved(self, hard: HardState | None, entries: Sequence[Entry]) -> Summary:
        """After ``entries`` have replaced the log from their first index on."""
        position, configurations = self.position, self.configurations
        if entries:
            position = Position(entries[-1].term, entries[-1].index)
            if configurations[-1][0] >= entries[0].index:
                retained = [each for each in configurations[1:] if each[0] < entries[0].index]
                configurations = (configurations[0], *retained)
            change = int(EntryKind.CHANGE)
            for entry in entries:
                if entry.kind == change:
                    configurations += ((entry.index, changed(configurations[-1][1], entry)),)
        return self._marked(hard, position, configurations)

    def installed(self, snapshot: SnapshotHeader, hard: HardState | None) -> Summary:
        """After ``snapshot`` has replaced the whole log."""
        position = Position(snapshot.term, snapshot.index)
        return self._marked(hard, position, ((snapshot.index, snapshot.configuration),))

    def flagged(self, *, recovering: bool) -> Summary:
        """After the member has detected lost entries, or has been repaired."""
        if recovering == self.mark.recovering:
            return self
        others = max(1, self.mark.other_voters)  # the leader that revealed the loss
        mark = replace(
            self.mark, recovering=recovering, is_exact=not recovering, other_voters=others
        )
        return replace(self, mark=mark).saved(None, ())

    def _marked(
        self,
        hard: HardState | None,
        position: Position,
        configurations: tuple[tuple[int, Configuration], ...],
    ) -> Summary:
        mark = self.mark
        term, vote = (mark.term, mark.vote) if hard is None else (hard.term, hard.vote)
        if mark.recovering:
            mark = replace(mark, term=term, vote=vote, position=max(position, mark.position))  # M2
        else:
            voters = configurations[-1][1].all_voters
            others = len(voters) - (mark.node_id in voters)
            mark = Watermark(mark.node_id, term, vote, position, others)
        return Summary(mark, position, configurations)


def summary_of(
    mark: Watermark, hard: HardState, snapshot: SnapshotHeader | None, entries: Sequence[Entry]
) -> Summary:
    """The summary of a storage that was just opened, and whose stored watermark is ``mark``."""
    summary = Summary(mark)
    if snapshot is not None:
        summary = summary.installed(snapshot, hard)
    base = summary.position.last_index
    return summary.saved(hard, [entry for entry in entries if entry.index > base])


def changed(configuration: Configuration, entry: Entry) -> Configuration:
    """The configuration after the membership change in ``entry``.

    An invalid change is ignored here: it stops the member if it is ever applied.
    """
    try:
        return apply_change_set(configuration, decode_change_set(entry.data))
    except InvalidChange, ValueError:
        return configuration
