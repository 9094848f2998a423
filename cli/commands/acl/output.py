"""Output formats for tokens, policies, roles, auth methods and binding rules.

Layouts, labels and widths match Consul's CLI, because scripts cut fields from them.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias

from lictor.cli.console.formats import wants_json
from lictor.client.core.response import Response
from lictor.client.errors import parsing_response
from lictor.process.json_output import to_json
from lictor.process.terminal import echo_block, echo_data
from lictor.runtime.escaping import escape
from lictor.shell import command_line

Object: TypeAlias = dict[str, Any]
Layout: TypeAlias = Callable[..., str]

WIDE: Final = 18
"""The value column for a token."""
NARROW: Final = 14
"""The value column for a policy, role or binding rule."""
METHOD: Final = 15
STEP: Final = "   "


def show(answer: Response, format: str, layout: Callable[[Any], str]) -> None:
    """Print a response with ``layout``, or as JSON. An empty list prints no line in ``layout``."""
    _show(answer, format, layout, lambda value: value, empty=False)


def _show(
    answer: Response,
    format: str,
    layout: Callable[[Any], str],
    as_json: Callable[[Any], object],
    *,
    empty: bool = True,
) -> None:
    with parsing_response():
        if wants_json(format):
            echo_data(to_json(as_json(answer.value())))
        elif (text := layout(answer.value())) or empty:
            echo_block(text)


def show_policies(answer: Response, format: str, layout: Callable[[Any], str]) -> None:
    """Print one or many policies. In JSON, null ``Datacenters`` means valid everywhere."""

    def as_json(value: Any) -> object:
        return list(map(_everywhere, value)) if isinstance(value, list) else _everywhere(value)

    _show(answer, format, layout, as_json)


def _everywhere(one: Object) -> Object:
    if "Datacenters" in one:
        return one
    behind = {key: one[key] for key in ("Hash", "CreateIndex", "ModifyIndex") if key in one}
    before = {key: value for key, value in one.items() if key not in behind}
    return before | {"Datacenters": None} | behind


def show_token(answer: Response, format: str, layout: Callable[[Any], str]) -> None:
    """Print a token as :func:`show` does; its JSON begins with the indexes, as Consul's does."""
    _show(answer, format, layout, _indexes_first)


def show_tokens(answer: Response, format: str, layout: Callable[[Any], str]) -> None:
    """Print many tokens. In JSON each has a ``Legacy`` field, as with Consul's CLI."""

    def as_json(value: Any) -> object:
        return [{**_indexes_first(one), "Legacy": one.get("Legacy", False)} for one in value]

    _show(answer, format, layout, as_json)


def _indexes_first(one: Object) -> Object:
    indexes = {key: one[key] for key in ("CreateIndex", "ModifyIndex") if key in one}
    return indexes | {key: value for key, value in one.items() if key not in indexes}


def _line(label: str, value: object, width: int, margin: str = "") -> str:
    return f"{margin}{label + ':':<{width}}{escape(str(value))}\n"


def _instant(text: str) -> str:
    """An RFC 3339 timestamp as Go prints it: ``2026-11-23 05:16:03.46 +0000 UTC``."""
    if text[-6:-5] in {"+", "-"}:
        zone = text[-6:].replace(":", "")
        return f"{text[:-6].replace('T', ' ')} {zone} {zone}"
    return text.replace("T", " ").removesuffix("Z") + " +0000 UTC"


def _meta(one: Object, width: int, margin: str = "") -> str:
    text = ""
    if one.get("Hash"):
        text += _line("Hash", b64decode(one["Hash"]).hex(), width, margin)
    text += _line("Create Index", one.get("CreateIndex", 0), width, margin)
    return text + _line("Modify Index", one.get("ModifyIndex", 0), width, margin)


