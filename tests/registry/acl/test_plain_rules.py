"""Compact JSON is parsed by a shortcut, which must give what the parser of HCL gives."""

from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.json import encode

from lictor.registry.acl.policy import parse_rules
from lictor.registry.errors import Refused


def objects(keys, values):
    """JSON text, in which a key can be repeated."""
    members = st.builds(lambda key, value: f"{encode(key).decode()}:{value}", keys, values)
    return st.lists(members, max_size=3).map(lambda each: f"{{{','.join(each)}}}")


LEVELS = st.sampled_from(['"read"', '"write"', '"deny"', '"list"', '"Deny"', "null"])
BODIES = LEVELS.map(lambda level: f'{{"policy":{level}}}') | objects(
    st.sampled_from(["policy", "Policy", "intentions"]), LEVELS
)
NAMES = st.sampled_from(["", "web", "Web", "policy"]) | st.text(max_size=4)
KINDS = st.sampled_from(["service", "service_prefix", "node", "key", "Node", "acl", "other"])


def outcome(text):
    try:
        return parse_rules(text)
    except Refused:
        return None


@given(objects(KINDS, objects(NAMES, BODIES)))
@example('{"service":{"web":{"policy":"write"}},"node_prefix":{"":{"policy":"read"}}}')
@example('{"key":{"a":{"policy":"deny"},"a":{"policy":"write"}}}')
@example('{"key":{"a":{"policy":"write"}},"Key":{"a":{"policy":"deny"}}}')
@example('{"service":{"a":{"policy":"write","intentions":"deny"}}}')
def test_a_trailing_space_changes_no_rule(text):
    assert outcome(text) == outcome(f"{text} ")
