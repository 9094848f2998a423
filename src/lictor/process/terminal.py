"""Terminal output with escaping; everything that a command prints goes through here.

Control characters in text from users and servers are escaped, so they can neither drive the
terminal nor forge a row. :func:`echo` is the default and prints one line per argument; multi-line
text is built from escaped parts and passed to :func:`echo_block`. Data that scripts read is escaped
only when stdout is a terminal.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from lictor.runtime.escaping import escape, escape_block, escape_error

from .journal import ERROR, with_priority


def echo(*lines: str, err: bool = False) -> None:
    """Print each of ``lines`` as exactly one line.

    Raises:
        Failure: writing to stdout failed. The other print functions raise it too.
    """
    _write("".join(f"{escape(line)}\n" for line in lines), err=err)


def echo_block(text: str, *, err: bool = False, end: str = "\n") -> None:
    """Print ``text`` whose newlines and tabs are layout."""
    _write(escape_block(text) + end, err=err)


def echo_error(message: str) -> None:
    """Print ``message`` on stderr: one line, and one more for each error that it lists."""
    _write(with_priority(escape_error(message), ERROR, sys.stderr) + "\n", err=True)


def echo_data(data: bytes | str) -> None:
    """Print a value or JSON: byte for byte, unless stdout is a terminal."""
    if is_terminal():
        echo_block(data if isinstance(data, str) else as_text(data))
    elif isinstance(data, str):
        # a lone surrogate has no UTF-8, and its escape is valid JSON
        _write(data.encode(errors="backslashreplace") + b"\n")
    else:
        _write(data + b"\n")


def echo_styled(line: str, *, bold: bool = False, color: str | None = None) -> None:
    """Print one line, with emphasis where stdout is a terminal."""
    import click  # a proxy uses this module, but not click

    text = escape(line)
    _write((click.style(text, bold=bold or None, fg=color) if is_terminal() else text) + "\n")


def as_text(data: bytes) -> str:
    r"""Decode ``data`` as UTF-8, showing an invalid byte as ``\xff``."""
    return data.decode(errors="backslashreplace")


def is_terminal() -> bool:
    """Whether stdout is a terminal."""
    return sys.stdout.isatty()


def _write(content: str | bytes, *, err: bool = False) -> None:
    stream = sys.stderr if err else sys.stdout
    try:
        if isinstance(content, str):
            stream.write(content)
        elif hasattr(stream, "buffer"):
            stream.flush()
            stream.buffer.write(content)
        else:
            stream.write(as_text(content))
        stream.flush()
    except OSError as error:
        if not err:  # a stderr failure cannot be reported; the exit code remains
            from lictor.runtime.os_text import os_reason

            from .errors import Failure, Silent

            if isinstance(error, BrokenPipeError):  # a reader such as `head` has had enough
                raise Silent from error

            raise Failure(f"Error writing to stdout: {os_reason(error)}") from error


def prepare_streams() -> None:
    """Make the standard streams safe to use even if they are closed or not UTF-8.

    A closed stream gets a descriptor on which I/O fails, so that no file reuses its number.
    """
    for name, mode, access in (
        ("stdin", "r", os.O_WRONLY),
        ("stdout", "w", os.O_RDONLY),
        ("stderr", "w", os.O_WRONLY),
    ):
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(os.open(os.devnull, access), mode, encoding="utf-8"))
        if mode == "w":
            getattr(sys, name).reconfigure(errors="backslashreplace")


def finish_streams() -> None:
    """Discard unwritable buffered output, which Python would report as an error at exit."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            with suppress(OSError):
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
