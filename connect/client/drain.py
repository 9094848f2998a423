"""How long a service that stops keeps answering.

A caller learns of a deregistration only later, and a request fails if its connection closes while
it is on its way. So the service asks callers to close, and waits until they have turned away.
"""

from __future__ import annotations

from collections.abc import Sized
from typing import Final

from lictor.runtime.interfaces import Clock

QUIET: Final = 1.0
"""Seconds without a new connection or request after which callers have turned away."""
MAX_WAIT: Final = 5.0
"""Seconds for callers that do not."""
POLL: Final = 0.05


class Drain:
    """Counts what arrives at a service whose inbound ``connections`` are given."""

    def __init__(self, clock: Clock, connections: Sized) -> None:
        self._clock = clock
        self._connections = connections
        self.arrivals = 0
        """Connections and requests so far."""
        self.has_begun = False
        """Whether each HTTP response must close its connection."""

    async def wait_for_callers(self) -> None:
        """After the deregistration, while the listeners are still open."""
        await self._wait(MAX_WAIT, is_listening=True)

    async def wait_for_connections(self, limit: float = MAX_WAIT) -> None:
        """After the listener has closed, and before idle connections do."""
        await self._wait(min(limit, MAX_WAIT), is_listening=False)

    async def _wait(self, limit: float, *, is_listening: bool) -> None:
        self.has_begun = True
        # Polls are counted, so that a stall of this process does not pass for silence.
        deadline, quiet = self._clock.now() + limit, 0.0
        while self.arrivals and quiet < QUIET and self._clock.now() < deadline:
            seen = self.arrivals
            await self._clock.sleep(POLL)
            quiet = quiet + POLL if seen == self.arrivals else 0.0
            if not (is_listening or len(self._connections)):
                return
