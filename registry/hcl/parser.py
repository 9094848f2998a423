"""Parser for HCL's native syntax; returns plain Python values.

Blocks, and objects assigned with ``=``, accumulate in a list of dicts under their name; each label
nests one level deeper. For any other duplicate key, the last value wins.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from lictor.registry.limits import input_limits

from .scanner import (
    LITERALS,
    MalformedHCL,
    Scanner,
    Token,
    describe,
    heredoc_value,
    number_value,
    string_value,
)

MAX_DEPTH: Final = input_limits.RULE_DEPTH.maximum
"""Maximum nesting of objects and lists, to bound recursion."""

MAX_NUMBER_LENGTH: Final = 40
"""Maximum characters in a number; 64 bits need twenty."""


class Blocks(list[dict[str, Any]]):
    """The objects given under one key, in order. A list literal is an ordinary list."""

    __slots__ = ()


class Name(str):
    """A key that knows where it was last given, and the earlier values that it has lost."""

    position = ""
    """The key's position, such as ``line 2, column 1``; empty in JSON."""
    lost: tuple[Any, ...] = ()


def given_twice(key: str) -> str:
    """The error for a repeated ``key``, with its position if that is known."""
    position = key.position if isinstance(key, Name) else ""
    return f'{position}{": " * bool(position)}the key "{key}" is given twice'


class _EndOfText(Exception):
    """The text ended where an item could begin."""


def parse(
    text: str,
    limit: input_limits.Limit | None = None,
    *,
    repeated: Callable[[str], None] | None = None,
    skipped: Callable[[str], None] | None = None,
    located: bool = False,
) -> dict[str, Any]:
    """Parses ``text`` into strings, ints, floats, bools, lists, and :class:`Blocks` of dicts.

    ``repeated`` is called with a message for each key whose earlier value is lost, and ``skipped``
    for malformed text that is dropped, as in Consul. With ``located``, each key is a :class:`Name`.

    Raises:
        MalformedHCL: the syntax is invalid.
        TooLarge: it has more tokens than ``limit``; a simple block counts as one.
    """
    reader = _Reader(text, limit, repeated, skipped, located=located)
    try:
        items = reader.items(inside=False)
    except MalformedHCL as error:
        raise _commented_json(text, limit) or reader.scanner.error or error from None
    if reader.scanner.error:
        raise reader.scanner.error
    return items


def _commented_json(text: str, limit: input_limits.Limit | None) -> MalformedHCL | None:
    """The error for JSON that was taken for HCL because it starts with a comment."""
    scanner = Scanner(text, limit)
    first = scanner.scan()
    if first.kind not in {"LBRACE", "LBRACK"} or not text[: first.at].strip():
        return None
    line = scanner.line(first.at)
    return MalformedHCL(
        f"JSON has no comments; remove those before the {first.text} at line {line}"
    )


