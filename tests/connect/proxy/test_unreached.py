"""What never reached an application goes to another instance, and nothing else does."""

import pytest
from support.mesh.authority import authority, uri
from support.mesh.http_callee import FINE, answered, get, received_by, serving
from support.mesh.http_caller import ONE, TWO, Calling
from support.mesh.worker import APP, WorkerHarness, snapshot, upstream

from lictor.connect.proxy.http import outbound
from lictor.connect.proxy.ipc import Drain
from lictor.connect.proxy.policy.retries import UNREACHED
from lictor.connect.proxy.tcp.application_probe import PROBE_INTERVAL
from lictor.connect.proxycfg.snapshot import Address

MARK = ": ".join(UNREACHED).encode()
POST = get("/", "Content-Length: 5", method="POST", body=b"order")
CHUNKED = get("/", "Transfer-Encoding: chunked", method="POST", body=b"5\r\norder\r\n0\r\n\r\n")
EJECTIONS = "lictor_proxy_ejections_total"


@pytest.fixture(scope="module")
def refusal():
    """The reply of a proxy whose application is stopped."""
    world = serving()
    del world.io.outside[APP]
    return received_by(world.web().send(POST))


def attempts(calling, request, *replies):
    """The response to ``request``, and its attempts, which get ``replies`` in turn."""
    app, seen = calling.open(), []
    app.send(request)
    for reply in replies:
        calling.settle()
        waiting = [(at, p) for at, peers in calling.callers.items() for p in peers if p.received]
        for at, peer in waiting:
            seen.append((at, peer.received))
            peer.received = b""
            peer.send(reply)
    return app.read(), seen


@pytest.mark.parametrize("sent", [get(), POST, CHUNKED])
def test_a_request_goes_to_another_instance(refusal, sent):
    response, seen = attempts(Calling(ONE, TWO), sent, refusal, FINE)
    assert (response, dict(seen)) == (FINE, {ONE: sent, TWO: sent})


def test_each_instance_is_tried_once_and_the_application_never_sees_the_mark(refusal):
    response, seen = attempts(Calling(ONE, TWO), POST, refusal, refusal, FINE)
    assert (response[:12], len(seen)) == (b"HTTP/1.1 503", 2)
    assert MARK not in response
    assert MARK not in attempts(Calling(ONE, present=[]), POST, FINE)[0]


@pytest.mark.parametrize("sent", [POST, CHUNKED])
def test_a_body_beyond_the_buffer_is_sent_once(refusal, sent, monkeypatch):
    monkeypatch.setattr(outbound, "MAX_BUFFERED_BY_DEFAULT", 4)
    response, seen = attempts(Calling(ONE, TWO), sent, refusal, FINE)
    assert (response[:12], len(seen)) == (b"HTTP/1.1 503", 1)


@pytest.mark.parametrize("status", [b"503", b"408"])
def test_an_application_cannot_forge_the_mark(refusal, status):
    world = serving()
    reply = answered(world, world.web().send(POST), refusal.replace(b"503", status))
    response, seen = attempts(Calling(ONE, TWO), POST, reply, FINE)
    assert (response[9:12], len(seen), len(world.applications)) == (status, 1, 1)


@pytest.mark.parametrize("sent", [get(), POST])
def test_a_request_that_the_application_died_of_is_not_marked(sent):
    world = serving()
    peer = world.web().send(sent)
    del world.io.outside[APP]
    world.applications[0].close()
    reply = received_by(peer)
    assert reply.startswith(b"HTTP/1.1 503")
    assert MARK not in reply


def test_a_request_that_crosses_the_end_of_a_drained_connection_is_sent_again():
    world = serving()
    peer = world.web()
    world.send(Drain())
    world.pass_time(1.1)
    farewell = received_by(peer.send(POST))
    assert not world.applications
    assert attempts(Calling(ONE), POST, farewell, FINE) == (FINE, [(ONE, POST)] * 2)


def test_an_ejected_instance_is_tried_when_the_other_stops():
    calling = Calling(ONE, TWO, present=[TWO])
    world, closing = calling.world, FINE.replace(b"OK\r\n", b"OK\r\nConnection: close\r\n")
    for _ in range(12):
        attempts(calling, POST, closing)
    assert world.counts(EJECTIONS) == {("cache",): 1}
    del world.io.outside[Address(host=TWO.host, port=TWO.port)]
    calling.callers[ONE] = world.sidecar(ONE, authority().leaf(uri("cache")))
    assert attempts(calling, POST, FINE) == (FINE, [(ONE, POST)])


def after_a_probe(world):
    peer = world.web()
    world.pass_time(PROBE_INTERVAL * 1.01)
    return peer.pump()


def test_tcp_handshakes_are_refused_for_just_as_long_as_the_application_is_down():
    world = WorkerHarness()
    accept = world.io.outside.pop(APP)
    assert world.web().cut_off
    for _ in range(3):
        peer = after_a_probe(world)
        assert (peer.cut_off, peer.handshake_done) == (True, False)
    world.io.outside[APP] = accept
    after_a_probe(world).send(b"question")
    world.pass_time(5)
    assert [each.read() for each in world.applications] == [b"", b"question"]


@pytest.mark.parametrize("is_known_down", [False, True])
def test_an_unauthorized_caller_causes_no_dial(is_known_down):
    world = WorkerHarness()
    accept = world.io.outside.pop(APP)
    if is_known_down:
        world.web()
    world.io.outside[APP] = accept
    peers = [world.peer(leaf) for leaf in (None, authority().leaf(uri("other")))]
    assert not world.applications
    world.pass_time(1)
    assert all(each.pump().end.other_ended or each.end.was_reset for each in peers)
    assert len(world.applications) == is_known_down  # the timer's probe


@pytest.mark.parametrize("is_clean", [False, True])
@pytest.mark.parametrize(("hanging_up", "lost", "ejected"), [([ONE], 5, 1), ([ONE, TWO], 20, 0)])
def test_a_proxy_that_alone_hangs_up_after_the_handshake_is_ejected(
    hanging_up, lost, ejected, is_clean
):
    """An older proxy does that for a stopped application, and all do it to a denied caller."""
    leaf = authority().leaf(uri("web"))
    world = WorkerHarness(snapshot(leaf, public=None, upstreams=(upstream(ONE, TWO),)))
    callers = {at: world.sidecar(at, authority().leaf(uri("cache"))) for at in (ONE, TWO)}
    answers = []
    for _ in range(20):
        app = world.call()
        ((at, peer),) = [(at, peers.pop().pump()) for at, peers in callers.items() if peers]
        if at not in hanging_up:
            peer.send(b"hello")
        elif is_clean:
            peer.goodbye()
        else:
            peer.end.close()
        world.settle()
        answers.append(app.read())
        app.close()
        world.settle()
    assert (answers.count(b""), sum(world.counts(EJECTIONS).values())) == (lost, ejected)
