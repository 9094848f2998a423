"""``/v1/lictor/audit``."""

from __future__ import annotations

from typing import Final

from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.outcomes import JSON, Ask, Reply
from lictor.registry.http.routing.past import moment
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.audit import MAX_TEXT, OUTCOMES, AuditPage, AuditRecord
from lictor.registry.model.questions.history import ReadAudit, SearchAudit
from lictor.registry.queries.answer import Answer

from .revisions import limit_of

AUDITOR: Final = "acl:read,operator:read"

route = RouteTable(
    "lictor",
    {
        "after": ("integer", "Only records after this `Seq`, beginning with the oldest."),
        "all": ("flag", "Also the older protected records, between which others were evicted."),
        "before": ("integer", "Only records before this `Seq`."),
        "object": ("string", "A part of an object's name, in any letter case."),
        "accessor": ("string", "The start of a token's accessor, or a part of its description."),
        "operation": ("string", "A part of the operation."),
        "outcome": ("string", f"One of {', '.join(OUTCOMES)}."),
        "since": ("string", "Only records at or after this RFC 3339 time."),
        "until": ("string", "Only records at or before this RFC 3339 time."),
    },
    since="lictor",
    forward="all",
)


class HashedAuditRecord(AuditRecord, frozen=True, kw_only=True):
    """An audit record as a line of the log has it.

    Fields as in :class:`~lictor.registry.model.audit.AuditMatch`.
    """

    hash: str


@route("GET", "/v1/lictor/audit", acl=AUDITOR, reads=BLOCKING, query=("after", "limit", "all"))
def read_audit(request: Request) -> Ask[list[HashedAuditRecord]]:
    """Read the newest audit records, or those after the number ``?after``, oldest first."""

    def present(answer: Answer) -> Reply[list[HashedAuditRecord]]:
        page: AuditPage = answer.value
        # the charset turns off pretty-printing: the hashes cover these very bytes
        return Reply(200, b"[%b]" % b",\n".join(page.lines), f"{JSON}; charset=utf-8")

    question = ReadAudit(_seq(request, "after"), limit_of(request), "all" in request.query)
    return Ask(question, present)


@route(
    "GET",
    "/v1/lictor/audit/search",
    acl=AUDITOR,
    reads=BLOCKING,
    query=(
        "object",
        "accessor",
        "operation",
        "outcome",
        "since",
        "until",
        "after",
        "before",
        "limit",
    ),
)
def search_audit(request: Request) -> SearchAudit:
    """Search the whole audit log; return the newest matches, oldest first."""
    outcome = request.query.get("outcome")
    if outcome and outcome not in OUTCOMES:
        raise bad_request(f"Invalid outcome: it must be one of {', '.join(OUTCOMES)}")
    return SearchAudit(
        limit_of(request),
        object=_text(request, "object"),
        accessor=_text(request, "accessor"),
        operation=_text(request, "operation"),
        outcome=outcome,
        since=_time(request, "since"),
        until=_time(request, "until"),
        after=_seq(request, "after"),
        before=_seq(request, "before"),
    )


def _text(request: Request, name: str) -> str:
    text = request.query.get(name)
    if len(text) > 2 * MAX_TEXT:
        raise bad_request(f"Invalid {name}: it has more than {2 * MAX_TEXT} characters")
    return text


def _seq(request: Request, name: str) -> int | None:
    if name not in request.query:
        return None
    seq, time = moment(request.query.get(name), name)
    if time:
        raise bad_request(f"Invalid {name}: it must be the Seq of a record")
    return seq


def _time(request: Request, name: str) -> int:
    if not (text := request.query.get(name)):
        return 0
    _, time = moment(text, name)
    if not time:
        raise bad_request(f"Invalid {name}: it must be an RFC 3339 time")
    return time
