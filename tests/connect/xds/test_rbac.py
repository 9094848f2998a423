"""Envoy's RBAC filters, evaluated without Envoy. The acceptance tests run them in a real one."""

from random import Random
from types import SimpleNamespace

import pytest
import re2
from support.mesh import entry_sets

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.intentions.allow_label import CONFIG_KEY, AllowList
from lictor.connect.intentions.jwt_config import JWTProvider, JWTRequirement, ProviderReference
from lictor.connect.intentions.permissions import HTTPPermission, Permission, Request
from lictor.connect.proxy.policy.rbac import RBACFilter
from lictor.connect.proxycfg.snapshot import Policy, Rule
from lictor.connect.xds.resources import rbac, revocation
from lictor.connect.xds.versions import Feature

DOMAIN = "a.consul"
PATHS = {"/api/users", "/api/admin", "/other"}
UNKNOWN_JWT = JWTRequirement(providers=(ProviderReference(name="unknown"),))
API_BUT_ADMIN = (
    Permission(action="deny", http=HTTPPermission(path_exact="/api/admin")),
    Permission(action="allow", http=HTTPPermission(path_prefix="/api/")),
)


def holds(permission, path, issuers=()):
    """``issuers`` are the providers of which the request has a valid token."""
    match permission:
        case {"sourced_metadata": {"metadata_matcher": {"path": keys}}}:
            return any(keys == [{"key": f"jwt_payload_{each}"}] for each in issuers)
        case {"any": True}:
            return True
        case {"not_rule": inner}:
            return not holds(inner, path, issuers)
        case {"and_rules": {"rules": rules}}:
            return all(holds(each, path, issuers) for each in rules)
        case {"or_rules": {"rules": rules}}:
            return any(holds(each, path, issuers) for each in rules)
        case {"url_path": {"path": {"exact": exact}}}:
            return path == exact
        case {"url_path": {"path": {"prefix": prefix}}}:
            return path.startswith(prefix)
    raise AssertionError(permission)


def admits(built, path=None, issuers=(), source="web"):
    uri = ServiceIdentity(DOMAIN, "dc1", source).uri
    rules = built["typed_config"]["rules"]
    assert rules["action"] == "ALLOW"
    return any(
        re2.fullmatch(principal["authenticated"]["principal_name"]["safe_regex"]["regex"], uri)
        and holds(permission, path, issuers)
        for policy in rules["policies"].values()
        for principal in policy["principals"]
        for permission in policy["permissions"]
    )


def rule(source, action="", **fields):
    return Rule(source=source, destination="db", action=action, **fields)


@pytest.mark.parametrize(
    ("rules", "settings", "paths"),
    [
        ([], {}, set()),
        ([], {"default_allow": True}, PATHS),
        ([rule("web", "allow")], {}, PATHS),
        ([rule("other", "allow")], {}, set()),
        ([rule("web", "deny")], {"default_allow": True}, set()),
        ([rule("*", "allow"), rule("web", "deny")], {}, set()),
        ([rule("*", "deny"), rule("web", "allow")], {}, PATHS),
        ([rule("web", "allow", source_ns="other")], {}, set()),
        ([rule("web", "allow")], {"default_allow": True, "closed": "revoked"}, set()),
        ([rule("web", "allow", jwt=UNKNOWN_JWT)], {"default_allow": True}, set()),
        ([rule("web", permissions=API_BUT_ADMIN)], {}, {"/api/users"}),
        ([rule("*", permissions=API_BUT_ADMIN)], {"default_allow": True}, {"/api/users"}),
        (
            [rule("*", permissions=API_BUT_ADMIN[:1])],
            {"default_allow": True},
            PATHS - {"/api/admin"},
        ),
        ([rule("other", "allow", jwt=UNKNOWN_JWT)], {"default_allow": True}, set()),
        ([rule("*", permissions=API_BUT_ADMIN), rule("web", "deny")], {}, set()),
    ],
)
def test_the_filters_admit_what_the_intentions_allow(rules, settings, paths):
    decisions = rbac.Decisions.of(Policy(rules=tuple(rules), **settings), "db")
    http = rbac.http_filter("rbac", decisions, [DOMAIN])
    assert {path for path in PATHS if admits(http, path)} == paths
    assert admits(rbac.network_filter(decisions, [DOMAIN])) == (paths == PATHS)


