"""Where answers come from: the agent's cache, our servers, those of other datacenters."""

import asyncio

import pytest
from dnslib import DNSRecord
from support.dns.fixture import row, svc
from support.dns.responder import FixtureRegistry, ResponderHarness, question, short

from lictor.dns.backend import DNSBackend
from lictor.dns.options import DNSOptions
from lictor.registry.errors import NoLeader, NoServers, Refused
from lictor.registry.model.prepared_query import QueryFailover
from lictor.registry.model.questions.catalog import FindAddress, ListNodes, ReadNode, ServiceHealth

NOERROR, SERVFAIL, NXDOMAIN = 0, 2, 3


@pytest.mark.parametrize(
    ("options", "age", "hits"),
    [
        (DNSOptions(), 0.0, 0),
        (DNSOptions(use_cache=True), 900.0, 2),
        (DNSOptions(use_cache=True, cache_max_age=30.0), 29.0, 2),
        (DNSOptions(use_cache=True, cache_max_age=30.0), 31.0, 0),
    ],
)
async def test_the_cache_is_used_if_allowed_and_fresh(options, age, hits):
    world = ResponderHarness(registry=FixtureRegistry())
    cached = world.registry.answers.get(ListNodes())

    async def cache(_):
        return cached, age

    source = DNSBackend(world.registry, world.runtime, options, cache)
    asked = [ServiceHealth("web"), ReadNode("foo"), FindAddress("10.0.0.1")]
    answers = [await source.read(each, until=0.0) for each in asked]
    assert sum(answer is cached for answer in answers) == hits
    assert len(world.registry.reads) == 3 - hits


async def test_an_agent_that_knows_no_server_does_not_wait_for_one():
    world = ResponderHarness(registry=FixtureRegistry())
    world.registry.stale_error = NoServers("No known Consul servers")
    source = DNSBackend(world.registry, world.runtime, DNSOptions())
    with pytest.raises(NoServers):
        await asyncio.wait_for(source.read(ReadNode("foo"), until=1e9), 1)


async def test_answers_without_a_leader_are_counted():
    world = ResponderHarness(registry=FixtureRegistry())
    source = DNSBackend(world.registry, world.runtime, DNSOptions())
    for world.registry.last_contact in (0.0, 4.9, 5.1, 600.0):
        await source.read(ReadNode("foo"), until=0.0)
    assert source.stale == 2


# -- other datacenters -----------------------------------------------------------------------


class Unreachable:
    last_contact = 0.0

    def __init__(self, error):
        self._error = error

    async def read(self, question, *, mode="default"):
        raise self._error


WAN = {"lan": "10.1.0.1", "wan": "203.0.113.1"}
THERE = [
    row("far", "10.1.0.1", svc("shop", 80), TaggedAddresses=WAN),
    row("own", "10.1.0.2", svc("shop", 81, Address="10.1.9.9", TaggedAddresses={
        "wan": {"Address": "203.0.113.9", "Port": 8081}})),
    row("shop6", "10.1.0.3", svc("shop6", 82), TaggedAddresses={"wan_ipv6": "2001:db8::99"}),
]  # fmt: skip


@pytest.fixture
def there():
    return FixtureRegistry(*THERE)


async def ask(world, name, qtype="A"):
    reply = world.send(question(name, qtype))
    return DNSRecord.parse(reply if isinstance(reply, bytes) else await reply)


def with_neighbour(there, **options):
    world = ResponderHarness(registry=FixtureRegistry(), options=DNSOptions(**options))
    world.registry.distant["dc2"] = there
    return world


async def test_a_remote_datacenter_answers_for_its_names(there):
    world = with_neighbour(there)
    reply = await ask(world, "shop.service.dc2.consul")
    assert short(reply.rr) == ["A 10.1.0.1", "A 10.1.9.9"]
    reply = await ask(world, "shop.service.dc2.dc.consul", "SRV")
    assert short(reply.rr) == [
        "SRV 1 1 80 far.node.dc2.consul.",
        "SRV 1 1 81 0a010909.addr.dc2.consul.",
    ]
    assert {str(record.rname) for record in reply.ar} == {
        "far.node.dc2.consul.",
        "0a010909.addr.dc2.consul.",
    }
    assert short((await ask(world, "far.node.dc2.consul")).rr) == ["A 10.1.0.1"]
    there.save_query("shops", "shop", tags=("!v1",))
    reply = await ask(world, "shops.query.dc2.consul")
    assert short(reply.rr) == ["A 10.1.0.1", "A 10.1.9.9"]
    assert (await ask(world, "shops.query.consul")).header.rcode == NXDOMAIN
    assert (await ask(world, "shop.service.consul")).header.rcode == NXDOMAIN


