"""Gaps in a Docker mesh: containers that ask for the mesh, but whose ports intentions do not guard.

A sync writes each gap as a line in the notes of its health check. The doctor, the commands that
write intentions, and the UI's first page read those lines, also from a sync of another release.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple, Self

ALL: Final = "new containers"
"""The value of ``Gap.service`` for a gap that concerns every newly started container."""
SYNC: Final = "the Docker sync"
"""The value of ``Gap.subject`` for a gap that concerns every newly started container."""

_LINE: Final = re.compile(r"(.+?): intentions are not enforced for (.+?): (.*)")


class Gap(NamedTuple):
    """A report that callers can reach ``service`` without a check of intentions, and the cause.

    ``subject`` is the affected container, or :data:`SYNC`.
    """

    subject: str
    service: str
    cause: str

    @property
    def reason(self) -> str:
        """The sentence that reports this gap, without the leading ``subject:``."""
        return f"intentions are not enforced for {self.service}: {self.cause}"

    @classmethod
    def parse(cls, line: str) -> Self | None:
        """Read a gap from a line of a sync's notes; ``None`` for a line about another problem."""
        return cls(*match.groups()) if (match := _LINE.fullmatch(line)) else None
