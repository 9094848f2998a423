"""Envoy's RBAC filters, evaluated without Envoy. The acceptance tests run them in a real one."""

from random import Random

import pytest
import re2
from support.mesh import entry_sets

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.intentions.jwt_config import JWTProvider, JWTRequirement, ProviderReference
from lictor.connect.intentions.permissions import HTTPPermission, Permission
from lictor.connect.proxycfg.snapshot import Policy, Rule
from lictor.connect.xds.resources import rbac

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


def admits_web(built, path=None, issuers=()):
    uri = ServiceIdentity(DOMAIN, "dc1", "web").uri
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
    assert {path for path in PATHS if admits_web(http, path)} == paths
    assert admits_web(rbac.network_filter(decisions, [DOMAIN])) == (paths == PATHS)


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
            assert admits_web(http, path, issuers) == expected, (policy, path, issuers)
        expected = entry_sets.verdict(rules, None, (), default=default).allowed
        assert admits_web(rbac.network_filter(decisions, [DOMAIN])) == expected, policy