@pytest.mark.parametrize(
    ("options", "modes"),
    [
        ({}, ["stale"]),
        ({"max_stale": 60.0}, ["stale", "default"]),
        ({"allow_stale": False}, ["default"]),
    ],
)
async def test_max_stale_applies_to_remote_datacenters(there, options, modes):
    there.last_contact = 90.0
    world = with_neighbour(there, **options)
    assert len((await ask(world, "shop.service.dc2.consul")).rr) == 2
    assert there.reads == modes


async def test_remote_changes_show_at_once(there):
    world = with_neighbour(there)
    assert len((await ask(world, "shop.service.dc2.consul")).rr) == 2
    there.deregister("far")
    assert len((await ask(world, "shop.service.dc2.consul")).rr) == 1


async def test_wan_addresses_are_returned_to_other_datacenters_if_configured(there):
    world = with_neighbour(there, translate_wan_addrs=True)
    reply = await ask(world, "shop.service.dc2.consul", "SRV")
    assert short(reply.rr) == [
        "SRV 1 1 80 cb007101.addr.dc2.consul.",
        "SRV 1 1 8081 cb007109.addr.dc2.consul.",
    ]
    assert short((await ask(world, "far.node.dc2.consul")).rr) == ["A 203.0.113.1"]
    assert short((await ask(world, "shop6.service.dc2.consul", "AAAA")).rr) == ["AAAA 2001:db8::99"]
    world.registry.register(THERE[0])
    assert short((await ask(world, "far.node.consul")).rr) == ["A 10.1.0.1"]
    assert short((await ask(world, "far.node.dc1.consul")).rr) == ["A 10.1.0.1"]


@pytest.mark.parametrize(
    ("error", "rcode"),
    [(Refused("No path to datacenter"), NXDOMAIN), (NoLeader("No cluster leader"), SERVFAIL)],
)
async def test_an_unreachable_datacenter(error, rcode):
    world = ResponderHarness(registry=FixtureRegistry())
    world.registry.distant["dc2"] = Unreachable(error)
    reply = await ask(world, "web.service.dc2.consul")
    assert reply.header.rcode == rcode
    assert len(reply.auth) == (rcode == NXDOMAIN)


# -- prepared queries -------------------------------------------------------------------------


async def test_a_prepared_query_fails_over_to_other_datacenters(there):
    world = with_neighbour(there)
    world.registry.known = ["dc1", "dc3", "dc2"]
    remote = QueryFailover(nearest_n=2, datacenters=None)
    world.registry.save_query("shops", "shop", failover=remote)
    reply = await ask(world, "shops.query.consul", "SRV")
    assert short(reply.rr) == [
        "SRV 1 1 80 far.node.dc2.consul.",
        "SRV 1 1 81 0a010909.addr.dc2.consul.",
    ]
    world.registry.distant["dc3"] = Unreachable(NoLeader("No cluster leader"))
    assert len((await ask(world, "shops.query.consul")).rr) == 2
    world.registry.register(THERE[0])
    assert len((await ask(world, "shops.query.consul")).rr) == 1


CLIENT = b"\0\x08\0\x08\0\1\x20\0\x0a\x06\0\x03"


@pytest.mark.parametrize(
    ("near", "ask", "order"),
    [
        ("n3", {}, ["3", "2", "1"]),
        ("_ip", {"client": "10.6.0.3"}, ["3", "2", "1"]),
        ("_ip", {"client": "10.6.0.1", "options": CLIENT}, ["3", "2", "1"]),
        ("_ip", {"client": "10.6.0.2"}, ["2", "1", "3"]),
        ("_agent", {}, ["1", "2", "3"]),
    ],
)
def test_nearest_instances_come_first(near, ask, order):
    world = ResponderHarness(registry=FixtureRegistry())
    for number in (1, 2, 3):
        world.registry.register(row(f"n{number}", f"10.6.0.{number}", svc("near", 80)))
    world.registry.set_coordinates(n1=0.0, n2=0.4, n3=1.0)
    world.registry.save_query("q", "near", near=near)
    options = ask.pop("options", b"")
    for _ in range(8):
        packet = question("q.query.consul", edns=1232 if options else None, options=options)
        reply = DNSRecord.parse(world.send(packet, **ask))
        assert [str(record.rdata).removeprefix("10.6.0.") for record in reply.rr] == order
