"""The last-resort handler: prints one line for an unhandled exception."""

from __future__ import annotations

import os
import threading
from pathlib import PurePath
from typing import Final

from lictor.runtime.os_text import os_reason

from .errors import Failure
from .terminal import echo_block, echo_error

TRACEBACK: Final = "LICTOR_TRACEBACK"
"""The environment variable that enables the traceback."""
MAX_CAUSE: Final = 500
"""Characters."""


def report(error: BaseException) -> None:
    """Print ``error`` on stderr."""
    if os.environ.get(TRACEBACK):
        import traceback

        echo_block("".join(traceback.format_exception(error)), err=True, end="")
    echo_error(describe(error))


def report_thread(failed: threading.ExceptHookArgs) -> None:
    """:func:`report`, as ``threading.excepthook``."""
    if isinstance(failed.exc_value, Exception):
        report(failed.exc_value)


def describe(error: BaseException) -> str:
    """A one-line message for ``error``. A bug is labelled as internal, with its location."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, Failure):
        return error.message
    if isinstance(error, OSError):
        location = f"{error.filename}: " if error.filename else ""
        return f"Error: {location}{os_reason(error)}"
    if isinstance(error, RecursionError):
        return "Error: the input is nested too deeply"
    if isinstance(error, MemoryError):
        return "Error: out of memory"
    if isinstance(error, UnicodeEncodeError | UnicodeDecodeError):
        return f"Error: the input is not valid {error.encoding.upper()}: {error.reason}"
    location, entry = "", error.__traceback__
    while entry is not None:
        location = f" at {PurePath(entry.tb_frame.f_code.co_filename).name}:{entry.tb_lineno}"
        entry = entry.tb_next
    cause = f"{type(error).__name__}{location}: {str(error)[:MAX_CAUSE]}"
    return f"Internal error: {cause} (set {TRACEBACK}=1 for the traceback)"
