"""Two spellings of one path are one path."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from lictor.connect.intentions.paths import BadTarget, read


@pytest.mark.parametrize(
    ("raw_target", "normalized"),
    [
        ("/", "/"),
        ("/admin", "/admin"),
        ("//admin", "/admin"),
        ("/./admin", "/admin"),
        ("/x/../admin", "/admin"),
        ("/x/%2e%2e/admin", "/admin"),
        ("/x/%2E./admin", "/admin"),
        ("/%61dmin", "/admin"),
        ("/%41dmin", "/Admin"),
        ("/../../admin", "/admin"),
        ("/admin/", "/admin/"),
        ("/admin/.", "/admin/"),
        ("/admin/x/..", "/admin/"),
        ("/..", "/"),
        ("/x//", "/x/"),
        ("///", "/"),
        ("/a/.../b", "/a/.../b"),
        ("/%40admin%2B", "/@admin+"),
        ("/caf%c3%a9", "/caf%C3%A9"),
        ("/a%20b", "/a%20b"),
        ("/a[1]", "/a%5B1%5D"),
        ("/a%5b1%5D", "/a%5B1%5D"),
        ('/"<>^`{|}', "/%22%3C%3E%5E%60%7B%7C%7D"),
        ("http://web/x/../admin", "/admin"),
        ("HTTP://web", "/"),
    ],
)
def test_paths_are_normalized(raw_target, normalized):
    target = read(raw_target, method="GET")
    assert (target.path, target.ambiguous) == (normalized, False)


@pytest.mark.parametrize(
    "expected",
    [
        "/x%2f..%2fadmin",
        "/x%5Cadmin",
        "/x\\admin",
        "/%252e%252e/admin",
        "/..;/admin",
        "/a%3Bb",
        "/a;b",
    ],
)
def test_ambiguous_paths_are_flagged(expected):
    assert read(expected, method="GET").ambiguous


@pytest.mark.parametrize(
    "raw_target",
    ["", "admin", "web:80", "ftp://web/", "/a#b", "/%", "/%2", "/%zz", "/%00", "/%0a", "/é", "/a b",
     "http:///admin", "http://user@web/", "*"],
)  # fmt: skip
def test_invalid_targets_are_refused(raw_target):
    with pytest.raises(BadTarget):
        read(raw_target, method="GET")


def test_options_accepts_the_asterisk_form():
    assert read("*", method="OPTIONS").path == "*"


def test_the_query_is_passed_on_as_it_came():
    target = read("/a/../b?x=/../%2e%zz", method="GET")
    assert (target.path, target.query, target.text) == ("/b", "?x=/../%2e%zz", "/b?x=/../%2e%zz")
    assert read("http://web?x", method="GET").text == "/?x"


def test_the_absolute_form_sets_the_authority():
    assert read("http://web:80/a", method="GET").authority == "web:80"


segments = st.lists(
    st.sampled_from(["", ".", "..", "a", "b", "%2e", "%2E%2e", "%61", "%2F", ";", "%25", "%c3"]),
    max_size=8,
)


@given(segments)
def test_normalization_is_idempotent(segments):
    once = read("/" + "/".join(segments), method="GET")
    assert read(once.text, method="GET") == replace(once, moved=False, raw="")
    parts = once.path.split("/")
    assert not {".", ".."} & set(parts)
    assert "" not in parts[1:-1]


@given(segments, st.integers(0, 7))
def test_no_spelling_of_a_letter_makes_another_path(segments, position):
    plain = "/" + "/".join(segments) + "/admin"
    at = len(plain) - 5 + position % 5
    spelt = f"{plain[:at]}%{ord(plain[at]):02x}{plain[at + 1 :]}"
    one, other = read(spelt, method="GET"), read(plain, method="GET")
    assert replace(one, raw="") == replace(other, raw="")
    assert (one.as_written, other.as_written) == (spelt, plain)