def test_the_filters_agree_with_decide():
    rng = Random(2)
    providers = tuple(JWTProvider(name=each, create_index=0, modify_index=0) for each in "pq")
    for _ in range(400):
        rules, default = entry_sets.draw(rng), rng.random() < 0.8
        policy = Policy(rules=rules, default_allow=default, jwt_providers=providers)
        decisions = rbac.Decisions.of(policy, "db")
        http = rbac.http_filter("rbac", decisions, [DOMAIN])
        for path, issuers in entry_sets.REQUESTS:
            expected = entry_sets.verdict(rules, path, issuers, default=default).allowed
            assert admits(http, path, issuers) == expected, (policy, path, issuers)
        expected = entry_sets.verdict(rules, None, (), default=default).allowed
        assert admits(rbac.network_filter(decisions, [DOMAIN])) == expected, policy


SOURCES = ("a--shop", "ab--shop", "b--shop", "a--x--shop", "a--bank", "a", "shop", "--shop")
UNNAMED = ("z--shop", "z--x--shop", "z--bank", "z", "a--shop--z", "a---shop", "é--shop")


def a_labelled_policy(rng):
    callers = rng.sample((*SOURCES[:-1], "*--shop", "*--x--shop", "*--bank"), rng.randrange(5))
    label = ",".join(caller + rng.choice(("", "", ":80", ":7")) for caller in callers)
    actions = ({"action": "allow"}, {"action": "deny"}, {"permissions": API_BUT_ADMIN})
    sources = rng.sample((*SOURCES, "*"), rng.randrange(5))
    return Policy(
        rules=tuple(rule(source, **rng.choice(actions)) for source in sources),
        default_allow=rng.random() < 0.7,
        allow_list=AllowList.of_proxy({CONFIG_KEY: label}, {}, 80),
    )


def test_with_a_label_the_filters_agree_with_the_built_in_proxy():
    rng = Random(3)
    for _ in range(150):
        policy = a_labelled_policy(rng)
        built_in = RBACFilter(policy, "db")
        http = rbac.http_filter("rbac", rbac.Decisions.of(policy, "db"), [DOMAIN])
        for port in (0, 7, 9):
            network = rbac.network_filter(rbac.Decisions.of(policy, "db", port), [DOMAIN])
            for source in SOURCES + UNNAMED:
                expected = built_in.admit(source, port).allowed
                assert admits(network, source=source) == expected, (policy, source, port)
        for source in SOURCES + UNNAMED:
            for path in PATHS:
                expected = built_in.permit(source, Request(method="GET", path=path, headers=()))
                assert admits(http, path, source=source) == expected.allowed, (policy, source, path)


def test_with_a_label_exactly_the_denied_callers_lose_their_connections():
    rng, client = Random(4), SimpleNamespace(version=Feature.STATE_AFTER_HANDSHAKE)
    former, formerly_denied = (
        revocation.Table("db", others_stay=True, exceptions=frozenset()),
        set(),
    )
    for _ in range(400):
        policy = a_labelled_policy(rng)
        table = revocation.Table.of(rbac.Decisions.of(policy, "db"), "db", client, is_http=False)
        built_in = RBACFilter(policy, "db")
        denied = {source for source in SOURCES + UNNAMED if not built_in.admit(source).allowed}
        assert set(filter(table.closes, SOURCES + UNNAMED)) == denied, policy
        for source in {*SOURCES, *UNNAMED} - denied:
            below = [at for at in table.boundaries() if at <= revocation.position(source)]
            assert len(below) % 2 == 0, (policy, source)
        assert table.closes_more_than(former) == bool(denied - formerly_denied), policy
        former, formerly_denied = table, denied
