"""Changes some documents of a YAML stream, and leaves the text of the others alone. Pure.

Kubernetes and PyYAML differ on what ``y``, ``1e3`` or ``22:22`` mean. So no scalar but null is
interpreted here, and each keeps whether it was quoted.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import yaml

_SEPARATOR: Final = re.compile(r"^(?=---(?:\s|$))", re.MULTILINE)
_WORD: Final = re.compile(r"(?!(?i:y|n|yes|no|on|off|true|false|null)$)[A-Za-z/][\w./-]*", re.ASCII)
_STRING: Final = "tag:yaml.org,2002:str"


class Plain(str):
    """A YAML scalar that was written without quotes, and so may mean a number or a boolean."""

    __slots__ = ()


class _Loader(yaml.SafeLoader):
    yaml_implicit_resolvers = {  # noqa: RUF012 - as the library has it
        first: [(tag, pattern) for tag, pattern in resolvers if tag.endswith((":null", ":merge"))]
        for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
    }

    def text(self, node: yaml.ScalarNode) -> str:
        is_plain = not node.style and node.end_mark.index - node.start_mark.index == len(node.value)
        return Plain(node.value) if is_plain else str(node.value)


class _Dumper(yaml.SafeDumper):
    yaml_implicit_resolvers = _Loader.yaml_implicit_resolvers

    def scalar(self, value: object) -> yaml.ScalarNode:
        text, style = str(value), None
        if type(value) is bool:
            text = text.lower()
        elif type(value) is str and not _WORD.fullmatch(text):
            style = "|" if "\n" in text else "'"
        return self.represent_scalar(_STRING, text, style=style)


_Loader.add_constructor(_STRING, _Loader.text)
for _kind in (str, Plain, int, bool):
    _Dumper.add_representer(_kind, _Dumper.scalar)


def rewrite(text: str, change: Callable[[Any], list[Any]]) -> str:
    """Pass each document of the YAML stream ``text`` to ``change``, and return the new stream.

    ``change`` returns the replacing documents, or an empty list to keep the document's text.

    Raises:
        ValueError: ``text`` is not YAML.
    """
    parts, line = [], 0
    for part in _SEPARATOR.split(text):
        try:
            document = _copy(yaml.load("\n" * line + part, _Loader))  # noqa: S506 - a SafeLoader
        except (yaml.YAMLError, RecursionError) as error:
            raise ValueError(" ".join(str(error).split())) from error
        line += part.count("\n")
        if changed := change(document):
            _refuse_repeats(yaml.compose(part, _Loader))
            options: dict[str, Any] = {"sort_keys": False, "allow_unicode": True, "width": 1 << 30}
            parts.append(yaml.dump_all(changed, Dumper=_Dumper, explicit_start=True, **options))
        else:
            parts.append(part)
    return "".join(parts)


def _copy(value: Any) -> Any:
    """Copy parsed YAML deeply, so that an edit of one use of an anchor changes no other use."""
    if isinstance(value, dict):
        return {key: _copy(child) for key, child in value.items()}
    return list(map(_copy, value)) if isinstance(value, list) else value


def _refuse_repeats(node: yaml.Node | None) -> None:
    children = node.value if isinstance(node, yaml.SequenceNode) else []
    if isinstance(node, yaml.MappingNode):
        keys = [key.value for key, _ in node.value]
        children = [child for _, child in node.value]
        if repeated := [key for key in keys if keys.count(key) > 1]:
            raise ValueError(f"the key {repeated[0]!r} is set twice")
    for each in children:
        _refuse_repeats(each)
