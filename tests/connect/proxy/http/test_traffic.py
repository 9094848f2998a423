"""Routes in one simulated worker: the cases that real traffic cannot produce, or only slowly.

The usual cases are rows of ``tests/acceptance/conformance``.
"""

import pytest
from msgspec import convert
from support.mesh.http_caller import CLUSTERS, FINE, ONE, TWO, Calling, chain, get

from lictor.connect.discovery.chain import ChainRoute, Node
from lictor.connect.discovery.traffic_entries import Route
from lictor.connect.proxy.http import bodies
from lictor.connect.proxy.http.mirror import MAX_MIRRORS

MIRRORED = "lictor_proxy_mirrored_requests_total"


def routed(match=None, *, present=None, **destination):
    """A caller whose only route leads to ``ONE``; ``TWO`` gets the copies."""
    definition = convert({"Match": {"HTTP": match}, "Destination": destination}, Route)
    mirror = "two" if "Mirror" in destination else ""
    route = ChainRoute(definition=definition, next_node="one", mirror_node=mirror)
    router = Node(type="router", name="cache", routes=(route,))
    routes = chain("router", router=router)
    return Calling(ONE, TWO, present=present, chain=routes, clusters=CLUSTERS, order=())


def post(body, *lines):
    return get("/", f"Content-Length: {len(body)}", *lines, method="POST") + body


def reply(status, *lines):
    return "\r\n".join([f"HTTP/1.1 {status} X", *lines, "Content-Length: 0", "", ""]).encode()


def waiting(calling, endpoint=ONE):
    """The connections on which ``endpoint`` has a request, after any backoff."""
    calling.settle()
    calling.world.pass_time(0.3)
    calling.settle()
    return [peer for peer in calling.callers[endpoint] if peer.received]


def answer(calling, response):
    """Answer the one waiting request, and return it."""
    (peer,) = waiting(calling)
    request, peer.received = peer.received, b""
    peer.send(response) if response else peer.goodbye()
    return request


def buffered(calling):
    (upstreams,) = calling.world.worker._upstreams.values()
    return upstreams.buffers.used


@pytest.mark.parametrize(
    ("match", "rewrite", "sent", "forwarded"),
    [
        ({"PathPrefix": "/v1/"}, "/x/", "/v1/a//b%3a", "/x/a//b%3a"),
        ({"PathPrefix": "/v1/"}, "/x/", "/%761/a", "/x/a"),
        ({"PathPrefix": "/v1/"}, "/x/", "/v1/%2e%2E/v1/a", "/x/a"),
        ({"PathPrefix": "/v1/"}, "/x/", "/v1/100%", "/x/100%"),
        ({"PathPrefix": "/a%3Ab"}, "/x", "/a%3Ab/c?d", "/x/c?d"),
        ({"PathPrefix": "/v1"}, "x", "/v1/a", "/x/a"),
        ({"PathExact": "/A", "CaseInsensitive": True}, "/b", "/%61?q", "/b?q"),
    ],
)
def test_a_rewrite_keeps_the_rest_as_written_but_inside_the_prefix(match, rewrite, sent, forwarded):
    calling = routed(match, PrefixRewrite=rewrite)
    _, ((_, request),) = calling.ask(calling.open(), get(sent))
    assert request.startswith(get(forwarded)[:-2])


def test_invalid_header_changes_of_an_earlier_release_are_skipped():
    changes = {"Set": {"a": "1\r\nb: 2", "Content-Length": "9", "c": "é"}, "Remove": ["Host"]}
    calling = routed(RequestHeaders=changes)
    assert calling.ask(calling.open())[1][0][1] == get("/", "c: é")


@pytest.mark.parametrize(("timeout", "seconds"), [("60s", 17), ("-1s", 1000)])
def test_a_route_may_wait_longer_than_the_default(timeout, seconds):
    calling = routed(RequestTimeout=timeout)
    app = calling.open()
    app.send(get())
    calling.settle()
    calling.world.pass_time(seconds)
    answer(calling, FINE)
    assert app.read() == FINE


def test_the_request_timeout_is_for_all_attempts_together():
    calling = routed(RequestTimeout="1s", RetryOn=["5xx"], NumRetries=50)
    app = calling.open()
    app.send(get())
    for _ in range(3):
        answer(calling, reply(500))
    calling.world.pass_time(0.3)
    assert app.read().startswith(b"HTTP/1.1 504 ")


def test_a_stalled_request_body_meets_the_idle_timeout():
    calling = routed(IdleTimeout="2s")
    app = calling.open()
    app.send(post(b"abc")[:-1])
    calling.settle()
    calling.world.pass_time(2.1)
    assert app.read().startswith(b"HTTP/1.1 408 ")


