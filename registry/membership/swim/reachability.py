"""Whether the other members have the local one as alive, going by what they send to it.

They probe only a member that they have as alive or suspect, and only at the address that they know.
"""

from __future__ import annotations

from math import inf
from typing import Final

MAX_PROBE_GAP: Final = 3
"""In failure detection times. Probes come in random order, so long gaps occur."""


class Reachability:
    """The times of the latest signs."""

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
        """Whether it counts as alive, in a pool that needs ``detection_time`` to find a failure."""
        return (
            self.probed_at > max(self.accused_at, now - MAX_PROBE_GAP * detection_time)
            and max(self.probed_at, self.acked_at) > now - detection_time
        )
