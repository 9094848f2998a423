"""The agent's view of its xDS server, which lives in an optional package above it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from lictor.connect.telemetry import StreamStatus


class XDSAccess(Protocol):
    """A running xDS server."""

    @property
    def envoy_versions(self) -> Sequence[str]:
        """The Envoy versions that were tested, newest first."""

    def streams(self) -> Sequence[StreamStatus]:
        """The status of each stream."""
