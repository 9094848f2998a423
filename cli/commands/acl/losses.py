"""Names what an update has taken from an ACL object, by comparing it before and after."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.client.core.response import Response
from lictor.client.errors import parsing_response
from lictor.process.terminal import echo
from lictor.registry.errors import Refused

from .output import Object

LINKS: Final = {"Policies": "policy", "Roles": "role"}
IDENTITIES: Final = {
    "ServiceIdentities": ("service identity", "ServiceName"),
    "NodeIdentities": ("node identity", "NodeName"),
    "TemplatedPolicies": ("templated policy", "TemplateName"),
}
"""For each kind: its noun, and the field with its name."""

NOT_SETTINGS: Final = frozenset(
    {*LINKS, *IDENTITIES, "Rules", "Config", "Description", "DisplayName"}
    | {"Hash", "CreateIndex", "ModifyIndex"}
)


def warn_of_losses(before: Object, answer: Response) -> None:
    """Print each loss to standard error. ``answer`` has the updated object."""
    with parsing_response():
        for loss in losses(before, answer.decode(Object)):
            echo(f"Warning: the update removed {loss}", err=True)


def losses(before: Object, after: Object) -> Iterator[str]:
    """The grants, rules and settings that only ``before`` has. A setting's value may be secret."""
    for kind, noun in LINKS.items():
        ids = {link["ID"] for link in after.get(kind) or ()}
        yield from (
            f'the {noun} "{it["Name"]}"' for it in before.get(kind) or () if it["ID"] not in ids
        )
    remaining = list(_grants(after))
    for grant, scope in _grants(before):
        scopes = [each for other, each in remaining if other == grant]
        left = set().union(*scopes)
        if all(scopes) and (lost := scope - left):
            yield f"{grant} in {', '.join(sorted(lost))}"
        elif all(scopes) and not scope:
            yield f"{grant} outside {', '.join(sorted(left))}" if left else grant
    if before.get("Rules") != after.get("Rules"):
        rules = _rules(after)
        yield from (f"the rule {rule}" for rule in _rules(before) if rule not in rules)
    for old, new in ((before, after), (before.get("Config") or {}, after.get("Config") or {})):
        cleared = (key for key in old if old[key] and not new.get(key))
        yield from (f"the setting {key}" for key in cleared if key not in NOT_SETTINGS)


def _grants(record: Object) -> Iterator[tuple[str, set[str]]]:
    """Each grant that is not a link, with its datacenters; none stands for all."""
    for kind, (noun, field) in IDENTITIES.items():
        for one in record.get(kind) or ():
            scope = [one["Datacenter"]] if "Datacenter" in one else one.get("Datacenters") or ()
            yield f"the {noun} {_named(one[field], one.get('TemplateVariables'))}", set(scope)
    if "Rules" in record:
        yield "its rules", set(record.get("Datacenters") or ())
    if "BindName" in record:
        name = _named(record["BindName"], record.get("BindVars"))
        logins = record.get("Selector") or "every login"
        yield f"the binding of the {record.get('BindType')} {name} to {logins}", set()


def _named(name: str, variables: Object | None) -> str:
    return " for ".join(f'"{each}"' for each in (name, *(variables or {}).values()) if each)


def _rules(policy: Object) -> dict[str, None]:
    from lictor.registry.acl.policy import parse_rules  # here, so that other commands start faster

    text = policy.get("Rules") or ""
    try:
        return dict.fromkeys(map(str, parse_rules(text)))
    except Refused:  # the server knows another syntax
        return dict.fromkeys(filter(None, map(str.strip, text.splitlines())))
