"""The operator request with which agents add their HTTP requests to the audit log."""

from __future__ import annotations

from lictor.registry.acl.permissions import require_any
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.model.operator.audit import AuditedRequest, ReportAudit
from lictor.registry.queries.token_lookup import accessor_of
from lictor.registry.server.leader.history import MAX_EVENTS, HistoryRoutine
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.registry.state.store import State

from .declarations import Sender, operation


def _may_report(acl: PermissionCheck, request: ReportAudit) -> None:
    """Require write on the node of each agent that the report speaks for."""
    require_any(acl.authorizer, "write", "node")
    for node in {each.node for each in request.requests} - {""}:
        acl.require_node(node)


def _proven(state: State, request: ReportAudit) -> ReportAudit | None:
    """The requests of an anonymous report that carry a token's secret; ``None`` without any.

    Agents without an agent token report anonymously. A secret shows that the sender has
    seen that token, and the record is attributed to no other.
    """

    def is_proven(request: AuditedRequest) -> bool:
        return accessor_of(state, request.secret) not in {"", ANONYMOUS_ID}

    proven = tuple(filter(is_proven, request.requests))
    left_out = max(0, request.left_out) + len(request.requests) - len(proven)
    return ReportAudit(proven, left_out) if proven else None


def _secrets(request: ReportAudit) -> list[str]:
    return [each.secret for each in request.requests[:MAX_EVENTS]]


class AuditEndpoint:
    """The receiver of the agents' audit reports."""

    def __init__(self, history: HistoryRoutine) -> None:
        self._history = history

    @operation(acl=_may_report, at="leader", other_secrets=_secrets, if_anonymous=_proven)
    async def report_audit(self, request: ReportAudit, sender: Sender) -> bool:
        """Record the requests in the sender's share, or each in its own token's if anonymous."""
        await self._history.report(
            request.requests, left_out=request.left_out, sender=sender.accessor
        )
        return True
