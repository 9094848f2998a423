"""A proxy reports each piece of its traffic once."""

import asyncio
import json
from unittest.mock import AsyncMock

import pytest
from support.manual_clock import ManualClock
from support.mesh.agent import LoopClock, in_virtual_time

from lictor.connect.proxy import stats
from lictor.connect.proxy.parent.status_reporter import (
    FLUSH_ATTEMPTS,
    StatusReporter,
    edges_between,
)
from lictor.connect.proxy.route_counts import Backend, RouteCounters, WorkerRoutes
from lictor.connect.proxycfg.agent_api import AgentRefusal, AgentUnreachable, Reply
from lictor.connect.traffic.telemetry import ProxyReport


class SlowAgent:
    def __init__(self):
        self.edges = []

    async def request(self, *_, body, timeout):
        self.edges += json.loads(body).get("Edges", [])
        await asyncio.sleep(0)
        return Reply(b"true")


async def test_the_last_report_does_not_repeat_the_traffic_of_one_in_flight():
    agent, tally = SlowAgent(), stats.Tally()
    tally.count(stats.DENIALS, "web", "default", "7")
    status = ProxyReport(proxy_id="db-proxy", service="db", data_plane="builtin")

    async def metrics():
        return tally.report()

    reporter = StatusReporter(agent, ManualClock(), lambda: status, metrics, lambda: True)
    await asyncio.gather(reporter.report(), reporter.report(stopped=True))
    assert [edge["Denied"] for edge in agent.edges] == [1]


@pytest.mark.parametrize(
    ("failure", "counts", "is_truncated"),
    [
        (AgentUnreachable(), [(2, 6)], False),
        (AgentRefusal(500, "No cluster leader"), [(2, 6)], False),
        (AgentRefusal(413, "too large"), [(0, 6)], True),
    ],
)
async def test_the_counts_of_a_failed_report_are_sent_again_or_said_to_be_lost(
    failure, counts, is_truncated
):
    sent, routes, key = [], WorkerRoutes(), ("db", "default", Backend("db", "v1"))
    for worker in range(2):
        table = RouteCounters()
        table.count(key, "ok", 0.1)
        routes.post(worker, table.drain([(key, 3)]))

    class FailingAgent:
        async def request(self, *_, body, timeout):
            sent.append(json.loads(body))
            raise failure

    async def metrics():
        return stats.Report()

    status = ProxyReport(proxy_id="web-proxy", service="web", data_plane="builtin")
    reporter = StatusReporter(
        FailingAgent(), ManualClock(), lambda: status, metrics, lambda: True, routes=routes
    )
    await reporter.report()
    await reporter.report()
    assert [(row.get("Requests", 0), row["Open"]) for row in sent[1]["Routes"]] == counts
    assert sent[1].get("RoutesTruncated", False) == is_truncated


@pytest.mark.parametrize(
    ("failures", "attempts"),
    [
        ([AgentUnreachable(), AgentRefusal(500, "No cluster leader")], 3),
        ([AgentUnreachable()] * 99, FLUSH_ATTEMPTS),
        ([AgentRefusal(403, "Permission denied")], 1),
        ([AgentRefusal(404, "")], 1),
    ],
)
def test_the_last_report_of_a_replaced_proxy_outlasts_a_short_outage(failures, attempts):
    class FailingAgent(SlowAgent):
        async def request(self, *_, **options):
            reply = await super().request(**options)
            if failure := next(pending, None):
                raise failure
            return reply

    async def metrics():
        return tally.report()

    async def main():
        await StatusReporter(agent, LoopClock(), lambda: None, metrics, lambda: True).flush(status)

    agent, tally, pending = FailingAgent(), stats.Tally(), iter(failures)
    tally.count(stats.DENIALS, "web", "default", "7")
    status = ProxyReport(proxy_id="db-proxy", service="db", data_plane="builtin")
    in_virtual_time(main)
    assert [edge["Denied"] for edge in agent.edges] == [1] * attempts


@pytest.mark.parametrize("end", [("inbound", "web"), ("outbound", "db")])
def test_a_relay_from_before_http_was_declared_stays_an_open_tcp_connection(end):
    tally = stats.Tally()
    tally.count(stats.OBSERVED_OPEN, *end, "tcp", "http")
    tally.count(stats.RELAYED, *end, "sent", by=100)
    tally.count(stats.OPEN, *end, by=2)
    tally.count(stats.REQUESTS, *end, "2xx")
    edges = edges_between(
        stats.Report(), tally.report(), "api", serves_http=True, http_upstreams=["db"]
    )
    found = {it.protocol: (it.open, it.sent_bytes, it.requests) for it in edges}
    assert found == {"tcp": (1, 100, 0), "http": (0, 0, 1)}


async def test_an_instance_that_several_workers_have_ejected_is_reported_once():
    agent, tally = AsyncMock(), stats.Tally()
    tally.count(stats.EJECTED, "api", "10.0.0.5:21000")
    status = ProxyReport(proxy_id="web-proxy", service="web", data_plane="builtin")
    metrics = AsyncMock(return_value=stats.merge([tally.report()] * 2))
    await StatusReporter(agent, ManualClock(), lambda: status, metrics, lambda: True).report()
    sent = json.loads(agent.request.call_args.kwargs["body"])
    assert (sent["Ejected"], sent.get("Edges")) == (["api at 10.0.0.5:21000"], None)
