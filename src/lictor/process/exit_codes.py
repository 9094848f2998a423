"""Exit codes that tell a supervisor whether a restart can help.

They replace the code 1 only on request, because existing units and scripts expect that.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from .errors import Failure

VARIABLE: Final = "LICTOR_EXIT_CODES"

PERMANENT: Final = 78
"""An error that no restart fixes. Source: ``EX_CONFIG`` of sysexits.h."""
STOPPED: Final = 143
"""An agent was stopped, and has not left the cluster. A shell reports SIGTERM with this code."""


def are_detailed() -> bool:
    """Whether the supervisor has asked for these codes."""
    return os.environ.get(VARIABLE) == "detailed"


def permanent(code: int = 1) -> int:
    """The exit code for an error that no restart fixes, and that usually has ``code``."""
    return PERMANENT if code == 1 and are_detailed() else code


@contextmanager
def permanent_failures() -> Iterator[None]:
    """Mark a Failure inside the block as one that no restart fixes."""
    try:
        yield
    except Failure as failure:
        failure.code = permanent(failure.code)
        raise
