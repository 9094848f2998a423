"""Answers NXDOMAIN for names that were never asked, from one listing of the names that exist.

This is aggressive negative caching in the manner of RFC 8198. While many missing names are asked,
one live answer denies them all, with no evaluation, RPC or cache entry for each. The reply to one
missing name is the template for every query that differs only in the letters of its first label.

Invariants
    I1  A name is denied only while the listing is live, and within the second of the reply's SOA.
    I2  A listing is read only after more misses in one second than it costs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from lictor.dns.codec.wire import NAME_OFFSET
from lictor.dns.nonterminals import parents
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import ListNodes, NameServices
from lictor.registry.queries.answer import Answer

MIN_MISSES: Final = 100
"""Misses in one second after which a listing is read. Each eight of its names add one."""

MAX_TEMPLATES: Final = 1024
MAX_TEMPLATE_BYTES: Final = 1024

_LABEL_AT: Final = NAME_OFFSET + 1
_PLAIN: Final = b"abcdefghijklmnopqrstuvwxyz0123456789-_"

_EXISTING: Final[dict[Question, Callable[[Any], Iterable[str]]]] = {
    NameServices(): list,
    ListNodes(): lambda nodes: [
        *(node.name for node in nodes),
        *parents(node.name for node in nodes),
    ],
}
"""For each listing, the first labels that it does not deny."""


class Listing:
    """The names of one kind that exist, once they are worth reading."""

    def __init__(self, question: Question) -> None:
        self.question = question
        self.answer: Answer | None = None
        self.names: frozenset[bytes] = frozenset()
        self._second = 0
        self._misses = 0

    def is_due(self, second: int) -> bool:
        """Count a miss in ``second``; return whether to read the listing now (I2)."""
        if self.answer is not None and self.answer.live:
            return False
        self._misses = self._misses + 1 if second == self._second else 1
        self._second = second
        if self._misses < MIN_MISSES + len(self.names) // 8:
            return False
        self._misses = 0
        return True

    def load(self, answer: Answer) -> None:
        """Take the names from ``answer``."""
        found = _EXISTING[self.question](answer.value)
        self.answer, self.names = answer, frozenset(name.lower().encode() for name in found)


class NegativeCache:
    """The templates of one transport. Keys and replies are packets without their ids."""

    def __init__(self) -> None:
        self._templates: dict[bytes, tuple[bytes, bytes, Listing]] = {}
        self._second = 0

    def find(self, key: bytes, second: int) -> bytes | None:
        """The NXDOMAIN reply to ``key``, if a listing proves it (I1)."""
        if second != self._second or len(key) <= _LABEL_AT:
            return None
        end = _LABEL_AT + key[NAME_OFFSET]
        template = self._templates.get(key[:_LABEL_AT] + key[end:])
        if template is None:
            return None
        head, tail, listing = template
        answer, label = listing.answer, key[_LABEL_AT:end]
        lowered = label.lower()
        if answer is None or not answer.live or lowered in listing.names or not _is_plain(lowered):
            return None
        answer.was_read = True
        return head + label + tail

    def store(self, key: bytes, wire: bytes, listing: Listing, second: int) -> None:
        """Keep ``wire``, which denies the first label of ``key`` because ``listing`` lacks it."""
        if second != self._second:
            self._templates.clear()
            self._second = second
        end = _LABEL_AT + key[NAME_OFFSET]
        has_capacity = (
            len(self._templates) < MAX_TEMPLATES and len(key) + len(wire) <= MAX_TEMPLATE_BYTES
        )
        if has_capacity and _is_plain(key[_LABEL_AT:end].lower()):
            self._templates[key[:_LABEL_AT] + key[end:]] = wire[:_LABEL_AT], wire[end:], listing

    def clear(self) -> None:
        """Drop every template."""
        self._templates.clear()


def _is_plain(label: bytes) -> bool:
    """Whether ``label`` is read as it is: it has no escapes, and is not in RFC 2782 form."""
    return not label.translate(None, _PLAIN) and label[:1] != b"_"
