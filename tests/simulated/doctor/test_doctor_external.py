"""The doctor's finding for checks that are registered in the catalog, which no agent runs."""

import asyncio

from support.simulated_cluster import simulated

PROBE = {"TCP": "192.0.2.1:5432", "Interval": "1s"}
EXTERNAL = {"external-node": "true"}


async def register(cluster, node, definition, meta=None, service=None, status="passing"):
    check = {"Name": "alive", "ServiceID": "one", "Status": status, "Definition": definition}
    body = {"Node": node, "Address": "192.0.2.1", "NodeMeta": meta, "Check": check}
    body["Service"] = {"ID": "one", "Service": "db", **(service or {})}
    await cluster.call("s0", "PUT", "/v1/catalog/register", body)


async def reported(cluster):
    checks = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
    [check] = [each for each in checks if each["Code"] == "external-check-not-run"]
    return {each["Subject"] for each in check["Findings"]}


@simulated(1)
async def test_a_probe_in_the_catalog_is_reported_unless_a_healthy_monitor_takes_its_node(cluster):
    await cluster.call("s0", "PUT", "/v1/agent/service/register", {"Name": "own", "Check": PROBE})
    await register(cluster, "marked", PROBE, EXTERNAL)
    await register(cluster, "unmarked", {"HTTP": "http://192.0.2.1/"})
    await register(cluster, "status-only", {}, EXTERNAL)
    await register(cluster, "session", {"SessionName": "job"}, EXTERNAL)
    await asyncio.sleep(5)
    assert await reported(cluster) == {"marked", "unmarked"}
    for monitor in ({"Service": "consul-esm"}, {"Meta": {"external-source": "consul-esm"}}):
        await register(cluster, "monitor", {}, service=monitor)
        assert await reported(cluster) == {"unmarked"}
        await register(cluster, "monitor", {}, service=monitor, status="critical")
        assert await reported(cluster) == {"marked", "unmarked"}
