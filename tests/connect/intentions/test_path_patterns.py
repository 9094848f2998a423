"""Path patterns, and what can be decided about a request when only its pattern is known."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.intentions.match import decide, possible_verdicts
from lictor.connect.intentions.path_patterns import ANY_PATH, Seen, matches, pattern_of
from lictor.connect.intentions.permissions import (
    HeaderPermission,
    HTTPPermission,
    Permission,
    Request,
)
from lictor.connect.proxycfg.snapshot import Rule


@pytest.mark.parametrize(
    ("path", "pattern"),
    [
        ("/", "/"),
        ("/users/17/orders?page=2", "/users/:id/orders"),
        ("/users/5e1b2c9a-9739-0db7-67f7-51f904628fea", "/users/:id"),
        ("/blobs/deadbeef01", "/blobs/:id"),
        ("/cafe/facade", "/cafe/facade"),
        ("/days/2026-11-24/", "/days/:id/"),
        ("/t/" + "x" * 41, "/t/:id"),
        ("/v1/kv", "/v1/kv"),
        ("/shop/cart;sid=secret/items", "/shop/:id/items"),
        ("/shop/cart%3Bsid=secret", "/shop/:id"),
        ("/fetch/http:/user:secret@host/a", "/fetch/http:/:id/a"),
        ("/users/@me", "/users/@me"),
        ("/" + "a/" * 200, ANY_PATH),
        ("*", ANY_PATH),
        ("example.com:443", ANY_PATH),
        ("/a\x00b", ANY_PATH),
    ],
)
def test_identifier_segments_are_replaced(path, pattern):
    assert pattern_of(path) == pattern
    assert pattern_of(pattern) == pattern


@pytest.mark.parametrize(
    ("expected", "path", "certain"),
    [
        ({"path_exact": "/a"}, "/a", True),
        ({"path_exact": "/a"}, "/b", False),
        ({"path_exact": "/users/1"}, "/users/:id", None),
        ({"path_exact": "/users/me"}, "/users/:id", False),
        ({"path_prefix": "/users"}, "/users/:id", True),
        ({"path_prefix": "/users/1"}, "/users/:id", None),
        ({"path_prefix": "/admin"}, "/users/:id", False),
        ({"path_regex": "/users/[0-9]+"}, "/users/:id", None),
        ({"path_regex": "/users/.*"}, "/users/me", True),
        ({"path_prefix": "/"}, ANY_PATH, None),
        ({"methods": ("GET",)}, ANY_PATH, True),
        ({"methods": ("PUT",)}, ANY_PATH, False),
        ({}, ANY_PATH, True),
        ({"header": (HeaderPermission(name="x", present=True),)}, "/a", None),
        ({"path_exact": "/b", "header": (HeaderPermission(name="x", present=True),)}, "/a", False),
    ],
)
def test_a_permission_matches_all_none_or_maybe(expected, path, certain):
    assert matches(HTTPPermission(**expected), Seen(method="GET", path=path)) is certain


segments = st.sampled_from(["users", "me", "7", "17", "deadbeef01", "a", ":id", ""])
paths = st.lists(segments, min_size=1, max_size=3).map(lambda parts: "/" + "/".join(parts))
https = st.one_of(
    st.builds(HTTPPermission, path_exact=paths),
    st.builds(HTTPPermission, path_prefix=paths),
    st.builds(HTTPPermission, path_regex=st.sampled_from(["/users/.*", "/[0-9]+", ".*"])),
    st.builds(HTTPPermission, methods=st.sampled_from([("GET",), ("PUT",)])),
)
permissions = st.builds(Permission, action=st.sampled_from(["allow", "deny"]), http=https)
rules = st.lists(permissions, min_size=1, max_size=4).map(
    lambda drawn: Rule("web", "api", permissions=tuple(drawn))
)


@given(rule=rules, path=paths, method=st.sampled_from(["GET", "PUT"]), default=st.booleans())
def test_a_requests_verdict_is_among_its_patterns_verdicts(rule, path, method, default):
    asked = {"source": "web", "destination": "api", "default_allow": default}
    seen = Seen(method=method, path=pattern_of(path))
    verdict = decide([rule], request=Request(method=method, path=path), **asked)
    possible = possible_verdicts([rule], seen=seen, **asked)
    assert verdict in possible
    if seen.is_exact:
        assert possible == [verdict]
