"""The answer cache: a question is evaluated once and served until a dependency changes.

Equal questions share one :class:`Answer`. When a command touches one of its topics, the answer is
invalidated and its blocking queries wake. Ten thousand watchers of one service cost one evaluation
and one encoding.

Invariants
    I1  ``_answers[q].live`` for every cached question, and only for those.
    I2  ``_by_topic[t]`` has exactly the live answers that depend on ``t``.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from typing_extensions import override

from lictor.registry.compat.encoding import encode_json as encode_json
from lictor.registry.compat.encoding import pack, units_of, unpack
from lictor.registry.limits.budget import LOOP_BUDGET, is_offloaded, metered, spend, spent
from lictor.registry.model.questions import Question, length_of
from lictor.registry.state.store import State
from lictor.registry.state.table import Topic
from lictor.registry.state.view import View

from .evaluate import ask, split_filter

MAX_ANSWERS: Final = 20_000
MAX_BYTES: Final = 64 * 1024 * 1024
"""For questions, encoded bodies and topics, as estimated by ``Answer.cost``."""

MAX_RECENT: Final = 4096
"""Questions that are remembered to detect a repeat. What is asked once is not cached."""

MAX_PASSED_OVER: Final = 32
"""Watched answers that one eviction skips before it lets the bound be exceeded."""

TOPIC_COST: Final = 150
"""Estimated bytes for one topic of one answer."""

MAX_TOPICS: Final = 16_384
"""Topics per answer. Beyond it the answer depends on whole tables and is invalidated more often."""

MAX_CHANGES: Final = 32_768
"""Topics that are recorded during an evaluation. Beyond it anything may have changed."""


class Answer:
    """The answer to one question at one state. Only :class:`AnswerCache` may modify it."""

    __slots__ = (
        "_body",
        "_changed",
        "_length",
        "_listeners",
        "_owner",
        "_packed",
        "counted",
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
        self, question: Question, value: Any, index: int, topics: set[Topic], owner: AnswerCache
    ) -> None:
        self.question = question
        self.value = value
        self.index = index
        """The highest index read."""
        self.version = index
        """Increases with every change of the value, whether from its data or from the caller's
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
        self.counted = 0
        """Its ``cost`` as last accounted for."""
        self._length = 0
        self._owner = owner
        self._body: bytes | None = None
        self._packed: bytes | None = None
        self._changed: asyncio.Event | None = None
        self._listeners: dict[Callable[[], None], None] | None = None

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
    def cost(self) -> int:
        """Its estimated size in bytes."""
        self._length = self._length or length_of(self.question)
        encoded = len(self._body or b"") + len(self._packed or b"")
        return TOPIC_COST * len(self.topics) + encoded + self._length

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
        self, question: Question, packed: bytes, kind: Any, index: int, owner: AnswerCache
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


def evaluate(state: State, question: Question, owner: AnswerCache) -> Answer:
    """The answer to ``question`` at ``state``, not cached yet; also from a worker thread."""
    view, before = View(state), spent()
    value = ask(view, question)
    weight = spent() - before
    topics = view.topics if len(view.topics) <= MAX_TOPICS else _coarse(view.topics)
    answer = Answer(question, value, view.index, topics, owner)
    answer.weight = weight
    answer.filtered = view.filtered
    answer.evaluated_at = state.index - state.offset
    if view.acl_index > view.index:
        answer.version = view.acl_index
    return answer


def _coarse(topics: set[Topic]) -> set[Topic]:
    """``topics``, with one for the whole table in place of very many of that table."""
    counts = Counter(topic[0] for topic in metered(topics))
    limit = MAX_TOPICS // len(counts)
    return {topic if counts[topic[0]] <= limit else topic[:1] for topic in metered(topics)}


