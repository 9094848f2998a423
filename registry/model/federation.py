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
    """``acl`` (policies and roles), ``tokens``, ``mesh`` (intentions, config entries), ``hosts``
    or ``ca``.
    """
    state: StreamState
    """A ``failing`` stream resumes by itself once the cause is gone. ``not-federated`` (the
    secondary has records of its own) and ``halted`` (it followed another primary before) last until
    an operator joins the datacenter.
    """
    index: int
    """The primary's index that was reached."""
    lag_seconds: float
    """For how long it may have missed changes; 0 while it is known to be current."""
    last_success: int
    """When a round last succeeded, in seconds since the Unix epoch; 0 for never under this
    leader.
    """
    last_error: int
    """When a round last failed, in the same form."""
    last_error_message: str
    """Why that round failed. The text stays after a later success."""
    last_error_code: str = ""
    """The error code of that message."""


class FederationStatus(Record, frozen=True, kw_only=True):
    """A datacenter's place in the federation, as its leader sees it."""

    datacenter: str
    """The datacenter that is described."""
    primary_datacenter: str
    """The datacenter that ACLs and mesh configuration are copied from."""
    streams: tuple[StreamReport, ...]
    """The status of each group of records that it copies from the primary. Empty in the primary."""
