"""The errors of the clients."""

from __future__ import annotations

import copyreg
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, override

from lictor import phrases
from lictor.error_classifier import code_of_response, code_of_transaction
from lictor.error_codes import ErrorCode


class ClientError(Exception):
    """Base class of the errors of this package."""

    is_transient = False
    """Whether the same request may succeed later, with nothing changed by the caller."""

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        """Copy without ``__init__``, so that a process pool can pass the error to its parent."""
        return copyreg.__newobj__, (type(self), *self.args), vars(self)  # type: ignore[attr-defined]  # no stub


class BadConnectionSettings(ClientError, ValueError):
    """The address is invalid, or a token file or a certificate cannot be read."""


class ClientClosed(ClientError, RuntimeError):
    """The client was closed."""


class InvalidSettings(ClientError, ValueError):
    """The value of ``key`` is missing, or does not fit the model, for ``reason``."""

    def __init__(self, key: str, reason: str) -> None:
        super().__init__(f"{key}: {reason}")
        self.key = key
        self.reason = reason


class LockTimeout(ClientError, TimeoutError):
    """The lock was not acquired in time."""


class AgentError(ClientError):
    """A request to the agent failed."""

    code: ErrorCode | None = None
    """The cause, as in the reference of error codes; ``None`` if the agent reported none."""


class Unreachable(AgentError):
    """There was no response. A write that raises this was not applied."""

    is_transient = True

    def __init__(self, message: str, *, sent: bool = True) -> None:
        super().__init__(message)
        self.sent = sent
        """False if no connection was made. Only callers of the transports need to look."""


class OutcomeUnknown(AgentError):
    """A write may or may not have been applied. Read to find out, or repeat it if that is safe."""

    code = ErrorCode.UNAVAILABLE
    is_transient = True


class LockConflict(AgentError):
    """The key of a lock is used for something else, or by a semaphore with another limit."""


class TransactionFailed(AgentError):
    """Operations of a transaction failed, and none was applied. ``errors`` has the reasons."""

    def __init__(self, errors: Mapping[int, str]) -> None:
        super().__init__("; ".join(f"operation {at}: {why}" for at, why in errors.items()))
        self.code = code_of_transaction(errors.values())
        self.errors = errors
        """The reasons, by the position of the operation, from 0."""


class Refused(AgentError):
    """The agent responded with a ``status`` other than 200, and the text ``body``."""

    def __init__(self, status: int, body: str, headers: Mapping[str, str] | None = None) -> None:
        reason = body
        if status == 301 and (headers or {}).get("location", "").startswith("/v1/"):
            reason = 'a key or name cannot have a double slash, or "." or ".." between slashes'
        super().__init__(f"{phrases.UNEXPECTED_STATUS} {status} ({reason})")
        self.status = status
        self.body = body
        self.code: ErrorCode = code_of_response(status, body, headers or {})
        self.headers = headers or {}
        """By lower-case name."""
        self.is_transient = status == 429 or (status >= 500 and type(self) is not InvalidRequest)

    @property
    def index(self) -> str:
        """The blocking query index, for watching a resource that does not exist yet."""
        return self.headers.get("x-consul-index") or "0"

    def bare(self) -> str:
        """The message without the body, as Consul's KV reads print it."""
        return f"{phrases.UNEXPECTED_STATUS} {self.status}"


class InvalidRequest(Refused):
    """The request is malformed or too large, or a rule rejects the write."""


class PermissionDenied(Refused):
    """The token does not exist, or lacks a permission."""


class NotFound(Refused):
    """The object of a write does not exist. A read returns ``None`` instead."""


class Gone(Refused):
    """The history no longer has that revision."""


class RateLimited(Refused):
    """The agent is shedding load, and did not apply the request. Try again later."""


class NoLeader(Refused):
    """The cluster has no leader, or the agent reaches no server. Nothing was applied."""


_BY_STATUS: Final[dict[int, type[Refused]]] = {
    400: InvalidRequest,
    401: PermissionDenied,
    403: PermissionDenied,
    404: NotFound,
    410: Gone,
    413: InvalidRequest,
    429: RateLimited,
}

_BY_CODE: Final[dict[ErrorCode, type[Refused]]] = {
    ErrorCode.NO_LEADER: NoLeader,
    ErrorCode.NO_SERVERS: NoLeader,
    ErrorCode.INVALID_FILTER: InvalidRequest,
    ErrorCode.INVALID_ID: InvalidRequest,
}
"""For a 500, which has many causes."""


def refusal(status: int, body: str, headers: Mapping[str, str]) -> Refused:
    """The error of its kind for a response."""
    if status == 500:
        return _BY_CODE.get(code_of_response(status, body, headers), Refused)(status, body, headers)
    return _BY_STATUS.get(status, Refused)(status, body, headers)


@contextmanager
def parsing_response() -> Iterator[None]:
    """Turn the exceptions that a malformed response causes in the block into an AgentError."""
    try:
        yield
    except KeyError as error:
        raise AgentError(f"Unexpected answer: it has no {error}") from error
    except RecursionError as error:
        raise AgentError("Unexpected answer: it is nested too deeply") from error
    except (ValueError, TypeError, AttributeError, IndexError, OverflowError) as error:
        raise AgentError(f"Unexpected answer: {error}") from error