class Changes:
    """What commands have touched since an evaluation began on a fork of the state."""

    def __init__(self) -> None:
        self.topics: set[Topic] | None = set()
        """``None`` where anything may have changed."""

    def add(self, topics: set[Topic]) -> None:
        """Record the topics of one batch."""
        if self.topics is not None and len(self.topics) + len(topics) <= MAX_CHANGES:
            self.topics |= topics
        else:
            self.topics = None

    def affect(self, answer: Answer) -> bool:
        """Whether a dependency of ``answer`` has changed."""
        if self.topics is None or not self.topics.isdisjoint(answer.topics):
            return True
        tables = {topic[0] for topic in answer.topics if topic[1:2] == ("prefix",)}
        for table in tables:
            below = tuple(str(it[2]) for it in answer.topics if it[:2] == (table, "prefix"))
            if any(it[:2] == (table, "key") and str(it[2]).startswith(below) for it in self.topics):
                return True
        return False


class AnswerCache:
    """The cache of live answers for one state."""

    def __init__(
        self, state: State, *, max_answers: int = MAX_ANSWERS, max_bytes: int = MAX_BYTES
    ) -> None:
        self.state = state
        self.evaluations = 0
        self.encodings = 0
        self._max_answers = max_answers
        self._max_bytes = max_bytes
        self._answers: OrderedDict[Question, Answer] = OrderedDict()
        self._by_topic: dict[Topic, set[Answer]] = {}
        self._prefix_lengths: dict[str, Counter[int]] = {}
        self._bytes = 0
        self._grown: deque[Answer] = deque(maxlen=max_answers)
        """Answers that worker threads have encoded, until the loop accounts for them."""
        self._recordings: list[Changes] = []
        self._recent: set[int] = set()
        """Hashes of the questions that were evaluated last."""

    def __len__(self) -> int:
        return len(self._answers)

    def get(self, question: Question) -> Answer:
        """The live answer to ``question``, evaluated now if there is none, however long it takes.

        Questions from outside go through :class:`~.evaluator.Evaluator`.
        """
        return self.cached(question) or self.compute(question)

    def cached(self, question: Question) -> Answer | None:
        """The live answer to ``question``, if there is one."""
        answer = self._answers.get(question)
        if answer is not None:
            self._answers.move_to_end(question)
        return answer

    def compute(self, question: Question, *, watched: bool = True) -> Answer:
        """Evaluate ``question``, which has no live answer.

        The answer is cached, and live, if it may be ``watched`` or was given recently. Data that
        changes between any two reads is thus not cached.
        """
        split = None if watched else split_filter(question)
        answer = self._derive(question, *split) if split else evaluate(self.state, question, self)
        self.evaluations += 1
        if watched or self._is_repeat(question, answer.version):
            self._keep(answer)
        else:
            answer.live = False
        return answer

    def _derive(self, question: Question, whole: Question, keep: Callable[[Any], object]) -> Answer:
        """Answer a filtered ``question`` from the ``whole`` one, which all its filters share."""
        base = self.cached(whole) or self.compute(whole, watched=False)
        spend(base.weight if base.is_large else 0)
        before = spent()
        answer = Answer(question, keep(base.value), base.index, base.topics, self)
        answer.version, answer.filtered = base.version, base.filtered
        answer.weight = base.weight + spent() - before
        answer.evaluated_at = self.state.index - self.state.offset
        return answer

    def _is_repeat(self, question: Question, version: int) -> bool:
        """Whether ``question`` was asked recently, with the same ``version`` of its answer."""
        recent, digest = self._recent, hash((question, version))
        if digest in recent:
            return True
        if len(recent) >= MAX_RECENT:
            recent.clear()
        recent.add(digest)
        return False

    @contextmanager
    def recording(self) -> Iterator[Changes]:
        """Record what is touched while an evaluation runs on a fork of the present state."""
        changes = Changes()
        self._recordings.append(changes)
        try:
            yield changes
        finally:
            self._recordings.remove(changes)

    def adopt(self, answer: Answer, changes: Changes) -> None:
        """Cache an answer that was evaluated on a fork; if it is outdated, it is not live."""
        self.evaluations += 1
        if answer.question in self._answers or changes.affect(answer):
            answer.drop()
        else:
            self._keep(answer)

    def _keep(self, answer: Answer) -> None:
        self._answers[answer.question] = answer
        for topic in answer.topics:
            self._by_topic.setdefault(topic, set()).add(answer)
            if len(topic) == 3 and topic[1] == "prefix":
                lengths = self._prefix_lengths.setdefault(str(topic[0]), Counter())
                lengths[len(str(topic[2]))] += 1
        self._count(answer)
        while self._grown:
            self._count(self._grown.popleft())
        self._evict(keep=answer)  # the caller may be about to watch it

    def touch(self, topics: set[Topic]) -> None:
        """Invalidate every answer that depends on one of ``topics`` and wake its watchers."""
        for changes in self._recordings:
            changes.add(topics)
        by_topic = self._by_topic
        for topic in by_topic.keys() & topics:
            for answer in tuple(by_topic.get(topic, ())):
                self._forget(answer)
        for table, lengths in tuple(self._prefix_lengths.items()):
            for topic in topics if lengths else ():
                if len(topic) == 3 and topic[1] == "key" and topic[0] == table:
                    self._touch_prefixes(table, str(topic[2]))

    def touch_keys(self, table: str, keys: list[str]) -> None:
        """:meth:`touch` for very many ``keys``, ascending, at the cost of the topics watched."""
        if not keys:
            return
        for changes in self._recordings:
            changes.topics = None
        for topic in [it for it in self._by_topic if it[0] == table and len(it) == 3]:
            name = str(topic[2])
            at = bisect_left(keys, name)
            if at < len(keys) and (
                keys[at].startswith(name) if topic[1] == "prefix" else keys[at] == name
            ):
                for answer in tuple(self._by_topic.get(topic, ())):
                    self._forget(answer)

    def reset(self, state: State) -> None:
        """Switch to another ``state``, invalidating every answer."""
        self.state = state
        for changes in self._recordings:
            changes.topics = None
        for answer in tuple(self._answers.values()):
            self._forget(answer)

    def grew(self, answer: Answer) -> None:
        """Account for a body that was encoded after the answer was cached."""
        self.encodings += 1
        if not answer.live or not answer.counted:
            return
        if is_offloaded():
            self._grown.append(answer)
        else:
            self._count(answer)
            self._evict(keep=answer)

    def _count(self, answer: Answer) -> None:
        if answer.live:
            cost = answer.cost
            self._bytes += cost - answer.counted
            answer.counted = cost

    def _touch_prefixes(self, table: str, key: str) -> None:
        for length in tuple(self._prefix_lengths[table]):
            if length <= len(key):
                watched = self._by_topic.get((table, "prefix", key[:length]), ())
                for answer in tuple(watched):
                    self._forget(answer)

    def _forget(self, answer: Answer) -> None:
        if self._answers.pop(answer.question, None) is None:
            return
        self._bytes -= answer.counted
        for topic in answer.topics:
            holders = self._by_topic[topic]
            holders.discard(answer)
            if not holders:
                del self._by_topic[topic]
            if len(topic) == 3 and topic[1] == "prefix":
                lengths = self._prefix_lengths[str(topic[0])]
                length = len(str(topic[2]))
                lengths[length] -= 1
                if not lengths[length]:
                    del lengths[length]
        answer.drop()

    def _evict(self, keep: Answer) -> None:
        """Evict the least recently used unwatched answers while a bound is exceeded."""
        if len(self._answers) <= self._max_answers and self._bytes <= self._max_bytes:
            return
        passed_over = 0
        while passed_over < MAX_PASSED_OVER and self._answers:
            if len(self._answers) <= self._max_answers and self._bytes <= self._max_bytes:
                return
            question, oldest = next(iter(self._answers.items()))
            if oldest is keep or oldest.watchers:
                self._answers.move_to_end(question)
                passed_over += 1
            else:
                self._forget(oldest)
