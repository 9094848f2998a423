"""Parser of ACL policy rules.

Source: behaviour observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final, Literal, TypeAlias, override

import msgspec

from lictor.registry.errors import Refused
from lictor.registry.hcl import Blocks, MalformedHCL, parse, parse_json, put
from lictor.registry.hcl.parser import replaces
from lictor.registry.limits import input_limits
from lictor.runtime.lru import SizedLRU

MAX_RULES_LENGTH: Final = input_limits.RULES.maximum
"""Characters in a policy's rules. A Lictor limit that bounds parsing time."""

MIN_CACHED_LENGTH: Final = 384
"""Shorter rules, such as those of an identity, are quick to parse and go with their last token."""

RULE_BYTES: Final = 160
"""Estimated bytes of a parsed rule."""

RECENT_POLICIES: Final[SizedLRU[Any]] = SizedLRU(32 << 20, max_age=300.0)
"""What was last made of other rules in this process, for tokens that follow one another."""

MIN_LASTING_LENGTH: Final = 16 << 10
LONG_RULES: Final[SizedLRU[Any]] = SizedLRU(32 << 20)
"""Parsed rules of that length. They do not expire, because parsing them stalls the event loop."""

Access: TypeAlias = Literal["read", "list", "write", "deny"]
"""In ascending precedence, for policies with rules for the same name."""

Resource: TypeAlias = Literal[
    "acl",
    "agent",
    "event",
    "intentions",
    "key",
    "keyring",
    "mesh",
    "node",
    "operator",
    "peering",
    "query",
    "service",
    "session",
]
"""ACL resource types. ``intentions`` are named by their service."""

NAMED_RESOURCES: Final[tuple[Resource, ...]] = (
    "agent",
    "key",
    "node",
    "service",
    "session",
    "event",
    "query",
)
"""Resources that have names."""

_KINDS: Final = tuple(
    (f"{resource}_prefix" if is_prefix else resource, resource, is_prefix)
    for resource in NAMED_RESOURCES
    for is_prefix in (False, True)
)

_READ_ONLY: Final = ("read", "list")
_LACKING: Final = frozenset(
    f"{name}{suffix}"
    for name in ("namespace", "partition", "identity")
    for suffix in ("", "_prefix")
)
"""The rules of Consul for features that Lictor lacks."""

OPERATOR_PARTS: Final[tuple[Resource, ...]] = ("mesh", "peering")
"""Resources for which the ``operator`` rule holds unless a policy has a rule of their own."""


class Rule(msgspec.Struct, frozen=True, gc=False):
    """One rule, for an exact name or a prefix."""

    resource: Resource
    name: str
    """Empty for resources without names."""
    is_prefix: bool
    access: Access
    intentions: Access | None = None
    """Only for services. ``None`` if not set."""

    @override
    def __str__(self) -> str:
        """Such as ``service_prefix "we" write``."""
        if self.resource not in NAMED_RESOURCES:
            return f"{self.resource} {self.access}"
        kind = f"{self.resource}_prefix" if self.is_prefix else self.resource
        intentions = f", intentions {self.intentions}" if self.intentions else ""
        return f'{kind} "{self.name}" {self.access}{intentions}'


def parse_rules(text: str) -> tuple[Rule, ...]:
    """Parse ``text``, in HCL or JSON. Unknown resources are ignored.

    Raises:
        Refused: it cannot be parsed, or a rule has an invalid access level.
    """
    if len(text) > MAX_RULES_LENGTH:
        raise Refused(f"Rules: longer than {MAX_RULES_LENGTH} characters")
    cache = LONG_RULES if len(text) >= MIN_LASTING_LENGTH else RECENT_POLICIES
    rules: tuple[Rule, ...] | None = cache.get(text)
    if rules is not None:
        return rules
    try:
        rules = _plain_rules(text) or tuple(_rules(_in_lower_case(items_of(text))))
    except MalformedHCL as error:
        raise Refused(f"Rules: {error}") from error
    if len(text) >= MIN_CACHED_LENGTH:
        cache.put(text, rules, 2 * len(text) + RULE_BYTES * len(rules))
    return rules


class _Level(msgspec.Struct):
    policy: Literal["read", "write", "deny"]


_PLAIN: Final = msgspec.json.Decoder(dict[str, dict[str, _Level]])


def _plain_rules(text: str) -> tuple[Rule, ...]:
    """The rules of compact JSON that has only named rules, each once; otherwise none.

    Identities have this form. For a token with a thousand, HCL's parser would stall the event loop.
    """
    try:
        items = _PLAIN.decode(text)
    except msgspec.DecodeError, UnicodeError:
        return ()
    if msgspec.json.encode(items) != text.encode():  # a key was repeated, or is unknown
        return ()
    rules = tuple(
        Rule(resource, name, is_prefix, level.policy)
        for kind, resource, is_prefix in _KINDS
        if items.get(kind)
        for name, level in items.pop(kind).items()
    )
    return () if items else rules


