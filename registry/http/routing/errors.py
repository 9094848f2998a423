"""The mapping from registry errors to HTTP status codes."""

from __future__ import annotations

from typing import Final

from lictor import phrases
from lictor.error_codes import ErrorCode, code_of_status
from lictor.registry.compat import unsupported
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.errors import (
    Gone,
    InvalidConfig,
    InvalidRequest,
    NoLeader,
    NotBootstrapped,
    NotFound,
    Overloaded,
    PermissionDenied,
    ReadElsewhere,
    Refused,
    RegistryError,
    TooLarge,
    Unavailable,
)

from .outcomes import Reply

DECODE_FAILED: Final = "invalid request body"
"""Begins the error for a body that does not match its type."""

STATUS: Final[dict[type[RegistryError], int]] = {
    InvalidRequest: 400,
    InvalidConfig: 400,
    PermissionDenied: 403,
    NotFound: 404,
    Gone: 410,
    TooLarge: 413,
    Overloaded: 429,
    ReadElsewhere: 429,
    Refused: 500,  # as in Consul, whose clients inspect the text
    NoLeader: 500,  # as in Consul, whose clients retry on 5xx
    Unavailable: 500,
}
"""Looked up by the error's nearest base class; anything else is 500."""


class StatusError(RegistryError):
    """An error with an explicit HTTP status code."""

    def __init__(self, status: int, text: str, *, code: ErrorCode | None = None) -> None:
        super().__init__(text, code=code or code_of_status(status))
        self.status = status


def bad_request(text: str, *, code: ErrorCode | None = None) -> StatusError:
    """A 400 with exactly ``text``."""
    return StatusError(400, text, code=code)


def unknown_path(path: str) -> Reply:
    """The 404 for a path without a route. It names the feature if that is not built."""
    for prefix, feature in unsupported.PATHS.items():
        if f"{path}/".startswith(f"{prefix}/"):
            return Reply(404, f"no endpoint at {prefix}: {feature.reason}".encode())
    if path.startswith("/v1/"):
        return Reply(404, phrases.UNKNOWN_PATH.encode())
    if f"{path}/".startswith("/ui/"):
        return Reply(404, b"no such endpoint: the UI is off or elsewhere; see ui_config")
    return Reply(404, b"no such endpoint: the paths of the HTTP API start with /v1/")


def checked_uuid(text: str, what: str) -> str:
    """``text`` in lower case, as IDs are stored; ``Refused``, as in Consul, if it is not a UUID."""
    if problem := uuid_problem(text):
        raise Refused(f"malformed {what} ID: {problem}", code=ErrorCode.INVALID_ID)
    return text.lower()


def with_acl_hint(error: RegistryError) -> RegistryError:
    """``error`` with the explanation that HTTP clients get, but logs and other agents do not."""
    if isinstance(error, NotBootstrapped):
        return error.reworded(f"{phrases.BOOTSTRAP_FIRST}: {error}")
    if isinstance(error, PermissionDenied) and error.code is ErrorCode.TOKEN_REQUIRED:
        return error.reworded(f"{error}{phrases.ANONYMOUS_HINT}")
    return error


def status_of(error: RegistryError) -> int:
    """The HTTP status code for ``error``."""
    if isinstance(error, StatusError):
        return error.status
    return next((STATUS[kind] for kind in type(error).__mro__ if kind in STATUS), 500)
