"""Reports a client's status and traffic to the servers, for the topology and ``lictor doctor``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from lictor.connect.traffic.telemetry import (
    MAX_PROBLEM_LENGTH,
    MAX_PROBLEMS,
    REPORT_INTERVAL,
    ProxyReport,
    StreamStatus,
    denied_watches,
)
from lictor.connect.xds.feed import Feed
from lictor.connect.xds.local_agent import LocalAgent
from lictor.connect.xds.status import PENDING, REJECTED, shortened
from lictor.registry.errors import InvalidRequest, RegistryError, TooLarge, Unavailable
from lictor.registry.model.operator.mesh import ReportProxy

log = structlog.get_logger("xds")

FIRST_REPORT: Final = 1.0
MAX_PERIOD: Final = 60.0
"""Seconds for which undelivered counts are kept. The leader would take older ones for recent."""
UNCONFIRMED: Final = "unconfirmed"
"""The ``trust`` of an Envoy that has not acknowledged its first configuration."""


async def report_proxy(
    agent: LocalAgent, feed: Feed, status: Callable[[], StreamStatus | None]
) -> None:
    """Report until ``feed`` ends, and then that the proxy has stopped.

    ``status`` gives that of the feed's newest stream.
    """
    forwarder = feed.taps.forwarder
    async with asyncio.TaskGroup() as group:
        forwarding = group.create_task(forwarder.run())
        await _report_status(agent, feed, status)
        await forwarder.flush()
        forwarding.cancel()


async def _report_status(
    agent: LocalAgent, feed: Feed, status: Callable[[], StreamStatus | None]
) -> None:
    clock, ended = agent.runtime.clock, asyncio.Event()
    feed.task.add_done_callback(lambda _: ended.set())
    since, pause, stopped, last = clock.now(), FIRST_REPORT, False, None
    trust = UNCONFIRMED
    while not stopped:
        stopped, pause = await clock.wait(ended, until=clock.now() + pause), REPORT_INTERVAL
        last = status() or last
        denied = denied_watches(feed.denials())
        if last is None or (feed.resources is None and not denied) or not feed.service:
            continue
        if _is_applied(last) and feed.resources is not None:
            trust = feed.trust
        rejected = [
            f"{service} {each.name}: {each.error}"
            for service, state in last.types.items()
            for each in state.rejected
        ]
        counts = feed.observer.counters.drain(now=clock.now())
        report = ProxyReport(
            node=agent.facts.node_name,
            proxy_id=last.proxy_id,
            service=feed.service,
            data_plane="grpc" if feed.client.proxyless else "envoy",
            version=last.version,
            unsupported=_shortened(last.unsupported),
            rejected=_shortened(rejected + denied),
            certificate_expiry=feed.certificate_expiry,
            certificate_postdated_to=agent.leaf_postdated_to(feed.service),
            trust=feed.trust and trust,
            stopped=stopped,
            seconds=max(clock.now() - since, 0.001),
            edges=counts.edges,
            unreached=feed.observer.ports.lasting() or None,
            paths=feed.observer.paths.drain(),
            routes=counts.routes if feed.reports_traffic else None,
            routes_truncated=counts.truncated,
        )
        since = clock.now()
        try:
            is_tapped = not await agent.backend(feed.client.token).operate(ReportProxy(report))
        except RegistryError as error:
            # the leader may have counted it, or would refuse it again
            is_final = isinstance(error, Unavailable | InvalidRequest | TooLarge)
            if is_final or report.seconds > MAX_PERIOD:
                feed.observer.counters.truncated |= counts.truncated or bool(counts.routes)
            else:
                feed.observer.counters.restore(counts)
                feed.observer.paths.add(report.paths)
                since -= report.seconds
            log.debug("proxy not reported", proxy=last.proxy_id, error=str(error))
        else:
            agent.proxy_reported(report, feed.client.token)
            if is_tapped and feed.reports_traffic:
                feed.taps.token = feed.client.token
                feed.taps.forwarder.wake(report)


def _is_applied(status: StreamStatus) -> bool:
    """Whether the client verifies its peers as the latest resources say."""
    states = {name: each.state for name, each in status.types.items() if name != "EDS"}
    return PENDING not in states.values() and states.get("CDS") != REJECTED


def _shortened(problems: list[str]) -> tuple[str, ...]:
    return tuple(shortened(each, MAX_PROBLEM_LENGTH) for each in problems[:MAX_PROBLEMS])
