"""The error for a command that needs Linux."""

from __future__ import annotations

import select

from lictor.process.errors import Failure


def require_linux(what: str, instead: str = "") -> None:
    """Raise :class:`Failure` unless this system has Linux's calls; ``instead`` is a way out."""
    if not hasattr(select, "epoll"):
        raise Failure(f"{what} needs Linux{'; ' if instead else ''}{instead}.")
