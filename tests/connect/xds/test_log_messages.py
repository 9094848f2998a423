"""No bytes in a string make a message of Envoy's access log unreadable."""

from contextlib import suppress

import pytest
from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.xds.resources.access_logs import BUFFER_BYTES
from lictor.connect.xds.traffic import messages


def fill(message, text, depth=8):
    """Put ``text`` into every string of ``message``, also into the keys of maps."""
    for field in message.DESCRIPTOR.fields if depth else ():
        value, kind = getattr(message, field.name), field.message_type
        if field.containing_oneof and message.WhichOneof(field.containing_oneof.name):
            continue
        if isinstance(value, str):
            setattr(message, field.name, text)
        elif field.type == field.TYPE_STRING:
            value.append(text)
        elif kind and not kind.GetOptions().map_entry:
            fill(value.add() if hasattr(value, "add") else value, text, depth - 1)
        elif kind and kind.fields_by_name["value"].message_type:
            fill(value[text], text, depth - 1)
        elif kind:
            value[text] = text


def batch(kind, *texts):
    message = StreamAccessLogsMessage(identifier={"log_name": "inbound:http:web"})
    for text in texts:
        fill(getattr(message, kind).log_entry.add(), text)
    return message


@pytest.mark.parametrize("kind", ["http_logs", "tcp_logs"])
@pytest.mark.parametrize("invalid", [b"\xe9\xe9\xe9", b"\xed\xa0\x80", b"\xe0\x80\x80"])
def test_only_invalid_strings_are_changed(kind, invalid):
    data = batch(kind, "café", "a~~~", "b").SerializeToString().replace(b"a~~~", b"a" + invalid)
    assert messages.identifier(data).log_name == "inbound:http:web"
    assert messages.decode(data) == batch(kind, "café", "a!!!", "b")


def test_a_full_buffer_of_invalid_entries_is_read():
    one = batch("http_logs", "a~~~").SerializeToString().replace(b"a~~~", b"caf\xe9")
    count = BUFFER_BYTES // len(one) + 1
    assert len(messages.decode(one * count).http_logs.log_entry) == count


def test_the_work_of_a_repair_is_bounded():
    one = batch("http_logs", "a~~~").SerializeToString().replace(b"a~~~", b"caf\xe9")
    with pytest.raises(DecodeError):
        messages.decode(b"\x12\x00" * messages.MAX_FIELDS + one)


@given(st.integers(0, 800), st.binary(max_size=12))
def test_damage_raises_only_a_decode_error(at, damage):
    data = batch("http_logs", "text").SerializeToString()
    with suppress(DecodeError):
        messages.decode(data[:at] + damage + data[at + len(damage) :])
