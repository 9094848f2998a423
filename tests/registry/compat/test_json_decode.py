"""JSON bodies: Go's leniency, our error texts, and the limits of size and nesting."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.mentions import Mentions

from lictor.registry.compat import json_syntax
from lictor.registry.compat.durations import Duration, InvalidDuration
from lictor.registry.compat.json_decode import LockDelay, Shape, Uint, declare, decode
from lictor.registry.compat.json_syntax import InvalidJson, parse
from lictor.registry.errors import TooLarge
from lictor.registry.limits.input_limits import JSON_DEPTH, JSON_VALUES
from lictor.registry.model.records import Record


class Inner(Record, frozen=True, kw_only=True):
    passing: int = 0
    names: tuple[str, ...] | None = None


class Own(Record, frozen=True, kw_only=True):
    port: int = 0
    max_size: int = 0
    inner: Inner | None = None


class Outer(Record, frozen=True, kw_only=True):
    name: str = ""
    id: str = "default"
    port: int = 0
    index: Uint = Uint(0)
    flag: bool = False
    every: Duration = Duration(0)
    delay: LockDelay = LockDelay(0)
    value: bytes = b""
    anything: Any = None
    tags: tuple[str, ...] | None = ("kept",)
    meta: dict[str, str] | None = None
    inner: Inner | None = None
    own: Own | None = None
    needed: Inner


declare(Own, Shape(strict=False, snake=True))
declare(Outer, Shape(snake=True))


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"", "empty"),
        (b"  ", "empty"),
        (b"{", "ends early"),
        (b'{"a"', "ends early"),
        (b'{"a":"b\\', "ends early"),
        (b'{\n"a" 1}', "line 2, column 5"),
        (b'{"a":01}', "line 1, column 7"),
        (b'"\x01"', "line 1, column 2 ... control"),
        (b"\xef\xbb\xbf{}", "line 1, column 1"),
        (b" \x0b1", "line 1, column 2"),
        (b"[NaN]", "NaN"),
        (b"[" * 201, "JSON nesting exceeds the limit of 200 levels"),
        (b'{"a":' * 100_000, "JSON nesting exceeds the limit of 200 levels"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_syntax_errors_say_where(body, text):
    with pytest.raises(InvalidJson) as raised:
        parse(body)
    assert str(raised.value) == Mentions(text)


@given(st.binary(max_size=40) | st.text(alphabet='{}[]",:0123tfn\\ue+-.\x00é', max_size=40))
def test_any_text_is_a_value_or_an_error(text):
    body = text if isinstance(text, bytes) else text.encode()
    with suppress(InvalidJson):
        parse(body)


json_values = st.recursive(
    # of larger integers Go keeps what a float can hold
    st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=5), inner, max_size=4)
    ),
    max_leaves=20,
)


@pytest.mark.slow
@given(json_values)
def test_output_of_another_encoder_is_decoded(value):
    body = msgspec.json.encode({"Anything": value})
    assert decode(body, Outer).anything == value


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"[]", "expected an object, got an array"),
        (b'{"Name":5}', "Name: expected a string, got a number"),
        (b'{"port":"x"}', "port: expected an integer, got a string"),
        (b'{"Port":1.5}', f"Port: expected an integer from {-(2**63)} to {2**63 - 1}"),
        (b'{"Index":-1}', f"Index: expected an integer from 0 to {2**64 - 1}"),
        (b'{"Flag":"x"}', "Flag: expected a boolean, got a string"),
        (b'{"Tags":{}}', "Tags: expected an array, got an object"),
        (b'{"Tags":["a",5]}', "Tags[1]: expected a string, got a number"),
        (b'{"Meta":{"a":true}}', "Meta.a: expected a string, got a boolean"),
        (
            b'{"Own":{"Inner":{"Names":1}}}',
            "Own.Inner.Names: expected an array, got a number",
        ),
        (b'{"Bogus":1}', 'unknown field "Bogus"'),
        (b'{"Inner":{"Bo\\"gus":1}}', 'unknown field "Bo\\"gus"'),
        (b'{"Value":"a!"}', "Value: expected base64"),
        ('{"Value":"aé"}'.encode(), "Value: expected base64"),
        (b'{"Value":[256]}', "Value: expected an integer from 0 to 255"),
        (b'{"Name":1,"Bogus":1}', "Name: expected a string, got a number"),
    ],
)
def test_a_type_mismatch_is_refused_with_its_path(body, text):
    with pytest.raises(InvalidJson) as raised:
        decode(body, Outer)
    assert str(raised.value) == Mentions(text)


def test_names_match_in_any_letter_case_and_the_last_duplicate_wins():
    read = decode(b'{"NAME":"a","name":"b","iD":"c"} trailing', Outer)
    assert (read.name, read.id) == ("b", "c")


def test_null_leaves_scalars_as_they_are_and_empties_the_rest():
    read = decode(b'{"Name":null,"ID":null,"Tags":null,"Meta":{"a":null}}', Outer)
    assert (read.name, read.id, read.tags, read.meta) == ("", "default", None, {"a": ""})


def test_null_and_an_allowed_empty_body_are_an_empty_object():
    assert decode(b"null", Outer) == decode(b"{}", Outer) == decode(b"", Outer, empty_is_null=True)
    assert decode(b"{}", Outer).needed == Inner()


@pytest.mark.parametrize(
    ("expected", "size"),
    [
        (b'{"max_size":5}', 5),
        (b'{"MAX_size":5}', 5),
        (b'{"max_size":5,"MaxSize":6}', 6),
        (b'{"MaxSize":6,"max_size":5}', 6),
        (b'{"MaxSize":0,"max_size":5}', 5),
    ],
)
def test_the_regular_spelling_wins_over_an_alias_unless_it_is_unset(expected, size):
    assert decode(b'{"Own":%s}' % expected, Outer).own == Own(max_size=size)


def test_an_error_in_an_alias_names_the_alias():
    with pytest.raises(InvalidJson, match="max_size: expected an integer"):
        decode(b'{"max_size":"x"}', Own)


def test_a_lenient_struct_ignores_unknown_fields():
    assert decode(b'{"Own":{"Bogus":1,"Port":2}}', Outer).own == Own(port=2)


@pytest.mark.parametrize(
    ("text", "nanoseconds"),
    [
        ("15", 15),
        ("1.5", 1),
        ("1e30", -(2**63)),
        ('"10s"', 10_000_000_000),
        ("true", 0),
        ("[]", 0),
        ("null", 0),
    ],
)
def test_durations_are_text_or_nanoseconds_and_anything_else_is_none(text, nanoseconds):
    assert decode(b'{"Every":%s}' % text.encode(), Outer).every == nanoseconds


@pytest.mark.parametrize(
    ("text", "nanoseconds"),
    [
        ("15", 15_000_000_000),
        ("2000", 2000),
        ('"120s"', 120_000_000_000),
        ("0", 0),
        ("-1e18", -(10**27) % 2**64),
    ],
)
def test_a_small_lock_delay_counts_as_seconds(text, nanoseconds):
    assert decode(b'{"Delay":%s}' % text.encode(), Outer).delay == nanoseconds


@pytest.mark.parametrize("number", ["1e400", "-1e400", "9" * 5000])
@pytest.mark.parametrize("member", ["Anything", "Every", "Delay"])
def test_a_number_that_no_float_holds_is_refused(member, number):
    with pytest.raises(InvalidJson, match=f"{member}: .*overflows"):
        decode(b'{"%s":%s}' % (member.encode(), number.encode()), Outer)


def test_a_whole_number_of_any_type_has_no_point():
    assert repr(decode(b'{"Anything":[1.0,-2e3,1.5]}', Outer).anything) == "[1, -2000, 1.5]"


def test_an_untyped_number_can_be_encoded_again():
    body = b'{"Anything":[1,-5,%d,%d,1%030d]}' % (2**63 - 1, -(2**63), 0)
    anything = decode(body, Outer).anything
    assert anything == [1, -5, 2**63 - 1, -(2**63), 1e30]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(anything)) == anything


def test_a_duration_without_a_unit_is_refused_in_gos_words():
    with pytest.raises(InvalidDuration, match=r'"15".*unit'):
        decode(b'{"Every":"15"}', Outer)


def test_bad_bytes_and_lone_surrogates_become_the_replacement_character():
    assert decode(b'{"Name":"\xff\\ud800x\\ud83d\\ude00"}', Outer).name == "\ufffd\ufffdx😀"


def test_values_are_base64():
    assert decode(b'{"Value":"aGk="}', Outer).value == b"hi"


def test_bytes_may_be_an_array_of_numbers():
    assert decode(b'{"Value":[1,255]}', Outer).value == b"\x01\xff"


def test_the_deepest_nesting_is_read():
    depth = JSON_DEPTH.maximum - 1
    assert decode(b'{"Anything":' + b"[" * depth + b"]" * depth + b"}", Outer).anything


@pytest.mark.parametrize("end", [b"]", b""])
def test_too_many_values_are_refused_whether_the_body_is_whole_or_not(end):
    assert len(parse(b"[" + b"0," * (JSON_VALUES.maximum - 1) + b"0]")) == JSON_VALUES.maximum
    with pytest.raises(TooLarge, match="limit of 200000 values"):
        parse(b"[" + b"0," * JSON_VALUES.maximum + b"0" + end)


@pytest.mark.parametrize("text", [",", "[", '"[', '\\"{,', "\\"])
def test_punctuation_inside_strings_and_after_the_value_does_not_count(text):
    texts = [text * 210_000, text * 3]
    assert parse(json.dumps(texts).encode() + b"[" * 300) == texts


def depth_of(value):
    if isinstance(value, dict):
        value = list(value.values())
    return 1 + max(map(depth_of, value), default=0) if isinstance(value, list) else 0


TEXTS = st.text(st.sampled_from('a"\\[]{},'), max_size=5)
VALUES = st.recursive(
    st.integers() | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=12,
)


@given(VALUES, st.integers(1, 7))
def test_nesting_is_measured_exactly_wherever_the_body_is_sliced(value, size):
    def nested(levels):
        return b"[" * levels + json.dumps(value).encode() + b"]" * levels

    remaining = JSON_DEPTH.maximum - depth_of(value)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_syntax, "_SLICE", size)
        parse(nested(remaining))
        with pytest.raises(InvalidJson, match="nesting"):
            parse(nested(remaining + 1))
