"""Reads and writes as steps: what a 404 means, and whether a failed write may have been applied."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import isfinite
from typing import Any, Final, NamedTuple

import msgspec

from lictor.client.errors import (
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Refused,
    Unreachable,
    parsing_response,
)
from lictor.client.http.messages import Query
from lictor.error_codes import ErrorCode
from lictor.runtime.decoding import compiled

from .response import INDEX, Response
from .steps import Request, Steps

OUTCOME: Final = "x-lictor-outcome"
"""The header of a write's 500: ``refused``, or ``unknown`` if it may have been applied."""
INTERRUPTED: Final = (ErrorCode.UNAVAILABLE, ErrorCode.INTERNAL)
"""The codes of a write that may have been applied."""
NOT_YET: Final = (ErrorCode.DATACENTER_UNREACHABLE, ErrorCode.UNKNOWN_NODE)
"""The codes of a valid write that was not applied."""


class Read[T](NamedTuple):
    """A GET request, which can be sent once or watched."""

    path: str
    parse: Callable[[Response], T]
    query: Query | None = None
    may_be_missing: bool = False
    """Whether a 404 is a result. ``parse`` then gets ``null``."""


def fetch[T](
    read: Read[T], more: Query | None = None, timeout: float | None = None
) -> Steps[Response]:
    """The response to ``read``, with ``more`` parameters."""
    query = {**(read.query or {}), **(more or {})}
    try:
        response: Response = yield Request("GET", read.path, query, timeout=timeout)
    except NotFound as error:
        # not the 404 of a reverse proxy, or of another server at that address
        is_agents = INDEX in error.headers or error.code is ErrorCode.ENTRY_NOT_FOUND
        if not (read.may_be_missing and is_agents):
            raise
        return Response(b"null", error.headers)
    return response


def get[T](read: Read[T]) -> Steps[T]:
    """The result of ``read``."""
    response = yield from fetch(read)
    with parsing_response():
        return read.parse(response)


def write(
    method: str,
    path: str,
    query: Query | None = None,
    body: object = b"",
    timeout: float | None = None,
) -> Steps[Response]:
    """Send a write, once.

    Raises:
        OutcomeUnknown: it may have been applied. After any other error it was not.
    """
    try:
        response: Response = yield Request(method, path, query, body, timeout)
    except Unreachable as error:
        if error.sent:
            raise OutcomeUnknown(str(error)) from error
        raise
    except Refused as error:
        if OUTCOME in error.headers:
            is_unknown = error.headers[OUTCOME] == "unknown"
        else:
            is_unknown = error.status > 500 or error.code in INTERRUPTED
        if type(error) is not Refused or error.status < 500:
            raise
        if error.code in NOT_YET:
            raise
        if is_unknown:
            raise OutcomeUnknown(str(error)) from error
        # As in Consul, a write that a rule rejects gets a 500.
        raise InvalidRequest(error.status, error.body, error.headers) from None
    return response


def as_records[T](shape: type[T], *, empty: object = ()) -> Callable[[Response], T]:
    """A parser for ``shape``, to which a null field is an absent one and ``null`` is ``empty``."""

    def parse(response: Response) -> T:
        with suppress(ValueError, RecursionError):  # most responses have no null
            return msgspec.json.decode(response.body, type=compiled(shape))
        value = response.value()
        return convert(empty if value is None else value, shape)

    return parse


def convert[T](value: object, shape: type[T]) -> T:
    """Decoded JSON as ``shape``. Go writes an empty list, map or value as null."""
    with parsing_response():
        return msgspec.convert(_without_nulls(value), compiled(shape))


def _without_nulls(value: Any) -> Any:
    if type(value) is dict:
        return {name: _without_nulls(each) for name, each in value.items() if each is not None}
    return [_without_nulls(each) for each in value] if type(value) is list else value


def duration(seconds: float, name: str) -> str:
    """``seconds`` as Go writes a duration. Raises ValueError."""
    if not (isfinite(seconds) and seconds >= 0):
        raise ValueError(f"{name} must be a number of seconds, not {seconds!r}")
    return f"{seconds:.3f}".rstrip("0").rstrip(".") + "s"


def required(text: str, name: str) -> str:
    """``text``, which becomes part of a path. An empty one would name another route."""
    if not isinstance(text, str):
        raise TypeError(f"{name} must be a str, not {type(text).__name__}")
    if not text:
        raise ValueError(f"{name} must not be empty")
    return text


def as_tags(tags: Sequence[str]) -> tuple[str, ...]:
    """``tags``, of which a single string is one and not its letters."""
    return (tags,) if isinstance(tags, str) else tuple(tags)


def optional(value: object) -> str | None:
    """A parameter that is left out if it is ``None``."""
    return None if value is None else str(value)


def switch(is_on: bool) -> str | None:  # noqa: FBT001
    """A parameter without a value."""
    return "" if is_on else None
