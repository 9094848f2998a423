"""Expands JSON, YAML and properties files into keys. Every value stays the text that was typed."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeAlias

import yaml

from lictor.cli.console.diff import invisible_in
from lictor.cli.console.documents import MAX_DEPTH, TOO_DEEP, json_syntax_error

MAX_VALUES: Final = 200_000
"""Of one YAML file: aliases can multiply them."""

JSON_LITERAL: Final = re.compile(r"true|false|null|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
YAML_TAGS: Final = frozenset(
    f"tag:yaml.org,2002:{name}"
    for name in ("str", "int", "float", "bool", "null", "timestamp", "map", "seq")
)


class Bare(str):
    """A scalar that was typed without quotes."""

    __slots__ = ()


Tree: TypeAlias = "dict[str, Tree] | list[Tree] | str | bool | None"


def expand(text: str, suffix: str) -> Iterator[tuple[tuple[str, ...], str | None]]:
    """The path and value of each leaf; ``None`` for an empty object. A list is one value, as JSON.

    Raises:
        ValueError: the text is invalid, or has a key twice. The message quotes no value.
    """
    try:
        yield from _leaves(PARSERS[suffix](text) if text.strip() else {}, ())
    except RecursionError:
        raise ValueError(TOO_DEEP) from None


def _leaves(tree: Tree, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], str | None]]:
    if len(path) > MAX_DEPTH:
        raise ValueError(TOO_DEEP)
    if not isinstance(tree, dict):
        yield path, tree if isinstance(tree, str) else _as_json(tree)
    elif not tree:
        yield path, None
    else:
        for name, member in tree.items():
            yield from _leaves(member, (*path, name))


def _as_json(tree: Tree) -> str:
    if isinstance(tree, dict):
        return "{" + ",".join(f"{_as_json(str(k))}:{_as_json(v)}" for k, v in tree.items()) + "}"
    if isinstance(tree, list):
        return "[" + ",".join(map(_as_json, tree)) + "]"
    if isinstance(tree, Bare) and JSON_LITERAL.fullmatch(tree):
        return tree
    return json.dumps(tree, ensure_ascii=False)


def _unique(pairs: Iterable[tuple[str, Tree]]) -> dict[str, Tree]:
    found: dict[str, Tree] = {}
    for name, member in pairs:
        if name in found:
            raise ValueError(f'the key "{name}" is given twice')
        found[name] = member
    return found


def _json(text: str) -> Tree:
    try:
        tree: Tree = json.loads(
            text, parse_int=Bare, parse_float=Bare, parse_constant=Bare, object_pairs_hook=_unique
        )
    except json.JSONDecodeError as error:
        raise json_syntax_error(text, error) from error
    return tree


def _properties(text: str) -> Tree:
    import javaproperties  # it loads the XML modules too

    try:
        return javaproperties.loads(text, object_pairs_hook=_unique)
    except javaproperties.InvalidUEscapeError:
        raise ValueError("a \\u is not followed by four hex digits; write \\\\ for \\") from None


def _yaml(text: str) -> Tree:
    try:
        documents = list(yaml.compose_all(text, Loader=yaml.BaseLoader))
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        where = f" at {mark.line + 1}:{mark.column + 1}" if mark else ""
        hidden = invisible_in("".join(char for char in text if not char.isascii()))
        hint = f"; the file has the invisible character {hidden}" if hidden else ""
        raise ValueError(f"{error.problem}{where}{hint}") from None
    except yaml.YAMLError as error:
        raise ValueError(str(error).partition("\n")[0]) from None
    documents = [each for each in documents if each.value != ""]
    if len(documents) > 1:
        raise ValueError(f"it has a second document at line {documents[1].start_mark.line + 1}")
    return _YAMLTree().of(documents[0]) if documents else {}


class _YAMLTree:
    """Converts nodes, which unlike loaded values still have their text."""

    def __init__(self) -> None:
        self._count = 0

    def of(self, node: yaml.Node) -> Tree:
        self._count += 1
        if self._count > MAX_VALUES:
            raise ValueError(f"it expands to more than {MAX_VALUES} values")
        if node.tag not in YAML_TAGS:
            raise ValueError(f"the tag {node.tag} at line {_line(node)} is not supported")
        if isinstance(node, yaml.ScalarNode):
            return str(node.value) if node.style else Bare(node.value)
        if isinstance(node, yaml.SequenceNode):
            return [self.of(each) for each in node.value]
        return self._mapping(node)

    def _mapping(self, node: yaml.Node) -> Tree:
        own: dict[str, Tree] = {}
        merged: dict[str, Tree] = {}
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise ValueError(f"the key at line {_line(key)} is not text")  # noqa: TRY004
            member = self.of(value)
            if key.value == "<<" and not key.style:
                for each in member if isinstance(member, list) else [member]:
                    if not isinstance(each, dict):
                        raise ValueError(f"<< at line {_line(key)} needs a mapping")  # noqa: TRY004
                    merged = each | merged
            elif key.value in own:
                raise ValueError(f'the key "{key.value}" is given twice, at line {_line(key)}')
            else:
                own[key.value] = member
        return merged | own


def _line(node: yaml.Node) -> int:
    return int(node.start_mark.line) + 1


PARSERS: Final[dict[str, Callable[[str], Tree]]] = {
    ".json": _json,
    ".yaml": _yaml,
    ".yml": _yaml,
    ".properties": _properties,
}
