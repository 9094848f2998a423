"""Line diffs of values, for plans and the history."""

from __future__ import annotations

import unicodedata
from collections.abc import Callable, Iterable
from typing import Final

from lictor.process.terminal import echo_styled

COLORS: Final = {"+": "green", "-": "red"}
CONTEXT_LINES: Final = 3
NO_NEWLINE: Final = " (no newline at the end)"


def diff_lines(
    old: bytes | None,
    new: bytes | None,
    *,
    mask: Callable[[list[str]], list[str]] = list,
    whole: bool = False,
) -> list[str]:
    """The changed lines in context, or the ``whole`` text, each after ``-``, ``+`` or a space.

    ``mask`` replaces the lines of each side, one for one, after they were compared.
    """
    from difflib import SequenceMatcher

    before, after = _lines(old), _lines(new)
    removed, added = mask(before), mask(after)
    lines: list[str] = []
    context = len(before) + 1 if whole else CONTEXT_LINES
    for group in SequenceMatcher(None, before, after).get_grouped_opcodes(context):
        lines += ["..."] if lines else []
        for tag, start, end, new_start, new_end in group:
            one, other = removed[start:end], added[new_start:new_end]
            if tag == "equal":  # a line may be a secret on one side only
                same = zip(before[start:end], one, other, strict=True)
                lines += (f" {_visible(b if a == line else a)}" for line, a, b in same)
                continue
            alike = {_composed(line) for line in one} & {_composed(line) for line in other}
            for sign, side in (("-", one), ("+", other)):
                lines += (sign + _visible(line, exact=_composed(line) in alike) for line in side)
    return lines


def invisible_in(text: str) -> str:
    """The first character of ``text`` that cannot be seen, as ``U+FEFF``; else empty."""
    return next((f"U+{ord(char):04X}" for char in text if not char.isprintable()), "")


def _visible(line: str, *, exact: bool = False) -> str:
    """``line`` with the code of each invisible character; if ``exact``, of all beyond ASCII."""
    if not line.isascii():
        line = "".join(
            char if char.isascii() or (char.isprintable() and not exact) else f"<U+{ord(char):04X}>"
            for char in line
        )
    text = line.removesuffix(NO_NEWLINE)
    if text.strip() and text.endswith(" "):
        return f"{text}(space at the end){line[len(text) :]}"
    return line


def _composed(line: str) -> str:
    return unicodedata.normalize("NFC", line)


def echo_diff(lines: Iterable[str]) -> None:
    """Print the result of :func:`diff_lines`, indented."""
    for line in lines:
        echo_styled(f"  {line}", color=COLORS.get(line[:1]))


def _lines(content: bytes | None) -> list[str]:
    if content is None:
        return []
    try:
        *lines, last = content.decode().split("\n")
    except UnicodeDecodeError:
        from hashlib import sha256

        return [f"(binary, {len(content)} bytes, SHA-256 {sha256(content).hexdigest()[:12]})"]
    if not lines:
        return [last or "(empty)"]
    return [*lines, last + NO_NEWLINE] if last else [*lines, ""]
