"""Reads of the audit log: its lines as they were sealed, and a search."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, partial
from typing import Final

import msgspec

from lictor.registry.compat.encoding import units_of
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.audit import AuditMatch, AuditPage, former_descriptions, mentions
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.history import ReadAudit, SearchAudit
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import query
from lictor.registry.state.history import audit_log
from lictor.registry.state.history.audit_log import AuditLine
from lictor.registry.state.view import View

from .history import clamp_limit

_decode: Final = msgspec.json.Decoder(AuditMatch).decode


def _require_auditor(caller: Caller, _: Question, value: object) -> object:
    """The records name objects of all kinds. ``acl:read`` also shows the tokens' descriptions."""
    caller.require("acl", "", "read")
    caller.require("operator", "", "read")
    return value


@query(acl=_require_auditor)
def read_audit(view: View, question: ReadAudit) -> AuditPage:
    """See :class:`ReadAudit`."""
    log, limit = view.state.audit, clamp_limit(question.limit)
    if question.after is None:
        lines = log.newest(limit, with_older=question.with_older)
    else:
        lines = log.read(question.after, limit, with_older=question.with_older)
    lines = [each for each in lines if each.index <= view.state.index]
    _watch(view)
    spend(sum(1 + units_of(len(each.line)) for each in lines))
    return AuditPage(log.last, [each.line for each in lines])


@query(acl=_require_auditor)
def search_audit(view: View, question: SearchAudit) -> list[AuditMatch]:
    """See :class:`SearchAudit`."""
    _watch(view)
    lines = view.state.audit.read(question.after or 0)
    if question.after is None:
        lines.reverse()
    found, limit = [], clamp_limit(question.limit)
    for match in _matches(view, question, lines):
        found.append(match)
        if len(found) == limit:
            break
    return found[::-1] if question.after is None else found


def _matches(view: View, question: SearchAudit, lines: list[AuditLine]) -> Iterator[AuditMatch]:
    name, token = question.object.lower(), question.accessor.lower()
    descriptions, former = {"": ""}, cache(partial(_last_descriptions, view))
    for each in metered(lines):
        if not _is_in_range(each, question) or each.index > view.state.index:
            continue
        spend(1 + units_of(len(each.line)))
        record = _decode(each.line)
        if question.outcome not in {"", record.outcome}:
            continue
        if question.operation.lower() not in record.operation.lower():
            continue
        if name and not mentions(record.objects, name):
            continue
        if (description := descriptions.get(record.accessor)) is None:
            known = view.get(view.state.tokens, record.accessor)
            description = known.description if known else former().get(record.accessor, "")
            descriptions[record.accessor] = description
        if record.accessor.lower().startswith(token) or token in description.lower():
            yield msgspec.structs.replace(record, token_description=description)


def _last_descriptions(view: View) -> dict[str, str]:
    """By accessor, the last description that the log has of each changed or deleted token."""
    found: dict[str, str] = {}
    for each in metered(view.state.audit.read(0)):
        if each.is_protected and each.index <= view.state.index:
            spend(units_of(len(each.line)))
            found |= former_descriptions(each.line)
    return found


def _is_in_range(line: AuditLine, question: SearchAudit) -> bool:
    shown = -(-line.time // 1000) * 1000  # as in the record, so that its own time finds it
    return (
        question.since <= shown
        and (not question.until or shown <= question.until)
        and (question.before is None or line.seq < question.before)
    )


def _watch(view: View) -> None:
    log = view.state.audit
    view.topics.add(audit_log.TOPIC)
    view.raise_index(max((each.index for each in log.newest(1)), default=1))
