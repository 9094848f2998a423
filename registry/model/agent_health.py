"""What an agent tells ``lictor doctor`` about its own work."""

from __future__ import annotations

from typing import Final, Literal

from .acl import secret_digest
from .records import Record

MIN_INTERVAL: Final = 30.0
TARGET_RATE: Final = 32.0
"""Unchanged reports per second, over all client agents."""

MAX_CONDITIONS: Final = 8
MAX_LEAVES: Final = 4
MAX_UNCONFIRMED: Final = 8
MAX_DNS_RULES: Final = 32
MAX_PATHS: Final = 8
MAX_OPEN: Final = 16
MAX_OPEN_ID: Final = 128
MAX_TOKENS: Final = 64
MAX_REPORT_BYTES: Final = 16 << 10


def report_interval(members: int) -> float:
    """Seconds between two unchanged reports of an agent, in a cluster of ``members``."""
    return max(MIN_INTERVAL, members / TARGET_RATE)


def token_mark(secret: str) -> str:
    """Stands for a token in a report."""
    return secret_digest(secret)[:12]


class LoggedCondition(Record, frozen=True, kw_only=True):
    """A warning or error that an agent keeps logging."""

    message: str
    is_error: bool
    lines: int
    seconds: int
    """For how long it has been logged."""
    detail: str = ""
    """The fields of a recent line."""


class SyncFault(Record, frozen=True, kw_only=True):
    """Why the catalog differs from an agent's own state."""

    kind: Literal["failing", "denied", "rejected"]
    instances: int = 0
    """How many service instances were denied or rejected; 0 if only the node was."""
    detail: str = ""


class ReadRule(Record, frozen=True, kw_only=True):
    """Whether a token may read the services or nodes that have a name, or begin with it."""

    resource: str
    name: str
    is_prefix: bool
    allows: bool


class FailingPath(Record, frozen=True, kw_only=True):
    """An address that an agent has recently failed to reach, and not reached since."""

    peer: str
    """The member at that address; empty if gossip knows none."""
    is_alive: bool
    """Whether gossip has that member as alive."""
    port: Literal["server", "gossip"]
    address: str
    error: str
    """That of the last attempt."""
    is_stalled: bool
    """Whether that attempt connected, and then got no answer."""
    seconds: int
    """From the first failure to the last."""
    age: int
    """Seconds since the last failure."""
    is_wan: bool = False
    """Whether the address is one of the WAN pool."""
    is_udp: bool = False
    """Whether only the direct UDP probes fail."""

    @property
    def is_lasting(self) -> bool:
        """Whether it has failed for longer than a restart takes, and still does."""
        return self.seconds >= 10 and self.age <= 45


class LostQuorum(Record, frozen=True, kw_only=True):
    """So many voters have come back without their data that no leader can be elected."""

    cause: str
    fix: str
    peers: str = ""
    """The content of peers.json, which ``fix`` quotes."""


class Measurements(Record, frozen=True, kw_only=True):
    """What an agent has seen of its clock, its network and, on a server, of Raft."""

    wall: float
    """Its clock, in seconds since the Unix epoch."""
    paths: tuple[FailingPath, ...] = ()
    flush_seconds: float = 0.0
    """The fastest of its last flushes; 0 if it has had too few."""
    elections: int = 0
    """The recent ones, without leadership transfers."""
    lost_quorum: LostQuorum | None = None


class AgentHealth(Record, frozen=True, kw_only=True):
    """An agent's logged conditions, and whether its sync and its DNS work."""

    conditions: tuple[LoggedCondition, ...] = ()
    omitted: int = 0
    """Further conditions."""
    sync: SyncFault | None = None
    dns_fault: str = ""
    """Why DNS finds no service at all."""
    dns_rules: tuple[ReadRule, ...] = ()
    """Those of the DNS token, if it may read only a part of the catalog."""
    dns_unknown: str = ""
    """Why it is not known what DNS finds."""
    postdated_leaves: tuple[tuple[str, int, bool], ...] = ()
    """Leaves that are not valid yet: the service, the start, and whether another leaf works."""
    unconfirmed: tuple[tuple[str, int], ...] = ()
    """Instances whose checks no token may write: the id, and the seconds since that was found."""
    unconfirmed_omitted: int = 0
    """Further such instances."""
    leaf_roots: tuple[str, ...] | None = None
    """The IDs of the roots above its leaves."""
    tokens: dict[str, str] | None = None
    """What it uses each token for, by :func:`token_mark`; ``None`` if hidden."""
    measured: Measurements | None = None
    open_programs: dict[str, str] | None = None
    """Where programs listen beyond loopback, by the start of their sidecar's ID.

    ``None`` if hidden, or not observed.
    """
