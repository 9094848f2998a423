"""``lictor run -protocol``, with the token of a service identity."""

import asyncio

import pytest
from support.simulated_acl import MANAGED
from support.simulated_client import run_link
from support.simulated_cluster import CALLER, simulated

from lictor.run.options import RunFailed
from lictor.run.protocol import Declaration
from lictor.run.waiting import Deadline

SETTINGS = MANAGED | {"connect.enabled": True}
ENTRY = "/v1/config/service-defaults/web"


def clock_of(cluster):
    return cluster.world.host(CALLER).runtime.clock


async def declare(cluster, protocol, identity="web"):
    declaration = Declaration(await run_link(cluster, identity), "web", protocol)
    assert await declaration.make(Deadline(clock_of(cluster), 30))


async def write(cluster, kind="service-defaults", name="web", **fields):
    await cluster.manage("PUT", "/v1/config", {"Kind": kind, "Name": name, **fields})


@simulated(1, **SETTINGS)
async def test_of_replicas_that_start_together_only_those_of_one_protocol_start(cluster):
    protocols = ["http", "grpc"] * 3
    starts = (declare(cluster, each) for each in protocols)
    errors = await asyncio.gather(*starts, return_exceptions=True)
    entry = await cluster.manage("GET", ENTRY)
    assert entry["CreateIndex"] == entry["ModifyIndex"]
    for protocol, error in zip(protocols, errors, strict=True):
        assert error is None if protocol == entry["Protocol"] else isinstance(error, RunFailed)


@simulated(1, **SETTINGS)
async def test_a_protocol_overrides_the_default_and_keeps_the_other_fields(cluster):
    await write(cluster, "proxy-defaults", "global", Config={"protocol": "http"})
    upstreams = {"Defaults": {"PassiveHealthCheck": {"Interval": "3s", "MaxFailures": 2}}}
    await write(cluster, Meta={"team": "a"}, MaxInboundConnections=5, UpstreamConfig=upstreams)
    before = await cluster.manage("GET", ENTRY)
    await declare(cluster, "tcp")
    after = await cluster.manage("GET", ENTRY)
    assert after == before | {"Protocol": "tcp", "ModifyIndex": after["ModifyIndex"]}


@simulated(1, **SETTINGS)
async def test_an_applied_entry_is_left_to_its_folder(cluster):
    await write(cluster, "proxy-defaults", "global", Config={"protocol": "http"})
    await write(cluster)
    await cluster.manage("PUT", "/v1/kv/lictor/apply/shop", {"service-defaults/web": 0})
    before = await cluster.manage("GET", ENTRY)
    await declare(cluster, "http")
    with pytest.raises(RunFailed, match="apply"):
        await declare(cluster, "grpc")
    assert await cluster.manage("GET", ENTRY) == before


@pytest.mark.parametrize(("protocol", "identity"), [("http", "other"), ("tcp", "web")])
@simulated(1, **SETTINGS)
async def test_a_refused_write_ends_the_start(cluster, protocol, identity):
    await write(cluster, "proxy-defaults", "global", Config={"protocol": "http"})
    await write(cluster, "service-splitter", Splits=[{"Weight": 100}])
    with pytest.raises(RunFailed):
        await declare(cluster, protocol, identity)


@simulated(3, **SETTINGS)
async def test_an_outage_postpones_the_declaration_and_not_the_start(cluster):
    declaration, clock = Declaration(await run_link(cluster), "web", "http"), clock_of(cluster)
    for name in ("s1", "s2"):
        cluster.crash(name)
    await asyncio.sleep(5)
    assert not await declaration.make(Deadline(clock, 30))
    later = asyncio.ensure_future(declaration.make_after_outage(clock))
    await asyncio.sleep(30)
    await cluster.start("s1")
    await later
    assert (await cluster.manage("GET", ENTRY))["Protocol"] == "http"
