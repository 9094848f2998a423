"""What an Envoy gets on the streams that the agent rejects, and when a denied caller drains it."""

import pytest

from lictor.connect.xds.client import LEASE_LAYER, STATUS_LAYER, Client
from lictor.connect.xds.rejection import RejectedStream
from lictor.connect.xds.resource import CLUSTER, LISTENER, RUNTIME, Definition, Part
from lictor.connect.xds.resources import revocation
from lictor.connect.xds.traffic.denied_callers import GRACE, DeniedCallers

LISTENERS = {"public_listener:0.0.0.0:21000": "1", "db:127.0.0.1:9191": "1"}


@pytest.fixture
def held():
    return {LISTENER: dict(LISTENERS), CLUSTER: {"local_app": "1"}, RUNTIME: {LEASE_LAYER: "1"}}


def reconnect(held, code, now, *, has_lease=True):
    client = Client(node_id="p", has_runtime=has_lease, has_lease=has_lease)
    responses = list(RejectedStream(client, code, "why", held).responses(now))
    for response in responses:
        held[response.type_url] |= {each.name: each.version for each in response.resources}
        for name in response.removed:
            del held[response.type_url][name]
    return responses


@pytest.mark.parametrize("has_lease", [True, False])
@pytest.mark.parametrize("later", ["UNAUTHENTICATED", "UNAVAILABLE"])
def test_listeners_are_removed_after_the_grace(held, has_lease, later):
    reconnect(held, "UNAUTHENTICATED", 1000, has_lease=has_lease)
    assert STATUS_LAYER not in held[RUNTIME]  # it may be a rotation
    reconnect(held, later, 1029, has_lease=has_lease)
    assert (held[LISTENER], STATUS_LAYER in held[RUNTIME]) == (LISTENERS, has_lease)
    reconnect(held, later, 1030, has_lease=has_lease)
    assert not held[LISTENER]
    assert not reconnect(held, later, 1040, has_lease=has_lease)  # so Envoy's backoff grows


def test_an_outage_only_renews_the_lease(held):
    for now in (0, 100_000):
        (response,) = reconnect(held, "UNAVAILABLE", now)
        assert [each.name for each in response.resources] == [LEASE_LAYER]


def test_a_deregistered_sidecar_keeps_its_upstreams(held):
    for now in (0, 30):
        reconnect(held, "NOT_FOUND", now)
    assert list(held[LISTENER]) == ["db:127.0.0.1:9191"]


def test_a_new_envoy_gets_nothing():
    assert not reconnect({}, "PERMISSION_DENIED", 0)


def test_a_clock_that_is_set_back_restarts_the_grace(held):
    for now in (100_000, 0, 30):
        reconnect(held, "PERMISSION_DENIED", now)
    assert not held[LISTENER]


@pytest.mark.parametrize("is_closed", [True, False])
def test_a_service_is_drained_only_if_a_denied_connection_stays_open(is_closed):
    table = revocation.Table("db", others_stay=True, exceptions=frozenset({"web"}))
    chains = [{"filters": revocation.network_filters(table)}]
    listener = Definition(LISTENER, {"name": "public", "filter_chains": chains})
    parts = [Part("table", revocation.runtime, ((table,),)), Part("public", list, ([listener],))]
    callers = DeniedCallers()
    callers.follow(parts, now=0)
    callers.opened("db", "127.0.0.1:5000>21000", "web")
    callers.check(now=0)
    if is_closed:
        callers.closed("db", "127.0.0.1:5000>21000")
    callers.check(now=GRACE)
    _, public = callers.applied(parts)
    assert (list(public.build(*public.arguments)) == [listener]) == is_closed
