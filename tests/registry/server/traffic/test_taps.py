"""How the leader shares its taps and their rate among tokens and services."""

from __future__ import annotations

import pytest

from lictor.connect.traffic.tap import (
    LEASE,
    MAX_PROXY_TAPS,
    MAX_RATE,
    TapDelivery,
    TapFilter,
    TapReport,
)
from lictor.registry.errors import Overloaded, Refused
from lictor.registry.model.tap import TapSpec
from lictor.registry.server.traffic.tap_targets import ProxyName, Target
from lictor.registry.server.traffic.taps import MAX_OWNER_TAPS, MAX_TAPS, TOTAL_RATE, TapTable

GATEWAY = ProxyName("node", "out", "out")


def spec(number):
    return TapSpec(id=str(number), service=f"s{number // MAX_OWNER_TAPS}", rate=MAX_RATE)


@pytest.fixture
def full():
    table = TapTable(lambda _: ([Target("", "out", GATEWAY)], 0))
    for number in range(MAX_TAPS):
        table.read(spec(number), "greedy", now=0)
    return table


def test_a_token_that_fills_the_table_costs_another_neither_its_tap_nor_its_rate(full):
    full.read(spec(1000), "modest", now=1)
    limits = {tap.id: tap.limit for tap in full.taps_of(GATEWAY, now=1)}
    assert len(limits) == MAX_PROXY_TAPS
    assert limits.pop("1000") == MAX_RATE
    assert max(limits.values()) < TOTAL_RATE / MAX_TAPS
    with pytest.raises(Overloaded):
        full.read(spec(MAX_TAPS - 1), "greedy", now=1)


def test_another_token_cannot_take_the_records_of_a_tap(full):
    with pytest.raises(Refused):
        full.read(spec(0), "other", now=1)


def test_taps_that_are_not_read_expire_and_return_their_rate(full):
    full.read(spec(0), "greedy", now=1)
    assert [(tap.id, tap.limit) for tap in full.taps_of(GATEWAY, now=LEASE)] == [("0", MAX_RATE)]


def test_a_proxy_that_ignores_the_direction_does_not_attach():
    table = TapTable(lambda _: ([Target("", "out", GATEWAY)], 0))
    outgoing = TapSpec(id="a", service="out", filter=TapFilter(outgoing=True))
    table.read(outgoing, "", now=0)
    delivery = TapDelivery(id="a", service="out", session="s", matched=1)
    table.add(TapReport(node="node", proxy_id="out", service="out", deliveries=(delivery,)), now=0)
    page = table.read(outgoing, "", now=1)
    assert (page.matched, page.instances[0].state) == ({}, "waiting")
