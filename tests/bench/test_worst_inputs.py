"""The benchmark of worst inputs: that it covers every route, and when it fails."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from dataclasses import replace

import pytest

import lictor.testing
from bench.stalls import ROUNDS, Row, best_of
from bench.worst_http import CASES, JSON_FIELDS, ROUTES, UUID, WITHOUT_BODY
from lictor.client import AgentError, Client
from lictor.registry.http.routing.request import LARGE_BODY, Request

FINE = Row("input", wait=0.2, busy=0.1, tenth=0.1, full=1.4, terms=0)


def test_every_route_has_a_worst_input():
    covered = {route for case in CASES for route in case.routes} | set(WITHOUT_BODY)
    assert covered == set(ROUTES)


def test_no_route_decodes_a_large_body_on_the_event_loop(monkeypatch):
    decode, decoded, on_loop = Request.decode, [], []

    def watched(request, *arguments, **options):
        decoded.append(key)
        with suppress(RuntimeError):  # a worker thread has no loop
            asyncio.get_running_loop()
            on_loop.append(key)
        return decode(request, *arguments, **options)

    with (
        lictor.testing.cluster(1, acls=True) as cluster,
        Client(cluster.servers[0].address, token=cluster.token) as client,
    ):
        monkeypatch.setattr(Request, "decode", watched)
        for key in JSON_FIELDS:
            method, path = re.sub(r"\{\w+\}", UUID, key).split()
            with pytest.raises(AgentError):
                client.http.request(method, path, body=b'{"x":"' + b"x" * LARGE_BODY)
    assert decoded
    assert on_loop == []


@pytest.mark.parametrize(
    ("changes", "failures"),
    [
        ({}, []),
        ({"wait": 0.26}, ["DNS waited"]),
        ({"terms": 1}, ["term changed"]),
        ({"full": 1.6}, ["not linear"]),
        ({"full": 1.6, "work_ratio": 10.0}, []),
        ({"full": 1.6, "work_ratio": 16.0}, ["not linear"]),
        ({"full": 5.0, "work_ratio": 10.0}, ["not linear"]),
        ({"tenth": 0.001, "full": 0.1}, []),
        ({"problem": "refused too early"}, ["refused too early"]),
    ],
)
def test_a_row_fails_beyond_any_bound(changes, failures):
    assert replace(FINE, **changes).failures() == failures


def test_a_second_measurement_removes_noise_but_no_fault():
    assert replace(FINE, wait=0.4, full=3.0).best_with(FINE) == FINE
    quadratic = replace(FINE, full=10.0)
    assert quadratic.best_with(replace(quadratic, tenth=1.0)).failures() == ["not linear"]
    assert replace(FINE, terms=1, problem="500").best_with(FINE).failures() == [
        "term changed",
        "500",
    ]


def test_only_a_failing_row_is_measured_again_and_not_for_ever():
    slow = replace(FINE, full=10.0)
    assert best_of(iter([FINE]).__next__) == FINE
    assert best_of(iter([slow, FINE]).__next__) == FINE
    assert best_of(iter([*[slow] * ROUNDS, FINE]).__next__) == slow
