"""The figures by subset are incomplete while a calling service's proxies do not report."""

import asyncio

import pytest
from support.simulated_cluster import simulated

CALLS = {"Source": "web", "Destination": "api", "Direction": "inbound", "Protocol": "http"}


async def report(cluster, service, **fields):
    body = {"ProxyID": "p", "Service": service, "DataPlane": "envoy", "Routes": []} | fields
    await cluster.call("s0", "PUT", "/v1/lictor/proxies", body)


async def serve(cluster, seconds, *reporting, counted=100):
    """``api`` gets requests from ``web``, of whose proxies only those named report."""
    sent = CALLS | {"Direction": "outbound", "Requests": counted // max(len(reporting), 1)}
    for _ in range(seconds // 5):
        await asyncio.sleep(5)
        await report(cluster, "api", Edges=[CALLS | {"Requests": 100}], Seconds=5)
        for proxy in reporting:
            await report(cluster, "web", ProxyID=proxy, Edges=[sent], Seconds=5)


async def is_truncated(cluster, service="api"):
    return (await cluster.get("s0", f"/v1/lictor/traffic/subsets?service={service}"))["Truncated"]


@simulated(1)
async def test_figures_are_truncated_while_a_silent_caller_sends_requests(cluster):
    await serve(cluster, 10, "a", "b")
    await serve(cluster, 30, "a")
    assert not await is_truncated(cluster)
    for seconds in (15, 300):
        await serve(cluster, seconds)
        assert await is_truncated(cluster)
    assert not await is_truncated(cluster, "db")
    await asyncio.sleep(61)
    assert not await is_truncated(cluster)


@pytest.mark.parametrize(("counted", "is_lost"), [(60, True), (100, False)])
@simulated(1)
async def test_one_silent_proxy_is_a_loss_if_its_requests_still_arrive(cluster, counted, is_lost):
    await serve(cluster, 60, "a", "b")
    await serve(cluster, 15, "a", counted=counted)
    assert await is_truncated(cluster) == is_lost
    await serve(cluster, 120, "a", counted=counted)
    assert await is_truncated(cluster) == is_lost
    await serve(cluster, 75, "a", "b")
    assert not await is_truncated(cluster)


@simulated(1)
async def test_retries_are_no_loss_while_every_proxy_reports(cluster):
    await serve(cluster, 10, "a", "b")
    await report(cluster, "web", ProxyID="b", Stopped=True)
    await serve(cluster, 60, "a", counted=60)
    assert not await is_truncated(cluster)


@pytest.mark.parametrize(("covered", "is_lost"), [(30, False), (1, True)])
@simulated(1)
async def test_a_gap_is_a_loss_unless_the_next_report_covers_it(cluster, covered, is_lost):
    await report(cluster, "web")
    await serve(cluster, 30)
    await report(cluster, "web", Seconds=covered)
    await serve(cluster, 50, "p")
    assert await is_truncated(cluster) == is_lost
    await serve(cluster, 15, "p")
    assert not await is_truncated(cluster)


@pytest.mark.parametrize("last", [{"Stopped": True}, {"Routes": None}])
@simulated(1)
async def test_a_stopped_or_older_proxy_is_not_missed(cluster, last):
    await serve(cluster, 10, "p")
    await report(cluster, "web", **last)
    await asyncio.sleep(30)
    assert not await is_truncated(cluster)
    await report(cluster, "web")
    assert not await is_truncated(cluster)
