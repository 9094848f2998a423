"""The exporter batches spans, stays bounded whatever the collector does, and counts each one."""

import asyncio

import pytest
from support.mesh.authority import authority, uri
from support.mesh.worker import snapshot
from support.otlp import decode
from support.scenarios import in_world

from lictor.connect.discovery.tracing import BATCH, Tracing
from lictor.connect.proxy.parent import otlp, span_exporter
from lictor.connect.proxy.parent.span_exporter import FLUSH_TIMEOUT, MAX_QUEUED, SpanExporter
from lictor.connect.proxy.stats import Tally
from lictor.connect.proxy.tracing import Span, SpanContext

SETTINGS = Tracing(endpoint="http://127.0.0.1:1")
SPAN = Span(
    context=SpanContext("a" * 32, "b" * 16, 1),
    name="GET",
    is_server=True,
    start=1e9,
    duration=0.5,
    is_error=True,
    attributes={"url.path": '/"\x1b'},
)
ACCEPTED = (200, b"{}")


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    monkeypatch.setattr(span_exporter, "preload", lambda _: asyncio.sleep(0))


class Scene:
    """A running exporter. Its collector gives ``responses`` in turn, and repeats the last."""

    def __init__(self, world, *responses):
        self.clock, self.tally = world.host("proxy").clock, Tally()
        self.responses, self.batches = list(responses), []
        self.exporter = SpanExporter(self.clock, self.tally, self.send)
        self.configure(SETTINGS)
        self.task = asyncio.create_task(self.exporter.run())

    def configure(self, settings):
        self.exporter.configure(snapshot(authority().leaf(uri("db")), tracing=settings))

    async def send(self, _settings, body):
        self.batches.append(list(decode(body)))
        response = self.responses.pop(0) if self.responses[1:] else self.responses[0]
        if response is None:
            await self.clock.sleep(5)
            raise TimeoutError
        return response

    def add(self, count):
        for _ in range(count):
            self.exporter.add(SPAN)

    async def counts(self, *, after=600):
        await self.clock.sleep(after)
        return {each.labels[0]: each.value for each in self.tally.report().series if each.value}


@in_world()
async def test_spans_are_sent_in_batches(world):
    scene = Scene(world, ACCEPTED)
    scene.add(BATCH + 3)
    assert await scene.counts(after=0.5) == {"exported": BATCH}
    assert await scene.counts(after=1) == {"exported": BATCH + 3}
    span, _, _ = scene.batches[1]
    assert (span.service, span.trace_id, span.parent_id, span.is_error) == (
        "db",
        "a" * 32,
        "",
        True,
    )
    assert span.attributes.items() >= SPAN.attributes.items()


@pytest.mark.parametrize(
    ("responses", "attempts", "counts"),
    [
        ([None, (503, b""), ACCEPTED], 3, {"exported": 3}),
        ([(429, b"")], 3, {"failed": 3}),
        ([(400, b"")], 1, {"failed": 3}),
        ([(200, b"\xff<html>")], 1, {"exported": 3}),
        ([(200, b'{"partialSuccess": {"rejectedSpans": "1"}}')], 1, {"exported": 2, "failed": 1}),
    ],
)
@in_world()
async def test_only_temporary_failures_are_retried(world, *, responses, attempts, counts):
    scene = Scene(world, *responses)
    scene.add(3)
    assert await scene.counts() == counts
    assert len(scene.batches) == attempts


@in_world()
async def test_a_silent_collector_costs_a_bounded_queue(world):
    scene = Scene(world, None, None, None, ACCEPTED)
    scene.add(MAX_QUEUED + 10_000)
    expected = {"dropped": 10_000, "failed": BATCH, "exported": MAX_QUEUED - BATCH}
    assert await scene.counts() == expected


@in_world()
async def test_nothing_is_sent_after_the_setting_is_removed(world):
    scene = Scene(world, ACCEPTED)
    scene.add(3)
    scene.configure(None)
    assert await scene.counts() == {"dropped": 3}


@pytest.mark.parametrize(("response", "seconds"), [(ACCEPTED, 0), (None, FLUSH_TIMEOUT)])
@in_world()
async def test_a_stopping_proxy_waits_briefly_for_its_last_spans(world, *, response, seconds):
    scene = Scene(world, response)
    scene.add(1)
    began = scene.clock.now()
    await scene.exporter.flush()
    assert len(scene.batches) == 1
    assert scene.clock.now() - began == pytest.approx(seconds, abs=0.01)


@in_world()
async def test_a_slow_import_does_not_use_up_the_time_of_the_last_spans(world, *, monkeypatch):
    monkeypatch.setattr(span_exporter, "preload", lambda _: asyncio.sleep(FLUSH_TIMEOUT + 1))
    scene = Scene(world, ACCEPTED)
    scene.add(1)
    await scene.exporter.flush()
    assert len(scene.batches) == 1


@in_world()
async def test_an_error_in_the_library_does_not_end_the_proxy(world, *, monkeypatch):
    monkeypatch.delattr(otlp, "Resource")
    scene = Scene(world, ACCEPTED)
    scene.add(1)
    assert await scene.counts() == {"failed": 1}
    assert not scene.task.done()


@in_world()
async def test_without_the_extra_the_setting_is_reported_as_unsupported(world, *, monkeypatch):
    monkeypatch.setattr(span_exporter, "find_spec", lambda _: None)
    scene = Scene(world)
    assert scene.exporter.settings is None
    assert scene.exporter.unsupported
    scene.configure(None)
    assert not scene.exporter.unsupported
