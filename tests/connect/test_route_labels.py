"""The labels of routes, and the results of requests."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.discovery.gateway_entries import HTTPRoute
from lictor.connect.discovery.route_labels import gateway_labels, is_gateway_label, router_labels
from lictor.connect.discovery.traffic_entries import Route
from lictor.connect.traffic.results import classify
from lictor.connect.traffic.telemetry import MAX_ROUTE_LABEL


def labels(*matches):
    return router_labels(msgspec.convert({"Match": {"HTTP": each}}, Route) for each in matches)


def test_a_label_describes_the_match_without_its_values():
    assert labels(
        {"PathPrefix": "/orders", "Methods": ["GET", "PUT"]},
        {"PathRegex": "/a.+", "QueryParam": [{"Name": "key", "Exact": "secret"}]},
        {"Header": [{"Name": "X-Key", "Exact": "secret"}]},
        {"Header": [{"Name": "X-Key", "Exact": "other"}]},
        {"PathPrefix": "/"},
    ) == ("GET,PUT /orders*", "~/a.+ ?key", "[x-key]", "[x-key] #2", "default")


def test_a_gateways_label_names_the_route_and_each_match():
    paths = [{"Match": "exact", "Value": "/a"}, {"Match": "segment-prefix", "Value": "/b"}]
    rules = [{"Matches": [{"Path": each} for each in paths]}, {}]
    route = {"Name": "shop", "Parents": [], "Rules": rules, "CreateIndex": 1, "ModifyIndex": 1}
    assert gateway_labels(msgspec.convert(route, HTTPRoute)) == ("shop: /a | /b/*", "shop: default")


@given(st.text(min_size=1) | st.sampled_from(["a" * 200, "é" * 99, " "]), st.text())
def test_a_gateways_label_is_recognized_however_long_the_name_of_its_route(name, path):
    rules = [{"Matches": [{"Path": {"Match": "exact", "Value": f"/{path}"}}]}] * 2
    route = {"Name": name, "Parents": [], "Rules": rules, "CreateIndex": 1, "ModifyIndex": 1}
    assert all(map(is_gateway_label, gateway_labels(msgspec.convert(route, HTTPRoute))))
    assert not any(map(is_gateway_label, labels({"PathRegex": "/(?:a)" * 50}, {}, {})))


@given(st.lists(st.text() | st.sampled_from(["a", "a #2", "é" * 99, "é" * 100])))
def test_labels_are_unique_printable_and_unmoved_by_another_route(paths):
    matches = [{"PathExact": f"/{path}"} for path in paths]
    found = labels(*matches)
    assert len(set(found)) == len(paths)
    assert all(it.isascii() and it.isprintable() and len(it) <= MAX_ROUTE_LABEL for it in found)
    assert labels({"Methods": ["GET"]}, *matches)[1:] == found


@pytest.mark.parametrize(
    ("status", "grpc_status", "aborted", "result"),
    [
        (302, None, False, "ok"),
        (101, None, True, "ok"),
        (200, 0, False, "ok"),
        (404, None, False, "client_error"),
        (200, 5, False, "client_error"),
        (0, None, False, "failed"),
        (503, None, False, "failed"),
        (200, None, True, "failed"),
        (200, 13, False, "failed"),
        (200, 99, False, "failed"),
    ],
)
def test_a_result_follows_its_protocol(status, grpc_status, aborted, result):
    assert classify(status, grpc_status=grpc_status, aborted=aborted) == result
