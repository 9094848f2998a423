"""Gossip input is bounded in size, nesting and count, and large messages take many steps."""

from random import Random

import msgpack
import pytest

from lictor.registry.membership import lzw, wire
from lictor.registry.membership.config import lan
from lictor.registry.membership.effects import Dropped
from lictor.registry.membership.errors import MalformedMessage
from lictor.registry.membership.messages import Alive, Compressed, MemberState, PushPull, encode
from lictor.registry.membership.packets import MAX_DECOMPRESSED, PacketCodec, compound
from lictor.registry.membership.serf import messages as serf_messages
from lictor.registry.membership.serf.core import MAX_EVENT, SHARED_EVENTS, VSN, Serf
from lictor.registry.membership.serf.messages import (
    BufferedEvent,
    EventsAt,
    SerfState,
    UserEventMessage,
    decode_state,
)
from lictor.registry.membership.serf.queries import MAX_TAG_FILTERS, encode_filters, is_for
from lictor.registry.membership.streams import StreamReader, encode_steps
from lictor.registry.membership.swim.core import MAX_MESSAGE
from lictor.registry.membership.timers import MAX_FIRED_PER_RUN, Timers
from lictor.runtime.work_queue import finish

CODEC = PacketCodec(nonce=bytes)
HOST = bytes((192, 0, 2, 1))


def compressed(content):
    return b"\x09" + wire.pack(Compressed(buf=lzw.compress(content)))


def started():
    serf = Serf(lan(), Random(1), name="own", address=("192.0.2.2", 8301), tags={})
    serf.start(now=0.0)
    serf.take_events()
    return serf


def view(members):
    states = [MemberState(f"m{n}", HOST, 8301, b"", 1, 0, VSN) for n in range(members)]
    return PushPull(tuple(states), join=True)


def test_the_compressed_parts_of_a_packet_share_one_limit():
    half = compressed(b"\x08" * (MAX_DECOMPRESSED // 2))
    assert len(CODEC.open(compound([half] * 2)[0])) == 2
    with pytest.raises(MalformedMessage, match="oversized"):
        CODEC.open(compound([half] * 3)[0])


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (encode(Alive(1, "m", HOST, 1, b"", VSN * 6)), "wrong versions"),
        (encode(Alive(1, "m" * MAX_MESSAGE, HOST, 1, b"", VSN)), "oversized"),
        (b"\x08" + serf_messages.encode(UserEventMessage(1, "e", bytes(MAX_EVENT))), "oversized"),
        (b"\x04" + b"\xdc\x0f\x00" * 1300, "not msgpack"),
    ],
    ids=["versions", "message", "event", "nested arrays"],
)
def test_an_oversized_message_is_dropped_and_counted(message, reason):
    serf = started()
    serf.receive(message, ("192.0.2.1", 8301), now=1.0)
    assert (serf.take_effects(), serf.take_events()) == ([Dropped(reason)], [])


MANY_VALUES = msgpack.packb([[[]] * 1000] * 300)


@pytest.mark.parametrize(
    "stream",
    [
        b"\x00\x81\xa1x" + MANY_VALUES,
        b"\x06" + msgpack.packb({"Nodes": 1}) + b"\x81\xa1x" + MANY_VALUES,
        b"\x00\x81\xa1x\xdd\x01\x00\x00\x00",
        b"\x09\x81\xa1x" + MANY_VALUES,
        compressed(compressed(b"\x00\x80")),
    ],
    ids=["ping", "member", "claimed length", "compressed", "compressed twice"],
)
def test_a_stream_with_an_oversized_value_is_refused(stream):
    with pytest.raises(MalformedMessage):
        StreamReader(CODEC, accepted=True).feed(stream)


@pytest.mark.parametrize("envelope", [bytes, compressed])
def test_a_large_push_pull_is_read_in_steps(envelope):
    content = finish(encode_steps(view(2000)))
    steps = StreamReader(CODEC, accepted=True).feed_steps(envelope(content))
    for _ in range(len(content) // wire.CHUNK - 1):
        next(steps)
    assert finish(steps) == view(2000)


def test_a_push_pull_is_merged_one_member_a_step():
    serf = started()
    joined = [len(serf.take_events()) for _ in serf.merge_steps(view(300), now=lambda: 1.0)]
    assert (max(joined), len(serf.members())) == (1, 301)


def test_the_state_of_a_large_pool_is_decoded_in_steps_to_the_same_value():
    names = [f"m{n}" for n in range(2 * wire.MAX_ELEMENTS)]
    events = (None, EventsAt(4, (BufferedEvent("e", b"p"),)))
    state = SerfState(3, dict.fromkeys(names, 2), tuple(names), 5, events, 6)
    assert finish(decode_state(serf_messages.encode(state))) == state
    empty = msgpack.packb({"StatusLTimes": None, "LeftMembers": None, "Events": None})
    assert finish(decode_state(b"\x02" + empty)) == SerfState()


@pytest.mark.parametrize(
    "content",
    [
        b"\x81\xa6Events\xdd\x00\x01\x00\x01",
        b"\x81\xacStatusLTimes\xdf\x00\x01\x00\x01",
        b"\x81\xa1x" + MANY_VALUES,
    ],
    ids=["events", "members", "unknown field"],
)
def test_an_oversized_state_is_refused(content):
    with pytest.raises(MalformedMessage, match="oversized"):
        finish(decode_state(b"\x02" + content))


def test_a_push_pull_includes_only_the_newest_events():
    serf = started()
    for number in range(2 * SHARED_EVENTS):
        event = UserEventMessage(number // 16, str(number))
        serf.receive_user(serf_messages.encode(event), now=1.0)
    decoded = serf_messages.decode(serf.local_view(join=False, now=1.0).user_state).events
    names = [int(event.name) for slot in decoded for event in slot.events]
    assert names == list(range(SHARED_EVENTS, 2 * SHARED_EVENTS))


def test_a_query_has_few_regular_expressions():
    filters = encode_filters((), {str(n): ".*" for n in range(MAX_TAG_FILTERS + 1)})
    assert is_for(filters[1:], "own", {})
    with pytest.raises(MalformedMessage, match="too many filters"):
        is_for(filters, "own", {})


def test_timers_of_one_instant_run_in_batches():
    timers, ran = Timers(), []
    for _ in range(MAX_FIRED_PER_RUN + 1):
        timers.at(1.0, ran.append)
    timers.run(now=1.0)
    assert (len(ran), timers.next_deadline()) == (MAX_FIRED_PER_RUN, 1.0)