def validate_rules(text: str) -> None:
    """Check the text of a policy that is about to be written.

    Raises:
        Refused: as :func:`parse_rules`, or a ``mesh`` or ``peering`` rule is invalid.
    """
    parse_rules(text)
    if any(resource in text.lower() for resource in OPERATOR_PARTS):
        items = _in_lower_case(items_of(text))
        for resource in OPERATOR_PARTS:
            tuple(_single(resource, items))


def rules_problem(rules: str) -> str:
    """The validation error for ``rules``; empty if they are valid.

    Raises:
        TooLarge: they exceed a limit.
    """
    check_size(rules)
    try:
        validate_rules(rules)
        if problem := repeated_key(rules, skipped=_refuse):
            return f"Rules: {problem}"
        if problem := next(ineffective_denies(rules), ""):
            return f"Rules: {problem}"
    except Refused as error:
        return str(error)
    return ""


def _refuse(problem: str) -> None:
    raise Refused(f"Rules: {problem}")


def repeated_key(text: str, *, skipped: Callable[[str], None] | None = None) -> str:
    """The first key with two values, of which only one counts, in words. Raises MalformedHCL."""
    found: list[str] = []
    parser = parse_json if text.lstrip().startswith("{") else parse
    items = parser(text, repeated=found.append, skipped=skipped)
    return next(chain(found, _respelled_keys(items)), "")


def _respelled_keys(items: dict[str, Any]) -> Iterator[str]:
    """Rules ignore the case of keys, which the parsers do not."""
    seen: dict[str, Any] = {}
    for key, value in items.items():
        if replaces(value, seen.setdefault(key.lower(), value)):
            yield f'the key "{key}" is given twice'
        if isinstance(value, Blocks):
            for block in value:
                yield from _respelled_keys(block)


def doubtful_rule(text: str) -> str:
    """The first part of valid rules that has no effect, or less than it seems to, in words."""
    unknown = min((key for key, _ in _unknown_items(_in_lower_case(items_of(text)))), default=None)
    if unknown is not None:
        return f"Rules: {_quoted(unknown)} is unknown, and has no effect"
    for rule in parse_rules(text):
        is_one_key = rule.resource == "key" and not rule.is_prefix
        if is_one_key and rule.access == "deny" and rule.name.endswith("/"):
            return f"Rules: {rule} covers none of the keys in that folder; use key_prefix for them"
    return ""


def ineffective_denies(text: str) -> Iterator[str]:
    """Each deny of valid rules that does not cover what it seems to, in words.

    A ``read`` or ``list`` beside a ``write`` denies writes. An unknown rule that can only
    grant is spared, because it may be for a feature that Lictor lacks.
    """
    rules, lowered = parse_rules(text), text.lower()
    has_write = any(rule.access == "write" for rule in rules)
    levels = ("deny", *(_READ_ONLY if has_write else ()))
    if not any(word in lowered for word in (*levels, "\\")):  # parsing is slow
        return
    items = _in_lower_case(items_of(text))
    for key, value in _unknown_items(items):
        if _mentions([key.rpartition(".")[2], value], ("deny",)):
            yield f"{_quoted(key)} is unknown, so its deny has no effect; correct or remove it"
        elif "." not in key and key not in _LACKING and _mentions(value, levels):
            yield f"{_quoted(key)} is unknown, so it prevents no write; correct or remove it"
    for kind, _, _ in _KINDS:
        for block in items.get(kind, []):
            if any(_mentions(value, levels) for value in block.values() if type(value) is str):
                yield f'a rule of {kind} has no name; write {kind} "NAME" {{ policy = ... }}'
    yield from _misnamed(rules)


def _misnamed(rules: Sequence[Rule]) -> Iterator[str]:
    """Each deny whose name does not mean what it seems to, in words."""
    for rule in rules:
        if rule.resource == "key" and rule.access == "deny" and rule.name.startswith("/"):
            yield f"{rule} begins with a slash, which is no part of a key; remove the slash"
        # a key such as certs/*.example.com can exist
        is_pattern = rule.name.endswith("*") or "*" in rule.name.split("/")
        if is_pattern and ("deny" in {rule.access, rule.intentions} or _narrows(rule, rules)):
            start = rule.name.partition("*")[0]
            yield (
                f"{rule} has a star, which is no pattern; name each one, or cover all names that "
                f"start so with {rule.resource}_prefix {_quoted(start)}"
            )


def _narrows(rule: Rule, rules: Iterable[Rule]) -> bool:
    """Whether ``rule`` takes away a write that one of ``rules`` grants."""
    return rule.access in _READ_ONLY and any(
        (wider.resource, wider.access, wider.is_prefix) == (rule.resource, "write", True)
        and rule.name.startswith(wider.name)
        for wider in rules
    )