def _grants(one: Object, margin: str = "") -> str:
    """Policies, roles and identities, each in a list of its own."""
    text = ""
    for key in ("Policies", "Roles"):
        text += _list(
            key, (f"{link['ID']} - {link['Name']}" for link in one.get(key) or ()), margin
        )
    services = (
        f"{link['ServiceName']} (Datacenters: {', '.join(link.get('Datacenters') or ['all'])})"
        for link in one.get("ServiceIdentities") or ()
    )
    text += _list("Service Identities", services, margin)
    nodes = (
        f"{link['NodeName']} (Datacenter: {link['Datacenter']})"
        for link in one.get("NodeIdentities") or ()
    )
    text += _list("Node Identities", nodes, margin)
    templated = map(_templated, one.get("TemplatedPolicies") or ())
    return text + _list("Templated Policies", templated, margin)


def _templated(policy: Object) -> str:
    name = (policy.get("TemplateVariables") or {}).get("Name")
    whose = f"Name: {name}, " if name else ""
    where = ", ".join(policy.get("Datacenters") or ["all"])
    return f"{policy['TemplateName']} ({whose}Datacenters: {where})"


def _list(title: str, entries: Iterable[str], margin: str) -> str:
    lines = [f"{margin}{STEP}{escape(entry)}\n" for entry in entries]
    return f"{margin}{title}:\n{''.join(lines)}" if lines else ""


def token(one: Object, *, meta: bool = False) -> str:
    """One token, secret included."""
    text = _line("AccessorID", one["AccessorID"], WIDE) + _line("SecretID", one["SecretID"], WIDE)
    text += _token_facts(one) + (_meta(one, WIDE) if meta else "") + _grants(one)
    return text + (_expansion(one) if "ExpandedPolicies" in one else "")


def _expansion(one: Object) -> str:
    """What ``?expanded`` adds to a token."""
    blocks = [f"{policy(each)}\n" for each in one["ExpandedPolicies"] or ()]
    blocks += [role(each) for each in one.get("ExpandedRoles") or ()]
    blocks.append(
        _line("Default Policy", one["AgentACLDefaultPolicy"], WIDE)
        + _line("Down Policy", one["AgentACLDownPolicy"], WIDE)
        + _line("Resolved By", one["ResolvedByAgent"], WIDE)
    )
    return "".join(f"\n{block}" for block in blocks)


def _token_facts(one: Object) -> str:
    text = _line("Name", one["Name"], WIDE) if one.get("Name") else ""
    text += _line("Description", one.get("Description", ""), WIDE)
    text += _line("Local", "true" if one.get("Local") else "false", WIDE)
    if one.get("AuthMethod"):
        text += _line("Auth Method", one["AuthMethod"], WIDE)
    text += _line("Create Time", _instant(one["CreateTime"]), WIDE)
    if one.get("ExpirationTime"):
        text += _line("Expiration Time", _instant(one["ExpirationTime"]), WIDE)
    return text


def tokens(many: list[Object], *, meta: bool = False, secrets: bool = False) -> str:
    """All tokens: with ``secrets`` in the layout of today's Consul, or else in that of 1.8."""
    if secrets:
        return "\n".join(token(one, meta=meta) for one in many)
    blocks = []
    for one in many:
        text = _line("AccessorID", one["AccessorID"], WIDE) + _token_facts(one)
        text += _line("Legacy", "true" if one.get("Legacy") else "false", WIDE)
        blocks.append(text + (_meta(one, WIDE) if meta else "") + _grants(one))
    return "\n".join(blocks)


def policy(one: Object, *, meta: bool = False) -> str:
    """One policy with its rules."""
    text = _line("ID", one["ID"], NARROW) + _line("Name", one["Name"], NARROW)
    text += _policy_facts(one) + (_meta(one, NARROW) if meta else "")
    return f"{text}Rules:\n{one.get('Rules', '')}"


def _policy_facts(one: Object, margin: str = "") -> str:
    datacenters = ", ".join(one.get("Datacenters") or ())
    text = _line("Description", one.get("Description", ""), NARROW, margin)
    return text + _line("Datacenters", datacenters, NARROW, margin)


