"""The operator request that reports HTTP requests for the audit log."""

from __future__ import annotations

from typing import override

import msgspec

from .base import OperatorRequest


class AuditedRequest(msgspec.Struct, frozen=True):
    """An HTTP request for the audit log. The leader replaces ``secret`` by its accessor."""

    secret: str
    address: str
    operation: str
    objects: tuple[str, ...]
    denied: bool

    @property
    def node(self) -> str:
        """The node of the agent that served it, from its first object; empty if that is none."""
        kind, _, name = next(iter(self.objects), "").partition("/")
        return name if kind == "agents" else ""

    @override
    def __repr__(self) -> str:
        return f"AuditedRequest({self.operation!r})"


class ReportAudit(OperatorRequest, frozen=True, tag="ReportAudit"):
    """Give the leader requests for the audit log."""

    result = bool

    requests: tuple[AuditedRequest, ...]
    left_out: int = 0
    """How many more the agent could not queue."""