def _unknown_items(items: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """The key, such as ``service.intention``, and the value of each item that is not read."""
    known = {"acl", "keyring", "operator", *OPERATOR_PARTS, *(kind for kind, _, _ in _KINDS)}
    yield from ((key, value) for key, value in items.items() if key not in known)
    for kind, resource, _ in _KINDS:
        fields = {"policy", "intentions"} if resource == "service" else {"policy"}
        for _, body in _bodies(kind, items.get(kind, [])):
            for key, value in body.items():
                if key.lower() not in fields:
                    yield f"{kind}.{key}", value


def _mentions(value: Any, levels: Container[str]) -> bool:
    """Whether a key or a string at any depth of ``value`` is one of ``levels``."""
    pending = [value]
    while pending:
        match pending.pop():
            case dict() as block:
                pending += [*block, *block.values()]
            case list() as elements:
                pending += elements
            case str() as word if word.strip().lower() in levels:
                return True
    return False


def items_of(text: str, limit: input_limits.Limit | None = None) -> dict[str, Any]:
    """Parse ``text`` as JSON if it starts with a brace, otherwise as HCL.

    Raises:
        MalformedHCL: it cannot be parsed.
        TooLarge: it has more tokens than ``limit``.
    """
    return (parse_json if text.lstrip().startswith("{") else parse)(text, limit)


def check_size(text: str) -> None:
    """Refuse new rules that would take every server too long to parse at their first use.

    Other errors are left to :func:`parse_rules`.

    Raises:
        TooLarge: they have too many tokens.
    """
    if input_limits.RULE_TOKENS.maximum < len(text) <= MAX_RULES_LENGTH:
        with suppress(MalformedHCL):
            items_of(text, input_limits.RULE_TOKENS)


def _in_lower_case(items: dict[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in items.items():
        put(found, key.lower(), value)
    return found


def _rules(items: dict[str, Any]) -> Iterator[Rule]:
    """The rules, in the order in which Consul validates them."""
    yield from _single("acl", items)
    for kind, resource, is_prefix in _KINDS:
        if kind in items:
            yield from _named(kind, resource, items[kind], is_prefix=is_prefix)
    yield from _single("keyring", items)
    yield from _single("operator", items)
    for resource in OPERATOR_PARTS:
        try:
            yield from _single(resource, items)
        except Refused:  # stored by a release that did not validate it: fail closed
            yield Rule(resource, "", is_prefix=True, access="deny")


def _single(resource: Resource, items: dict[str, Any]) -> Iterator[Rule]:
    level = _text(items.get(resource), resource)
    if level:
        access = _access(level, resource)
        if access is None:
            raise Refused(f"Rules: {resource} is {_quoted(level)}; use read, write or deny")
        yield Rule(resource, "", is_prefix=True, access=access)


def _named(kind: str, resource: Resource, blocks: Any, *, is_prefix: bool) -> Iterator[Rule]:
    for name, body in _bodies(kind, blocks):
        level: Any = body.get("policy")
        if len(body) == 1 and level in ("read", "write", "deny"):  # almost every rule
            yield Rule(resource, name, is_prefix, level)
        else:
            yield Rule(resource, name, is_prefix, *_levels(kind, resource, name, body))


def _levels(
    kind: str, resource: Resource, name: str, body: dict[str, Any]
) -> tuple[Access, Access | None]:
    """The access that a block gives to its resource, and to a service's intentions."""
    body = _in_lower_case(body)
    level = _text(body.get("policy"), f"{kind}.policy")
    intentions = ""
    if resource == "service":
        intentions = _text(body.get("intentions"), f"{kind}.intentions")
    access = _access(level, resource)
    about_them = _access(intentions, "intentions") if intentions else None
    if access is None or (intentions and about_them is None):
        field, value = ("intentions", intentions) if access else ("policy", level)
        levels = "read, list, write" if resource == "key" else "read, write"
        raise Refused(
            f"Rules: {kind} {_quoted(name)}: {field} is {_quoted(value)}; use {levels} or deny"
        )
    return access, about_them


def _bodies(kind: str, blocks: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """The label and body of each block."""
    if blocks == []:
        return
    if not isinstance(blocks, Blocks):
        raise Refused(
            f'Rules: {kind} needs a name and a block, such as {kind} "name" {{ policy = "read" }}'
        )
    for block in blocks:
        for name, bodies in block.items():
            if isinstance(bodies, Blocks):
                for body in bodies:
                    yield name, body
            else:
                # without a label, Consul takes the key for the name
                yield name, {name: bodies}


def _text(value: Any, where: str) -> str:
    if value is None or isinstance(value, str):
        return value or ""
    if isinstance(value, int) and not isinstance(value, bool):
        return str(value)
    raise Refused(f"Rules: {where} must be a string")


def _access(level: str, resource: Resource) -> Access | None:
    """``level`` if it is valid for ``resource``."""
    match level.lower():
        case "read" | "write" | "deny" as access:
            return access
        case "list" if resource == "key":
            return "list"
        case _:
            return None


def _quoted(text: str) -> str:
    return msgspec.json.encode(text).decode()
