"""The registry's errors. ``http/routing/errors.py`` maps them to HTTP status codes.

The class decides the status and the tag in ``rpc/codec.py``. The code tells callers the cause.
"""

from typing import Self

from lictor import phrases
from lictor.error_codes import ErrorCode


class RegistryError(Exception):
    """Base class of the errors whose message is returned to the caller."""

    code = ErrorCode.FAILED
    """That of the class, unless the error was raised with a more specific one."""

    def __init__(self, message: str = "", *, code: ErrorCode | None = None) -> None:
        super().__init__(message)
        if code is not None:
            self.code = code

    def reworded(self, message: str) -> Self:
        """A copy with another message. It keeps the class, the code and all other attributes."""
        copy = type(self).__new__(type(self), message)  # subclasses have other parameters
        vars(copy).update(vars(self))
        return copy

    def detached(self) -> Self:
        """A copy to store or to raise again: a traceback would put its holder in a cycle."""
        return self.reworded(str(self))


class InvalidRequest(RegistryError):
    """The request is malformed; do not retry it unchanged."""

    code = ErrorCode.INVALID_REQUEST


class Refused(RegistryError):
    """The request is well-formed, but a rule or the current state rejects it. Nothing changed."""

    code = ErrorCode.REFUSED


class NotFound(RegistryError):
    """The requested resource does not exist."""

    code = ErrorCode.NOT_FOUND


class Gone(NotFound):
    """The history does not reach back that far. The message ends with the oldest index."""

    code = ErrorCode.HISTORY_GONE

    def __init__(self, message: str, oldest: int | None = None) -> None:
        super().__init__(
            message if oldest is None else f"{message}; {phrases.OLDEST_INDEX}{oldest}"
        )

    @property
    def oldest(self) -> int:
        """The oldest index that can be read."""
        return int(str(self).rpartition(" ")[2])


class PermissionDenied(Refused):
    """The ACL token lacks a required permission."""

    code = ErrorCode.PERMISSION_DENIED


class NoToken(PermissionDenied):
    """The ACL token does not exist, or no longer exists."""

    code = ErrorCode.ACL_NOT_FOUND


class NotBootstrapped(NoToken):
    """No token exists yet; an operator must bootstrap ACLs. Over RPC it is a ``NoToken``."""


class NoLeader(RegistryError):
    """No server can accept writes or guarantee fresh reads now; the caller may retry."""

    code = ErrorCode.NO_LEADER


class NoServers(NoLeader):
    """This agent knows no server, or none that answers; waiting for a leader would not help."""

    code = ErrorCode.NO_SERVERS


class Overloaded(RegistryError):
    """The cluster is rejecting requests for now; the caller should back off and retry."""

    code = ErrorCode.OVERLOADED


class Unavailable(RegistryError):
    """The outcome is unknown: the write may or may not have been applied."""

    code = ErrorCode.UNAVAILABLE


class TooLarge(RegistryError):
    """The body or a value exceeds its limit."""

    code = ErrorCode.TOO_LARGE


class InvalidConfig(RegistryError):
    """The agent's configuration is invalid."""

    code = ErrorCode.INVALID_CONFIG


class ReadSignal(RegistryError):
    """Not a failure: the query cannot be answered this way, and the caller must await ``read``."""


class MustWait(ReadSignal):
    """The query cannot be evaluated synchronously. A peer receives a ``NoLeader``, and retries."""

    code = ErrorCode.NO_LEADER


class ReadElsewhere(ReadSignal):
    """Another datacenter has the answer, so it cannot be watched.

    A peer receives an ``Overloaded``, and then reads without a watch.
    """

    code = ErrorCode.OVERLOADED
