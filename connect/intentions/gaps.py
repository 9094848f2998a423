"""The gaps of a Docker mesh: where a labelled container is open, so that intentions have no effect.

A sync writes each gap as a line in the notes of its check. The doctor, the commands that write
intentions, and the UI's first page read those lines, also from a sync of another release.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple, Self

ALL: Final = "new containers"
"""The service of a gap that concerns every container which starts."""
SYNC: Final = "the Docker sync"
"""The subject of such a gap."""

_LINE: Final = re.compile(r"(.+?): intentions are not enforced for (.+?): (.*)")


class Gap(NamedTuple):
    """Callers reach ``service`` around the mesh. ``subject`` is a container or :data:`SYNC`."""

    subject: str
    service: str
    cause: str

    @property
    def reason(self) -> str:
        """The gap's line, without the subject and the colon that begin it."""
        return f"intentions are not enforced for {self.service}: {self.cause}"

    @classmethod
    def parse(cls, line: str) -> Self | None:
        """``None`` for a line about a problem that leaves the ports closed."""
        return cls(*match.groups()) if (match := _LINE.fullmatch(line)) else None
