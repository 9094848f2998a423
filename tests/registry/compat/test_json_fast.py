"""What is read at once is what Go's rules make of it; whatever differs is not read at once."""

from __future__ import annotations

import json

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from lictor.registry.compat import json_decode, json_fast
from lictor.registry.compat.durations import InvalidDuration
from lictor.registry.compat.json_syntax import InvalidJson
from lictor.registry.http.api.catalog.bodies import DeregisterBody, RegisterBody
from lictor.registry.http.api.txn import StepBody
from lictor.registry.model.definitions import ServiceDefinition

TYPES = (RegisterBody, DeregisterBody, list[StepBody])


def by_the_rules(body, type_):
    """What ``gojson`` makes of ``body``; ``None`` where it refuses."""
    try:
        return json_decode.decode_value(json_decode.parse(body), type_)
    except InvalidJson, InvalidDuration:
        return None


def contents(value):
    """All that ``value`` says, whatever its structs are called."""
    if isinstance(value, msgspec.Struct):
        return {name: contents(part) for name, part in msgspec.structs.asdict(value).items()}
    if isinstance(value, list | tuple):
        return type(value), [contents(part) for part in value]
    return value


def agree(body, type_):
    """Hold both against each other; return whether it was read at once."""
    at_once = json_fast.read(body, type_)
    if at_once is json_fast.REFUSED:
        return False
    assert contents(at_once) == contents(by_the_rules(body, type_))
    return True


REGISTRATION = {
    "Node": "n1",
    "Address": "10.0.0.1",
    "NodeMeta": {"a": "b"},
    "Service": {"ID": "s", "Service": "web", "Tags": ["a", "b"], "Port": 80, "Meta": None},
    "Check": {"CheckID": "c", "Name": "c", "Status": "passing", "ServiceTags": []},
    "Checks": [{"Node": "n1", "Name": "d", "Definition": {"HTTP": "http://x"}}],
    "SkipNodeUpdate": True,
}
TRANSACTION = [
    {"KV": {"Verb": "set", "Key": "a/b", "Value": "eHg=", "Flags": 7, "Index": 0}},
    {"KV": {"Verb": "get", "Key": "ä"}},
    {"Node": {"Verb": "set", "Node": {"Node": "n", "Address": "1.2.3.4"}}},
    {"Service": {"Verb": "set", "Node": "n", "Service": {"Service": "web", "Port": -1}}},
    {"Check": {"Verb": "set", "Check": {"Node": "n", "CheckID": "c"}}},
    {},
]


@pytest.mark.parametrize(
    ("value", "type_"),
    [
        (REGISTRATION, RegisterBody),
        (TRANSACTION, list[StepBody]),
        ([], list[StepBody]),
        ({"Node": "n", "CheckID": "c"}, DeregisterBody),
    ],
)
def test_plain_bodies_take_the_fast_path(value, type_):
    assert agree(json.dumps(value).encode(), type_)
    assert agree(b" \r\n\t" + json.dumps(value, indent=2, ensure_ascii=False).encode(), type_)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"null",
        b"[]",
        b'{"node":"a"}',
        b'{"Bogus":1}',
        b'{"Node":null}',
        b'{"Node":7}',
        b'{"Node":"a"} tail',
        b'{"Node":"a"',
        b'{"Node":"\\ud800"}',
        b'{"Node":"\xff"}',
        b'{"Service":{"Port":1.0}}',
        b'{"Service":{"Port":99999999999999999999}}',
        b'{"Service":{"Proxy":{}}}',
        b'{"Service":{"Connect":{"Native":true}}}',
        b'{"Service":{"Weights":{"Passing":1}}}',
        b'{"Checks":[null]}',
        b'{"Check":{"Definition":{"Interval":"10s"}}}',
        b'{"CreateIndex":18446744073709551615}',
        b'{"CreateIndex":-1}',
    ],
)
def test_bodies_that_need_go_rules_take_the_slow_path(body):
    assert json_fast.read(body, RegisterBody) is json_fast.REFUSED


def test_compared_types_never_take_the_fast_path():
    assert json_fast.read(b'{"Name":"web"}', ServiceDefinition) is json_fast.REFUSED
    assert json_fast.read(b"[]", list[ServiceDefinition]) is json_fast.REFUSED


names = st.sampled_from(
    ["Node", "node", "Address", "Service", "Check", "Checks", "ID", "Port", "Tags", "Meta", "KV",
     "Verb", "Key", "Value", "Flags", "Definition", "Interval", "Native", "Connect", "CheckID"]
)  # fmt: skip
values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False)
    | st.sampled_from(["", "a", "eHg=", "10s", "é\ud800", "\x00"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(names, inner, max_size=4),
    max_leaves=12,
)


@given(value=values, type_=st.sampled_from(TYPES))
@example(value={"Service": {"Port": 80, "Tags": None}}, type_=RegisterBody)
def test_fast_and_slow_paths_agree(value, type_):
    agree(json.dumps(value).encode(), type_)


@given(data=st.binary(max_size=40), at=st.integers(0, 300), type_=st.sampled_from(TYPES))
def test_fast_and_slow_paths_agree_on_damaged_bodies(data, at, type_):
    whole = json.dumps(REGISTRATION if type_ is RegisterBody else TRANSACTION).encode()
    agree(whole[:at] + data + whole[at + len(data) :], type_)


def test_the_last_of_two_members_counts_either_way():
    body = b'{"Node":"a","Service":{"Port":1},"Node":"b","Service":{"ID":"x"}}'
    assert agree(body, RegisterBody)
