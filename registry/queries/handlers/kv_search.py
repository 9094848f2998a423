"""Search of keys and values. One answer costs a bounded amount of work, and says where to go on."""

from __future__ import annotations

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
        at = text.lower().find(search_text)
        if at >= 0 or search_text in key[len(prefix) :].lower():
            matches.append(KeyMatch(key=key, excerpt=_excerpt(text, max(at, 0), len(search_text))))
    return KeySearch(matches=tuple(matches), next="")


def _excerpt(text: str, at: int, length: int) -> str:
    start, end = max(at - CONTEXT, 0), at + length + CONTEXT
    return ("…" if start else "") + text[start:end] + ("…" if end < len(text) else "")
