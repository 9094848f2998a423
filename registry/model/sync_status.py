"""What a Kubernetes sync stores about itself, for its other copies, the leader and the doctor.

Its keys are below ``lictor/sync/NODE/CLUSTER/``. The session of its lock is the heartbeat, so an
idle sync writes nothing.
"""

from __future__ import annotations

from typing import Final

import msgspec

PREFIX: Final = "lictor/sync/"
LOCK_KEY: Final = ".lock"
STATUS_KEY: Final = "status"
CLUSTER_KEY: Final = "external-k8s-cluster"
"""In the meta of a synced instance."""
NAMESPACE_KEY: Final = "external-k8s-ns"
EXPIRING_OUTPUT: Final = "Ready in Kubernetes, for as long as the sync runs"
"""The leader changes only checks with this output, so a key alone makes no instance critical."""
SCALED_TO_ZERO_OUTPUT: Final = "Not ready in Kubernetes: the Service has no endpoints"
"""Tells the doctor that the instance may be critical on purpose."""
MAX_BYTES: Final = 128 << 10


class SyncStatus(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The value of the status key, as JSON."""

    session: str
    """Of the last worker's lock."""
    has_synced: bool = False
    """Whether that worker completed a pass."""
    flags: dict[str, str] = {}
    critical_after: float = 0.0
    """Seconds without a worker after which the instances are critical; 0 for never."""
    stopped_at: int = 0
    """When the leader found it without a worker, in seconds since the Unix epoch."""
    problems: tuple[tuple[str, str], ...] = ()
    """The first Services with a contested name or a refused write, each with the reason."""


def prefix_of(node: str, cluster: str) -> str:
    """The prefix of one sync's keys."""
    return f"{PREFIX}{node.lower()}/{cluster}/"


def decode_status(value: bytes | None) -> SyncStatus | None:
    """``None`` for a value that no sync wrote. A worker replaces such a value."""
    if not value or len(value) > MAX_BYTES:
        return None
    try:
        status = msgspec.json.decode(value, type=SyncStatus)
    except ValueError, RecursionError:
        return None
    return status if 0 <= status.stopped_at < 1 << 35 else None


def is_working(status: SyncStatus | None, holder: str) -> bool:
    """Whether the session ``holder`` of the lock syncs. A new holder has no status yet."""
    return bool(holder) and (status is None or status.session != holder or status.has_synced)
