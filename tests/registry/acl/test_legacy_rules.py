"""Legacy ACL rules grant what the same rules with prefixes grant."""

import pytest

from lictor.registry.acl.legacy_rules import translated
from lictor.registry.acl.policy import MAX_RULES_LENGTH, NAMED_RESOURCES, parse_rules
from lictor.registry.errors import Refused

READ = '{ policy = "read" }'
DENY = '{ policy = "deny" }'


@pytest.mark.parametrize(
    ("legacy", "current"),
    [
        *((f'{kind} "a" {READ}', f'{kind}_prefix "a" {READ}') for kind in NAMED_RESOURCES),
        ("", ""),
        ("# only", ""),
        ("acl =", ""),
        ('acl = # why\n"read"\nkeyring = "write"', 'acl = "read" keyring = "write"'),
        ('"key" "a" {"policy" = "read"}', f'key_prefix "a" {READ}'),
        (f'key {{ "key" {READ} }}', f'key_prefix "key" {READ}'),
        (f'key "é\\"${{x}}" {READ}', f'key_prefix "é\\"${{x}}" {READ}'),
        (f'Key "a" {READ}', f'key "a" {READ}'),
        (f'key "a" {DENY} key "a" {READ}', f'key_prefix "a" {DENY} key_prefix "a" {READ}'),
        (f'key_prefix "a" {DENY} key "" {READ}', f'key_prefix "a" {DENY} key_prefix "" {READ}'),
        (
            'service "a" { policy = "read", intentions = "deny" }',
            'service_prefix "a" { policy = "read", intentions = "deny" }',
        ),
        (
            '{"key": {"x": {"policy": "deny"}}, "key": [{"y": [{"policy": "read"}]}]}',
            f'key_prefix "x" {DENY} key_prefix "y" {READ}',
        ),
        ('{"key": null, "node": {"a": null}, "operator": "read"}', 'operator = "read"'),
    ],
)
def test_legacy_rules_match_by_prefix(legacy, current):
    assert parse_rules(translated(legacy)) == parse_rules(current)


def test_rules_that_fit_the_limit_in_the_current_syntax_still_fit():
    count = MAX_RULES_LENGTH // len('key_prefix "000000" {policy="read"}')
    legacy = "".join(f'key "{number:06}" {{policy="read"}}' for number in range(count))
    assert len(translated(legacy)) <= MAX_RULES_LENGTH


def test_malformed_rules_are_refused():
    with pytest.raises(Refused, match=r"line 1, column 6"):
        translated('key "')
