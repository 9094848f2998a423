"""``/v1/agent/metrics``."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import cache, partial
from math import isfinite
from typing import Final

from lictor.registry.agent.mesh import route_metrics
from lictor.registry.compat.encoding import encode_json, indent_json
from lictor.registry.compat.json_encode import go_float
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.outcomes import JSON, Reply, Stream, Text
from lictor.registry.http.routing.reauthorized import AgentReadStream
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.telemetry.collector import Collection, Telemetry
from lictor.registry.telemetry.intervals import Delta
from lictor.registry.telemetry.prometheus import SampleFilter, exposition

from .acl import require_agent
from .responses import Gauge, Metrics, SampledValue

STREAM_INTERVAL: Final = 10.0
"""Seconds. Source: Consul, the interval of its metrics."""

PROMETHEUS: Final = "text/plain; version=0.0.4; charset=utf-8"

route = RouteTable(
    "agent",
    {"format": ("string", "`prometheus` for the Prometheus format.")},
    local_acl=True,
    namespaced=False,
    rate_limited=False,
)


@route("GET", "/v1/agent/metrics", acl="agent:read", query=("format",))
async def read_metrics(request: Request) -> Reply[Metrics | Text]:
    """Read the agent's metrics; ``?format=prometheus`` selects the Prometheus format."""
    require_agent(request, "read")
    accepted = request.headers.get("Accept", "")
    if request.query.get("format") == "prometheus" or "openmetrics-text" in accepted:
        if request.config.prometheus_retention <= 0:
            raise StatusError(
                415,
                "the Prometheus format is off; set telemetry.prometheus_retention_time, for "
                'example to "60s"',
            )
        context = request.context
        for listener in context.scrape_listeners:
            listener()
        encode = exposition(
            _collect(request), context.intervals, _filter(request), now=context.runtime.clock.now()
        )
        return Reply(200, await context.workers.run(encode), PROMETHEUS)
    return Reply.of(_now(request))


@route("GET", "/v1/agent/metrics/stream", acl="agent:read", since="1.11", endless=True)
def follow_metrics(request: Request) -> Stream[Metrics]:
    """Stream the metrics: one indented JSON object per interval."""
    require_agent(request, "read")
    return Stream(AgentReadStream(request, Repeated(request)), JSON, {})


class Repeated:
    """A stream of the metrics: once now, then once per interval."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._first = True

    async def next(self) -> bytes:
        """The metrics, when the next interval is due."""
        if not self._first:
            await self._request.context.runtime.clock.sleep(STREAM_INTERVAL)
        self._first = False
        return indent_json(encode_json(_now(self._request)))

    async def close(self) -> None:
        """Nothing to release."""


def _collect(request: Request) -> Collection:
    context = request.context
    process = context.process.runtime_facts if context.process else dict
    return Telemetry(context.metrics, process, request.config.metrics).collect()


def _filter(request: Request) -> SampleFilter:
    allows = request.authorizer.allows
    return partial(route_metrics.is_visible, cache(lambda name: allows("service", name, "read")))


def _now(request: Request) -> Metrics:
    telemetry, is_visible = _collect(request), _filter(request)
    ours = (
        Gauge(name=sample.name, value=go_float(sample.value), labels=sample.labels)
        for metric in telemetry.native()
        if metric.type == "gauge"
        for sample in metric.samples
        if isfinite(sample.value)  # unknown values are not finite, which JSON cannot encode
        and is_visible(sample.labels)
    )
    theirs = (
        Gauge(name=one.name, value=go_float(one.value), labels=dict(one.labels))
        for one in telemetry.consul_gauges()
        if isfinite(one.value)
    )
    clock = request.context.runtime.clock
    grown = request.context.intervals.last(telemetry.counted(), now=clock.now())
    grown = [one for one in grown if is_visible(one.labels)]  # all tokens share the list
    moment = datetime.fromtimestamp(int(clock.wall()), UTC)
    return Metrics(
        timestamp=f"{moment:%Y-%m-%d %H:%M:%S} +0000 UTC",
        gauges=(*theirs, *ours),
        points=(),
        counters=tuple(_sampled(one) for one in grown if not one.is_distribution),
        samples=tuple(_sampled(one) for one in grown if one.is_distribution),
    )


def _sampled(one: Delta) -> SampledValue:
    return SampledValue(
        name=one.name,
        count=one.times,
        rate=go_float(one.rate),
        sum=go_float(one.total),
        min=go_float(one.minimum),
        max=go_float(one.maximum),
        mean=go_float(one.total / one.times),
        stddev=go_float(one.stddev),
        labels=dict(one.labels),
    )
