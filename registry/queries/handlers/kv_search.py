"""Search of keys and values. One answer costs a bounded amount of work, and says where to go on."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable
from typing import Final

from lictor.registry.compat.encoding import units_of
from lictor.registry.limits.budget import spend
from lictor.registry.model.questions.kv import SearchKeys
from lictor.registry.model.responses import KeyMatch, KeySearch
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state.view import View

from .kv import key_filter

MAX_MATCHES: Final = 100
MAX_SCANNED: Final = 25_000
"""Readable keys, plus KiB of their values, that one answer scans."""

CONTEXT: Final = 40
"""Characters of an excerpt before and after the match."""

HIDDEN: Final = "(private key, hidden)"
_PRIVATE_KEY: Final = re.compile(
    r"-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY[A-Z ]{0,10}-----.*?(-----END [A-Z0-9 ]{0,60}-----|\Z)",
    re.DOTALL,
)
_KEY_SET: Final = re.compile(
    r'("JWKS": ?")((?:[A-Za-z0-9+/]{4})++(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?)'
)
"""The key set of a ``jwt-provider``, as base64."""
_SECRET_MEMBER: Final = re.compile(rb'"[dk]"\s*:')


def _search_readable(view: View, caller: Caller, question: SearchKeys, _: Matches) -> KeySearch:
    return search_keys(view, question, key_filter(caller, question.prefix))


@query(acl=During(_search_readable))
def search_keys(
    view: View, question: SearchKeys, sees: Callable[[str], bool] = lambda _: True
) -> KeySearch:
    """See :class:`SearchKeys`. Keys that fail ``sees`` do not affect the answer."""
    table, prefix, search_text = view.state.kv, question.prefix, question.text.lower()
    view.watch_prefix(table, prefix)
    matches: list[KeyMatch] = []
    scanned = 0
    for key in table.prefix_keys(prefix, first=max(prefix, question.start)):
        spend(1)
        if not sees(key):
            continue
        if len(matches) == MAX_MATCHES or scanned >= MAX_SCANNED:
            return KeySearch(matches=tuple(matches), next=key)
        value = table.rows[key].value or b""
        size = units_of(len(value))
        scanned += 1 + size
        if size:
            spend(size)
        text = value.decode(errors="replace")
        in_value = search_text in text.lower()
        if in_value or search_text in key[len(prefix) :].lower():
            matches.append(
                KeyMatch(key=key, excerpt=_excerpt(text, search_text if in_value else ""))
            )
    return KeySearch(matches=tuple(matches), next="")


def _excerpt(value: str, found: str) -> str:
    """The text around ``found``. Private keys go first, since no reader can mask a part of one."""
    text = _KEY_SET.sub(_masked_key_set, _PRIVATE_KEY.sub(HIDDEN, value))
    at, length = text.lower().find(found), len(found)
    if at < 0:  # the match is within a private key
        at, length = text.find(HIDDEN), len(HIDDEN)
    start, end = max(at - CONTEXT, 0), at + length + CONTEXT
    return ("…" if start else "") + text[start:end] + ("…" if end < len(text) else "")


def _masked_key_set(match: re.Match[str]) -> str:
    return match[1] + HIDDEN if _SECRET_MEMBER.search(b64decode(match[2])) else match[0]
