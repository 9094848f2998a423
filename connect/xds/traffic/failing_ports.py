"""The ports of containers at which an Envoy's TCP connections keep failing. Sans-IO."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from lictor.connect.traffic.telemetry import (
    FAILING_FOR,
    FAILURE_MEMORY,
    MAX_PROBLEMS,
    UnreachedInstance,
)
from lictor.runtime.logs.path_failures import PathFailures

from . import fields


class FailingPorts:
    """Tracks the container ports at which connections fail, from Envoy's TCP access logs."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.containers: Mapping[str, str] = {}
        """A map from each container's IP address to the container's proxy ID."""
        self._failures = PathFailures(now, memory=FAILURE_MEMORY)

    def note(self, common: Any, *, is_connected: bool) -> None:
        """Record whether Envoy's connection to a container's port has succeeded or failed.

        ``common`` is the ``AccessLogCommon`` message of the connection's log entry.
        """
        at = common.upstream_remote_address.socket_address
        if is_connected:
            self._failures.forget((at.address, at.port_value))
        elif at.address in self.containers and (error := fields.connect_error(common)):
            self._failures.note((at.address, at.port_value), error)

    def lasting(self) -> tuple[UnreachedInstance, ...]:
        """The container ports at which connections have failed for ``FAILING_FOR`` seconds."""
        return tuple(
            UnreachedInstance(address=host, port=port, error=it.error, proxy_id=proxy_id)
            for (host, port), it in sorted(self._failures.recent().items())
            if it.last - it.since >= FAILING_FOR and (proxy_id := self.containers.get(host))
        )[:MAX_PROBLEMS]
