"""The exceptions of commands.

:func:`lictor.cli.main.run` prints a :class:`Failure` on stderr and exits with its code.
``crashes.py`` handles all other exceptions.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import override

from lictor.client.errors import AgentError, BadConnectionSettings


class Failure(Exception):
    """A command failed. The user sees ``message`` as one line, then the ``details`` lines."""

    def __init__(self, message: str, *details: str, code: int = 1) -> None:
        super().__init__(message)
        self.message = message
        self.details = details
        self.code = code

    @override
    def __str__(self) -> str:
        return "\n".join([self.message, *self.details])


class Silent(Failure):
    """A non-zero exit without a message, such as ``members`` with no match."""

    def __init__(self, *, code: int = 1) -> None:
        super().__init__("", code=code)


class UsageError(Failure):
    """A usage error; the command's help is printed after the message."""


class BadFlag(Failure):
    """A command line cannot be parsed."""


class UnknownFlag(BadFlag):
    """The command has no flag ``word``; its flags are listed after the message."""

    def __init__(self, word: str) -> None:
        super().__init__(f"Error: this command has no flag -{word}")
        self.word = word


@contextmanager
def error_prefix(prefix: str, *, code: int = 1) -> Iterator[None]:
    """Turn an :class:`AgentError` inside the block into ``<prefix>: <error>``."""
    try:
        yield
    except AgentError as error:
        raise Failure(f"{prefix}: {error}", code=code) from error
    except BadConnectionSettings as error:
        raise Failure(f"Error in the connection settings: {error}") from error
