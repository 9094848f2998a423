"""What an Envoy gets on the streams that the agent rejects, and when a denied caller drains it."""

import pytest

from lictor.connect.xds.client import LEASE_LAYER, STATUS_LAYER, Client
from lictor.connect.xds.rejection import RejectedStream
from lictor.connect.xds.resource import CLUSTER, EXTENSION, LISTENER, RUNTIME

LISTENERS = {"public_listener:0.0.0.0:21000": "1", "db:127.0.0.1:9191": "1"}


@pytest.fixture
def held():
    return {LISTENER: dict(LISTENERS), CLUSTER: {"local_app": "1"}, RUNTIME: {LEASE_LAYER: "1"}}


def reconnect(held, code, now, *, has_lease=True):
    client = Client(node_id="p", has_lictor_bootstrap=has_lease, is_scheduled=True)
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


@pytest.mark.parametrize("later", ["NOT_FOUND", "UNAVAILABLE", "UNAUTHENTICATED"])
def test_a_deregistered_proxy_without_a_stream_gets_only_the_grace(held, later):
    for now, code in ((0, "NOT_FOUND"), (10, later), (29, later)):
        reconnect(held, code, now)
    assert held[LISTENER] == LISTENERS
    reconnect(held, later, 30)
    assert "public_listener:0.0.0.0:21000" not in held[LISTENER]


def test_a_deregistered_sidecar_keeps_its_upstreams(held):
    for now in (0, 3600):
        reconnect(held, "NOT_FOUND", now)
    assert list(held[LISTENER]) == ["db:127.0.0.1:9191"]


def test_an_outdated_envoy_denies_and_loses_every_listener_at_once(held):
    held[EXTENSION] = {"lictor.rbac.web": "1"}
    client = Client(node_id="p", has_lictor_bootstrap=True, is_outdated=True)
    *_, denying, closing = RejectedStream(client, "FAILED_PRECONDITION", "why", held).responses(0)
    assert [each.name for each in denying.resources] == ["lictor.rbac.web"]
    assert set(closing.removed) == set(LISTENERS)


def test_a_new_envoy_gets_nothing():
    assert not reconnect({}, "PERMISSION_DENIED", 0)


def test_a_clock_that_is_set_back_restarts_the_grace(held):
    for now in (100_000, 0, 30):
        reconnect(held, "PERMISSION_DENIED", now)
    assert not held[LISTENER]
