"""Errors of the Raft library, and what the caller can do about each."""

from __future__ import annotations


class RaftError(Exception):
    """Base of every error that Raft raises on purpose."""


class NotLeader(RaftError):
    """The request was not executed, because this member is not the leader.

    ``leader`` is the leader's id, or ``None`` if it is unknown; then retry soon.
    """

    def __init__(self, leader: int | None) -> None:
        super().__init__("not the leader" if leader is not None else "no leader is known")
        self.leader = leader


class FarBehind(RaftError):
    """This follower has a large backlog; the leader would answer sooner."""


class Busy(RaftError):
    """Too much is pending, or leadership is moving. Back off and retry."""


class NoSpace(Busy):
    """The disk is full or almost full, and the operator must free space. Nothing was done."""


class Stalled(Busy):
    """Earlier entries are not being committed, although a quorum answers. Nothing was done."""


class HandingOver(Busy):
    """A leadership transfer is in progress. Nothing was done; retry on the next leader."""


class EntryTooLarge(RaftError):
    """A command of ``size`` bytes was proposed, but only ``limit`` are allowed."""

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(f"the entry has {size} bytes; at most {limit} are allowed")
        self.size = size
        self.limit = limit


class OutcomeUnknown(RaftError):
    """The proposal may or may not be committed; the caller must check before retrying."""


class ChangeRefused(RaftError):
    """The membership change cannot be made now; the message says why."""


class InvalidChange(RaftError):
    """The membership change is not valid for the configuration."""


class MalformedMessage(RaftError):
    """A peer sent bytes that are not a valid message. Close its stream."""


class StorageError(RaftError):
    """A disk operation failed and the member must stop. The message is for the operator."""


class DiskFull(StorageError):
    """The disk is full and nothing was written. Retry after the operator has freed space."""


class OutOfResources(StorageError):
    """A file was not opened for lack of descriptors or memory. It is not damaged; retry."""


class DataDirectoryInUse(StorageError):
    """Another process has this data directory open. Stop it, or choose another directory."""


class OriginalIsRunning(StorageError):
    """This data directory is a copy of that of the only voter, which still runs. Stop one."""


class CorruptStorage(StorageError):
    """Stored data differs from what was written. The message names the file."""
