"""What must hold at every moment of a cluster's life, whatever happens to it.

The checker sees every message as it leaves, every command as it is applied, and looks at every
member a hundred times a second. It remembers over restarts what members may not forget.

Source of the five: Raft paper, figure 3.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from lictor.raft.messages import (
    AnyMessage,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    InstallSnapshot,
    RequestVoteReply,
)
from lictor.raft.node.node import Node
from lictor.raft.storage.memory import MemoryStorage
from lictor.raft.transport.tcp import PeerTransport


class Broken(AssertionError):
    """An invariant does not hold."""


def hold(condition: bool, what: str, *details: object) -> None:
    if not condition:
        raise Broken(f"{what}: {details}")


class InvariantChecker:
    """What is known to be true for ever."""

    def __init__(self) -> None:
        self.broken: BaseException | None = None
        self.leaders: dict[int, int] = {}
        self.votes: dict[tuple[int, int], int] = {}
        self.chain: dict[tuple[int, int], tuple[int, int]] = {}
        self.led: dict[tuple[int, int], tuple[int, int]] = {}
        self.committed: dict[int, tuple[int, int]] = {}
        """By index: the entry's term, and the earliest term in which it was seen committed."""
        self.commands: dict[int, tuple[bytes, bytes]] = {}
        self._seen: dict[Node, int] = {}
        self._lengths: dict[Node, tuple[int, int]] = {}

    # -- messages ------------------------------------------------------------------------------

    def sent(self, node: Node, storage: MemoryStorage, messages: Sequence[AnyMessage]) -> None:
        """``node`` lets ``messages`` leave."""
        for message in messages:
            if isinstance(message, AppendEntries | Heartbeat | InstallSnapshot):
                self._leads(node, message.term)
            if isinstance(message, AppendEntries):
                self._matches(message.prev_term, message.entries)
                self._appends_only(message)
            elif isinstance(message, AppendEntriesReply) and not message.reject:
                hard, last = storage.durable
                # what a newer leader has replaced before it was written promises nothing any more
                on_disk = last >= message.index or hard.term > message.term
                hold(on_disk, "acknowledged before it was on disk", message, last)
                hold(hard.term >= message.term, "a term left before it was on disk", message)
            elif isinstance(message, RequestVoteReply) and not message.reject:
                hard, _ = storage.durable
                on_disk = hard.term > message.term or (hard.term, hard.vote) == (
                    message.term,
                    message.to,
                )
                hold(on_disk, "a vote left before it was on disk", message, hard)
                vote = self.votes.setdefault((message.sender, message.term), message.to)
                hold(vote == message.to, "voted twice in a term", message, vote)

    def _leads(self, node: Node, term: int) -> None:
        leader = self.leaders.setdefault(term, node.node_id)
        hold(leader == node.node_id, "election safety: two leaders of a term", term, leader)
        if self._lengths.get(node, (0, 0))[0] != term:
            self._complete(node, term)
            self._lengths[node] = (term, node.last_index)

    def _complete(self, node: Node, term: int) -> None:
        log = node._driver.core.log
        for index, (entry_term, seen_in) in self.committed.items():
            if seen_in < term and index > log.base_index:
                hold(
                    log.term(index) == entry_term,
                    "leader completeness: a new leader lacks a committed entry",
                    (node.node_id, term, index, entry_term, log.term(index), seen_in),
                )

    def _matches(self, before: int, entries: Sequence[Entry]) -> None:
        for entry in entries:
            known = self.chain.setdefault((entry.index, entry.term), (before, entry.crc))
            hold(known == (before, entry.crc), "log matching: two logs differ", entry, known)
            before = entry.term

    def _appends_only(self, message: AppendEntries) -> None:
        for entry in message.entries:
            what = (entry.term, entry.crc)
            known = self.led.setdefault((message.term, entry.index), what)
            hold(known == what, "leader append-only: an entry was replaced", message.term, entry)

    # -- state ---------------------------------------------------------------------------------

    def applied(self, index: int, data: bytes, digest: bytes) -> None:
        """A member has applied ``data`` at ``index``; ``digest`` is over all until there."""
        known = self.commands.setdefault(index, (data, digest))
        hold(known == (data, digest), "state machine safety: two histories", index, known[0], data)

    def look(self, nodes: Mapping[str, Node]) -> None:
        """Look at every member that lives."""
        for node in nodes.values():
            core = node._driver.core
            log = core.log
            hold(
                log.applied <= log.committed <= log.last_index, "the log's indexes are in disorder"
            )
            seen = self._seen.get(node, log.base_index)
            for index in range(max(seen, log.base_index) + 1, log.committed + 1):
                term = log.term(index)
                assert term is not None
                known = self.committed.setdefault(index, (term, core.term))
                hold(known[0] == term, "state machine safety: two commits", index, known, term)
                if core.term < known[1]:
                    self.committed[index] = (term, core.term)
            hold(log.committed >= seen, "a commit index went backwards", seen, log.committed)
            self._seen[node] = log.committed
            if core.leadership is not None:
                term, length = self._lengths.get(node, (0, 0))
                if term == core.term:
                    hold(log.last_index >= length, "leader append-only: the log became shorter")
                    self._lengths[node] = (term, log.last_index)
        holders = [name for name, node in nodes.items() if node.has_lease()]
        hold(len(holders) <= 1, "two members hold a lease at one instant", holders)

    def guarded(self, check: Callable[[], None]) -> None:
        """Run ``check``; the first failure is kept until the simulation raises it."""
        try:
            check()
        except AssertionError as error:
            self.broken = self.broken or error
            raise


class WatchedTransport(PeerTransport):
    """The shipped transport, with each message shown to the checker."""

    checker: InvariantChecker
    node: Node
    storage: MemoryStorage

    def send(self, messages: Sequence[AnyMessage]) -> None:
        self.checker.guarded(lambda: self.checker.sent(self.node, self.storage, messages))
        super().send(messages)
