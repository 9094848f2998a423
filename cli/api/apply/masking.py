"""Masks what looks like a secret in the lines of a value. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from lictor.process.json_output import to_json
from lictor.registry.config_entries.validation import kind_of, read_entry
from lictor.registry.model.apply import KV

from .changes import Change

MASK: Final = "(hidden)"

_WORDS: Final = (
    r"(?:pass(?:word|wd|phrase)|(?<![a-z])(?:pass|pwd?)|secret|token|credential|authorization"
    r"|cookie|(?:private|api|access|secret|signing|encryption|master|license)[-_. ]?key"
    r"|(?:secret|token)[-_. ]?id|secret_key_base|encrypt)s?"
)
SECRET_KEY: Final = re.compile(
    rf"(?:{_WORDS}|\.key)(?:\.\w+)?\Z"
    rf"|{_WORDS}(?:\.\w+)?/",
    re.IGNORECASE,
)
ASSIGNMENT: Final = re.compile(
    rf"""{_WORDS}\\?["']?[ \t]*[:=>](?![ \t]*(?:true|false),?\s*$)[ \t]*"""
    rf"|^\s*[\w.-]{{0,100}}(?:{_WORDS}|requirepass)[ \t]+(?=[^\s:=]\S*\s*$)",
    re.IGNORECASE,
)
PEM_BEGIN: Final = re.compile(r"-----BEGIN [A-Z0-9 ]{0,40}PRIVATE KEY")
PEM_END: Final = re.compile(r"-----END [A-Z0-9 ]{0,40}PRIVATE KEY")
INLINE: Final = re.compile(
    r"(://[^/:@\s]{0,256}:)\S{1,1024}(?=@)|(://)[^/:@\s]{1,1024}(?=@)|(\b[Bb]earer )\S+"
    r"|(\w:)(?!//)\S{1,1024}(?=@(?:tcp[46]?\(|unix\(|\(|/))"
)
"""The password or the token in a URL, a bearer token, and the password in a Go DSN."""
JSON_VALUE: Final = re.compile(r'"(?:[^"\\]|\\.)*+"')
OPENS_BLOCK: Final = re.compile(r"(?:[|>][-+0-9]*|[\[{]|<<-?\w+|\"\"\"|''')?\s*")


def masked(name: str, lines: Sequence[str]) -> list[str]:
    """``lines`` of the key ``name``, one for one, with secrets replaced by :data:`MASK`."""
    if SECRET_KEY.search(name) or any("\0" in line for line in lines):  # UTF-16 hides the words
        return [MASK] * len(lines)
    shown = []
    in_pem = is_continued = False
    block: int | None = None
    """The indentation of a secret's name, while its value goes on below."""
    closing = ""
    for line in lines:
        indent = len(line) - len(line.lstrip())
        if block is not None and line.strip() and indent <= block and line[indent] != "-":
            block = None
        begin, assignment = PEM_BEGIN.search(line), ASSIGNMENT.search(line)
        start: int | None = None
        if in_pem or is_continued or closing or block is not None:
            start, closing = indent, "" if closing in line else closing
        elif assignment:
            start = min(assignment.end(), begin.start() if begin else len(line))
            if OPENS_BLOCK.fullmatch(rest := line[assignment.end() :]):
                block = indent
                closing = rest.strip().lstrip("<-") if rest.startswith(("<<", '"', "'")) else ""
        elif begin:
            start = begin.start()
        in_pem = bool(begin or in_pem) and not PEM_END.search(line)
        is_continued = start is not None and line.rstrip().endswith("\\")
        text = line if start is None else line[:start] + MASK
        shown.append(INLINE.sub(rf"\1\2\3\4{MASK}", text))
    return shown


def mask_for(change: Change) -> Callable[[list[str]], list[str]]:
    """The mask of both sides of ``change``. In an entry it also hides what the history does."""
    if change.item.kind == KV:
        return partial(masked, change.item.name)
    from lictor.registry.queries.entry_secrets import secrets_in  # it loads every query

    secrets: set[str] = set()
    for item in (change.old, change.new):
        if item is not None and item.document is not None:
            secrets |= set(map(to_json, secrets_in(read_entry(*kind_of(item.document)))))

    def hide(line: str) -> str:
        return JSON_VALUE.sub(lambda found: MASK if found[0] in secrets else found[0], line)

    return lambda lines: masked("", list(map(hide, lines)))
