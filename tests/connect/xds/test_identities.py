"""The expressions for SPIFFE IDs, evaluated by RE2 as Envoy does."""

import re2
from hypothesis import given, settings
from hypothesis import strategies as st

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.xds.resources import identities

DOMAIN = "a.consul"
NAMES = st.text("ab-.* /é%]", min_size=1, max_size=3)


def matches(matchers, uri):
    return any(re2.fullmatch(each["safe_regex"]["regex"], uri) for each in matchers)


@settings(max_examples=60)
@given(st.sets(NAMES, max_size=5), st.sets(NAMES, max_size=8))
def test_a_name_is_either_listed_or_among_the_others(listed, asked):
    named, others = identities.services([DOMAIN], listed), identities.all_except([DOMAIN], listed)
    for name in listed | asked | {each + "a" for each in listed}:
        uri = ServiceIdentity(DOMAIN, "dc2", name).uri
        assert (matches(named, uri), matches(others, uri)) == (name in listed, name not in listed)


def test_every_character_may_be_in_a_name():
    others = identities.all_except([DOMAIN], ["web"])
    assert all(matches(others, ServiceIdentity(DOMAIN, "dc1", chr(c)).uri) for c in range(1, 300))


def test_no_other_spelling_of_a_denied_name_is_among_the_others():
    others = identities.all_except([DOMAIN], ["web", "é"])
    start = f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/"
    assert matches(others, start + "api")
    for name in ("%77eb", "w%65b", "%c3%a9", "web/", ""):
        assert not matches(others, start + name)
    assert not matches(others, start.replace("a.consul", "axconsul") + "api")