def policies(many: list[Object], *, meta: bool = False) -> str:
    """All policies, without their rules."""
    return "".join(
        f"{escape(one['Name'])}:\n{_line('ID', one['ID'], NARROW, STEP)}{_policy_facts(one, STEP)}"
        + (_meta(one, NARROW, STEP) if meta else "")
        for one in many
    )


def role(one: Object, *, meta: bool = False) -> str:
    """One role."""
    text = _line("ID", one["ID"], NARROW) + _line("Name", one["Name"], NARROW)
    text += _line("Description", one.get("Description", ""), NARROW)
    return text + (_meta(one, NARROW) if meta else "") + _grants(one)


def roles(many: list[Object], *, meta: bool = False) -> str:
    """All roles."""
    return "".join(
        f"{escape(one['Name'])}:\n{_line('ID', one['ID'], NARROW, STEP)}"
        + _line("Description", one.get("Description", ""), NARROW, STEP)
        + (_meta(one, NARROW, STEP) if meta else "")
        + _grants(one, STEP)
        for one in many
    )


def method(one: Object, *, meta: bool = False) -> str:
    """One auth method with its configuration."""
    text = _line("Name", one["Name"], METHOD) + _line("Type", one["Type"], METHOD)
    if one.get("DisplayName"):
        text += _line("DisplayName", one["DisplayName"], METHOD)
    text += _line("Description", one.get("Description", ""), METHOD)
    for key in ("MaxTokenTTL", "TokenLocality"):
        if one.get(key):
            text += _line(key, one[key], METHOD)
    if one.get("TokenNameFormat"):
        text += _line("TokenNameFormat", one["TokenNameFormat"], len("TokenNameFormat: "))
    text += _meta({**one, "Hash": ""}, METHOD) if meta else ""
    return f"{text}Config:\n{to_json(one.get('Config'), indent=2)}"


def methods(many: list[Object], *, meta: bool = False) -> str:
    """All auth methods, without their configuration."""
    text = ""
    for one in many:
        text += f"{escape(one['Name'])}:\n" + _line("Type", one["Type"], NARROW, STEP)
        if one.get("DisplayName"):
            text += _line("DisplayName", one["DisplayName"], NARROW, STEP)
        text += _line("Description", one.get("Description", ""), NARROW, STEP)
        text += _meta({**one, "Hash": ""}, NARROW, STEP) if meta else ""
    return text


def _rule_facts(one: Object, margin: str = "") -> str:
    keys = ("AuthMethod", "Description", "BindType", "BindName", "Selector")
    text = "".join(_line(key, one.get(key, ""), NARROW, margin) for key in keys)
    variables = (f"{name}={value}" for name, value in (one.get("BindVars") or {}).items())
    return text + _list("BindVars", variables, margin)


def template(one: Object, *, meta: bool = False) -> str:
    """One templated policy; with ``meta``, also its schema and its rules."""
    text = _line("Name", one["TemplateName"], WIDE) + _line("Description", one["Description"], WIDE)
    usage = command_line("lictor acl token create -templated-policy {}", one["TemplateName"])
    takes_name = bool(one["Schema"])
    text += _line("Input variables", "Name (required)" if takes_name else "None", WIDE)
    text += _line("Example usage", f"{usage} -var name:web" if takes_name else usage, WIDE)
    return f"{text}Schema:\n{one['Schema']}\nRaw Template:{one['Template']}" if meta else text


def templates(many: Object) -> str:
    """The names of all templated policies."""
    return "".join(f"{escape(name)}\n" for name in sorted(many))


def binding_rule(one: Object, *, meta: bool = False) -> str:
    """One binding rule."""
    text = _line("ID", one["ID"], NARROW) + _rule_facts(one)
    return text + (_meta({**one, "Hash": ""}, NARROW) if meta else "")


def binding_rules(many: list[Object], *, meta: bool = False) -> str:
    """All binding rules."""
    return "".join(
        f"{escape(one['ID'])}:\n{_rule_facts(one, STEP)}"
        + (_meta({**one, "Hash": ""}, NARROW, STEP) if meta else "")
        for one in many
    )
