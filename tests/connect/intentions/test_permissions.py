"""Which requests a permission is about."""

import pytest

from lictor.connect.intentions.permissions import (
    HeaderPermission,
    HTTPPermission,
    Permission,
    Request,
    first_match,
)


def asks(path="/", method="GET", **headers):
    named = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    return Request(method=method, path=path, headers=named)


@pytest.mark.parametrize(
    ("fields", "yes", "no"),
    [
        ({"path_exact": "/a"}, asks("/a?x=1"), asks("/a/b")),
        ({"path_prefix": "/a"}, asks("/a/b"), asks("/b")),
        ({"path_regex": "/v[0-9]+"}, asks("/v12"), asks("/v12/x")),
        ({"methods": ("GET", "PUT")}, asks(method="put"), asks(method="POST")),
        ({"path_regex": "/a", "methods": ("GET",)}, asks("/a"), asks("/a", "PUT")),
    ],
)
def test_paths_and_methods(fields, yes, no):
    permission = HTTPPermission(**fields)
    assert permission.matches(yes)
    assert not permission.matches(no)


@pytest.mark.parametrize(
    ("fields", "yes", "no"),
    [
        ({"present": True}, asks(X_A="anything"), asks(x_b="1")),
        ({"exact": "1"}, asks(x_a="1"), asks(x_a="11")),
        ({"prefix": "Bearer "}, asks(x_a="Bearer x"), asks(x_a="bearer x")),
        ({"prefix": "bearer ", "ignore_case": True}, asks(x_a="BEARER x"), asks(x_a="x")),
        ({"suffix": "z"}, asks(x_a="xyz"), asks(x_a="xy")),
        ({"contains": "y"}, asks(x_a="xyz"), asks(x_a="xz")),
        ({"regex": "a+"}, asks(x_a="aa"), asks(x_a="ab")),
        ({"exact": "1", "invert": True}, asks(), asks(x_a="1")),
    ],
)
def test_headers(fields, yes, no):
    permission = HTTPPermission(header=(HeaderPermission(name="X-A", **fields),))
    assert permission.matches(yes)
    assert not permission.matches(no)


def test_repeated_headers_are_joined():
    permission = HTTPPermission(header=(HeaderPermission(name="X-Role", exact="user"),))
    twice = Request(method="GET", path="/", headers=(("X-Role", "admin"), ("x-role", "user")))
    assert not permission.matches(twice)


@pytest.mark.parametrize("regex", ["(", "a" * 2000])
def test_an_invalid_regex_matches_nothing(regex):
    assert not HTTPPermission(path_regex=regex).matches(asks("a" * 2000))


@pytest.mark.timeout(5)
def test_regex_matching_time_is_bounded():
    # an engine that goes back and tries again would be at it for longer than the universe
    assert not HTTPPermission(path_regex="((/?a+)+)+b").matches(asks("/" + "a" * 8000))


def test_the_first_matching_permission_decides():
    permissions = (
        Permission(action="deny", http=HTTPPermission(path_prefix="/admin")),
        Permission(action="allow", http=HTTPPermission(path_prefix="/")),
    )
    assert first_match(permissions, asks("/admin/x")) == 0
    assert first_match(permissions, asks("/x")) == 1
    assert first_match(permissions[:1], asks("/x")) is None
