r"""The command lines that Lictor suggests. Pasting one never runs a part of a name or value.

A line has no backtick and no unprintable character, so it passes unchanged through a message, a
terminal and a web page. Such characters are written as ``$'\x60'``, which bash and zsh decode; an
older ``sh`` reads other text there, but still one word. The web UI has its own ``core/shell.js``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import PurePath
from typing import Final

_PLAIN: Final = re.compile(r"[\w@%+:,./-][\w@%+=:,./-]*", re.ASCII)


def command_line(template: str, *values: object) -> str:
    """``template`` with each ``{}`` replaced by one of ``values``, quoted for a shell.

    If an argument begins with a dash, the flags move to the front, and ``--`` ends them. So write
    a flag's value as ``-flag={}``, unless it is a path, which gets ``./`` instead.

    Raises:
        ValueError: the numbers of placeholders and values differ.
    """
    if template.count("{}") != len(values):
        raise ValueError(f"{template!r} does not take {len(values)} values")
    texts = [_text(value) for value in values]
    words, front, arguments = list[str](), list[str](), list[str]()
    has_dash = False
    for part in template.split(" "):
        count = part.count("{}")
        own, texts = texts[:count], texts[count:]
        words.append(part.format(*map(quote, own)))
        is_value = part.startswith("{}")
        has_dash |= is_value and own[0].startswith("-")
        is_argument = is_value or (bool(arguments) and not part.startswith("-"))
        (arguments if is_argument else front).append(words[-1])
    return " ".join([*front, "--", *arguments] if has_dash else words)


def join(words: Iterable[str]) -> str:
    """Quote each of ``words`` for a shell, and join them in their order into a command line."""
    return " ".join(map(quote, words))


def quote(word: str) -> str:
    """Quote ``word``, if necessary, so that a shell reads it as one literal argument."""
    if _PLAIN.fullmatch(word):
        return word
    # No argument can hold a NUL, and a shell would cut the word there, to another's name.
    word = word.replace("\0", r"\x00")
    if word.isprintable() and "`" not in word:
        return "'" + word.replace("'", r"'\''") + "'"
    return "$'" + "".join(map(_escaped, word)) + "'"


def _escaped(character: str) -> str:
    if character.isprintable() and character not in "'\\!`":
        return character
    is_raw_byte = "\udc80" <= character <= "\udcff"  # of a file name that is not UTF-8
    data = character.encode(errors="surrogateescape" if is_raw_byte else "surrogatepass")
    return "".join(f"\\x{byte:02x}" for byte in data)


def _text(value: object) -> str:
    text = str(value)
    return f"./{text}" if isinstance(value, PurePath) and text.startswith("-") else text
