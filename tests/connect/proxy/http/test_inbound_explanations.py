"""Explanations of intentions agree with what the proxy enforces, for random requests."""

import random

import pytest
from support.mesh.http_callee import FINE, answered, asked, get, heard, serving

from lictor.connect.intentions.match import decide
from lictor.connect.intentions.paths import read
from lictor.connect.intentions.permissions import HTTPPermission, Permission, Request
from lictor.connect.proxy.http.interfaces import Route
from lictor.connect.proxy.http.parser import parse_request
from lictor.connect.proxy.policy.rbac import RBACFilter
from lictor.connect.proxycfg.snapshot import Policy, Rule

PERMISSIONS = [
    Permission(
        action=action,
        http=HTTPPermission(
            path_exact=exact, path_prefix=prefix, path_regex=regex, methods=methods
        ),
    )
    for action in ("allow", "deny")
    for exact in ("", "/a")
    for prefix in ("", "/", "/a")
    for regex in ("", "/[ab]+")
    for methods in ((), ("GET",), ("PUT", "DELETE"))
]


def policy(rng):
    """Some rules or other."""
    rules = [
        Rule(
            source=rng.choice(["web", "*", "api"]),
            destination=rng.choice(["db", "*"]),
            action=rng.choice(["allow", "deny"]),
            permissions=tuple(rng.choices(PERMISSIONS, k=rng.randrange(4))) or None,
        )
        for _ in range(rng.randrange(4))
    ]
    return Policy(rules=tuple(rules), default_allow=rng.random() < 0.5)


def request(rng):
    """Some request or other."""
    return Request(
        method=rng.choice(["GET", "PUT", "DELETE", "OPTIONS"]),
        path=rng.choice(["/", "/a", "/a/b", "/b", "/ab"]),
    )


@pytest.mark.slow
def test_explanations_match_enforcement():
    rng, world = random.Random(0), serving()
    peer = world.web()
    for _ in range(50):
        rules, asks = policy(rng), request(rng)
        world.change(policy=rules)
        peer.say(get(asks.path, method=asks.method))
        if explained(rules, asks):
            assert asked(world).startswith(f"{asks.method} {asks.path} ".encode())
            assert answered(world, peer) == FINE
        else:
            assert heard(peer).startswith(b"HTTP/1.1 403 ")


@pytest.mark.slow
def test_ten_thousand_verdicts_are_as_they_are_explained():
    rng, world = random.Random(1), serving()
    world.web()
    (connection,) = world.worker.state.inbound
    side, allowed = connection._session._side, 0
    for _ in range(10_000):
        rules, asks = policy(rng), request(rng)
        world.worker.state.rbac = RBACFilter(rules, "db")
        head = parse_request(get(asks.path, method=asks.method))
        decided = side.decide(head, read(head.target, method=head.method))
        assert isinstance(decided, Route) == explained(rules, asks)
        allowed += isinstance(decided, Route)
    assert 2000 < allowed < 8000


def explained(policy, request):
    """What ``lictor intention explain`` says."""
    return decide(
        policy.rules,
        source="web",
        destination="db",
        default_allow=policy.default_allow,
        request=request,
    ).allowed
