"""``-detach``: the command ends with the result of the takeover, and the proxy runs on."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress


def detach() -> Callable[[], None]:
    """Continue in a background process; return the function that reports its success.

    The original process exits then, or with 1 if the background process ends first.
    """
    result, report = os.pipe()
    if child := os.fork():
        os.close(report)
        os.waitpid(child, 0)
        os._exit(0 if os.read(result, 1) else 1)
    os.close(result)
    os.setsid()
    if os.fork():  # a service manager must be our parent before it makes us its main process
        os._exit(0)

    def succeeded() -> None:
        with suppress(BrokenPipeError):  # nobody waits any more
            os.write(report, b"+")
        os.close(report)

    return succeeded
