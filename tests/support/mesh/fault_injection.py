"""Exceptions where nobody expects them: at any call that is made for a connection."""

from __future__ import annotations

import sys
from types import FrameType
from typing import Self

PROXY = "/connect/proxy/"
OF_A_CONNECTION = (
    "/worker/inbound.py", "/worker/outbound.py", "/tcp/dialer.py", "/tcp/relay.py",
    "/http/session.py", "/http/exchange.py", "/http/channel.py",
)  # fmt: skip
OF_SEVERAL = "/tcp/batch_relay.py"
"""The worker's own; but what it calls elsewhere, it calls for one connection."""


class InjectedFault(Exception):
    """The exception that is injected."""


class FaultInjector:
    """Within the block, the call of number ``nth`` that is made for a connection fails."""

    def __init__(self, nth: int) -> None:
        self.nth = nth
        self.calls = 0
        self.where = ""
        """The function that failed; empty where there were not so many."""

    def __enter__(self) -> Self:
        self._before = sys.gettrace()
        sys.settrace(self._look)
        return self

    def __exit__(self, *_: object) -> None:
        sys.settrace(self._before)

    def _look(self, frame: FrameType, event: str, _: object) -> None:
        if event != "call" or PROXY not in frame.f_code.co_filename or not _is_for_one(frame):
            return
        self.calls += 1
        if self.calls == self.nth:
            self.where = f"{frame.f_code.co_filename.split(PROXY)[1]}:{frame.f_code.co_qualname}"
            raise InjectedFault(self.where)


def _is_for_one(frame: FrameType) -> bool:
    """Whether a connection's own code is running, and nothing that a test does by itself."""
    up: FrameType | None = frame
    while up is not None and "/support/mesh/" not in up.f_code.co_filename:
        if up.f_code.co_filename.endswith(OF_A_CONNECTION) and up.f_code.co_name != "__init__":
            return True
        if up.f_code.co_filename.endswith(OF_SEVERAL) and up.f_globals is not frame.f_globals:
            return True
        up = up.f_back
    return False
