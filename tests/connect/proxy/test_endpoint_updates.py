"""Workers get, and apply, only the endpoints that changed."""

from random import Random

from msgspec.structs import replace
from support.mesh.authority import authority, uri
from support.mesh.churn import churned, endpoints
from support.mesh.worker import WorkerHarness, endpoint, snapshot, upstream

from lictor.connect.proxy.endpoint_updates import update_between, updated
from lictor.connect.proxy.ipc import HEADER_BYTES, decode_to_worker, frame
from lictor.connect.proxy.policy import load_balancer
from lictor.connect.proxy.policy.upstream import EndpointSelector

SNAPSHOT = snapshot(authority().leaf(uri("web")), service="web", public=None)


def with_endpoints(listed, version=1, direct=()):
    upstreams = (upstream(*listed, dialed_directly=direct),)
    return replace(SNAPSHOT, version=version, upstreams=upstreams)


def received(message):
    return decode_to_worker(frame(message)[HEADER_BYTES:])


def selector_of(found):
    return EndpointSelector(float, Random(1), found.upstreams[0])


def state_of(selector):
    loads = {key: (it.weight, it.priority) for key, it in selector.balancer.loads.items()}
    return selector.endpoints, loads, selector.detector.keys, selector.balancer._tiered


def test_a_worker_that_follows_updates_equals_a_new_one():
    rng, listed, direct = Random(2), endpoints(10), endpoints(3)
    sent = held = with_endpoints(listed)
    selector = selector_of(held)
    for version in range(2, 300):
        listed, direct = churned(rng, listed), churned(rng, direct)
        before, sent = sent, with_endpoints(listed, version, direct)
        held = updated(held, received(update_between(before, sent)))
        selector.update(held.upstreams[0])
        assert held == sent
        assert state_of(selector) == state_of(selector_of(sent))


def test_one_change_sends_and_applies_one_endpoint(monkeypatch):
    listed = endpoints(200)
    held = with_endpoints(listed)
    selector, loads, load = selector_of(held), [], load_balancer.Load
    monkeypatch.setattr(load_balancer, "Load", lambda *it: loads.append(it) or load(*it))
    changed = (*listed[:9], replace(listed[9], weight=2), *listed[10:])
    update = update_between(held, with_endpoints(changed, 2))
    selector.update(updated(held, received(update)).upstreams[0])
    assert len(frame(update)) < 200
    assert loads == [(listed[9].key, 2)]


def test_any_other_change_needs_the_whole_snapshot():
    held = with_endpoints(endpoints(2))
    assert update_between(held, replace(held, access_log=True)) is None
    assert update_between(held, replace(held, upstreams=())) is None


def test_a_worker_dials_the_endpoint_of_an_update():
    held = with_endpoints([endpoint(1)])
    world = WorkerHarness(held)
    callers = world.sidecar(endpoint(2), authority().leaf(uri("cache")))
    world.send(update_between(held, with_endpoints([endpoint(2)], 2)))
    world.call().send(b"question")
    assert callers[0].pump().received == b"question"
