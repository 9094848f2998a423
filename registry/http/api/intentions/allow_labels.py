"""Reads what the labels ``lictor.allow`` of a destination's containers say to one call."""

from __future__ import annotations

from lictor.connect.intentions.allow_label import DECLARED_PORT
from lictor.connect.intentions.match import DEFAULT_NS
from lictor.registry.doctor.containers import AllowLabels, Refusal
from lictor.registry.http.routing.past import at
from lictor.registry.http.routing.request import Request
from lictor.registry.model.questions.catalog import ServiceHealth


async def read_refusal(
    request: Request, source: str, destination: str, namespace: str, port: int = DECLARED_PORT
) -> tuple[Refusal, bool]:
    """The decision of the labels, and whether instances are hidden from the token."""
    if namespace != DEFAULT_NS:
        return Refusal(), False
    question = at(request, ServiceHealth(destination, connect=True))
    answer = await request.server.read(question, mode=request.read_options.mode)
    labels = await request.offload(AllowLabels, answer.value)
    return labels.refusal(source, destination, port), answer.filtered
