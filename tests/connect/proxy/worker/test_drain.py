"""The order of a drain, for a service in the middle of a chain."""

import pytest
from support.mesh.authority import authority, uri
from support.mesh.http_callee import FINE, answered, get, serving
from support.mesh.http_caller import ONE, Calling
from support.mesh.worker import LOCAL, PUBLIC, Peer, client_context, endpoint, upstream

from lictor.connect.proxy.ipc import Drain, DrainInbound

POST = get(method="POST")


@pytest.fixture
def world():
    return serving(upstreams=(upstream(ONE),))


def reaches(world, where):
    callers = world.sidecar(where, authority().leaf(uri("cache")))
    world.call().send(b"question")
    return [each.pump().received for each in callers] == [b"question"]


def test_upstreams_stay_open_until_the_inbound_work_has_ended(world):
    peer = world.web().send(POST)
    world.send(Drain())
    world.pass_time(3)
    assert world.io.listeners[PUBLIC].closed
    assert reaches(world, ONE)
    assert answered(world, peer).endswith(b"ok")
    peer.goodbye()
    assert world.io.listeners[LOCAL].closed
    world.pass_time(7.1)
    assert world.worker.done


def test_after_an_inbound_drain_the_upstreams_work_and_follow_changes(world):
    peer = world.web().send(POST)
    world.send(DrainInbound())
    assert not world.is_inbound_drained
    answered(world, peer)
    peer.goodbye()
    assert world.is_inbound_drained
    assert world.applications[0].other_ended
    world.pass_time(60)
    world.change(upstreams=(upstream(endpoint(7)),))
    assert world.io.listeners[PUBLIC].closed
    assert not world.worker.done
    assert reaches(world, endpoint(7))
    world.send(Drain(2.0))
    world.pass_time(2.1)
    assert world.worker.done


def test_the_inbound_drain_ends_at_the_timeout(world):
    world.web().send(POST)
    world.send(DrainInbound())
    world.pass_time(10.1)
    assert world.is_inbound_drained
    assert reaches(world, ONE)


def test_a_caller_in_the_accept_queue_is_served(world):
    end = world.io.call(PUBLIC)
    world.worker.drain()
    peer = Peer(world, end, client_context(authority().leaf(uri("web")))).pump()
    assert b"Connection: close" in answered(world, peer.send(POST))


@pytest.mark.parametrize("is_queued", [False, True])
def test_the_applications_next_request_is_served_with_notice(is_queued):
    calling = Calling(ONE)
    app = calling.open()
    if not is_queued:
        assert calling.ask(app)[0] == FINE
    calling.world.worker.drain()
    response, requests = calling.ask(app, POST)
    assert requests == [(ONE, POST)]
    assert b"Connection: close" in response
