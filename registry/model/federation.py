"""The status of federation: what a secondary datacenter replicates, and how well."""

from __future__ import annotations

from typing import Literal, TypeAlias

from .records import Record

StreamState: TypeAlias = Literal["starting", "replicating", "failing", "not-federated", "halted"]
"""``failing`` heals when its cause ends. ``not-federated``: the datacenter has records of its own.
``halted``: the primary is not the one that was replicated. Both last until an operator joins it.
"""


class StreamReport(Record, frozen=True, kw_only=True):
    """The replication of one group of records."""

    name: str
    """``acl`` (policies and roles), ``tokens``, ``mesh`` (intentions, config entries) or ``ca``."""
    state: StreamState
    index: int
    """The primary's index that was reached."""
    lag_seconds: float
    """For how long it may have missed changes; 0 while it is known to be current."""
    last_success: int
    """Seconds since the Unix epoch; 0: never under this leader."""
    last_error: int
    last_error_message: str
    """It stays after a success. Unless the state is ``replicating``, it gives the cause."""


class FederationStatus(Record, frozen=True, kw_only=True):
    """A datacenter's place in the federation, as its leader sees it."""

    datacenter: str
    primary_datacenter: str
    streams: tuple[StreamReport, ...]
    """Empty in the primary."""
