"""Expands JSON, YAML and properties files into keys. Every value stays the text that was typed."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeAlias, override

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
UNTAGGED: Final = "?"
YAML_11_BREAKS: Final = "\x85\u2028\u2029"
"""PyYAML folds these as line breaks. Since YAML 1.2 they are ordinary characters."""
STAND_INS: Final = "\ufdd0\ufdd1\ufdd2"
"""What PyYAML gets in their place: code points that Unicode reserves for a program's own use."""
_STAND_IN: Final = re.compile(rf"[{STAND_INS}]|\\u(0000)?fdd[0-2]", re.IGNORECASE)
_RESTORED: Final = str.maketrans(STAND_INS, YAML_11_BREAKS)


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


class _Loader(yaml.BaseLoader):
    """Tells a node without a tag from one with ``!!str``."""

    @override
    def resolve(self, kind: object, value: object, implicit: object) -> str:
        return UNTAGGED


def _compose_with_libyaml(text: str) -> list[yaml.Node]:
    class Loader(yaml.composer.Composer, yaml.CBaseLoader):
        """Composes in Python, because deep nesting overflows the stack of the C composer."""

        resolve = _Loader.resolve

        def __init__(self, stream: str) -> None:
            yaml.CBaseLoader.__init__(self, stream)
            yaml.composer.Composer.__init__(self)

    documents = list(yaml.compose_all(text, Loader=Loader))
    _refuse_ambiguous(text, Loader)
    return documents


def _compose(text: str) -> list[yaml.Node]:
    """The documents of ``text``. Each of PyYAML's two parsers refuses some valid YAML.

    Only the Python parser reads escaped surrogate pairs, and only LibYAML reads a ``?`` in a flow
    collection, or a tab between tokens.
    """
    try:
        documents = list(yaml.compose_all(text, Loader=_Loader))
    except yaml.MarkedYAMLError as error:
        if not yaml.__with_libyaml__:
            raise
        try:
            return _compose_with_libyaml(text)
        except yaml.MarkedYAMLError as other:
            raise max(error, other, key=_position) from None
    _refuse_ambiguous(text, _Loader)
    return documents


def _position(error: yaml.MarkedYAMLError) -> int:
    return error.problem_mark.index if error.problem_mark else 0


def _refuse_ambiguous(text: str, loader: type) -> None:
    """Refuse what PyYAML, which follows YAML 1.1, would split otherwise than YAML 1.2 does."""
    for token in yaml.scan(text, Loader=loader):
        assert token.start_mark  # the scanner marks both ends of every token
        assert token.end_mark
        start, end = token.start_mark.index, token.end_mark.index
        is_joined = text[end : end + 1] not in " \t\r\n,]}"
        is_indicator = isinstance(token, yaml.KeyToken | yaml.AnchorToken) and start < end
        if is_indicator and is_joined:
            raise ValueError(
                f"the {text[start]} at line {token.start_mark.line + 1} differs between versions of"
                " YAML: put the value in quotes, or a space before it"
            )


def _yaml(text: str) -> Tree:
    if _STAND_IN.search(text):
        raise ValueError("it has one of the noncharacters U+FDD0 to U+FDD2")
    source = text.translate(str.maketrans(YAML_11_BREAKS, STAND_INS))
    try:
        documents = _compose(source)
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
        if node.tag != UNTAGGED and node.tag not in YAML_TAGS:
            raise ValueError(f"the tag {node.tag} at line {_line(node)} is not supported")
        if isinstance(node, yaml.ScalarNode):
            return _scalar(node)
        if isinstance(node, yaml.SequenceNode):
            return [self.of(each) for each in node.value]
        return self._mapping(node)

    def _mapping(self, node: yaml.Node) -> Tree:
        own: dict[str, Tree] = {}
        merged: dict[str, Tree] = {}
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise ValueError(f"the key at line {_line(key)} is not text")  # noqa: TRY004
            name, member = _scalar(key), self.of(value)
            if name == "<<" and isinstance(name, Bare):
                for each in member if isinstance(member, list) else [member]:
                    if not isinstance(each, dict):
                        raise ValueError(f"<< at line {_line(key)} needs a mapping")  # noqa: TRY004
                    merged = each | merged
            elif name in own:
                raise ValueError(f'the key "{name}" is given twice, at line {_line(key)}')
            else:
                own[name] = member
        return merged | own


def _scalar(node: yaml.ScalarNode) -> str:
    """The text of ``node``. As in JSON, two escapes may be the halves of one character."""
    units = node.value.translate(_RESTORED).encode("utf-16", "surrogatepass")
    text: str = units.decode("utf-16", "surrogatepass")
    is_string = node.style if node.tag == UNTAGGED else node.tag.endswith(":str")
    return text if is_string else Bare(text)


def _line(node: yaml.Node) -> int:
    return int(node.start_mark.line) + 1


PARSERS: Final[dict[str, Callable[[str], Tree]]] = {
    ".json": _json,
    ".yaml": _yaml,
    ".yml": _yaml,
    ".properties": _properties,
}
