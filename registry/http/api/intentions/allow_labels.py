"""Reads what the labels ``lictor.allow`` of a destination's containers say to one call."""

from __future__ import annotations

from itertools import chain
from typing import Final

from lictor.connect.intentions.allow_label import DECLARED_PORT
from lictor.connect.intentions.match import DEFAULT_NS
from lictor.connect.records import INBOUND_PORT, OUTBOUND_ONLY
from lictor.registry.doctor.containers import AllowLabels, Refusal
from lictor.registry.http.routing.past import at
from lictor.registry.http.routing.request import Request
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.records import CheckServiceNode

PROXY_SUFFIX: Final = "-sidecar-proxy"


async def read_refusal(
    request: Request, source: str, destination: str, namespace: str, port: int = DECLARED_PORT
) -> Refusal:
    """The decision of the labels of the instances that the token may read."""
    if namespace != DEFAULT_NS:
        return Refusal()
    questions = ServiceHealth(destination, connect=True), ServiceHealth(destination + PROXY_SUFFIX)
    discovered, proxies = [
        await request.server.read(at(request, question), mode=request.read_options.mode)
        for question in questions
    ]
    instances = chain(discovered.value, filter(lacks_declared_port, proxies.value))
    labels = await request.offload(AllowLabels, instances)
    return labels.refusal(source, destination, port)


def lacks_declared_port(instance: CheckServiceNode) -> bool:
    """Whether it is the proxy of a container that takes calls, although discovery leaves it out."""
    service = instance.service
    takes_calls = bool((service.proxy.config or {}).get(INBOUND_PORT))
    return takes_calls and OUTBOUND_ONLY in (service.meta or ())
