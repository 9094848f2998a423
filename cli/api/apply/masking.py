"""Masks what looks like a secret in the lines of a value. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

MASK: Final = "(hidden)"

_WORDS: Final = (
    r"(?:pass(?:word|wd|phrase)|(?<![a-z])(?:pass|pwd?)|secret|token|credential|authorization"
    r"|cookie|(?:private|api|access|secret|signing|encryption|master|license)[-_. ]?key"
    r"|(?:secret|token)[-_. ]?id|secret_key_base|encrypt)s?"
)
SECRET_KEY: Final = re.compile(
    rf"(?:{_WORDS}|\.key)(?:\.\w+)?\Z"
    r"|(?:^|/)(?:secrets?|credentials|passwords)(?:\.\w+)?/",
    re.IGNORECASE,
)
ASSIGNMENT: Final = re.compile(
    rf"""(?:{_WORDS}|"jwks")\\?["']?[ \t]*[:=>](?![ \t]*(?:true|false),?\s*$)[ \t]*"""
    rf"|^\s*[\w.-]{{0,100}}(?:{_WORDS}|requirepass)[ \t]+(?=[^\s:=]\S*\s*$)",
    re.IGNORECASE,
)
HEADER: Final = re.compile(rf'"Name": "[^"]*{_WORDS}"', re.IGNORECASE)
HEADER_VALUE: Final = re.compile(r'"(?:Value|Exact|Prefix|Suffix|Contains|Regex)": ')
PEM_BEGIN: Final = re.compile(r"-----BEGIN [A-Z0-9 ]{0,40}PRIVATE KEY")
PEM_END: Final = re.compile(r"-----END [A-Z0-9 ]{0,40}PRIVATE KEY")
URL_PASSWORD: Final = re.compile(r"(://[^/:@\s]{0,256}:)[^\s]{1,1024}(?=@)")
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
    for at, line in enumerate(lines):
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
        elif (value := HEADER_VALUE.search(line)) and _names_secret(lines[max(at - 3, 0) : at + 4]):
            start = value.end()
        in_pem = bool(begin or in_pem) and not PEM_END.search(line)
        is_continued = start is not None and line.rstrip().endswith("\\")
        text = line if start is None else line[:start] + MASK
        shown.append(URL_PASSWORD.sub(rf"\1{MASK}", text))
    return shown


def _names_secret(lines: Sequence[str]) -> bool:
    return any(map(HEADER.search, lines))
