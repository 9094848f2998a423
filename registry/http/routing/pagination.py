"""Cursor pagination of lists with ``?limit`` and ``?after``, a Lictor extension. Pure.

Every page but the last has an ``X-Lictor-Next`` header, whose value is the next ``after``. The
cursor is the sort key of the page's last item, not an offset, so concurrent changes shift nothing.
Without these parameters the response is Consul's, byte for byte.
"""

from __future__ import annotations

import base64
import binascii
from bisect import bisect_right
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, Final, TypeAlias

import msgspec

from lictor.registry.compat.encoding import encode_json, units_of
from lictor.registry.compat.url import BadNumber, Query, parse_uint
from lictor.registry.filter import Fields, compile_filter
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.model.questions.base import length_of
from lictor.registry.queries.answer import Answer
from lictor.runtime.cache_budget import CacheBudget
from lictor.runtime.lru import SizedLRU

from .errors import bad_request
from .outcomes import JSON, Reply

NEXT: Final = "X-Lictor-Next"

MAX_LIMIT: Final = 2**31
"""Above the length of any list, and within the integer range of every codec."""

MAX_CACHED_BYTES: Final = 64 * 1024 * 1024
"""The limit of the page cache. The newest list is always retained."""

LIST_BYTES: Final = 1500
ITEM_BYTES: Final = 240
"""Estimated bytes of a split list and of each of its items, besides the body."""

Key: TypeAlias = tuple[str, ...]
SortKey: TypeAlias = Callable[[Any], Key]
"""Returns the unique sort key of a decoded JSON item, or of a name in a map."""


@dataclass(frozen=True, slots=True)
class Listing:
    """How one list endpoint is paginated and filtered."""

    order: SortKey | None
    """``None`` for an aggregate, which is not paginated."""
    fields: Fields
    """The selectors of ``?filter``."""
    read: Callable[[bytes], object] | None = None
    """Decodes a JSON item or name for filtering; ``None`` if the list arrives filtered."""
    within: str = ""
    """The response field that holds the list; empty if the response is the list."""
    is_map: bool = False
    by_distance: bool = False
    """Whether the list is always sorted by round-trip time, as others are with ``?near``."""
    cut_by_servers: bool = False
    """Whether the handler queries only the requested page."""


class Part(msgspec.Struct, frozen=True):
    """A requested page."""

    limit: int
    """The maximum number of items; 0 for all."""
    after: Key | None


_list: Final = msgspec.json.Decoder(list[msgspec.Raw])
_map: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
_item: Final = msgspec.json.Decoder()
_encode: Final = msgspec.json.encode


def is_requested(query: Query) -> bool:
    """Whether the query has pagination parameters."""
    return query.any("limit", "after")


def parse_part(query: Query) -> Part:
    """Parse the pagination parameters; raise a 400 :class:`StatusError` if one is malformed."""
    return Part(min(_limit(query), MAX_LIMIT), _after(query))


def requested_listing(listing: Listing | None, query: Query) -> Listing | None:
    """``listing``, if the handler's reply must be filtered or paginated for ``query``.

    It validates the parameters, so that a blocking query does not wait first.

    Raises:
        StatusError: 400, a parameter is malformed.
        Refused: the filter is invalid.
    """
    if listing is None or listing.order is None or listing.cut_by_servers:
        return None
    expression = "" if listing.read is None else query.get("filter")
    if not (expression or is_requested(query)):
        return None
    parse_part(query)
    compile_filter(expression, listing.fields)
    return listing


