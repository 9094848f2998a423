"""Settings of a Raft member. Durations are in seconds, sizes in bytes."""

from __future__ import annotations

from enum import Enum
from typing import Final

import msgspec

UNKNOWN_AGE: Final = 365 * 24 * 3600.0
"""Seconds reported for a state that was loaded from disk, and that no leader has confirmed since.

The wall clock cannot tell how long the member was down: it may have been set back.
"""

DIVERGED: Final = "diverged-"
"""Begins the name of a directory with files that conflicted with the leader's log."""

MIB = 1024 * 1024


class OnRemoval(Enum):
    """What a leader does after applying a configuration in which it is not a voter."""

    HAND_OVER = "hand over"
    """Refuse proposals, and transfer leadership once a voter has the whole log.

    A leader that stepped down at once could have a longer log than every voter. Voters on the old
    configuration would need its vote and never get it, so no leader could be elected.
    """
    STEP_DOWN = "step down"
    STAY = "stay"


class CoreConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the Raft core, which counts time in ticks."""

    node_id: int
    election_ticks: int = 20
    heartbeat_ticks: int = 3
    pre_vote: bool = True
    check_quorum: bool = True
    boot_ticks: int = 0
    """Ticks after a start in which no vote is granted: an earlier lease may still be valid."""
    max_append_bytes: int = MIB
    max_append_entries: int = 2_048
    max_inflight: int = 64
    max_inflight_bytes: int = 8 * MIB
    max_committed_bytes: int = 4 * MIB
    """Maximum size of the committed entries in one Ready."""
    max_uncommitted_bytes: int = 32 * MIB
    on_removal: OnRemoval = OnRemoval.HAND_OVER
    validate_changes: bool = True
    lease_reads: bool = True
    """Leaders serve reads from their lease, so a follower must not forget its leader."""


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Timings and limits of a member. The defaults suit one datacenter (round trip under 5 ms)."""

    bootstrap: bool = False
    """Bootstrap a single-voter cluster if there is no state yet."""
    address: str = ""
    """The advertised address of this member; stored in the configuration."""
    name: str = ""
    """This member's name outside of Raft; stored in the configuration."""
    multiplier: int = 1
    """Scales every timing, from 1 to 10, for slow machines and networks."""
    tick: float = 0.05
    """The unit of time; elections and heartbeats are counted in it."""
    heartbeat_ticks: int = 3
    """The heartbeat interval."""
    election_ticks: int = 20
    """The minimum election timeout; the actual one is random, up to twice as long."""
    lease_fraction: float = 0.9
    """The duration of the leader lease, as a fraction of the minimum election timeout.

    The lease must be shorter than the election timeout of every other member too.
    """
    boot_delay: bool = True
    """Grant no vote for one election timeout after the start. Only tests turn this off."""
    log_stalls: bool = True
    """Warn when the event loop is late. Off inside a test, whose own work delays the loop."""
    read_timeout: float = 5.0
    """A linearizable read fails after this long without a quorum."""
    max_entry_bytes: int = MIB + MIB // 2
    """The largest command."""
    max_append_bytes: int = MIB
    """Maximum size of the entries in one append message."""
    max_append_entries: int = 2_048
    """Maximum entries in one append message, and in one batch of proposals."""
    max_inflight: int = 64
    """Maximum append messages in flight to one follower."""
    max_inflight_bytes: int = 8 * MIB
    """Maximum size of the entries in flight to one follower."""
    max_uncommitted_bytes: int = 32 * MIB
    """Beyond this a leader answers Busy."""
    max_apply_lag: int = 16_384
    """Proposals that may wait for their outcome before a leader answers Busy."""
    apply_slice: float = 0.005
    """The driver yields to the event loop after applying for this long."""
    snapshot_threshold: int = 16_384
    """A snapshot is taken after this many entries."""
    snapshot_bytes: int = 64 * MIB
    """A snapshot is taken when the log after the last one is this large."""
    trailing_logs: int = 10_240
    """Entries retained before a snapshot, for followers that lag a little."""
    trailing_bytes: int = 16 * MIB
    """Maximum size of those entries."""
    erase_delay: float = 30.0
    """The wait before erased data is removed from the disk, with all entries up to it.

    Followers get those entries meanwhile, and many erasures cost one snapshot.
    """
    min_free_bytes: int = 64 * MIB
    """Proposals are refused when less disk space is free."""

    def __post_init__(self) -> None:
        if not 1 <= self.multiplier <= 10:
            raise ValueError(f"multiplier ({self.multiplier}) must be from 1 to 10")
        if self.election_ticks < 3 * self.heartbeat_ticks:
            raise ValueError(
                f"election_ticks ({self.election_ticks}) must be at least three times "
                f"heartbeat_ticks ({self.heartbeat_ticks})"
            )

    @property
    def tick_interval(self) -> float:
        """Seconds between two ticks."""
        return self.tick * self.multiplier

    @property
    def election_timeout(self) -> float:
        """The minimum election timeout, in seconds."""
        return self.tick_interval * self.election_ticks

    def core(self, node_id: int) -> CoreConfig:
        """The settings of the core of member ``node_id``."""
        return CoreConfig(
            node_id=node_id,
            election_ticks=self.election_ticks,
            heartbeat_ticks=self.heartbeat_ticks,
            boot_ticks=self.election_ticks if self.boot_delay else 0,
            max_append_bytes=self.max_append_bytes,
            max_append_entries=self.max_append_entries,
            max_inflight=self.max_inflight,
            max_inflight_bytes=self.max_inflight_bytes,
            max_uncommitted_bytes=self.max_uncommitted_bytes,
        )
