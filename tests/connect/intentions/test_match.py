"""One rule decides, and says so."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.intentions.match import decide, matching, ordered, precedence
from lictor.connect.intentions.permissions import HTTPPermission, Permission, Request
from lictor.connect.proxycfg.snapshot import Rule


def decision(rules, source="web", destination="db", *, default_allow=True, request=None):
    return decide(
        rules,
        source=source,
        destination=destination,
        default_allow=default_allow,
        request=request,
        index=7,
    )


@pytest.mark.parametrize(
    ("source", "destination", "rank"),
    [("web", "db", 9), ("*", "db", 8), ("web", "*", 6), ("*", "*", 5)],
)
def test_precedence_is_consuls(source, destination, rank):
    assert precedence(source, destination) == rank


@pytest.mark.parametrize(
    ("ends", "rank"),
    [
        ("eng/web eng/db", 9), ("eng/* eng/db", 8), ("*/* eng/db", 7),
        ("web eng/*", 6), ("* *", 5), ("*/* *", 4),
        ("web */*", 3), ("eng/* */*", 2), ("*/* */*", 1),
    ],
)  # fmt: skip
def test_wildcard_namespaces_have_lower_precedence_than_wildcard_services(ends, rank):
    rule = between(ends)
    ends_ns = {"source_ns": rule.source_ns, "destination_ns": rule.destination_ns}
    assert precedence(rule.source, rule.destination, **ends_ns) == rank


def between(ends, action="allow"):
    """A rule for ``source destination``, each with its namespace before it or in the default."""
    pairs = [end.rpartition("/") for end in ends.split()]
    (source_ns, _, source), (destination_ns, _, destination) = pairs
    return Rule(
        source, destination, action,
        source_ns=source_ns or "default", destination_ns=destination_ns or "default",
    )  # fmt: skip


def test_rules_of_other_namespaces_match_nothing():
    others = [between(ends) for ends in ("eng/web db", "web eng/db", "eng/* */*", "eng/* eng/*")]
    assert decision(others, default_allow=False).rule is None
    assert decision([*others, between("*/* */*")], default_allow=False).reason == (
        "*/* => */* (allow, precedence 1)"
    )
    verdict = decide(others, source="web", destination="db", default_allow=False, source_ns="eng")
    assert verdict.rule == others[0]


def test_the_most_specific_rule_decides_whatever_it_says():
    rules = [Rule("*", "*", "allow"), Rule("web", "*", "allow"), Rule("*", "db", "deny")]
    verdict = decision(rules)
    assert not verdict.allowed
    assert verdict.rule == rules[2]
    assert (verdict.precedence, verdict.index) == (8, 7)
    assert verdict.reason == "* => db (deny, precedence 8)"


@pytest.mark.parametrize("default_allow", [True, False])
def test_without_a_rule_the_default_decides(default_allow):
    verdict = decision([Rule("a", "b", "allow")], default_allow=default_allow)
    assert (verdict.allowed, verdict.rule) == (default_allow, None)
    assert "default policy" in verdict.reason


ADMIN = Permission(action="deny", http=HTTPPermission(path_prefix="/admin"))
READING = Permission(action="allow", http=HTTPPermission(methods=("GET",)))
WEB = Rule("web", "db", "", (ADMIN, READING))


def http_request(method="GET", path="/"):
    return Request(method=method, path=path, headers=())


def test_permissions_deny_a_bare_connection():
    verdict = decision([WEB, Rule("*", "db", "allow")])
    assert not verdict.allowed
    assert "connection alone" in verdict.reason


@pytest.mark.parametrize(
    ("request_", "default_allow", "allowed", "permission"),
    [
        (http_request(path="/admin"), True, False, 0),
        (http_request(), False, True, 1),
        (http_request("POST"), False, False, None),
        (http_request("POST"), True, False, None),
    ],
)
def test_the_first_matching_permission_decides(request_, default_allow, allowed, permission):
    rules = [WEB, Rule("*", "db", "deny")]
    verdict = decision(rules, default_allow=default_allow, request=request_)
    assert (verdict.allowed, verdict.permission, verdict.layer) == (allowed, permission, 7)
    assert verdict.rule is WEB


def test_a_request_is_decided_by_a_plain_rule_too():
    assert decision(
        [Rule("web", "db", "allow")], default_allow=False, request=http_request()
    ).allowed


ends = st.sampled_from(["a", "b", "c", "*"])
rule_sets = st.lists(st.builds(Rule, ends, ends, st.sampled_from(["allow", "deny"])), max_size=8)


@given(rule_sets, st.sampled_from("abc"), st.sampled_from("abc"), st.booleans())
def test_the_first_matching_rule_by_precedence_decides(rules, source, destination, default_allow):
    verdict = decision(rules, source, destination, default_allow=default_allow)
    fits = [
        rule
        for rule in ordered(rules)
        if rule.source in {source, "*"} and rule.destination in {destination, "*"}
    ]
    assert verdict.rule == (fits[0] if fits else None)
    assert verdict.allowed == (fits[0].action == "allow" if fits else default_allow)


@given(rule_sets, st.sampled_from("abc"))
def test_match_lists_what_decides(rules, name):
    for end in ("source", "destination"):
        assert all(getattr(rule, end) in {name, "*"} for rule in matching(rules, by=end, name=name))


def test_destinations_are_case_insensitive_and_sources_are_not():
    only = [Rule("Web", "DB", "allow")]
    assert decide(only, source="Web", destination="db", default_allow=False).allowed
    assert not decide(only, source="web", destination="DB", default_allow=False).allowed
