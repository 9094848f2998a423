"""Durable storage of the Raft log, hard state and snapshots."""

from .interfaces import IncomingSnapshot, Recovered, Storage, check_recovered
from .sqlite import SqliteStorage

__all__ = ["IncomingSnapshot", "Recovered", "SqliteStorage", "Storage", "check_recovered"]