class SplitList:
    """A list reply split into rows once, so that a page costs time in proportion to its size.

    A reply that is not such a list (an error, a single config entry) passes through unchanged.
    """

    def __init__(self, reply: Reply, listing: Listing, query: Query) -> None:
        self.reply = reply
        self._listing = listing
        self._is_ranked = listing.by_distance or bool(query.get("near"))
        self._context: dict[str, msgspec.Raw] = {}
        self._rows: list[tuple[Key, msgspec.Raw]] | None = None
        self._positions: dict[Key, int] = {}
        """The position of each row; only for lists sorted by distance."""
        body = reply.body if reply.content_type == JSON else b""
        spend(units_of(len(body)))
        if listing.within:
            self._context = _map.decode(body) if body.startswith(b"{") else {}
            body = bytes(self._context.get(listing.within, b""))
        if not body.startswith(b"{" if listing.is_map else b"["):
            return
        self._rows = _rows(body, listing, query.get("filter"))
        if self._is_ranked:
            self._positions = {key: position for position, (key, _) in enumerate(self._rows)}
        elif is_requested(query):
            self._rows = ordered(self._rows, key=itemgetter(0))

    @property
    def size_bytes(self) -> int:
        """Its estimated size."""
        return LIST_BYTES + len(self.reply.body) + ITEM_BYTES * len(self._rows or ())

    def part(self, part: Part) -> Reply:
        """The reply for one page.

        Raises:
            StatusError: 400, the list is sorted by distance and the cursor's item no longer exists.
        """
        reply, listing, rows = self.reply, self._listing, self._rows
        if rows is None:
            return reply
        begin = 0 if part.after is None else self._behind(rows, part.after)
        end = begin + part.limit if part.limit else len(rows)
        some = rows[begin:end]
        shown: object = (
            {key[0]: item for key, item in some} if listing.is_map else [item for _, item in some]
        )
        if listing.within:
            shown = {**self._context, listing.within: shown}
        headers = dict(reply.headers)
        if end < len(rows):
            headers[NEXT] = token(rows[end - 1][0])
        return Reply(reply.status, encode_json(shown, sort=False), JSON, headers)

    def _behind(self, rows: list[tuple[Key, msgspec.Raw]], after: Key) -> int:
        if not self._is_ranked:
            return bisect_right(rows, after, key=itemgetter(0))
        if after not in self._positions:
            raise bad_request("Invalid after: the cursor's item no longer exists")
        return self._positions[after] + 1


def _rows(body: bytes, listing: Listing, expression: str) -> list[tuple[Key, msgspec.Raw]]:
    """The items that match ``expression``, each with its sort key, in order."""
    order, read = listing.order, listing.read
    assert order is not None
    if listing.is_map:
        rows = [(order(name), item) for name, item in metered(_map.decode(body).items())]
    else:
        rows = [(order(_item.decode(item)), item) for item in metered(_list.decode(body))]
    if read is None or not expression:
        return rows
    matches = compile_filter(expression, listing.fields)
    return [
        (key, item)
        for key, item in rows
        if matches(read(_encode(key[0]) if listing.is_map else bytes(item)))
    ]


class PageCache:
    """A cache of recently paginated lists, valid while their query results are live."""

    def __init__(self, budget: CacheBudget) -> None:
        self._lists: SizedLRU[tuple[Answer, SplitList]] = SizedLRU(MAX_CACHED_BYTES, max_age=60.0)
        self._lists.within(budget, "pages")

    def whole(self, answer: Answer, form: Hashable, make: Callable[[], SplitList]) -> SplitList:
        """The cached result of ``make`` for ``answer``; ``form`` is the rest of the cache key."""
        key = (answer.question, form)
        known = self._lists.get(key)
        made = known[1] if known is not None and known[0] is answer else make()
        self._lists.put(key, (answer, made), made.size_bytes + length_of(key))
        return made


def token(key: Key) -> str:
    """Encode ``key`` as a cursor for a URL."""
    return base64.urlsafe_b64encode(_encode(key)).rstrip(b"=").decode()


def _limit(query: Query) -> int:
    text = query.get("limit")
    try:
        return parse_uint(text) if text else 0
    except BadNumber as error:
        raise bad_request(f"?limit: {error}") from error


def _after(query: Query) -> Key | None:
    text = query.get("after")
    if not text:
        return None
    try:
        raw = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
        return tuple(msgspec.json.decode(raw, type=list[str]))
    except (ValueError, binascii.Error, msgspec.DecodeError) as error:
        raise bad_request("Invalid after") from error
