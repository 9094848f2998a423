"""The result of ``dns explain``, built from the resolver's trace."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from lictor.dns.codec.presentation import name_text, record_text, type_name
from lictor.dns.codec.records import Record
from lictor.dns.codec.wire import Query
from lictor.dns.instances import node_address, service_address
from lictor.dns.reply import Cut, Reply
from lictor.dns.trace import RecordingTrace
from lictor.registry.model.dns_explanation import ConsideredInstance, DNSExplanation
from lictor.registry.model.records import CheckServiceNode
from lictor.registry.queries.handlers.catalog import worst

from .causes import Cause

RCODES = {0: "NOERROR", 1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}

OF_ALL_INSTANCES = frozenset({"tag", "port", "maintenance", "critical-check", "only-passing"})
"""The causes that a hidden instance can make untrue."""


class Evidence(msgspec.Struct, frozen=True):
    """Everything recorded while a query was resolved."""

    query: Query
    trace: RecordingTrace
    reply: Reply
    """As it was sent."""
    answers: Sequence[Record]
    """The answer section before truncation."""
    tcp: bool
    truncated: bool
    size: int
    max_size: int
    cause: Cause | None
    unseen: str
    """Why a real query may get another reply."""


def _reason(evidence: Evidence) -> str:
    if (cause := evidence.cause) is None:
        return evidence.reply.reason
    is_partial = evidence.unseen and cause.code in OF_ALL_INSTANCES
    return f"as far as the caller's token can see, {cause.reason}" if is_partial else cause.reason


def explain(evidence: Evidence) -> DNSExplanation:
    """Build the explanation from ``evidence``."""
    trace, reply, query = evidence.trace, evidence.reply, evidence.query
    lookup, ttl, cause = trace.lookup, trace.ttl, evidence.cause
    read = () if evidence.unseen else reply.depends_on  # an index shows changes of hidden records
    parts = msgspec.structs.asdict(lookup) if lookup is not None else {}
    return DNSExplanation(
        name=name_text(query.name),
        type=type_name(query.qtype),
        transport="tcp" if evidence.tcp else "udp",
        kind=type(lookup).__name__.removesuffix("Lookup"),
        lookup={name.capitalize(): str(value) for name, value in parts.items() if value},
        rcode=RCODES[reply.rcode],
        reason=_reason(evidence),
        cause=cause.code if cause else "",
        fix=cause.fix if cause else "",
        unseen=evidence.unseen,
        notes=tuple(trace.notes),
        ttl=ttl.seconds if ttl is not None else None,
        ttl_rule=ttl.rule if ttl is not None else "",
        size=evidence.size,
        max_size=evidence.max_size,
        truncated=evidence.truncated,
        index=max((answer.index for answer in read), default=0),
        considered=(*_given(evidence), *_left_out(evidence)),
        answers=tuple(map(record_text, reply.answers)),
        authority=tuple(map(record_text, reply.authority)),
        additional=tuple(map(record_text, reply.additional)),
    )


def _given(evidence: Evidence) -> list[ConsideredInstance]:
    """The instances that had a record, including truncated ones."""
    positions = {id(record): position for position, record in enumerate(evidence.answers)}
    found = []
    for instance, record in evidence.trace.given:
        cut = cut_at(positions[id(record)], evidence.reply.cuts)
        reason = cut.rule if cut is not None else ""
        found.append(_shown(evidence, instance, reason=reason, record=record_text(record)))
    return sorted(found, key=lambda one: not one.answered)


def _left_out(evidence: Evidence) -> list[ConsideredInstance]:
    return [_shown(evidence, *each) for each in evidence.trace.left_out]


def cut_at(position: int, cuts: Sequence[Cut]) -> Cut | None:
    """The cut that removed the answer at index ``position``; ``None`` if it remains."""
    return next((cut for cut in cuts if position >= cut.kept), None)


def _shown(
    evidence: Evidence, instance: CheckServiceNode, reason: str, record: str = ""
) -> ConsideredInstance:
    node, service, qtype = instance.node, instance.service, evidence.query.qtype
    return ConsideredInstance(
        node=node.name,
        id=service.id,
        service=service.name,
        address=service_address(service, qtype) or node_address(node, qtype),
        port=service.port,
        status=worst(instance.checks),
        answered=not reason,
        reason=reason,
        record=record if not reason else "",
    )
