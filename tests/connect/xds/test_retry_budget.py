"""Which Envoys and upstreams get the filter for retry budgets."""

import pytest
from msgspec import convert
from support.mesh.http_caller import CLUSTERS

from lictor.connect.discovery.traffic_entries import HTTPMatch, RouteDestination
from lictor.connect.proxycfg.snapshot import Address, Upstream
from lictor.connect.xds.client import Client
from lictor.connect.xds.resources import retry_budget, routes

UPSTREAM = Upstream(name="api", bind=Address(host="", port=1), clusters=CLUSTERS, order=("one",))


@pytest.mark.parametrize(
    ("is_new", "budget", "has_filter", "is_reported"),
    [
        (True, None, True, False),
        (True, {"Disabled": True}, False, False),
        (False, None, False, False),
        (False, {"Percent": 5}, False, True),
    ],
)
def test_without_the_filter_a_route_keeps_its_conditions(is_new, budget, has_filter, is_reported):
    destination = convert({"RetryOn": ["5xx"], "RetryBudget": budget}, RouteDestination)
    client, notes = Client(node_id="web", has_lua_stats=is_new), []
    upstream = retry_budget.enabled(UPSTREAM, [destination], client, notes)
    policy = routes.route_to(upstream, HTTPMatch(), destination, "")["route"]["retry_policy"]
    assert upstream.has_retry_filter == has_filter
    assert ("5xx" in policy["retry_on"]) != has_filter
    assert bool(notes) == is_reported