@pytest.mark.parametrize(
    ("condition", "failure"),
    [
        ("reset", None),
        ("5xx", None),
        ("gateway-error", None),
        ("envoy-ratelimited", reply(429, "X-Envoy-Ratelimited: true")),
        ("cancelled", reply(200, "grpc-status: 1")),
        ("deadline-exceeded", reply(200, "grpc-status: 4")),
        ("resource-exhausted", reply(200, "grpc-status: 8")),
        ("internal", reply(200, "grpc-status: 13")),
        ("unavailable", reply(200, "grpc-status: 14")),
    ],
)
def test_a_condition_retries_a_post_and_another_does_not(condition, failure):
    for conditions, retried in (([condition], True), (["retriable-4xx"], False)):
        calling = routed(RetryOn=conditions)
        app = calling.open()
        app.send(post(b"order"))
        answer(calling, failure)
        if retried:
            assert answer(calling, FINE) == post(b"order")
        assert not waiting(calling)
        assert (app.read() == FINE) == retried
        assert buffered(calling) == 0


@pytest.mark.parametrize(
    "policy",
    [
        {"RetryOnConnectFailure": True},
        {"RetryOn": ["connect-failure"]},
        {"RetryOn": ["refused-stream"]},
        {"RetryOn": ["5xx"], "RetryBudget": {"Percent": 0, "MinPerSecond": 0}},
    ],
)
def test_connect_failures_are_retried_as_often_as_the_route_says(policy):
    calling = routed(present=[], NumRetries=6, **policy)
    app = calling.open()
    app.send(get())
    for _ in range(8):
        calling.world.pass_time(0.3)
    assert app.read().startswith(b"HTTP/1.1 503 ")
    assert calling.world.access_entries[-1].access.attempts == 7


@pytest.mark.parametrize(
    ("failure", "is_free"),
    [
        (reply(500), False),
        (None, False),
        (reply(503, "proxy-authorization: lictor-unreached"), True),
    ],
)
def test_an_empty_budget_allows_only_retries_that_add_no_load(failure, is_free):
    calling = routed(RetryOn=["5xx"], RetryBudget={"Percent": 0, "MinPerSecond": 0})
    calling.open().send(post(b"order"))
    answer(calling, failure)
    assert bool(waiting(calling)) == is_free
    refused = calling.world.counts("lictor_proxy_overflows_total")
    assert refused == ({} if is_free else {("cache", "retry_budget"): 1})


def test_a_retry_in_mid_body_sends_all_of_it_on_the_next_attempt():
    calling = routed(RetryOnStatusCodes=[503])
    app = calling.open()
    head = get("/", "Transfer-Encoding: chunked", method="POST")
    app.send(head + b"2\r\nab\r\n")
    answer(calling, reply(503))
    app.send(b"1\r\nc\r\n0\r\nx: 1\r\n\r\n")
    assert answer(calling, FINE) == head + b"2\r\nab\r\n1\r\nc\r\n0\r\nx: 1\r\n\r\n"
    assert app.read() == FINE


def test_a_body_beyond_the_buffer_is_neither_retried_nor_mirrored(monkeypatch):
    monkeypatch.setattr(bodies, "MAX_BUFFERED", 4)
    calling = routed(RetryOn=["5xx"], Mirror={})
    app = calling.open()
    app.send(post(b"order"))
    assert answer(calling, reply(500)) == post(b"order")
    assert app.read() == reply(500)
    assert calling.world.counts(MIRRORED) == {("cache", "dropped"): 1}
    assert buffered(calling) == 0


def test_a_silent_mirror_is_bounded_and_delays_nothing():
    calling = routed(Mirror={})
    app = calling.open()
    for _ in range(MAX_MIRRORS + 2):
        app.send(post(b"x"))
        calling.world.settle()
        calling.callers[ONE][0].pump(4).send(FINE)
        assert app.read() == FINE
    assert (len(calling.callers[TWO]), buffered(calling)) == (MAX_MIRRORS, MAX_MIRRORS)
    calling.world.pass_time(16)
    counts = calling.world.counts(MIRRORED)
    assert counts == {("cache", "dropped"): 2, ("cache", "failed"): MAX_MIRRORS}
    assert (buffered(calling), calling.world.faulted) == (0, [])


def test_a_client_that_leaves_during_a_delay_leaves_nothing_behind():
    calling = routed(Fault={"Delay": {"Duration": "2s"}}, IdleTimeout="9s", Mirror={})
    app = calling.open()
    app.send(post(b"abc")[:-1])
    calling.settle()
    app.close()
    calling.settle()
    calling.world.pass_time(20)
    assert (calling.callers[ONE], calling.callers[TWO], calling.world.faulted) == ([], [], [])


def test_an_abort_follows_the_delay_and_may_have_any_error_status():
    fault = {"Delay": {"Duration": "2s"}, "Abort": {"Status": 499}}
    calling = routed(Fault=fault, ResponseHeaders={"Set": {"a": "1"}})
    app = calling.open()
    assert calling.ask(app) == (b"", [])
    calling.world.pass_time(2.1)
    response = app.read()
    assert response.startswith(b"HTTP/1.1 499 ")
    assert b"\r\na: 1\r\n" in response
