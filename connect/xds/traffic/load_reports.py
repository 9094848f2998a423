"""The load reporting service (LRS), by which Envoy reports its failed requests to the agent.

Each worker thread sends its access log on a connection of its own, so one that cannot connect looks
idle. The main thread counts the failures of all, and reports them on the connection of xDS.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import grpc
from envoy.service.load_stats.v3.lrs_pb2 import LoadStatsRequest, LoadStatsResponse

from lictor.connect.xds.client import AGENT_CLUSTER

INTERVAL: Final = 2
"""Seconds between reports."""


def handler(serve: Callable[..., Any]) -> Any:
    """The gRPC service, whose streams go to ``serve``."""
    method = grpc.stream_stream_rpc_method_handler(
        serve, LoadStatsRequest.FromString, LoadStatsResponse.SerializeToString
    )
    service = "envoy.service.load_stats.v3.LoadReportingService"
    return grpc.method_handlers_generic_handler(service, {"StreamLoadStats": method})


async def subscribe(context: Any) -> None:
    """Request reports. Skips the first, which has the failures from before the stream began."""
    interval = {"seconds": INTERVAL}
    await context.write(
        LoadStatsResponse(clusters=[AGENT_CLUSTER], load_reporting_interval=interval)
    )
    await context.read()


def has_failures(report: Any) -> bool:
    """Whether a request to the agent has failed since the previous report."""
    return any(
        cluster.total_dropped_requests
        or any(each.total_error_requests for each in cluster.upstream_locality_stats)
        for cluster in report.cluster_stats
    )
