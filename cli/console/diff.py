"""Line diffs of values, for plans and the history."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from .terminal import echo_styled

COLORS: Final = {"+": "green", "-": "red"}


def diff_lines(old: bytes | None, new: bytes | None) -> list[str]:
    """The changed lines with some context, each after ``-``, ``+`` or a space."""
    from difflib import unified_diff

    lines = list(unified_diff(_lines(old), _lines(new), lineterm=""))[3:]
    return ["..." if line.startswith("@@") else line for line in lines]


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
    return [*lines, f"{last} (no newline at the end)"] if last else [*lines, ""]
