"""The ``-format`` flag, and input from arguments, files or stdin."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO, Final

from lictor.process.errors import Failure
from lictor.runtime.os_text import open_error, os_reason
from lictor.runtime.text import NotText, decode_text

from .flags import TEXT, flag

MAX_INPUT_BYTES: Final = 256 << 20
PRETTY: Final = "pretty"
JSON: Final = "json"


def format_flag[F: Callable[..., Any]](function: F) -> F:
    """Add ``-format`` to a command, which checks the value with :func:`wants_json`."""
    return flag("-format", TEXT, "The output format: pretty or json.", default=PRETTY)(function)


def wants_json(chosen: str) -> bool:
    """Whether the format ``chosen`` is JSON. Raises Failure for an unknown format."""
    if chosen not in {PRETTY, JSON}:
        raise Failure(f"Error: -format takes {PRETTY} or {JSON}")
    return chosen == JSON


def read_data(argument: str, *, failing: str = "Error reading the input") -> bytes:
    """The data that an argument names: a file for ``@path``, stdin for ``-``, else the text.

    Raises:
        Failure: the input cannot be read; ``failing`` prefixes a file's error.
    """
    if argument == "-":
        try:
            return _read_whole(sys.stdin.buffer)
        except OSError as error:
            raise Failure(f"Error reading stdin: {os_reason(error)}") from error
    if argument.startswith("@"):
        return read_file(argument[1:], failing=failing)
    return argument.encode(errors="surrogateescape")


def read_file(path: str, *, failing: str) -> bytes:
    """The content of ``path``. Raises Failure, prefixed with ``failing``."""
    try:
        # Go opens "" and fails; Path("") would be the current directory
        with Path(path or "/nonexistent/").open("rb") as file:
            return _read_whole(file)
    except OSError as error:
        raise Failure(f"{failing}: {open_error(error, path)}") from error


def read_text(argument: str, *, failing: str = "Error reading the input") -> str:
    """:func:`read_data` as text, in whichever Unicode encoding it was saved. Raises Failure."""
    source = {"@": argument[1:], "-": "stdin"}.get(argument[:1], "the argument")
    try:
        return decode_text(read_data(argument, failing=failing))
    except NotText as error:
        raise Failure(f"{failing}: {source}: {error}") from error


def read_text_file(path: str, *, failing: str) -> str:
    """The text of the file ``path``, or of stdin for ``-``. Raises Failure."""
    return read_text(path if path == "-" else f"@{path}", failing=failing)


def _read_whole(file: BinaryIO) -> bytes:
    content = file.read(MAX_INPUT_BYTES + 1)
    if len(content) > MAX_INPUT_BYTES:
        raise OSError(f"it is longer than {MAX_INPUT_BYTES} bytes")
    return content
