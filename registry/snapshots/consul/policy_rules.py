"""The rules of Consul Enterprise in a policy's text, which Lictor's parser would skip."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from lictor.registry.acl.policy import items_of, validate_rules
from lictor.registry.compat.url import quoted
from lictor.registry.hcl import Blocks

_DEFAULT: Final = "default"
_LEVEL: Final = re.compile("read|write|list|deny", re.IGNORECASE)
_SCOPES: Final = frozenset({"namespace", "namespace_prefix", "partition", "partition_prefix"})


class UnsupportedRules(NamedTuple):
    """Descriptions of the blocks that are not enforced."""

    effective: list[str]
    """Consul applied them to records that are imported."""
    idle: list[str]
    """They concern only other namespaces and partitions."""


def unsupported_rules(text: str) -> UnsupportedRules:
    """Examine the rules ``text``.

    Raises:
        Refused: they are invalid.
    """
    validate_rules(text)
    found = UnsupportedRules([], [])
    for kind, blocks in items_of(text).items():
        for label, body in _labelled(blocks):
            block = f"the block {kind} {quoted(label)}"
            if kind.lower() not in _SCOPES:
                if any(name.lower() == "sentinel" for name in body):
                    found.effective.append(f"{block} has Sentinel code, which is not run")
            elif _applies(kind, label, body):
                found.effective.append(f"{block} is not enforced; move its rules to the top level")
            else:
                found.idle.append(f"{block} has no effect")
    return found


def levels_in_capitals(text: str) -> Iterator[tuple[tuple[str, ...], str]]:
    """The kind and label, and the level, of each such rule in the valid ``text``."""
    if "\\" in text or not all(map(str.islower, _LEVEL.findall(text))):  # parsing is slow
        yield from _capitals(items_of(text), ())


def _capitals(value: object, at: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], str]]:
    if isinstance(value, dict):
        for name, each in value.items():
            yield from _capitals(each, (*at, name))
    elif isinstance(value, list):
        for each in value:
            yield from _capitals(each, at)
    elif isinstance(value, str) and _LEVEL.fullmatch(value) and not value.islower():
        yield at, value


def _applies(kind: str, label: str, body: Mapping[str, Any]) -> bool:
    """Whether a namespace or partition block has rules for the default one."""
    name = label.lower()
    if name != _DEFAULT and not (kind.lower().endswith("_prefix") and _DEFAULT.startswith(name)):
        return False
    return any(
        inner.lower() not in _SCOPES or any(_applies(inner, *each) for each in _labelled(blocks))
        for inner, blocks in body.items()
    )


def _labelled(blocks: Any) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """The label and body of each block."""
    for block in blocks if isinstance(blocks, Blocks) else ():
        for label, bodies in block.items():
            if isinstance(bodies, Blocks):
                yield from ((label, body) for body in bodies)
            else:  # it has no label
                yield _DEFAULT, {label: bodies}
