"""A large service's replies are prepared again only for the instances that changed."""

from random import Random

import pytest
from dnslib import DNSRecord
from support.dns.fixture import row, svc
from support.dns.responder import ResponderHarness, question, responder_with, short

from lictor.dns import large_services, resolver, service_records
from lictor.dns.large_services import MIN_INSTANCES
from lictor.dns.options import DNSOptions

NAME = "big.service.consul"
COUNT = MIN_INSTANCES + 8


def instance(number, status="passing", address="", **fields):
    check = {"CheckID": "c", "Name": "c", "Status": status, "ServiceID": "big"}
    return row(f"p{number}", address or f"10.5.0.{number}", svc("big", 80, **fields), check)


def served(world, packet, *, tcp):
    cached = (world.responder.tcp if tcp else world.responder.udp).find(packet[2:])
    return DNSRecord.parse(packet[:2] + cached if cached else world.send(packet, tcp=tcp))


def content(reply):
    return reply.header.rcode, short(reply.rr), {record.ttl for record in reply.rr}


@pytest.mark.parametrize("only_passing", [False, True])
def test_replies_equal_those_that_are_prepared_anew(only_passing, monkeypatch):
    rng, options = Random(3), DNSOptions(only_passing=only_passing)
    world = responder_with(*map(instance, range(COUNT)), options=options)
    for step in range(12):
        number = rng.randrange(COUNT + 2)
        address = rng.choice(("", "10.6.0.1", "2001:db8::1", "outside.test")) if step > 5 else ""
        status = rng.choice(("passing", "warning", "critical"))
        world.registry.register(instance(number, status, address, Tags=["t"]))
        if step % 4 == 3:
            world.registry.deregister(f"p{rng.randrange(COUNT)}")
        for qtype in ("A", "AAAA", "SRV", "TXT"):
            packet = question(NAME, qtype)
            with monkeypatch.context() as patch:
                patch.setattr(resolver, "MIN_INSTANCES", 10**9)
                fresh = ResponderHarness(registry=world.registry, options=options)
                expected = served(fresh, packet, tcp=True)
            assert content(served(world, packet, tcp=True)) == content(expected)
            for _ in range(4):  # the third comes from a ring
                found = short(served(world, packet, tcp=False).rr)
                assert len(set(found)) == min(3, len(expected.rr))
                assert set(found) <= set(short(expected.rr))


def test_one_change_converts_one_instance(monkeypatch):
    world, packets = responder_with(*map(instance, range(100))), []
    packets += [question(NAME, qtype) for qtype in ("A", "AAAA") for _ in range(3)]
    for packet in packets:
        served(world, packet, tcp=False)
    checked, encoded = [], []
    check, encode = large_services.excluding_check, service_records.answer_wire
    monkeypatch.setattr(
        large_services, "excluding_check", lambda it, **how: checked.append(it) or check(it, **how)
    )
    monkeypatch.setattr(service_records, "answer_wire", lambda it: encoded.append(it) or encode(it))
    world.registry.register(instance(50, address="10.6.0.1"))
    for packet in packets:
        served(world, packet, tcp=False)
    assert len(checked) == 1
    assert len(encoded) == 1 + 2  # the two uncached A replies also try the first instance
    replies = (served(world, packets[0], tcp=False) for _ in range(300))
    assert any("A 10.6.0.1" in short(reply.rr) for reply in replies)
