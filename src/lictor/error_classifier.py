"""Finds the code of an error that another program reported. Only this module reads wording.

Consul sends no code, and neither does one operation of a transaction. Their messages are chains,
``context: context: cause``, and may quote a user's text. So a pattern must match from the start of
a link, the outermost match counts, and no link begins after a quote.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from . import phrases
from .error_codes import DENIALS, HEADER, ErrorCode, code_of_status, parse_code

MAX_LINKS: Final = 8

_DENIED: Final = phrases.PERMISSION_DENIED

TEXTS: Final[tuple[tuple[ErrorCode, tuple[int, ...], str], ...]] = (
    (ErrorCode.TOKEN_REQUIRED, (403, 409), f"{_DENIED}: (the )?anonymous token "),
    (ErrorCode.PERMISSION_DENIED, (403, 409), _DENIED),
    (ErrorCode.ACL_NOT_FOUND, (403,), phrases.ACL_NOT_FOUND),
    (ErrorCode.ACL_DISABLED, (401, 500), phrases.ACL_DISABLED),
    (ErrorCode.ENDPOINT_BLOCKED, (403,), f"{phrases.ENDPOINT_BLOCKED}|{phrases.ACCESS_RESTRICTED}"),
    (ErrorCode.INVALID_FILTER, (400, 500), phrases.INVALID_FILTER),
    (ErrorCode.INVALID_ID, (400, 500), phrases.UUID_LENGTH),
    (ErrorCode.MALFORMED_ENTRY, (400,), phrases.MALFORMED_ENTRY),
    (ErrorCode.UNKNOWN_ENTRY_KIND, (400, 500), phrases.UNKNOWN_ENTRY_KIND),
    (ErrorCode.ENTRY_NOT_FOUND, (404,), phrases.ENTRY_NOT_FOUND),
    (ErrorCode.UNKNOWN_NODE, (409, 500), phrases.MISSING_NODE),
    (ErrorCode.UNKNOWN_SERVICE, (409, 500), phrases.MISSING_SERVICE),
    (ErrorCode.UNKNOWN_SERVICE, (404, 500), phrases.UNKNOWN_SERVICE),
    (ErrorCode.UNKNOWN_CHECK, (404, 500), phrases.UNKNOWN_CHECK),
    (ErrorCode.UNKNOWN_CHECK, (404, 500), f".* {phrases.NO_TTL_CHECK}$"),
    (ErrorCode.INVALID_SESSION, (409, 500), f"{phrases.INVALID_SESSION}(?!:)"),
    (ErrorCode.INVALID_SESSION, (404,), phrases.NO_SESSION_TO_RENEW.format(id=".*")),
    (ErrorCode.STALE_INDEX, (409,), rf".*{phrases.CURRENT_INDEX} \d+( !=|, not) \d+$"),
    (ErrorCode.STALE_INDEX, (409,), f".*{phrases.STALE_INDEX}$"),
    (ErrorCode.NOT_FOUND, (409,), f".*{phrases.DOES_NOT_EXIST}$"),
    (ErrorCode.NO_LEADER, (500,), f"{phrases.NO_LEADER}$"),
    (ErrorCode.NO_SERVERS, (500,), f"{phrases.NO_SERVERS}$"),
    (ErrorCode.DATACENTER_UNREACHABLE, (500,), phrases.NO_PATH),
)
"""A code, the HTTP statuses that it comes with, and the pattern of its text. The first counts."""

INTERRUPTED: Final = (
    "rpc error|leadership|raft|timed out|timeout|deadline|canceled|eof|connection|result is lost"
    "|internal|not answer"
)
"""Words of any other 500 whose request may have been executed."""


def code_of_response(status: int, body: str, headers: Mapping[str, str]) -> ErrorCode:
    """The code of an HTTP error. ``headers`` are by lower-case name."""
    if sent := headers.get(HEADER.lower()):
        return parse_code(sent) or code_of_status(status)
    if status == 409:  # not decoded as JSON, since a long body has been cut
        return code_of_transaction(re.findall(r'"What":\s*"((?:[^"\\]|\\.)*)', body))
    if code := code_of_text(body, status):
        return code
    return _general_code(body) if status == 500 else code_of_status(status)


def code_of_operation(reason: str) -> ErrorCode:
    """The code of one failed operation of a transaction."""
    return code_of_text(reason, 409) or ErrorCode.CONFLICT


def code_of_transaction(reasons: Iterable[str]) -> ErrorCode:
    """The code of a failed transaction: that of a denied operation, or else of the first."""
    codes = [code_of_operation(reason) for reason in reasons] or [ErrorCode.CONFLICT]
    return next((code for code in codes if code in DENIALS), codes[0])


def code_of_text(message: str, status: int | None = None) -> ErrorCode | None:
    """The code that :data:`TEXTS` has for ``message``, among those of ``status`` if it is known."""
    for link in _links(message.strip()):
        for code, statuses, pattern in TEXTS:
            if (status is None or status in statuses) and re.match(pattern, link, re.DOTALL):
                return code
    return None


def says_mesh_is_off(message: str) -> bool:
    """Whether it is the error of a Consul that runs without the mesh."""
    return any(re.match(phrases.MESH_DISABLED, link) for link in _links(message))


def says_not_admitted(message: str) -> bool:
    """Whether a connection has failed because its datacenter is not admitted."""
    pattern = rf"datacenter \S+ {phrases.NOT_ADMITTED}"
    return any(re.match(pattern, link) for link in _links(message))


def _links(message: str) -> Iterator[str]:
    """``message``, and then what is left of it after each context."""
    for _link in range(MAX_LINKS):
        if not message.startswith(phrases.RPC_CALL_FAILED):
            yield message
        context, _, message = message.partition(": ")
        if not message or '"' in context or " '" in context:
            return


def _general_code(message: str) -> ErrorCode:
    unquoted = re.sub(r'"[^"]*"', "", message).lower()
    return ErrorCode.UNAVAILABLE if re.search(INTERRUPTED, unquoted) else ErrorCode.FAILED
