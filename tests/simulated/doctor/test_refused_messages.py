"""The doctor names a container whose HTTP calls the proxies have refused."""

import asyncio

import pytest
from support.doctor_findings import SAFE, findings, put
from support.proxy_reports import received, sent
from support.simulated_cluster import simulated

from lictor.connect.records import CONTAINER_NAME


@pytest.mark.parametrize(
    ("at_caller", "at_callee", "severity"),
    [
        ({}, {}, None),
        ({"refused": 1}, {}, None),
        ({"refused": 3}, {}, "warning"),
        ({}, {"refused": 3}, "warning"),
        ({"refused": 3, "other": 3}, {}, "warning"),
        ({"refused": 20, "http2": 20}, {}, "error"),
    ],
)
@simulated(1, **SAFE)
async def test_refused_calls_lead_to_the_label_tcp(cluster, at_caller, at_callee, severity):
    sidecar = {"Service": "api-proxy", "Kind": "connect-proxy", "Port": 21000}
    sidecar |= {"Proxy": {"DestinationServiceName": "api"}, "Meta": {CONTAINER_NAME: "shop-api-1"}}
    node = {"Node": "apps", "Address": "10.9.0.1"}
    await put(cluster, "catalog/register", node | {"Service": sidecar})
    await put(cluster, "lictor/proxies", sent("web", "api", 20, Observed=at_caller))
    await put(cluster, "lictor/proxies", received("web", "api", 20, Observed=at_callee))
    await asyncio.sleep(5)
    found = (await findings(cluster)).get("protocol-mismatch", [])
    assert [each["Severity"] for each in found] == ([severity] if severity else [])
    assert all("shop-api-1" in each["Fix"] and "lictor.mesh: tcp" in each["Fix"] for each in found)
