"""``?at``: reads of the past."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from lictor.registry.compat.url import quoted
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import At

from .errors import bad_request
from .request import Request

_INDEX: Final = re.compile(r"[0-9]{1,18}")
_TIME: Final = re.compile(
    r"(\d{4}-\d\d-\d\d)[Tt ](\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?([Zz]|[-+ ]\d\d:\d\d)"
)
"""RFC 3339. An unescaped ``+`` in a query arrives as a space."""
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MAX_TIME: Final = 2**63 - 1


def check(request: Request) -> None:
    """Refuse ``?at`` where it would be ignored."""
    if not request.route.has_history:
        raise bad_request(
            "?at works only for reads of keys, catalog, health, intentions and config"
        )
    if request.read_options.index or request.read_options.cached:
        raise bad_request("?at cannot be combined with ?index or ?cached")


def at(request: Request, question: Question) -> Question:
    """``question``, in the past if the request has ``?at``."""
    if "at" not in request.query:
        return question
    return At(question, *moment(request.query.get("at"), "at"))


def moment(text: str, name: str) -> tuple[int, int]:
    """An index and a time in nanoseconds, one of them 0, from the parameter ``name``."""
    if _INDEX.fullmatch(text):
        return int(text), 0
    try:
        found = _TIME.fullmatch(text)
        if found is None:
            raise ValueError(text)
        day, clock, fraction, zone = found.groups("")
        instant = datetime.fromisoformat(f"{day}T{clock}{zone.upper().replace(' ', '+')}")
    except ValueError as error:
        message = f"Invalid {name}: {quoted(text[:64])} is neither an index nor an RFC 3339 time"
        raise bad_request(message) from error
    seconds = (instant - _EPOCH) // timedelta(seconds=1)
    return 0, min(max(1, seconds * 10**9 + int(fraction.ljust(9, "0"))), _MAX_TIME)
