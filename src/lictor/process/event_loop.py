"""Runs the main coroutine of a process that handles signals on asyncio's own event loop."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Coroutine
from typing import Any, override


class _Loop(asyncio.SelectorEventLoop):
    @override
    def close(self) -> None:
        """Asyncio would close this descriptor first, so that a late signal printed a traceback."""
        signal.set_wakeup_fd(-1)
        super().close()


def run_main[T](main: Coroutine[Any, Any, T]) -> T:
    """As :func:`asyncio.run`, in the main thread."""
    with asyncio.Runner(loop_factory=_Loop) as runner:
        return runner.run(main)
