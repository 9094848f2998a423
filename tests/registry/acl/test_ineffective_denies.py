"""A new deny that would not cover what it seems to is refused, and a stored one still loads."""

from __future__ import annotations

import json

import pytest

from lictor.registry.acl.policy import NAMED_RESOURCES, parse_rules, rules_problem, validate_rules

KINDS = [f"{resource}{suffix}" for resource in NAMED_RESOURCES for suffix in ("", "_prefix")]
UNNAMED = ["acl", "keyring", "operator", "mesh", "peering"]


def misspellings(word):
    shorter = {word[:at] + word[at + 1 :] for at in range(len(word))}
    return sorted((shorter | {f"{word}s", word.replace("_", "-"), f"{word}_"}) - {word})


def both_forms(kind, name, **fields):
    body = " ".join(f'{key} = "{value}"' for key, value in fields.items())
    return [f'{kind} "{name}" {{ {body} }}', json.dumps({kind: {name: fields}})]


def assert_refused_but_loaded(*texts):
    for text in texts:
        assert rules_problem(text), text
        validate_rules(text)
        parse_rules(text)


@pytest.mark.parametrize("kind", KINDS)
def test_a_deny_in_a_misspelled_block_is_refused_and_a_grant_is_not(kind):
    for wrong in misspellings(kind):
        assert_refused_but_loaded(*both_forms(wrong, "secret/", policy="deny"))
        assert not any(map(rules_problem, both_forms(wrong, "deny/", policy="read")))


@pytest.mark.parametrize("kind", KINDS)
def test_a_rule_without_effect_is_refused_if_it_would_narrow_a_write(kind):
    wide = f'{kind.removesuffix("_prefix")}_prefix "" {{ policy = "write" }} '
    narrow = [both_forms(wrong, "a", policy="read")[0] for wrong in misspellings(kind)]
    narrow += [f'{kind} {{ policy = "read" }}', 'kv "a" { policy = "list" }']
    for rule in (*narrow, both_forms(kind, "a/*", policy="read")[0]):
        assert_refused_but_loaded(wide + rule)
        assert rules_problem(rule) == ""
    assert rules_problem(wide + 'identity "a" { policy = "read" }') == ""


@pytest.mark.parametrize("resource", UNNAMED)
def test_a_deny_of_a_misspelled_resource_without_names_is_refused(resource):
    for wrong in misspellings(resource):
        assert_refused_but_loaded(f'{wrong} = "deny"', json.dumps({wrong: "deny"}))


@pytest.mark.parametrize("kind", KINDS)
def test_a_deny_in_a_misspelled_field_is_refused(kind):
    for wrong in (*misspellings("policy"), *misspellings("intentions")):
        assert all(map(rules_problem, both_forms(kind, "a", **{wrong: "deny"})))
        assert_refused_but_loaded(*both_forms(kind, "a", policy="read", **{wrong: "deny"}))


@pytest.mark.parametrize("kind", KINDS)
def test_only_a_deny_whose_star_looks_like_a_pattern_is_refused(kind):
    for name in ("*", "secret/*", "secret/**"):
        assert_refused_but_loaded(*both_forms(kind, name, policy="deny"))
        assert not any(map(rules_problem, both_forms(kind, name, policy="read")))
    assert not any(map(rules_problem, both_forms(kind, "a*b", policy="deny")))


@pytest.mark.parametrize(
    "text",
    [
        'key_prefix "" { policy = "read" key_prefix "secret/" { policy = "deny" } }',
        'namespace "default" { key_prefix "secret/" { policy = "deny" } }',
        'partition "a" { namespace_prefix "" { acl = "deny" } }',
        'key "a" { policy = "read" intentions = "deny" }',
        'key "a" { policy = "read" deny = true }',
        'key_prefix { policy = "deny" }',
        'keys "a" { policy = "DENY" }',
        'keys "a" { policy = ["deny"] }',
        'keys "a" { policy = "read" } keys "b" { policy = "deny" }',
        'deny { key = "a" }',
        'service "web-*" { policy = "read" intentions = "deny" }',
        'key_prefix "*/secret" { policy = "deny" }',
        'key "app/*/password" { policy = "deny" }',
        'KEY "a*" { Policy = "Deny" }',
        '{"keys": [{"a": [{"policy": "deny"}]}]}',
        '{"keys": {"a": {"policy": "\\u0064eny"}}}',
        '{"key_prefix":{"secret/*":{"policy":"deny"}}}',
    ],
)
def test_other_denies_without_effect_are_refused(text):
    assert_refused_but_loaded(text)


@pytest.mark.parametrize(
    "text",
    [
        'key_prefix "" { policy = "read" } key_prefix "secret/" { policy = "deny" }',
        'key "deny" { policy = "read" } key "policy" { policy = "deny" }',
        'Service "a" { Policy = "read" Intentions = "deny" } operator = "deny"',
        'namespace "a" { key "a" { policy = "read" } } key "b" { policy = "deny" } # deny',
        '{"key": [{"a": [{"policy": "deny"}]}], "node": []}',
    ],
)
def test_denies_that_hold_are_accepted(text):
    assert rules_problem(text) == ""
