"""The ways in which a disk or an operator damages a file."""

from __future__ import annotations

from pathlib import Path
from random import Random

KINDS = ("flipped bit", "cut", "emptied", "missing", "older copy")


def contents(directory: Path) -> dict[str, bytes]:
    """Every file below ``directory``, by its relative path."""
    found = {}
    for path in sorted(directory.rglob("*")):
        try:
            found[path.relative_to(directory).as_posix()] = path.read_bytes()
        except FileNotFoundError, IsADirectoryError:
            continue  # a running server replaces its files
    return found


def damaged(content: bytes, kind: str, rng: Random, *, older: bytes | None) -> bytes | None:
    """``content`` after damage of ``kind``; ``None`` is a missing file.

    Zeros at the end are left alone: most of a write-ahead log is padding.
    """
    used = len(content.rstrip(b"\0"))
    if kind == "flipped bit" and used:
        at = rng.randrange(used)
        return content[:at] + bytes([content[at] ^ 1 << rng.randrange(8)]) + content[at + 1 :]
    if kind == "cut" and used:
        return content[: rng.randrange(used)]
    if kind == "older copy":
        return older
    return None if kind == "missing" else b""


def replace(path: Path, content: bytes | None) -> None:
    """Write ``content`` to ``path``; ``None`` removes it."""
    if content is None:
        path.unlink(missing_ok=True)
    else:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
