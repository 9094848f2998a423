"""``%VARIABLE%`` in the value of a header that a route adds or sets. Pure.

Source: the names and meanings of Envoy's command operators.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final

from .envoy_operators import operator_problem

VARIABLE: Final = re.compile(r"%(REQ(?=\()|[A-Z][A-Z0-9_]{3,})(?:\(([^)]*)\))?(?::([0-9]{1,9}))?%")
"""A name, an argument and a maximum length. Percent-encoded text such as ``%C3%A9`` is no match."""
CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_PERCENT: Final = re.compile(f"{VARIABLE.pattern}|%")


@dataclass(frozen=True, slots=True)
class RequestFacts:
    """What the variables stand for. Addresses are ``host:port``; what is not known yet is empty."""

    started: float
    """Unix time."""
    hostname: str
    protocol: str
    client: str
    local: str
    """The address that the client dialed."""
    request: Sequence[tuple[str, str]]
    """The headers, with HTTP/2's names for the request line."""
    response: Sequence[tuple[str, str]] = ()
    status: int = 0
    endpoint: str = ""

    def answered(
        self, status: int, headers: Sequence[tuple[str, str]], endpoint: str
    ) -> RequestFacts:
        """These facts with those of the response."""
        return replace(self, status=status, response=headers, endpoint=endpoint)


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def _port(address: str) -> str:
    return address.rpartition(":")[2]


def _header(headers: Sequence[tuple[str, str]], names: str) -> str:
    """The value of the first of ``names``, which question marks separate, that is present."""
    for candidate in names.lower().split("?"):
        if values := [value for name, value in headers if name.lower() == candidate]:
            return ",".join(values)
    return ""


def format_time(instant: datetime, format_: str | None) -> str:
    """``instant`` as ``%START_TIME(format_)%`` shows it."""
    if not format_:
        return instant.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    fraction = f"{instant.microsecond:06d}000"
    # Envoy's additions to strftime: digits of the fraction, and seconds since the epoch
    format_ = re.sub("%E?([1-9]?)f", lambda found: fraction[: int(found[1] or 9)], format_)
    return instant.strftime(format_.replace("%s", str(int(instant.timestamp()))))


def _addresses(
    name: str, address: Callable[[RequestFacts], str]
) -> dict[str, Callable[[RequestFacts, str], str]]:
    return {
        f"{name}_ADDRESS": lambda facts, _: address(facts),
        f"{name}_ADDRESS_WITHOUT_PORT": lambda facts, _: _host(address(facts)),
        f"{name}_PORT": lambda facts, _: _port(address(facts)),
    }


VALUES: Final[dict[str, Callable[[RequestFacts, str], str]]] = {
    "REQ": lambda facts, names: _header(facts.request, names),
    "RESP": lambda facts, names: _header(facts.response, names),
    "START_TIME": lambda facts, how: format_time(datetime.fromtimestamp(facts.started, UTC), how),
    "HOSTNAME": lambda facts, _: facts.hostname,
    "PROTOCOL": lambda facts, _: facts.protocol,
    "RESPONSE_CODE": lambda facts, _: str(facts.status),
    "UPSTREAM_HOST": lambda facts, _: facts.endpoint,
    **_addresses("UPSTREAM_REMOTE", lambda facts: facts.endpoint),
    **_addresses("DOWNSTREAM_REMOTE", lambda facts: facts.client),
    **_addresses("DOWNSTREAM_DIRECT_REMOTE", lambda facts: facts.client),
    **_addresses("DOWNSTREAM_LOCAL", lambda facts: facts.local),
}
"""The variables of the built-in proxy: functions of the facts and the argument."""


def unknown(value: str) -> Iterator[str]:
    """The variables in ``value`` that the built-in proxy does not have."""
    return (found[0] for found in VARIABLE.finditer(value) if found[1] not in VALUES)


def variable_problems(value: str) -> Iterator[str]:
    """Why Envoy would reject variables in ``value``."""
    return filter(None, (operator_problem(*each.groups()) for each in VARIABLE.finditer(value)))


def for_envoy(value: str) -> str:
    """``value`` in Envoy's syntax: its variables stay, and any other percent sign is text."""

    def escaped(found: re.Match[str]) -> str:
        is_variable = found[1] and not operator_problem(*found.groups())
        return found[0] if is_variable else found[0].replace("%", "%%")

    return _PERCENT.sub(escaped, value)


def expand(value: str, facts: RequestFacts) -> str:
    """``value`` with its variables replaced. Unknown ones stay as they are written."""

    def replacement(found: re.Match[str]) -> str:
        name, argument, max_length = found.groups()
        if name not in VALUES:
            return found[0]
        return CONTROL.sub("", VALUES[name](facts, argument or ""))[
            : int(max_length) if max_length else None
        ]

    return VARIABLE.sub(replacement, value)
