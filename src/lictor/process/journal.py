"""Priorities for lines that go to systemd's journal. Source: systemd.exec(5), sd-daemon(3)."""

from __future__ import annotations

import os
from typing import Final, TextIO

ERROR: Final = 3
WARNING: Final = 4
INFO: Final = 6
DEBUG: Final = 7


def with_priority(text: str, priority: int, stream: TextIO) -> str:
    """``text``, with ``priority`` before each line if ``stream`` is the journal."""
    if not _is_journal(stream):
        return text
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def _is_journal(stream: TextIO) -> bool:
    """The variable alone does not tell: a child with redirected output inherits it."""
    if not (journal := os.environ.get("JOURNAL_STREAM")):
        return False
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:  # it is closed, or no file
        return False
    return journal == f"{status.st_dev}:{status.st_ino}"
