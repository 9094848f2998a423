"""Requests that the HTTP permissions of an intention are about, for explanations. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from .permissions import HeaderPermission, HTTPPermission, Permission, Request

MAX_SAMPLES: Final = 8
"""Permissions that get a request."""

PLAIN: Final = Request(method="GET", path="/")

_ATOM: Final = re.compile(r"(\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|.)(?:([?*+])|\{(\d{1,2})[\d,]*\})?\??")
_GROUP: Final = re.compile(r"(?<!\\)\((?:\?:)?([^()|]*)[^()]*\)[?*+]?")
_CLASSES: Final = {".": "x", r"\d": "1", r"\w": "x", r"\S": "x", "^": "", "$": ""}


def sample_requests(permissions: Sequence[Permission]) -> list[Request]:
    """A request for each of the first ``permissions``, if one is found, and then ``GET /``."""
    found = [
        request
        for permission in permissions[:MAX_SAMPLES]
        if permission.http and permission.http.matches(request := _request(permission.http))
    ]
    return list(dict.fromkeys([*found, PLAIN]))


def _request(http: HTTPPermission) -> Request:
    path = http.path_exact or http.path_prefix or _text_of(http.path_regex) or "/"
    method = "GET" if "GET" in http.methods else next(iter(http.methods), "GET")
    values = {each.name: _value(each) for each in http.header if not each.invert}
    method, path = values.pop(":method", method), values.pop(":path", path)
    headers = (("Host" if name == ":authority" else name, text) for name, text in values.items())
    return Request(method=method, path=path, headers=tuple(headers))


def _value(header: HeaderPermission) -> str:
    literal = header.exact or header.prefix or header.suffix or header.contains
    return literal or _text_of(header.regex) or "1"


def _text_of(expression: str) -> str:
    """A text that a plain regular expression matches. For others it is a guess."""
    expression = _GROUP.sub(r"\1", expression).partition("|")[0]
    return _ATOM.sub(_text_of_atom, expression)


def _text_of_atom(match: re.Match[str]) -> str:
    atom, quantifier, count = match.groups()
    if atom.startswith("[") and len(atom) > 2:
        atom = "x" if atom[1] == "^" else atom[1 : 3 if atom[1] == "\\" else 2]
    return _CLASSES.get(atom, atom[-1]) * (0 if quantifier in {"?", "*"} else int(count or 1))
