"""Tells failing TLS handshakes with the agent from an agent that is down. Pure."""

from __future__ import annotations

from typing import Final

STATS: Final = (
    r"/stats?usedonly&filter=^(control_plane.connected_state"
    r"|cluster.local_agent.ssl.(connection_error|fail_verify_.*))$"
)
CONNECTED: Final = "control_plane.connected_state"
MIN_SAMPLES: Final = 3
"""Samples with new failures that make a rejection. An agent that stops can break one handshake."""


class Handshakes:
    """Follows samples of :data:`STATS`. Only a stream that lasts ends a rejection."""

    def __init__(self) -> None:
        self._failures = 0
        self._samples = 0
        self._first_at = 0.0
        self._was_connected = False

    def rejected_since(self, stats: str, *, now: float) -> float | None:
        """Take a sample, and return since when the handshakes fail; ``None`` if they do not."""
        lines = (line.rpartition(": ") for line in stats.splitlines())
        values = {name: int(value) for name, _, value in lines}
        is_connected = bool(values.pop(CONNECTED, 0))  # also for a moment during each attempt
        failures = sum(values.values())
        if is_connected and self._was_connected:
            self._samples = 0
        elif failures > self._failures:
            self._first_at = self._first_at if self._samples else now
            self._samples += 1
        self._failures, self._was_connected = failures, is_connected
        return self._first_at if self._samples >= MIN_SAMPLES else None
