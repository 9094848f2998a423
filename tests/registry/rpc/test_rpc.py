"""Calls between agents: frames, outcomes, lost connections and hostile peers."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from support.protocols import Recorder
from support.scenarios import in_world

from lictor.raft.transport.handshake import Versions
from lictor.registry.errors import NotFound, Overloaded, Refused, Unavailable
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.operator.cluster import CheckRestore
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.model.questions.wrappers import Filtered
from lictor.registry.model.records import KVEntry
from lictor.registry.rpc import connection
from lictor.registry.rpc.codec import (
    FRAME_LIMIT,
    PREFACE,
    MalformedFrame,
    decode_call,
    decode_outcome,
    encoded,
    failed,
    frame,
    question_of,
    raised,
    reading_call,
    result_of,
    returned,
    split,
    value_of,
)
from lictor.registry.rpc.pool import PING_AFTER, PING_TIMEOUT
from lictor.registry.rpc.protocol import (
    AuthenticatedCall,
    Failed,
    Forward,
    Operate,
    Reading,
    Redirect,
    Renew,
    Returned,
    Status,
    Write,
)

from ..calls import PORT, calling, served


def test_frames_are_taken_off_the_front_wherever_they_were_cut():
    sent = b"".join(frame(number, Renew(f"s{number}")) for number in range(5))
    buffer, found = bytearray(), []
    for at in range(0, len(sent), 3):
        buffer += sent[at : at + 3]
        found += split(buffer)
    assert [(number, decode_call(payload)) for number, payload in found] == [
        (number, Renew(f"s{number}")) for number in range(5)
    ]
    assert not buffer


@pytest.mark.parametrize("length", [0, 3, FRAME_LIMIT + 1])
def test_a_frame_of_an_impossible_length_is_refused(length):
    with pytest.raises(MalformedFrame):
        split(bytearray(length.to_bytes(4, "big") + bytes(8)))


@pytest.mark.parametrize(
    "payload",
    [
        b"\x92\x02\xa2\xff\xfe",  # no text
        b"\x92\x01" + b"\x91" * 100_000,  # deeper than anybody reads
        b"\xdd\xff\xff\xff\xff",  # more than there is
        b"",
    ],
)
def test_an_undecodable_payload_is_a_malformed_frame(payload):
    for decode in (decode_call, decode_outcome):
        with pytest.raises(MalformedFrame):
            decode(payload)
    with pytest.raises(Unavailable):
        result_of(Returned(msgspec.Raw(payload)))


@example(b"\x92\x02\xa2\xff\xfe")
@given(st.binary(max_size=200))
@settings(derandomize=True)
def test_noise_is_a_malformed_frame_or_a_call(noise):
    with suppress(MalformedFrame):
        decode_call(noise)


def test_a_question_crosses_the_wire_with_its_filter_and_its_answer_with_its_type():
    asked = Filtered(ServiceHealth("web", tags=("a",)), "Service.Port == 80")
    call = reading_call(asked, mode="stale", index=7, wait=1.5)
    [(_, payload)] = split(bytearray(frame(1, call)))
    assert question_of(decode_call(payload)) == asked
    entry = KVEntry(lock_index=0, key="a", flags=0, value=b"\x00", create_index=1, modify_index=2)
    reading = Reading(3, True, 0.0, encoded(entry))
    assert value_of(ReadKey("a"), result_of(returned(reading), Reading)) == entry


def test_errors_keep_their_class_and_get_the_rpc_prefix():
    error = raised(failed(NotFound("Session id 'x' not found")))
    assert isinstance(error, NotFound)
    assert str(error) == "rpc error making call: Session id 'x' not found"
    assert str(raised(failed(ValueError("a secret")))) == "rpc error making call: internal error"


@in_world(seed=1)
async def test_many_calls_share_a_connection_and_come_back_in_any_order(world):
    async def handle(call):
        await asyncio.sleep(1.0 / int(call.session))
        return returned(call.session)

    address, _ = await served(world, handle)
    callers = calling(world)
    outcomes = await asyncio.gather(
        *(callers.call(address, Renew(str(number))) for number in range(1, 50))
    )
    await callers.close()
    assert [result_of(outcome) for outcome in outcomes] == [str(number) for number in range(1, 50)]


@in_world(seed=1)
async def test_a_handler_exception_fails_only_its_call(world):
    async def handle(call):
        if isinstance(call, Write):
            raise Refused("not this")
        if isinstance(call, Status):
            return Redirect("10.0.0.9:8300")
        raise ZeroDivisionError

    address, _ = await served(world, handle)
    callers = calling(world)
    calls = (Write(SetKey("a", b""), SERVER), Status(), Renew("x"))
    outcomes = [await callers.call(address, call) for call in calls]
    await callers.close()
    assert outcomes == [
        Failed("Refused", "not this", "refused"),
        Redirect("10.0.0.9:8300"),
        Failed("RegistryError", "internal error", "internal"),
    ]


@in_world(seed=1)
async def test_a_connection_that_is_lost_leaves_the_outcome_open_and_is_made_again(world):
    async def handle(call):
        if call == Renew("never"):
            await asyncio.get_running_loop().create_future()
        return returned("done")

    address, _ = await served(world, handle)
    callers = calling(world)
    waiting = asyncio.ensure_future(callers.call(address, Renew("never")))
    await asyncio.sleep(1.0)
    for caller in callers._callers.values():
        caller.abort()
    with pytest.raises(Unavailable, match=r"rpc error making call: .*closed"):
        await waiting
    assert isinstance(await callers.call(address, Renew("x")), Returned)
    with pytest.raises(TimeoutError):
        await callers.call("10.0.0.77:1", Renew("x"))
    await callers.close()


@in_world(seed=1)
async def test_an_answer_may_be_longer_than_a_question(world):
    async def handle(call):
        return returned(bytes(FRAME_LIMIT + 1))

    address, _ = await served(world, handle)
    callers = calling(world)
    outcomes = await asyncio.gather(*[callers.call(address, Renew("x")) for _ in range(3)])
    assert [len(result_of(each, bytes)) for each in outcomes] == [FRAME_LIMIT + 1] * 3
    await callers.close()


@pytest.mark.parametrize(
    "call",
    [
        Operate(CheckRestore("id", "dc1", "", ())),
        Forward("dc2", Operate(CheckRestore("id", "dc1", "", ()))),
        AuthenticatedCall("secret", Operate(CheckRestore("id", "dc1", "", ()))),
    ],
)
@in_world(seed=1)
async def test_an_older_release_is_not_sent_unsupported_calls(world, *, call):
    """It would end the connection, and with it every other call."""

    async def handle(call):
        return returned(None)

    address, _ = await served(world, handle, versions=Versions(1, 15))
    callers = calling(world)
    with pytest.raises(Refused, match="of an older release"):
        await callers.call(address, call)
    assert isinstance(await callers.call(address, Renew("x")), Returned)
    await callers.close()


@in_world(seed=1)
async def test_a_connection_that_is_about_to_end_is_not_called_on(world):
    """Its callers would not know whether their writes were executed."""

    async def handle(call):
        return returned("done")

    address, _ = await served(world, handle)
    callers = calling(world)
    await callers.call(address, Renew("x"))
    (caller,) = callers._callers.values()
    caller.transport.close()
    assert not caller.lost
    assert isinstance(await callers.call(address, Renew("x")), Returned)
    await callers.close()


@pytest.mark.parametrize("is_far", [False, True])
@pytest.mark.parametrize("end", ["call", "connection"])
@in_world(seed=1)
async def test_an_abandoned_read_is_cancelled_and_a_write_is_not(world, *, end, is_far):
    begun, given_up = [], []

    async def handle(call):
        begun.append(call)
        try:
            await asyncio.sleep(60.0)
        except asyncio.CancelledError:
            given_up.append(call)
            raise
        return returned("done")

    question = reading_call(ReadKey("k"), mode="default", index=7, wait=300.0)
    asked = Forward("dc2", question) if is_far else question
    address, _ = await served(world, handle)
    callers = calling(world)
    calls = (asked, Write(SetKey("k", b"1"), SERVER))
    waiting = [asyncio.ensure_future(callers.call(address, call)) for call in calls]
    await asyncio.sleep(1.0)
    assert len(begun) == 2
    if end == "call":
        for each in waiting:
            each.cancel()
    else:
        await callers.close()
    await asyncio.gather(*waiting, return_exceptions=True)
    await asyncio.sleep(1.0)
    assert given_up == [asked]
    await callers.close()


@pytest.mark.parametrize(
    ("end", "expected"), [("reply", [returned("done")]), ("loss", [None]), ("abandon", [])]
)
@in_world(seed=1)
async def test_a_call_is_settled_once_unless_it_is_abandoned(world, *, end, expected):
    outcomes, finished = [], []

    async def handle(call):
        await asyncio.sleep(1.0)
        finished.append(call)
        return returned("done")

    address, _ = await served(world, handle)
    callers = calling(world)
    caller = await callers.connected(address)
    call = reading_call(ReadKey("k"), mode="default", index=0, wait=0.0)
    begun = caller.begin_with(call, lambda _, outcome: outcomes.append(outcome))
    await asyncio.sleep(0.5)
    if end == "loss":
        caller.abort()
    elif end == "abandon":
        begun.abandon()
    await asyncio.sleep(1.0)
    assert not caller.has_pending_calls
    await callers.close()
    assert outcomes == expected
    assert finished == ([call] if end == "reply" else [])


@in_world(seed=1)
async def test_a_retired_connection_serves_while_a_new_one_times_out(world, *, monkeypatch):
    async def handle(call):
        return returned("done")

    async def too_slow(address):
        raise TimeoutError(address)

    address, _ = await served(world, handle)
    callers = calling(world)
    retired = await callers.connected(address)
    retired.retire()
    with monkeypatch.context() as patched:
        patched.setattr(callers, "_open", too_slow)
        call = reading_call(ReadKey("k"), mode="default", index=0, wait=0.0)
        assert await callers.call(address, call) == returned("done")
    assert await callers.connected(address) is not retired
    await callers.close()


@in_world(seed=1)
async def test_a_frozen_server_is_detected(world):
    async def handle(call):
        await asyncio.sleep(float(call.session))
        return returned("done")

    address, _ = await served(world, handle)
    callers = calling(world)
    assert isinstance(await callers.call(address, Renew("30")), Returned)  # it says so: it lives
    server, began = world.host("server"), world.now
    world.pause(server)
    with pytest.raises(Unavailable, match=r"rpc error making call: .*closed"):
        await callers.call(address, Renew("0"))
    assert world.now - began <= 2 * PING_AFTER + PING_TIMEOUT + 0.1
    world.resume(server)
    assert isinstance(await callers.call(address, Renew("0")), Returned)
    await asyncio.sleep(PING_AFTER * 3)
    assert not callers._watches
    await callers.close()


@in_world(seed=1)
async def test_too_many_calls_are_refused_before_they_are_sent(world, *, monkeypatch):
    monkeypatch.setattr(connection, "MAX_CALLS", 2)

    async def handle(call):
        if isinstance(call, Renew):
            await asyncio.sleep(10.0)
        return returned("done")

    address, _ = await served(world, handle)
    callers = calling(world)
    await callers.call(address, Renew("opens the connection"))
    running = [asyncio.ensure_future(callers.call(address, Renew("x"))) for _ in range(2)]
    await asyncio.sleep(1.0)
    with pytest.raises(Overloaded):
        await callers.call(address, Renew("one too many"))
    await asyncio.gather(*running)
    await callers.close()


@pytest.mark.parametrize("is_far", [False, True])
@in_world(seed=1)
async def test_blocking_queries_leave_capacity_for_writes(world, *, monkeypatch, is_far):
    monkeypatch.setattr(connection, "MAX_CALLS", 4)

    async def handle(call):
        if not isinstance(call, Renew):
            await asyncio.sleep(10.0)
        return returned("done")

    question = reading_call(ReadKey("k"), mode="default", index=7, wait=300.0)
    call = Forward("dc2", question) if is_far else question

    address, _ = await served(world, handle)
    callers = calling(world)
    asked = [asyncio.ensure_future(callers.call(address, call)) for _ in range(4)]
    await asyncio.sleep(1.0)
    assert isinstance(await callers.call(address, Renew("x")), Returned)
    outcomes = await asyncio.gather(*asked, return_exceptions=True)
    assert [type(each) for each in outcomes].count(Overloaded) == 1
    await callers.close()


@pytest.mark.parametrize(
    "payload",
    [b"GET / HTTP/1.1\r\n\r\n", b"LRPC\x09", PREFACE + b"\xff\xff\xff\xff" + bytes(9), b""],
    ids=["http", "version", "giant", "silence"],
)
@in_world(seed=1)
async def test_unknown_protocols_are_rejected(world, *, payload):
    async def handle(call):
        raise AssertionError(call)

    await served(world, handle)
    host = world.host("server")
    transport, raw_peer = await world.host("client").runtime.network.connect_stream(
        Recorder, host.address, PORT, timeout=1.0
    )
    transport.write(payload)
    await asyncio.wait_for(raw_peer.lost.wait(), 10.0)


@in_world(seed=1)
async def test_a_leading_zero_byte_selects_raft(world):
    _, streams = await served(world, None)
    host = world.host("server")
    transport, _ = await world.host("client").runtime.network.connect_stream(
        Recorder, host.address, PORT, timeout=1.0
    )
    transport.write(b"\x00\x00")
    await asyncio.sleep(1.0)
    transport.write(b"\x01rest")
    await asyncio.sleep(1.0)
    transport.close()
    assert [stream.received for stream in streams] == [b"\x00\x00\x01rest"]
