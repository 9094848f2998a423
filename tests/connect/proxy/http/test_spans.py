"""A worker continues W3C trace context, samples new traces, and reports the sampled spans."""

import re
from random import Random

import pytest
from support.mesh.http_callee import FINE, WEB, answered, forwarded_request, get, serving

from lictor.connect.discovery.tracing import Tracing
from lictor.connect.proxy.tracing import Tracer

TRACE, CALLER = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
PARENT = f"00-{TRACE}-{CALLER}-01"


def tracing(percent):
    return Tracing(endpoint="http://127.0.0.1:1", sample_percent=percent)


def call(world, *lines, path="/", answer=FINE, peer=None):
    """The trace headers that reach the application."""
    peer = (peer or world.web()).send(get(path, *lines))
    found = re.findall(r"(?im)^(trace\w+): (.*)\r", forwarded_request(world).decode("latin-1"))
    answered(world, peer, answer)
    assert len(dict(found)) == len(found)
    return dict(found)


@pytest.mark.parametrize("parent", [PARENT, f"01-{TRACE}-{CALLER}-f1-later"])
def test_a_sampled_trace_is_continued_whatever_the_percentage(parent):
    world = serving(tracing=tracing(0))
    headers = call(world, f"TraceParent: {parent}", "tracestate: a=1", path="/a;id=secret?secret")
    (span,) = world.spans
    assert headers == {"traceparent": f"00-{TRACE}-{span.context.span_id}-01", "tracestate": "a=1"}
    assert (span.context.parent_id, span.context.state) == (CALLER, "a=1")
    assert (span.attributes["url.path"], span.attributes["peer.service"]) == ("/a", "web")
    assert "secret" not in repr(span)
    assert not world.access_entries


def test_the_decision_not_to_sample_is_followed_and_passed_on():
    world = serving(tracing=tracing(100))
    assert call(world, f"traceparent: 00-{TRACE}-{CALLER}-00")["traceparent"].endswith("-00")
    world.change(tracing=tracing(0))
    assert call(world)["traceparent"].endswith("-00")
    assert not world.spans


@pytest.mark.parametrize(
    "parent",
    [
        "",
        "\xff",
        PARENT.upper(),
        PARENT + "-more",
        "ff" + PARENT[2:],
        PARENT.replace(TRACE, "0" * 32),
        PARENT.replace(CALLER, "0" * 16),
        f"{PARENT}\r\ntraceparent: {PARENT}",
    ],
)
def test_an_invalid_parent_starts_a_new_trace_without_its_state(parent):
    world = serving(tracing=tracing(100))
    headers = call(world, f"traceparent: {parent}", "tracestate: a=1")
    (context,) = (each.context for each in world.spans)
    assert headers == {"traceparent": f"00-{context.trace_id}-{context.span_id}-01"}
    assert context.trace_id != TRACE
    assert not context.parent_id


def test_failed_and_denied_requests_have_spans():
    world = serving(WEB, tracing=tracing(100))
    call(world, answer=FINE.replace(b"200", b"500"))
    world.web().send(get("/admin"))
    found = [(each.attributes["http.response.status_code"], each.is_error) for each in world.spans]
    assert found == [(500, True), (403, False)]


def test_the_setting_applies_to_an_open_connection():
    world = serving()
    peer = world.web()
    for setting in (None, tracing(100), None):
        world.change(tracing=setting)
        assert bool(call(world, peer=peer)) == bool(setting)
    assert len(world.spans) == 1


def test_a_request_at_the_header_limit_gets_no_further_header():
    world = serving(tracing=tracing(100))
    assert not call(world, *(f"x-{number}: a" for number in range(99)))


def test_one_percent_of_new_traces_are_sampled_by_default():
    tracer = Tracer(Random(0))
    tracer.percent = tracing(None).percent
    assert 140 < sum(tracer.begin(()).flags for _ in range(20_000)) < 260
