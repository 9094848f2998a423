"""Handler results: a query to run, a command to propose, or the reply itself.

None is modified after it is made. The common ones are structs, which are quick to construct.

The type argument, as in ``Reply[list[Node]]``, is the body of a successful response. mypy checks it
against :meth:`Reply.of`, and the OpenAPI document publishes it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Annotated, Generic, Protocol, TypeAlias, TypedDict, TypeVar

import msgspec

from lictor.error_codes import ErrorCode, code_of_status
from lictor.registry.compat.encoding import encode_json
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer

JSON = "application/json"
TEXT = "text/plain; charset=utf-8"

Text: TypeAlias = Annotated[bytes, "text/plain"]
"""A response body that is not JSON is ``bytes`` with its media type."""
Empty: TypeAlias = Annotated[bytes, ""]

Body = TypeVar("Body", covariant=True, default=object)
"""Declared here, because inference would make it invariant in a mutable struct."""


class IDResponse(TypedDict):
    """The response to a write that returns the ID of its record."""

    ID: str
    """The ID of what was written, by which later requests name it."""


class Reply(msgspec.Struct, Generic[Body]):
    """A complete reply, before HTTP encoding."""

    status: int = 200
    body: bytes = b""
    content_type: str = ""
    """If empty, it is sniffed as Go does: plain text when there is a body."""
    headers: Mapping[str, str] = msgspec.field(default_factory=dict)
    code: ErrorCode | None = None
    """Sent with a status of 400 or more. By default it is the general code of the status."""

    @staticmethod
    def of[T](
        value: T,
        *,
        status: int = 200,
        headers: Mapping[str, str] | None = None,
        code: ErrorCode | None = None,
    ) -> Reply[T]:
        """``value`` as JSON."""
        return Reply(status, encode_json(value), JSON, headers or {}, code)

    def error_code(self) -> ErrorCode | None:
        """The code to send; ``None`` if this is no error."""
        return None if self.status < 400 else self.code or code_of_status(self.status)


class Ask(msgspec.Struct, Generic[Body]):
    """Run the query ``question`` and reply with ``present``; by default, 200 with the value."""

    question: Question
    present: Callable[[Answer], Reply[Body]] | None = None
    """The index headers are added to its reply."""
    cacheable: bool = True
    """Whether the reply depends only on the query result, and so can be cached with it."""
    once: bool = False
    """Whether ``present`` may be random: its reply is never cached, and the query never blocks."""


class Propose(msgspec.Struct, Generic[Body]):
    """Propose ``command`` and reply with ``present`` of its result; by default, as JSON."""

    command: AnyCommand
    present: Callable[[object], Reply[Body]] | None = None


@dataclass(frozen=True, slots=True)
class Render(Generic[Body]):
    """Reply with the result of ``reply``, which is run again in a worker thread if it is slow.

    It must therefore be pure, use nothing that the event loop mutates, and report its work
    (:mod:`~lictor.registry.limits.budget`). The same holds for the ``present`` of an :class:`Ask`.
    """

    reply: Callable[[], Reply[Body]]


class Parts(Protocol):
    """The source of a streamed response body."""

    async def next(self) -> bytes:
        """The next chunk; empty at the end."""

    async def close(self) -> None:
        """Stop producing chunks."""


@dataclass(frozen=True, slots=True)
class Stream(Generic[Body]):
    """A streamed response, produced as fast as the client reads it."""

    chunks: Parts
    content_type: str
    """Empty for none."""
    headers: Mapping[str, str]
    write_timeout: float = inf
    """Seconds for which the client may stop reading, if that is less than the server allows."""


Outcome: TypeAlias = "Question | Command | Ask | Propose | Render | Reply | Stream"
