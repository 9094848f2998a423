"""The answer to a question: its value, index and dependencies, and who waits for it to change."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final, Protocol, override

from lictor.registry.compat.encoding import encode_json, pack, units_of, unpack
from lictor.registry.compat.streaming import packed_size
from lictor.registry.limits.budget import LOOP_BUDGET, spend
from lictor.registry.model.questions.base import Question, length_of
from lictor.registry.state.store import State
from lictor.registry.state.table import Topic

from .materialized import Materialized
from .rows import RowList
from .shared_rows import SharedRows

ANSWER_COST: Final = 700
TOPIC_COST: Final = 350
"""Estimated bytes of a cached answer, and of each of its topics with its entry in the index."""


class Owner(Protocol):
    """The cache that an answer belongs to."""

    state: State

    def grew(self, answer: Answer) -> None:
        """Account for an encoding of ``answer``."""


class Answer:
    """The answer to one question at one state. Only its owner may modify it."""

    __slots__ = (
        "_body",
        "_changed",
        "_length",
        "_listeners",
        "_owner",
        "_packed",
        "_packed_size",
        "data_index",
        "evaluated_at",
        "filtered",
        "index",
        "live",
        "question",
        "topics",
        "value",
        "version",
        "was_read",
        "watchers",
        "weight",
    )  # fmt: skip

    def __init__(
        self, question: Question, value: Any, index: int, topics: set[Topic], owner: Owner
    ) -> None:
        self.question = question
        self.value = value
        self.index = index
        """The highest index read, also of the caller's ACL records if they shape the value."""
        self.data_index: int | None = None
        """On a server, ``index`` without those records; ``None`` if they do not count."""
        self.version = index
        """Changes with every change of the value, whether from its data or from the caller's
        ACLs.
        """
        self.topics = topics
        self.filtered = False
        """Whether ACLs removed part of the value, and the caller may know that."""
        self.live = True
        """False once a dependency has changed."""
        self.watchers = 0
        """The number of waiting watchers, maintained by the watchers."""
        self.was_read = True
        """Set on every cache hit; cleared by code that tracks usage."""
        self.weight = 0
        """Work units that its evaluation took; see :mod:`~.budget`."""
        self.evaluated_at = 0
        """The Raft index of the last command in the state that it was evaluated on."""
        self._length = self._packed_size = 0
        self._owner = owner
        self._body: bytes | None = None
        self._packed: bytes | None = None
        self._changed: asyncio.Event | None = None
        self._listeners: dict[Callable[[], None], None] | None = None

    @property
    def rows(self) -> RowList | None:
        """The value as rows, which know their changes; ``None`` unless it is materialized."""
        return None

    @property
    def encodings(self) -> Hashable:
        """What caches its encodings. Workers with the same wait for each other, to encode once."""
        return self

    @property
    def is_rewound(self) -> bool:
        """Whether the state is now older than when it was evaluated: its log was set aside."""
        state = self._owner.state
        return state.index - state.offset < self.evaluated_at

    @property
    def is_large(self) -> bool:
        """Whether traversing its value may take too long for the event loop."""
        return self.weight > LOOP_BUDGET

    @property
    def body(self) -> bytes:
        """The value as JSON, encoded once; also from a worker thread."""
        if self._body is None:
            if self.weight:
                spend(self.weight)
            self._body = encode_json(self.value)
            self._owner.grew(self)
        return self._body

    @property
    def packed(self) -> bytes:
        """The value as MessagePack for RPC, encoded once; also from a worker thread."""
        if self._packed is None:
            spend(self.weight)
            self._packed = pack(self.value)
            self._owner.grew(self)
        return self._packed

    @property
    def packed_size(self) -> int:
        """The length of :attr:`packed`, without keeping that; also from a worker thread."""
        if self._packed is not None:
            return len(self._packed)
        if not self._packed_size:
            spend(self.weight)
            self._packed_size = packed_size(self.value)
        return self._packed_size

    @property
    def cost(self) -> int:
        """Its estimated size in bytes."""
        self._length = self._length or length_of(self.question)
        encoded = len(self._body or b"") + len(self._packed or b"")
        return ANSWER_COST + TOPIC_COST * len(self.topics) + encoded + self._length

    def has_same_value(self, other: Answer) -> bool:
        """Whether a caller could not tell the two apart, but by their index.

        Long values that are neither rows nor received over RPC are not compared, and differ if the
        caller's ACL records have changed.
        """
        if self.filtered != other.filtered:
            return False
        if self.rows is not None and other.rows is not None:
            return len(self.rows) == len(other.rows) and not self.rows.changes_since(other.rows)
        if not (self.is_large or other.is_large):
            return bool(self.value == other.value)
        if isinstance(self, PackedAnswer) or isinstance(other, PackedAnswer):
            return self.packed == other.packed
        return self.version == other.version

    def renewed(self) -> Answer:
        """A live answer with the same value and index, and no watchers."""
        answer = Answer(self.question, self.value, self.index, set(), self._owner)
        answer.filtered = self.filtered
        return answer

    def changed(self) -> asyncio.Event:
        """An event that is set when the answer is no longer live."""
        if self._changed is None:
            self._changed = asyncio.Event()
            if not self.live:
                self._changed.set()
        return self._changed

    def listen(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` once when the answer is invalidated; it counts as a watcher."""
        if self._listeners is None:
            self._listeners = {}
        self._listeners[listener] = None
        self.watchers += 1

    def ignore(self, listener: Callable[[], None]) -> None:
        """Remove ``listener``."""
        if self._listeners is not None and listener in self._listeners:
            del self._listeners[listener]
            self.watchers -= 1

    def drop(self) -> None:
        """Invalidate the answer and notify its watchers. Called by the owning cache."""
        self.live = False
        if self._changed is not None:
            self._changed.set()
        listeners, self._listeners = self._listeners, None
        for listener in listeners or ():
            self.watchers -= 1
            listener()


class PackedAnswer(Answer):
    """A large answer from a server. Its value is decoded on first use, as by a worker thread."""

    __slots__ = ("_kind",)

    def __init__(
        self, question: Question, packed: bytes, kind: Any, index: int, owner: Owner
    ) -> None:
        super().__init__(question, None, index, set(), owner)
        del self.value
        self._packed = packed
        self._kind = kind
        self.weight = LOOP_BUDGET + units_of(len(packed))

    @override
    def renewed(self) -> Answer:
        answer = PackedAnswer(self.question, self.packed, self._kind, self.index, self._owner)
        answer.filtered = self.filtered
        return answer

    def __getattr__(self, name: str) -> Any:
        if name != "value":
            raise AttributeError(name)
        spend(self.weight)
        self.value = unpack(self._packed, self._kind)
        return self.value


class RowAnswer(Answer):
    """A list whose rows and encodings are ``shared`` with other versions and other tokens."""

    __slots__ = ("chain", "shared")

    def __init__(
        self, question: Question, shared: SharedRows, index: int, topics: set[Topic], owner: Owner
    ) -> None:
        super().__init__(question, None, index, topics, owner)
        del self.value
        self.shared = shared
        self.weight = shared.weight
        self.chain: Sequence[Materialized] = ()
        """On a server: the result that it is from, and the selections that lead to it."""

    @property
    @override
    def rows(self) -> RowList:
        return self.shared.rows

    @property
    @override
    def encodings(self) -> Hashable:
        return self.shared

    @property
    @override
    def body(self) -> bytes:
        return self._encoded(lambda: self.shared.body)

    @property
    @override
    def packed(self) -> bytes:
        return self._encoded(lambda: self.shared.packed)

    def _encoded(self, encode: Callable[[], bytes]) -> bytes:
        was_encoded, encoded = self.shared.is_encoded, encode()
        if not was_encoded:
            self._owner.grew(self)
        return encoded

    @override
    def renewed(self) -> Answer:
        answer = RowAnswer(self.question, self.shared, self.index, set(), self._owner)
        answer.filtered = self.filtered
        return answer

    def __getattr__(self, name: str) -> Any:
        if name != "value":
            raise AttributeError(name)
        return self.shared.value
