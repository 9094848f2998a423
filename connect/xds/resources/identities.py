"""String matchers for SPIFFE IDs: for named services, or for all but some.

They match only the canonical spelling of an ID, so that no other spelling evades a deny rule.
"""

from __future__ import annotations

import re
import string
from collections.abc import Iterable, Iterator, Sequence
from typing import Final
from urllib.parse import quote

from lictor.connect.ca.spiffe import DEFAULT_NAMESPACE, SAFE
from lictor.connect.xds.resource import JSON

from .base import regex

ANY_DOMAIN: Final = ("*",)
"""In place of the trust domains, where the TLS handshake has checked that part."""

_PLAIN: Final = frozenset(string.ascii_letters + string.digits + SAFE)
_ESCAPES: Final = frozenset(f"%{code:02X}" for code in range(256) if chr(code) not in _PLAIN)
_TOKEN: Final = re.compile("%..|.")
_PER_MATCHER: Final = 100
"""Alternatives in one expression, to keep it far below RE2's size limit."""


def segment(service: str) -> str:
    """``service`` as it is written in a SPIFFE ID."""
    return quote(service, safe=SAFE)


def services(trust_domains: Sequence[str], names: Iterable[str]) -> list[JSON]:
    """Matchers of which one matches exactly the services ``names``, in any datacenter."""
    return _matchers(trust_domains, [re.escape(segment(name)) for name in sorted(names)], "")


def all_except(trust_domains: Sequence[str], names: Iterable[str], ending: str = "") -> list[JSON]:
    """Matchers of which one matches exactly the services with ``ending`` that are not in ``names``.

    RE2 has no negation. Before the ending, another name ends at a prefix of these, or leaves one.
    """
    followers: dict[str, set[str]] = {"": set()}
    excluded = {segment(name.removesuffix(ending)) for name in names if name.endswith(ending)}
    for name in excluded:
        prefix = ""
        for token in _TOKEN.findall(name):
            followers[prefix].add(token)
            prefix += token
            followers.setdefault(prefix, set())
    shorter = [re.escape(prefix) for prefix in sorted(followers.keys() - excluded - {""})]
    leaving = [re.escape(prefix) + _other_than(followers[prefix]) for prefix in sorted(followers)]
    end = re.escape(segment(ending))
    return [
        *_matchers(trust_domains, shorter, end),
        *_matchers(trust_domains, leaving, f"{_other_than(set())}*{end}"),
    ]


def _matchers(trust_domains: Sequence[str], alternatives: list[str], rest: str) -> list[JSON]:
    path = f"/ns/{DEFAULT_NAMESPACE}/dc/[^/]+/svc/"
    hosts = ["[^/]+"] if trust_domains is ANY_DOMAIN else map(re.escape, trust_domains)
    starts = [f"spiffe://{host}{path}" for host in hosts]
    return [
        regex(f"{start}(?:{'|'.join(alternatives[at : at + _PER_MATCHER])}){rest}")
        for start in starts
        for at in range(0, len(alternatives), _PER_MATCHER)
    ]


def _other_than(tokens: set[str]) -> str:
    """An expression for one character or escape that is not among ``tokens``."""
    escapes = _ESCAPES - tokens
    if escapes == _ESCAPES:
        escaped = "%(?:[0189A-F][0-9A-F]|2[0235F]|3[CEF]|5[B-E]|60|7[BCDF])"
    else:
        escaped = "|".join(sorted(escapes))
    return f"(?:[{''.join(_ranges(_PLAIN - tokens))}]|{escaped})"


def _ranges(characters: frozenset[str]) -> Iterator[str]:
    codes = {ord(each) for each in characters}
    for first in sorted(code for code in codes if code - 1 not in codes):
        last = next(code for code in range(first, 128) if code + 1 not in codes)
        yield re.escape(chr(first)) + (f"-{re.escape(chr(last))}" if last > first else "")
