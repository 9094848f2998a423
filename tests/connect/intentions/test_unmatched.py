"""Requests that no permission matches, and callers that an entry with a JWT does not list."""

from random import Random

import pytest
from support.mesh.entry_sets import REQUESTS, draw, required, verdict

from lictor.connect.intentions.match import possible_verdicts
from lictor.connect.intentions.path_patterns import Seen
from lictor.connect.intentions.permissions import HTTPPermission, Permission
from lictor.connect.intentions.plan import Rules
from lictor.connect.proxycfg.snapshot import Rule


def listing(source, *permissions):
    """A rule for ``db``, from permissions such as ``"allow /a"``."""
    pairs = (each.split() for each in permissions)
    made = (Permission(action=it, http=HTTPPermission(path_prefix=path)) for it, path in pairs)
    return Rule(source=source, destination="db", permissions=tuple(made))


BLOCKS = listing("web", "deny /a")


@pytest.mark.parametrize(
    ("rules", "allowed"),
    [
        ([BLOCKS], True),
        ([listing("web", "allow /b", "deny /a")], True),
        ([listing("web", "deny /a", "allow /b")], False),
        ([listing("web", "allow /b"), Rule("*", "db", "allow")], False),
        ([BLOCKS, Rule("*", "db", "deny")], False),
        ([BLOCKS, Rule("web", "*", "deny")], False),
        ([BLOCKS, Rule("*", "*", "deny")], False),
        ([BLOCKS, Rule("*", "db", "allow"), Rule("*", "*", "deny")], False),
        ([BLOCKS, Rule("*", "*", "allow"), Rule("other", "*", "deny")], True),
        ([BLOCKS, listing("*", "deny /b")], True),
        ([BLOCKS, listing("*", "deny /d")], False),
        ([BLOCKS, listing("*", "allow /d")], True),
        ([BLOCKS, listing("*", "allow /b")], False),
    ],
)
def test_a_request_that_no_permission_matches(rules, allowed):
    assert verdict(rules, "/d", "", default=True).allowed is allowed
    assert not verdict(rules, "/d", "", default=False).allowed


@pytest.mark.parametrize("wildcard", [[], [Rule("web", "*", "allow")], [Rule("*", "*", "allow")]])
def test_the_jwt_of_an_entry_covers_the_callers_that_it_does_not_list(wildcard):
    rules = [Rule("other", "db", "allow", jwt=required("p")), *wildcard]
    assert verdict(rules, "/d", "p", default=True).allowed
    assert "JWT" in verdict(rules, "/d", "", default=True).reason
    assert not verdict(rules, "/d", "", default=True).allowed
    assert not verdict(rules, None, "", default=True).allowed


def test_the_jwt_of_the_wildcard_entry_yields_only_to_an_intention_of_the_destination():
    rules = [Rule("other", "*", "allow", jwt=required("p"))]
    assert not verdict(rules, "/d", "", default=True).allowed
    assert verdict([*rules, Rule("web", "db", "allow")], "/d", "", default=True).allowed


def allowed_by_0_6_0(rules, path, issuers, *, default):
    by_ends = {(each.source, each.destination): each for each in rules}
    places = (("web", "db"), ("*", "db"), ("web", "*"), ("*", "*"))
    if (rule := next((by_ends[ends] for ends in places if ends in by_ends), None)) is None:
        return default
    allowed, needed = default if rule.permissions else rule.action == "allow", [rule.jwt]
    for permission in rule.permissions or ():
        if path.startswith(permission.http.path_prefix):
            allowed, needed = permission.action == "allow", [rule.jwt, permission.jwt]
            break
    return allowed and all(each.providers[0].name in issuers for each in needed if each)


def test_no_request_that_0_6_0_denies_is_allowed():
    rng, outcomes = Random(1), set()
    for _ in range(400):
        rules, default = draw(rng), rng.random() < 0.7
        for path, issuers in REQUESTS:
            now = verdict(rules, path, issuers, default=default).allowed
            outcomes.add((allowed_by_0_6_0(rules, path, issuers, default=default), now))
            assert (False, True) not in outcomes, (rules, default, path, issuers)
    assert outcomes == {(True, True), (True, False), (False, False)}


def test_a_plan_foresees_each_verdict():
    rng = Random(3)
    for _ in range(200):
        rules = draw(rng)
        indexed = Rules(rules).of("web", "db")
        for path, issuers in REQUESTS:
            seen = Seen(method="GET", path=path)
            asked = {"source": "web", "destination": "db", "default_allow": True, "seen": seen}
            foreseen = {each.allowed for each in possible_verdicts(indexed, **asked)}
            assert verdict(rules, path, issuers, default=True).allowed in foreseen, rules
