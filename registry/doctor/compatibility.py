"""Stored policies that give wider access than they seem to. A new one would be refused."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.registry.acl.policy import ineffective_denies, parse_rules, repeated_key
from lictor.registry.errors import Refused
from lictor.registry.hcl import MalformedHCL
from lictor.registry.limits.budget import metered
from lictor.shell import command_line

from .facts import Facts, Finding, known, warning


def repeated_keys(facts: Facts) -> Iterator[Finding]:
    """No policy gives one key two values."""
    for policy in metered(known(facts.policies)):
        try:
            problem = repeated_key(policy.rules)
        except MalformedHCL:  # such rules grant nothing
            continue
        if problem:
            yield warning(
                policy.name,
                f"{problem}, and only the last value counts",
                "Write the rules with one value: lictor acl policy update -name=NAME -rules=@FILE",
            )


def denies_without_effect(facts: Facts) -> Iterator[Finding]:
    """Every deny of a stored policy covers what it seems to."""
    for policy in metered(known(facts.policies)):
        try:
            parse_rules(policy.rules)
        except Refused:  # such rules grant nothing
            continue
        if problem := next(ineffective_denies(policy.rules), ""):
            update = command_line("lictor acl policy update -id={} -rules=@FILE", policy.id)
            yield warning(policy.name, problem, f"Correct the rules, with `{update}`.")
