"""A large result travels in parts, and has the same outcome by every path."""

import asyncio
import gzip
import json
import tracemalloc
import weakref
from base64 import b64decode
from random import Random

import httptools
import pytest
from support.network_client import Exchange
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.compat import streaming
from lictor.registry.http.api import kv, txn
from lictor.registry.http.server import large_responses, reads
from lictor.registry.limits.budget import offloaded
from lictor.registry.model.commands.kv import DeleteTree, SetKey
from lictor.registry.model.questions.kv import ListKeys
from lictor.registry.queries import answer, large, materialized, materializer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.rpc import codec, deltas, result_receiver, result_sender
from lictor.registry.state.store import State

KEYS, VALUE_BYTES = 30, 20_000
TREE_BYTES = KEYS * VALUE_BYTES
LIMIT = 32_000
TREE = "/v1/kv/b/?recurse"
GET_TREE = {"KV": {"Verb": "get-tree", "Key": "b/"}}
SET = {"KV": {"Verb": "set", "Key": "other"}}


@pytest.fixture(autouse=True)
def _low_limits(monkeypatch):
    for module in (answer, kv, reads, txn):
        monkeypatch.setattr(module, "LOOP_BUDGET", LIMIT // 1024)
    for module, name in (
        (large, "MAX_WHOLE_VALUES"),
        (large, "MAX_WHOLE_RECORDS"),
        (codec, "WHOLE_BYTES"),
        (deltas, "MAX_ENCODED_BYTES"),
        (result_sender, "MAX_WHOLE"),
        (result_receiver, "MEDIUM_BYTES"),
        (result_receiver, "MAX_BYTES"),
        (large_responses, "MAX_SLOW_BYTES"),
    ):
        monkeypatch.setattr(module, name, LIMIT)
    monkeypatch.setattr(streaming, "PART_BYTES", VALUE_BYTES)
    monkeypatch.setattr(codec, "RESULT_LIMIT", TREE_BYTES // 2)


async def fill(cluster, prefix="b/", keys=KEYS):
    rng = Random(prefix)
    values = {f"{prefix}{number:03}": rng.randbytes(VALUE_BYTES) for number in range(keys)}
    await asyncio.gather(*(cluster.apply(SetKey(*item)) for item in values.items()))
    return values


async def start_client(cluster):
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c"))


def values_of(entries):
    return {entry["Key"]: b64decode(entry["Value"]) for entry in entries}


class StalledReader(Exchange):
    """Stops reading after the first bytes of its response."""

    @classmethod
    async def start(cls, cluster, name, path, version="1.1"):
        transport, reader = await cluster.connect(name, cls)
        reader.transport, reader.body, reader.is_complete = transport, b"", False
        head = f"GET {path} HTTP/{version}\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        transport.write(head.encode())
        await eventually(lambda: reader.received)
        return reader

    def data_received(self, data):
        if not self.received:
            self.transport.pause_reading()
        super().data_received(data)

    async def finish(self):
        """The values that it gets when it reads on; ``None`` if HTTP shows them to be cut off."""
        self.transport.resume_reading()
        await self.closed
        httptools.HttpResponseParser(self).feed_data(self.received)
        return values_of(json.loads(self.body)) if self.is_complete else None

    def on_body(self, body):
        self.body += body

    def on_message_complete(self):
        self.is_complete = True


def at_part(monkeypatch, module, number, action):
    """Await ``action`` before ``module`` makes its part ``number``. Returns the parts' sizes."""
    make, sizes = module.next_part, []

    async def next_part(workers, parts):
        sizes.append(0)
        if len(sizes) == number:
            await action()
        part = await make(workers, parts)
        sizes[-1] = len(part)
        return part

    monkeypatch.setattr(module, "next_part", next_part)
    return sizes


async def run_out_of_memory():
    raise MemoryError


@simulated(2)
async def test_every_path_gives_the_same_result(cluster):
    await start_client(cluster)
    await cluster.add_datacenter()
    await cluster.start_client("far-client", datacenter="dc2", retry_join=["far"])
    await eventually(lambda: cluster.writes("far-client"))
    values = await fill(cluster)
    first = await cluster.response(await cluster.leader(), "GET", TREE)
    index = first.headers["x-consul-index"]
    assert values_of(first.json()) == values
    options = ("", "", "&stale", "&consistent", "&cached", "&index=1", f"&at={index}")
    for name in cluster.agents:
        for option in options:
            response = await cluster.response(name, "GET", f"{TREE}&dc=dc1{option}")
            assert response.status == 200, (name, option, response.body)
            assert response.headers.get("transfer-encoding") == "chunked", (name, option)
            assert (response.body, response.headers["x-consul-index"]) == (first.body, index)
        for steps in ([GET_TREE], [GET_TREE], [GET_TREE, SET]):
            response = await cluster.response(name, "PUT", "/v1/txn?dc=dc1", steps)
            assert response.headers.get("transfer-encoding") == "chunked", (name, steps)
            assert [each["KV"] for each in response.json()["Results"][:KEYS]] == first.json()


@simulated(1)
async def test_a_streamed_response_equals_the_whole_one(cluster, monkeypatch):
    await start_client(cluster)
    await fill(cluster, keys=12)
    for number in range(20):
        await cluster.put("s0", "often", bytes([number]) * VALUE_BYTES)
        check = {"Name": "check", "Notes": "<" * 4000}
        node = {"Node": f"n{number}", "Address": "10.9.9.9", "Check": check}
        await cluster.call("s0", "PUT", "/v1/catalog/register", node)
    paths = (TREE, f"{TREE}&pretty", f"{TREE}&limit=9", "/v1/lictor/history/kv/often")
    paths += ("/v1/health/state/critical?index=1",)
    requests = [*(("GET", path) for path in paths), ("PUT", "/v1/txn?pretty", [GET_TREE])]

    async def responses(name, framing):
        found = []
        for request in requests:
            response = await cluster.response(name, *request, headers={"Accept-Encoding": "gzip"})
            assert (response.status, framing in response.headers) == (200, True), request
            del response.headers[framing], response.headers["date"]
            found.append((response.headers, gzip.decompress(response.body)))
        return found

    streamed = [await responses(name, "transfer-encoding") for name in ("s0", "c")]
    monkeypatch.undo()
    assert streamed == [await responses("s0", "content-length")] * 2


@simulated(1)
async def test_a_blocking_query_waits_for_a_large_result_that_cannot_be_watched(cluster):
    await start_client(cluster)
    values, page = await fill(cluster), f"{TREE}&limit={KEYS}"
    index = (await cluster.response("c", "GET", page)).headers["x-consul-index"]
    waiting = asyncio.ensure_future(cluster.get("c", f"{page}&index={index}"))
    await asyncio.sleep(5)
    assert not waiting.done()
    await cluster.put("s0", "b/000", b"new")
    assert values_of(await waiting) == values | {"b/000": b"new"}


@simulated(1)
async def test_overlapping_watches_do_not_multiply_a_servers_rows(cluster, monkeypatch):
    monkeypatch.setattr(materializer, "MANY_KEYS", KEYS - 1)
    monkeypatch.setattr(materializer, "KEY_COST", 1 << 30)
    await start_client(cluster)
    values, answers = await fill(cluster), cluster.servers["s0"].answers
    for prefix in ("b/", "b"):
        assert values_of(await cluster.get("c", f"/v1/kv/{prefix}?recurse&index=1")) == values
    assert answers.get(ListKeys("b/")).rows is not None
    assert answers.get(ListKeys("b")).rows is None
    answers.reset(answers.state)
    assert answers.get(ListKeys("b")).rows is not None


@simulated(1)
async def test_watches_beyond_an_agents_limit_are_read_without_a_copy(cluster, monkeypatch):
    await start_client(cluster)
    values, copies = await fill(cluster), cluster.agents["c"].server.copies
    monkeypatch.setattr(copies, "_max_bytes", TREE_BYTES // 2)
    paths = [f"/v1/kv/{prefix}?recurse&index=1" for prefix in ("b", "b/", "b/0")]
    for found in await asyncio.gather(*(cluster.get("c", path) for path in paths)):
        assert values_of(found) == values
    assert TREE_BYTES < copies.received_bytes < 2 * TREE_BYTES


@simulated(1, **{"cache.max_bytes": 1 << 20})
async def test_a_list_above_the_cache_budget_goes_with_its_keys(cluster, monkeypatch):
    monkeypatch.setattr(materialized, "GRACE_BYTES", 1024)
    await fill(cluster, keys=3 * KEYS)
    index = (await cluster.response("s0", "GET", TREE)).headers["x-consul-index"]
    await cluster.get("s0", f"{TREE}&index={index}&wait=40s")
    answers = cluster.servers["s0"].answers
    assert answers.size_bytes > TREE_BYTES
    await cluster.apply(DeleteTree("b/"))
    await asyncio.sleep(100)
    assert answers.size_bytes < TREE_BYTES


def test_a_received_result_is_freed_after_a_thread_has_encoded_it():
    class Received(answer.PackedAnswer):
        """Can have a weak reference."""

    owner = AnswerCache(State())
    received = Received(ListKeys(""), b"\x90", list[str], 1, owner)
    alive = weakref.ref(received)
    assert offloaded(lambda: alive().body, lambda: None) == b"[]"
    del received
    assert alive() is None


@simulated(1)
async def test_other_calls_pass_a_result_and_do_not_change_it(cluster, monkeypatch):
    await start_client(cluster)
    values = await fill(cluster)
    sizes = at_part(monkeypatch, result_sender, 5, lambda: cluster.call("c", "DELETE", TREE))
    assert values_of(await cluster.get("c", TREE)) == values
    assert max(sizes) < 2 * VALUE_BYTES
    assert await cluster.status("c", "GET", TREE) == 404


@simulated(1)
async def test_stalled_readers_cost_no_copy_and_keep_their_state(cluster, monkeypatch):
    monkeypatch.setattr(large_responses, "MAX_SLOW_BYTES", 100 * TREE_BYTES)
    values = await fill(cluster, keys=4 * KEYS)
    tracemalloc.start()
    try:
        paths = (TREE, f"{TREE}&index=1", "/v1/kv/b?recurse&index=1")
        readers = [await StalledReader.start(cluster, "s0", path) for path in paths]
        await asyncio.sleep(1)
        held_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held_bytes < 3 * TREE_BYTES
    await cluster.apply(DeleteTree("b/"))
    assert [await reader.finish() for reader in readers] == [values] * 3


@pytest.mark.parametrize("version", ["1.0", "1.1"])
@simulated(1)
async def test_the_oldest_slow_reader_loses_its_result_to_another(cluster, version):
    await fill(cluster)
    values = await fill(cluster, "a/")
    first = await StalledReader.start(cluster, "s0", TREE, version)
    watched = "/v1/kv/a/?recurse&index=1"
    sharing = [await StalledReader.start(cluster, "s0", watched, version) for _ in range(2)]
    await asyncio.sleep(2 * large_responses.GRACE)
    assert await first.finish() is None
    assert [await reader.finish() for reader in sharing] == [values] * 2


@pytest.mark.parametrize("vanishes", [True, False])
@simulated(1)
async def test_an_agent_receives_a_result_when_it_has_room(cluster, vanishes):
    await start_client(cluster)
    await fill(cluster)
    values = await fill(cluster, "a/")
    reader = await StalledReader.start(cluster, "c", TREE)
    second = asyncio.ensure_future(cluster.get("c", "/v1/kv/a/?recurse"))
    await asyncio.sleep(2)
    assert not second.done()
    assert await cluster.writes("c")
    if vanishes:
        reader.transport.abort()
    async with asyncio.timeout(2 if vanishes else result_receiver.LEASE):
        assert values_of(await second) == values
    reader.transport.abort()


@simulated(1)
async def test_a_server_drops_a_result_that_is_not_accepted(cluster, monkeypatch):
    monkeypatch.setattr(result_sender, "STALL_TIMEOUT", 2.0)
    await start_client(cluster)
    values = await fill(cluster)
    reader = await StalledReader.start(cluster, "c", TREE)
    response = await cluster.response("c", "PUT", "/v1/txn", [GET_TREE, SET])
    assert (response.status, response.headers["x-lictor-outcome"]) == (500, "unknown")
    assert await reader.finish() == values


@simulated(1)
async def test_a_server_stops_sending_when_the_client_has_gone(cluster, monkeypatch):
    await start_client(cluster)
    await fill(cluster)

    async def leave():
        reading.cancel()
        await asyncio.sleep(1)

    sizes = at_part(monkeypatch, result_sender, 5, leave)
    reading = asyncio.ensure_future(cluster.get("c", TREE))
    await asyncio.sleep(3)
    assert len(sizes) == 5


@simulated(1)
async def test_a_failure_in_the_middle_is_no_result(cluster, monkeypatch):
    await start_client(cluster)
    values = await fill(cluster)
    at_part(monkeypatch, result_sender, 5, run_out_of_memory)
    assert await cluster.status("c", "GET", TREE) == 500
    at_part(monkeypatch, large_responses, 5, run_out_of_memory)
    with pytest.raises(ConnectionResetError):
        await cluster.get("s0", TREE)
    async with asyncio.timeout(2):
        assert values_of(await cluster.get("c", "/v1/kv/b?recurse")) == values


@simulated(3)
async def test_a_read_starts_over_when_its_server_fails_in_the_middle(cluster, monkeypatch):
    await start_client(cluster)
    values = await fill(cluster)
    await asyncio.sleep(1)
    make, senders = result_sender.next_part, []

    async def next_part(workers, parts):
        senders.append(workers)
        if len(senders) == 5:
            await asyncio.Event().wait()
        return await make(workers, parts)

    monkeypatch.setattr(result_sender, "next_part", next_part)
    reading = asyncio.ensure_future(cluster.get("c", f"{TREE}&stale"))
    await eventually(lambda: len(senders) == 5)
    cluster.crash(*(n for n, it in cluster.servers.items() if it.evaluator.workers is senders[0]))
    assert values_of(await reading) == values
