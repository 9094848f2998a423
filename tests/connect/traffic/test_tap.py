"""What a proxy keeps of a tapped request."""

from __future__ import annotations

import msgspec
import pytest

from lictor.connect.traffic.tap import MAX_TEXT, Tap, TapBuffer, TapFilter, TappedRequest, redacted


def request(**fields):
    return TappedRequest(time="", protocol="http", outcome="ok", **fields)


@pytest.mark.parametrize(
    ("target", "shown"),
    [
        ("/a?key=secret", "/a"),
        ("/a#secret", "/a"),
        ("/a;jsessionid=secret/b;c=secret", "/a/b"),
        ("/a%3Bjsessionid=secret", "/a"),
        ("http://user:sec@ret@host/a", "http://host/a"),
        ("/fetch/https:/user:secret@host", "/fetch/https:/host"),
        ("/user:secret@host/a", "/host/a"),  # "//user:..." once its slashes are merged
        ("user:secret@host:443", "host:443"),
        ("//user:" + "secret" * 100 + "@host", "//host"),
        ("/users/@ann", "/users/@ann"),
    ],
)
def test_a_path_loses_what_may_be_a_credential(target, shown):
    assert redacted(request(path=target)).path == shown


def test_any_text_becomes_short_and_encodable():
    kept = redacted(request(path="/\udcff" * 1000, route="r" * 1000))
    assert len(kept.path) == len(kept.route) == MAX_TEXT
    assert msgspec.json.encode(kept)


@pytest.mark.parametrize(
    ("name", "matching", "other"),
    [
        ("source", "web", "we"),
        ("destination", "api", "db"),
        ("method", "GET", "PUT"),
        ("path", "/or", "/orders/1"),
        ("status", "4xx", "5xx"),
        ("status", "404", "400"),
        ("outcome", "ok", "failed"),
        ("route", "/o*", "default"),
        ("min_duration", 0.5, 0.6),
    ],
)
def test_each_condition_selects(name, matching, other):
    names = {"source": "web", "destination": "api", "route": "/o*"}
    sample = request(**names, method="GET", path="/orders", status=404, duration=0.5)
    assert TapFilter(**{name: matching}).matches(sample)
    assert not TapFilter(**{name: other}).matches(sample)


def test_a_buffer_counts_the_matches_beyond_its_limit():
    buffer = TapBuffer()
    buffer.collect([Tap(id="a", service="api", limit=2, filter=TapFilter(status="5xx"))])
    for status in (200, 500, 501, 502):
        buffer.offer(request(status=status))
    (batch,) = buffer.collect(())
    assert (batch.matched, [each.status for each in batch.requests]) == (3, [500, 501])
    assert buffer.collect(()) == buffer.taps == ()
