"""The ACL records of a Consul snapshot never grant more than they did."""

import pytest
from support.consul_snapshots import (
    AUTH_METHOD,
    BINDING_RULE,
    DEFAULT_SCOPE,
    POLICY,
    ROLE,
    TOKEN,
    named,
    read,
    record,
)

from lictor.registry.acl.authorizer import compile_rights
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.queries.token_resolver import resolve_accessor
from lictor.registry.state.view import View

ALL_KEYS = 'key_prefix "" { policy = "write" }'
DENY = 'key_prefix "secret/" { policy = "deny" }'


def policy(name, rules, **more):
    return record(19, {**POLICY, "ID": name, "Name": name, "Rules": rules, **more})


def links(names):
    return [{"ID": name, "Name": name} for name in names]


def token(name, *policies, roles=(), **more):
    own = {"AccessorID": name, "SecretID": f"{name}-secret", "Roles": links(roles)}
    return record(17, {**TOKEN, **own, "Policies": links(policies), **more})


def role(name, *policies, **more):
    return record(23, {**ROLE, "ID": name, "Name": name, "Policies": links(policies), **more})


def rule(name, **more):
    return record(25, {**BINDING_RULE, "ID": name, **more})


def allows(state, accessor, resource, name):
    """Whether the token may read it, even where the default policy allows everything."""
    granted = resolve_accessor(View(state), accessor, ACLSettings(datacenter="dc1"))
    return compile_rights(granted.grants, "allow").allows(resource, name, "read")


def test_records_of_a_namespace_are_left_out():
    team = {"Namespace": "team"}
    losses, state = read(
        token("theirs", "admin", **team),
        token("ours", "deleted", AuthMethodNamespace="default", **DEFAULT_SCOPE),
        policy("admin", 'acl = "write"', **team),
        role("r", **team),
        rule("b", **team),
        record(27, {**AUTH_METHOD, **team}),
    )
    assert list(state.tokens.rows) == ["ours"]
    tables = (state.policies, state.roles, state.binding_rules, state.auth_methods)
    assert not any(table.rows for table in tables)
    assert list(named(losses).values()) == [False] * 5
    assert "-secret" not in repr(losses)


@pytest.mark.parametrize(
    "lost",
    [
        policy("p", DENY, Namespace="team"),
        policy("p", DENY, Newer=True),
        policy("p", f'namespace "default" {{ {DENY} }}'),
        policy("p", f'Namespace_Prefix "de" {{ {DENY} }}'),
        policy("p", f'partition_prefix "" {{ namespace_prefix "" {{ {DENY} }} }}'),
        policy("p", '{"namespace": {"default": {"key_prefix": {"secret/": {"policy": "deny"}}}}}'),
        policy(
            "p", '{"namespace": [{"default": [{"key": [{"secret/a": [{"policy": "deny"}]}]}]}]}'
        ),
        policy("p", 'key_prefix "secret/" { policy = "write" sentinel { code = "main = false" } }'),
        policy("p", 'key_prefix "secret/" { policy = "never" }'),
    ],
    ids=range(9),
)
def test_a_token_that_loses_a_policy_is_denied_everything(lost):
    losses, state = read(
        token("direct", "keys", "p"),
        token("indirect", "keys", roles=["r"]),
        token("other", "keys"),
        policy("keys", ALL_KEYS),
        lost,
        role("r", "p"),
    )
    assert named(losses) == dict.fromkeys(
        ("ACL policy p", "ACL role r", "ACL token direct", "ACL token indirect"), True
    )
    for accessor in ("direct", "indirect"):
        assert not allows(state, accessor, "key", "secret/a")
        assert not allows(state, accessor, "service", "db")
    assert allows(state, "other", "key", "secret/a")


@pytest.mark.parametrize(
    "lost",
    [
        {"Roles": links(["theirs"])},
        {"Newer": "x"},
        {"TemplatedPolicies": [{"TemplateName": "builtin/newer"}]},
        {"Rules": "(("},
    ],
)
def test_a_token_that_loses_another_grant_is_denied_everything(lost):
    losses, state = read(token("t", **lost), role("theirs", Partition="west"))
    assert named(losses)["ACL token t"]
    assert not allows(state, "t", "key", "a")


@pytest.mark.parametrize(
    "block", ['namespace "team" {%s}', 'partition "default" { namespace "a" {%s} }']
)
def test_rules_for_other_namespaces_are_reported_and_have_no_effect(block):
    losses, state = read(
        token("t", "p"), policy("p", f"{DENY}\n{block % ALL_KEYS}".replace("deny", "read"))
    )
    assert named(losses) == {"ACL policy p": False}
    assert [link.id for link in state.tokens.rows["t"].policies] == ["p"]


def test_the_management_policy_of_consul_enterprise_still_manages():
    rules = f'acl = "write"\npartition_prefix "" {{ namespace_prefix "" {{ {ALL_KEYS} }} }}'
    losses, state = read(token("t", MANAGEMENT_ID), policy(MANAGEMENT_ID, rules, **DEFAULT_SCOPE))
    granted = resolve_accessor(View(state), "t", ACLSettings(datacenter="dc1"))
    assert not losses
    assert compile_rights(granted.grants, "deny").allows("key", "a", "write")


def test_legacy_syntax_and_templated_policies_keep_their_meaning():
    dns = [{"TemplateID": "4", "TemplateName": "builtin/dns", "TemplateVariables": None}]
    legacy = policy("p", 'key "secret/" { policy = "deny" }', Syntax=1)
    losses, state = read(token("t", "p", TemplatedPolicies=dns), legacy)
    assert not losses
    assert not allows(state, "t", "key", "secret/a")
    assert state.tokens.rows["t"].templated_policies[0].template_name == "builtin/dns"


@pytest.mark.parametrize(
    "unsafe",
    [
        {"BindType": "policy", "BindName": "team-a"},
        {"BindType": "policy", "BindName": "team-${value.team}"},
        {"BindType": "newer"},
        {"Selector": "(("},
    ],
)
def test_a_login_that_could_lose_a_restriction_is_not_possible(unsafe):
    config = {**AUTH_METHOD["Config"], "ClaimMappings": {"team": "team"}}
    losses, state = read(
        policy("team-a", f'namespace "default" {{ {DENY} }}'),
        rule("unsafe", **unsafe),
        rule("sibling"),
        rule("other", AuthMethod="K", BindType="policy", BindName="ops"),
        record(27, {**AUTH_METHOD, "Config": config}),
        record(27, {**AUTH_METHOD, "Name": "K"}),
    )
    assert list(state.binding_rules.rows) == ["other"]
    assert named(losses)["binding rule J/unsafe"]


@pytest.mark.parametrize(
    "more",
    [
        {"Type": "aws-iam"},
        {"NamespaceRules": [{"BindNamespace": "a"}]},
        {"Config": {"X": "s3cret"}},
    ],
)
def test_an_auth_method_that_is_not_built_is_left_out_with_its_rules(more):
    losses, state = read(rule("b"), record(27, {**AUTH_METHOD, **more}))
    assert named(losses) == {"auth method J": False, "binding rule J/b": False}
    assert state.auth_methods.rows == state.binding_rules.rows == {}
    assert "s3cret" not in repr(losses)
