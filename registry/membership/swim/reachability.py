"""Infers from incoming messages whether the other members consider the local member alive.

Members probe only a peer that they consider alive or suspect, and only at the address they know.
"""

from __future__ import annotations

from math import inf
from typing import Final

MAX_PROBE_GAP: Final = 3
"""The longest normal gap between incoming probes, as a multiple of the failure detection time.

Probes come in random order, so long gaps occur.
"""


class Reachability:
    """Records when the local member was last probed, answered, and called suspect or dead."""

    def __init__(self) -> None:
        self.probed_at = -inf
        self.acked_at = -inf
        """When a member last answered one of our probes."""
        self.accused_at = -inf
        """When a message last called the local member suspect or dead."""

    @property
    def was_probed(self) -> bool:
        """Whether any member has probed the local one since its start."""
        return self.probed_at > -inf

    def is_reached(self, *, detection_time: float, now: float) -> bool:
        """Whether recent probes and answers show that the pool considers the local member alive.

        ``detection_time`` is the seconds that the pool needs to detect a failed member.
        """
        return (
            self.probed_at > max(self.accused_at, now - MAX_PROBE_GAP * detection_time)
            and max(self.probed_at, self.acked_at) > now - detection_time
        )
