"""Restarts a command with the glibc settings that the proxy's workers need."""

from __future__ import annotations

import os
import sys
from typing import Final

TUNABLES: Final = f"glibc.cpu.x86_rep_movsb_threshold={1 << 30}"
"""Makes glibc copy with vector instructions. It otherwise uses ``rep movsb`` for large copies,
which is up to twelve times slower on AMD processors when the target's page offset is a few bytes
above the source's.
"""


def restart_with_tunables() -> None:
    """Replace this process by the same command line, since glibc reads them only at its start."""
    if "GLIBC_TUNABLES" in os.environ or sys.platform != "linux" or os.uname().machine != "x86_64":
        return
    environment = {**os.environ, "GLIBC_TUNABLES": TUNABLES}
    os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)  # noqa: S606