class _Reader:
    """A recursive descent parser with one token of look-ahead."""

    def __init__(
        self,
        text: str,
        limit: input_limits.Limit | None,
        repeated: Callable[[str], None] | None,
        skipped: Callable[[str], None] | None,
        *,
        located: bool,
    ) -> None:
        self._located = located
        self._skipped = skipped
        self._repeated = repeated
        self.scanner = Scanner(text, limit)
        self._ahead: Token | None = None
        self._last = Token("EOF", "", 0)
        self._depth = 0

    def _scan(self) -> Token:
        token, self._ahead = self._ahead or self.scanner.scan(), None
        self._last = token
        return token

    def _skip(self, kind: str) -> bool:
        """Whether the next token is a ``kind``; a comma is consumed, anything else is not."""
        token = self._scan()
        if token.kind != kind or kind != "COMMA":
            self._ahead = token
        return token.kind == kind

    def _error(self, token: Token, message: str) -> MalformedHCL:
        return MalformedHCL(f"{self.scanner.position(token.at)}: {message}")

    def items(self, *, inside: bool) -> dict[str, Any]:
        found: dict[str, Any] = {}
        names: dict[str, Name] = {}
        try:
            while not (inside and self._skip("RBRACE")):
                if not (inside or self._located):
                    self._simple_blocks(found)
                self._item(found, names)
                self._skip("COMMA")
        except _EndOfText:
            pass
        return found

    def _simple_blocks(self, into: dict[str, Any]) -> None:
        for kind, label, items in self.scanner.simple_blocks(self._ahead):
            self._ahead = None
            if not isinstance(blocks := into.get(kind), Blocks):
                if self._repeated is not None and blocks:
                    self._repeated(given_twice(kind))
                blocks = into[kind] = Blocks()
            blocks.append({label: Blocks((items,))})

    def _item(self, into: dict[str, Any], names: dict[str, Name]) -> None:
        keys = self._keys()
        if self._last.kind == "ASSIGN":
            value = self._value(self._scan())
        elif self._last.kind == "LBRACE":
            value = Blocks([self._object()])
        else:
            raise self._error(keys[0], 'expected "=" or an opening brace after this name')
        for label in keys[:0:-1]:
            value = Blocks([{self._name(label, {}): value}])
        name = self._name(keys[0], names)
        if name in into and replaces(value, into[name]):
            if isinstance(name, Name):
                name.lost += (into[name],)
            if self._repeated is not None:
                self._repeated(str(self._error(keys[0], f'the key "{name}" is given twice')))
        put(into, name, value)

    def _name(self, key: Token, names: dict[str, Name]) -> str:
        """The text of ``key``. ``names`` has the earlier keys of the same object."""
        text = string_value(key.text) if key.kind == "STRING" else key.text
        if not self._located:
            return text
        name = names.setdefault(text, Name(text))
        name.position = self.scanner.position(key.at)
        return name

    def _keys(self) -> list[Token]:
        """Read up to the ``=`` or ``{`` after the keys, which is then ``_last``."""
        keys: list[Token] = []
        while True:
            token = self._scan()
            match token.kind:
                case "IDENT" | "STRING":
                    keys.append(token)
                case "EOF":
                    if not keys:
                        raise _EndOfText
                    return keys
                case "RBRACE" if keys:
                    # Signals to the caller that the brace did not end an object.
                    self._last = Token("EOF", token.text, token.at)
                    return keys
                case kind:
                    if complaint := _key_error(kind, len(keys)):
                        raise self._error(token, complaint)
                    return keys

    def _value(self, token: Token) -> Any:
        if token.kind in LITERALS:
            return self._literal(token)
        match token.kind:
            case "LBRACE":
                return Blocks([self._object()])
            case "LBRACK":
                return self._list()
            case "EOF":
                if self._skipped is not None:
                    self._skipped(str(self._error(token, 'the last "=" has no value')))
                raise _EndOfText
            case kind:
                raise self._error(
                    token, f"expected a value, but found {describe(kind)}; text needs double quotes"
                )

    def _literal(self, token: Token) -> Any:
        match token.kind:
            case "BOOL":
                return token.text == "true"
            case "STRING":
                return string_value(token.text)
            case "HEREDOC":
                return heredoc_value(token.text) if self.scanner.error is None else ""
            case _ if len(token.text) > MAX_NUMBER_LENGTH:
                raise self._error(token, "number is too long")
            case _:
                return number_value(token)

    def _enter(self) -> None:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise self._error(self._last, f"nested deeper than {MAX_DEPTH} levels")

    def _object(self) -> dict[str, Any]:
        """The object whose opening brace was just read."""
        self._enter()
        found: dict[str, Any] = {}
        cause = None
        try:
            found = self.items(inside=True)
        except MalformedHCL as error:
            # As in Consul, an error on a closing brace is ignored if a second brace follows.
            if self._last.kind != "RBRACE":
                raise
            cause = error
        token = self._scan()
        if token.kind != "RBRACE":
            raise cause or self._error(
                token, f"expected a closing brace, but found {describe(token.kind)}"
            )
        if cause is not None and self._skipped is not None:
            self._skipped(str(cause))
        self._depth -= 1
        return found

    def _list(self) -> list[Any]:
        """The list whose opening bracket was just read."""
        self._enter()
        found: list[Any] = []
        need_comma = False
        while True:
            token = self._scan()
            if need_comma and token.kind not in {"COMMA", "RBRACK"}:
                raise self._error(
                    token, f'expected "," or "]" after an item, but found {describe(token.kind)}'
                )
            match token.kind:
                case "COMMA":
                    need_comma = False
                    continue
                case "RBRACK":
                    self._depth -= 1
                    return found
                case "LBRACE":
                    found.append(self._object())
                case "LBRACK":
                    found.append(self._list())
                case kind if kind in LITERALS:
                    found.append(self._literal(token))
                case kind:
                    raise self._error(
                        token,
                        f'expected an item or "]", but found {describe(kind)}; text needs double '
                        "quotes",
                    )
            need_comma = True


def _key_error(kind: str, keys: int) -> str | None:
    """The error for a ``kind`` token after this many ``keys``; ``None`` if a value follows."""
    match kind:
        case "ASSIGN" if keys == 1:
            return None
        case "ASSIGN":
            return (
                'only one name may precede "="; a block with labels takes none'
                if keys
                else '"=" has no name before it'
            )
        case "LBRACE":
            return None if keys else "a block has no name before it"
        case _:
            return f'expected a name, "=" or a block, but found {describe(kind)}'


def replaces(value: Any, earlier: Any) -> bool:
    """Whether :func:`put` of ``value`` would lose the ``earlier`` one."""
    return value != earlier and not (isinstance(value, Blocks) and isinstance(earlier, Blocks))


def put(into: dict[str, Any], key: str, value: Any) -> None:
    """Adds an item; blocks are appended to existing ones."""
    earlier = into.get(key)
    if isinstance(earlier, Blocks) and isinstance(value, Blocks):
        earlier.extend(value)
    else:
        into[key] = value
