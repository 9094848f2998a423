"""The answer cache: a question is evaluated once and served until a dependency changes.

Equal questions share one :class:`Answer`. When a command touches one of its topics, the answer is
invalidated and its blocking queries wake. Ten thousand watchers of one service cost one evaluation
and one encoding. A list is not evaluated again: ``materializer.py`` updates its changed rows.

Invariants
    I1  ``_answers[q].live`` for every cached question, and only for those.
    I2  ``_by_topic`` has exactly the live answers, under their topics.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from lictor.registry.limits.budget import is_offloaded, metered, spend, spent
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.state.store import State
from lictor.registry.state.table import Topic
from lictor.registry.state.view import View
from lictor.runtime.cache_budget import CacheBudget

from .acl_filter import Caller
from .answer import Answer, RowAnswer
from .evaluate import LOOKUPS, ask, split_filter
from .materialized import Materialized, Selection
from .materializer import RECORD_COST, Materializer, Plan, plan_of
from .residents import Residents
from .row_source import ChangedRanges
from .suspension import refuse_suspended
from .token_resolver import ResolvedTokens, resolve_live
from .topic_index import TopicIndex

MAX_ANSWERS: Final = 20_000
MAX_BYTES: Final = 64 * 1024 * 1024
"""For questions, encoded bodies and topics, as estimated by ``Answer.cost``. It grows with the
catalog, so that a list of all of it can stay materialized."""

MAX_EXPIRED: Final = 4096
"""Entries that one sweep drops, so that it does not stall the event loop."""

MAX_RECENT: Final = 4096
"""Questions that are remembered to detect a repeat. What is asked once is not cached."""


MAX_TOPICS: Final = 16_384
"""Topics per answer. Beyond it the answer depends on whole tables and is invalidated more often."""

WILDCARD_VERSIONS: Final = 1 << 40
"""Added to the version of an answer that expands a gateway's ``*``. A server of 0.6.0 that links
more services at the same index adds nothing, so no client mistakes one answer for the other."""

MAX_CHANGES: Final = 32_768
"""Topics that are recorded during an evaluation. Beyond it anything may have changed."""


def evaluate(state: State, question: Question, owner: AnswerCache) -> Answer:
    """The answer to ``question`` at ``state``, not cached yet; also from a worker thread."""
    if state.migration.rows:
        refuse_suspended(state, question)
    view, before = View(state), spent()
    value = ask(view, question)
    weight = spent() - before
    topics = view.topics if len(view.topics) <= MAX_TOPICS else _coarse(view.topics)
    answer = Answer(question, value, view.index, topics, owner)
    answer.weight = weight
    _stamp(answer, view)
    return answer


def _stamp(answer: Answer, view: View) -> None:
    answer.filtered = view.filtered
    answer.evaluated_at = view.state.index - view.state.offset
    highest = max(view.acl_index, view.index)
    answer.version = highest + view.acl_checksum
    if view.has_wildcard:
        answer.version += WILDCARD_VERSIONS
    if view.acl_index and not view.is_same_for_all:
        answer.data_index, answer.index = view.index, highest


def _coarse(topics: set[Topic]) -> set[Topic]:
    """``topics``, with one for the whole table in place of very many of that table."""
    counts = Counter(topic[0] for topic in metered(topics))
    limit = MAX_TOPICS // len(counts)
    return {topic if counts[topic[0]] <= limit else topic[:1] for topic in metered(topics)}


def _is_list(entry: Answer | Materialized) -> bool:
    return isinstance(entry, Materialized)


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
    """The cache of live answers for one state. Its bounds apply to what is not watched."""

    def __init__(
        self,
        state: State,
        *,
        budget: CacheBudget | None = None,
        max_answers: int = MAX_ANSWERS,
        max_bytes: int = MAX_BYTES,
    ) -> None:
        self.state = state
        budget = budget or CacheBudget()
        self._account = budget.join("answers", self)
        self._tokens = state.resolved_tokens = ResolvedTokens(budget)
        self.evaluations = 0
        self.encodings = 0
        self._max_bytes = max_bytes
        self._answers: dict[Question, Answer] = {}
        self._by_topic: TopicIndex[Answer] = TopicIndex()
        self._residents: Residents[Answer | Materialized] = Residents(
            max_entries=max_answers,
            max_bytes=self._limit,
            is_watched=self._is_watched,
            evict=self._evict,
        )
        self._results = Materializer(self._residents, self._invalidate, self._is_repeat, budget)
        self._grown: deque[Answer] = deque(maxlen=max_answers)
        """Answers that worker threads have encoded, until the loop accounts for them."""
        self._recordings: list[Changes] = []
        self._recent: set[int] = set()
        """Hashes of what was asked last."""

    def __len__(self) -> int:
        return len(self._answers)

    @property
    def watched_bytes(self) -> int:
        """The estimated size of what stays beyond the bounds because it is watched."""
        return self._residents.watched_bytes

    @property
    def size_bytes(self) -> int:
        """The estimated size of all answers and materialized lists."""
        return self._residents.size_bytes + self._residents.watched_bytes

    def trim(self, _max_bytes: int, /) -> None:
        """Evict down to the budget's limit, plus the allowance for the catalog."""
        self._residents.trim(keep=())

    def expire(self) -> None:
        """Drop what was not used since the last sweep, except lists that are cheap to update."""
        while self._grown:
            self._count(self._grown.popleft())
        self._residents.review(MAX_EXPIRED, self._stays_aside)
        left = MAX_EXPIRED
        # answers first: they keep their lists
        for entry in sorted(self._residents.oldest_first(), key=_is_list):
            if self._is_in_use(entry):
                continue
            if entry.was_read:
                entry.was_read = False
            elif left and self._has_expired(entry):
                self._evict(entry)
                left -= 1

    def _stays_aside(self, entry: Answer | Materialized) -> bool:
        """Whether a sweep leaves it beyond the bounds. An idle list's grace ends with the next."""
        if not self._is_watched(entry):
            return False
        if self._is_in_use(entry):
            return True
        was_read, entry.was_read = entry.was_read, False
        return was_read

    def _is_in_use(self, entry: Answer | Materialized) -> bool:
        if isinstance(entry, Answer):
            return entry.watchers > 0
        return entry.topic in self._by_topic.dependents

    def _has_expired(self, idle: Answer | Materialized) -> bool:
        if idle not in self._residents:  # it went with its parent
            return False
        return isinstance(idle, Answer) or not idle.is_worth_keeping(self.state)

    def get(self, question: Question) -> Answer:
        """The live answer to ``question``, evaluated now if there is none, however long it takes.

        Questions from outside go through :class:`~.evaluator.Evaluator`.
        """
        return self.cached(question) or self.compute(question)

    def cached(self, question: Question) -> Answer | None:
        """The live answer to ``question``, if there is one."""
        answer = self._answers.get(question)
        if answer is not None:
            answer.was_read = True
            self._residents.use(answer)
            for each in answer.chain if type(answer) is RowAnswer else ():
                self._residents.use(each)
        return answer

    def compute(self, question: Question, *, watched: bool = True) -> Answer:
        """Evaluate ``question``, which has no live answer.

        The answer is cached, and live, if it may be ``watched`` or was given recently. Data that
        changes between any two reads is thus not cached.

        Raises:
            Unfinished: a long list has used up the budget, and goes on at the next call.
        """
        answer: Answer | None = None
        if (plan := plan_of(question)) is not None:
            answer = self._from_rows(question, plan, watched=watched)
        if answer is None and not watched and (split := split_filter(question)):
            answer = self._derive(question, *split)
        answer = answer or evaluate(self.state, question, self)
        self.evaluations += 1
        if answer.live and (watched or self._is_repeat((question, answer.version))):
            self._keep(answer)
        else:
            answer.drop()
        return answer

    def look_up(self, question: Question) -> Answer | None:
        """The answer to an unwatched lookup of one record; ``None`` for any other question.

        It is what :meth:`cached` or :meth:`compute` would give, without the steps for lists.
        """
        plain = question.question if type(question) is WithToken else question
        declared = LOOKUPS.get(type(plain))
        if declared is None:
            return None
        if question in self._answers:
            return self.cached(question)
        if self.state.migration.rows:
            refuse_suspended(self.state, plain)
        view = View(self.state)
        if type(question) is WithToken:
            secret, settings = question.secret, question.manner
            caller = Caller(view, secret, settings, resolve_live(view, secret, settings))
            value = declared.evaluate_as(view, caller, plain, None)
        else:
            value = declared.evaluate(view, plain)
        answer = Answer(question, value, view.index, view.topics, self)
        _stamp(answer, view)
        self.evaluations += 1
        if self._is_repeat((question, answer.version)):
            self._keep(answer)
        else:
            answer.live = False
        return answer

    def _from_rows(self, question: Question, plan: Plan, *, watched: bool) -> Answer | None:
        if self.state.migration.rows:
            refuse_suspended(self.state, plan.plain)
        view = View(self.state)
        chain = self._results.read(view, plan, watched=watched)
        if chain is None:
            return None
        last = chain[-1]
        answer = RowAnswer(question, last.current, view.index, view.topics, self)
        answer.chain = chain
        _stamp(answer, view)
        if isinstance(last, Selection) and last.is_transient:
            self._results.drop(last)
            answer.drop()
        return answer

    def _derive(self, question: Question, whole: Question, keep: Callable[[Any], object]) -> Answer:
        """Answer a filtered ``question`` from the ``whole`` one, which all its filters share."""
        base = self.cached(whole) or self.compute(whole, watched=False)
        spend(base.weight if base.is_large else 0)
        before = spent()
        answer = Answer(question, keep(base.value), base.index, base.topics, self)
        answer.version, answer.filtered = base.version, base.filtered
        answer.data_index = base.data_index
        answer.weight = base.weight + spent() - before
        answer.evaluated_at = self.state.index - self.state.offset
        return answer

    def _is_repeat(self, asked: Hashable) -> bool:
        """Whether the same was ``asked`` recently."""
        recent, digest = self._recent, hash(asked)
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
        self._by_topic.add(answer, answer.topics)
        while self._grown:
            self._count(self._grown.popleft())
        self._residents.put(answer, answer.cost)
        self._trim(keep=answer)

    def touch(self, topics: set[Topic], ranges: ChangedRanges | None = None) -> None:
        """Invalidate every answer that depends on one of ``topics`` and wake its watchers.

        A long command also gives their ``ranges``, and its KV keys to :meth:`touch_keys`.
        """
        for changes in self._recordings:
            changes.add(topics)
        if not self._tokens.secrets.keys().isdisjoint(topics):
            self._tokens.touch(topics)
        if self._results:
            self._results.touch(self.state, topics, ranges)
        for answer in self._by_topic.touched(topics) if self._answers else ():
            self._forget(answer)

    def touch_keys(self, table: str, keys: list[str]) -> None:
        """:meth:`touch` for very many ``keys``, ascending, at the cost of the topics watched."""
        if not keys:
            return
        for changes in self._recordings:
            changes.topics = None
        self._results.touch_keys(table, keys)
        for answer in self._by_topic.touched_by_keys(table, keys):
            self._forget(answer)

    def has_watchers(self, topic: Topic) -> bool:
        """Whether somebody waits for a change of an answer that depends on ``topic``."""
        return any(each.watchers for each in self._by_topic.dependents.get(topic, ()))

    def reset(self, state: State) -> None:
        """Switch to another ``state``, invalidating every answer."""
        self.state = state
        for changes in self._recordings:
            changes.topics = None
        self._tokens.clear()
        state.resolved_tokens = self._tokens
        self._results.reset()
        for answer in tuple(self._answers.values()):
            self._forget(answer)

    def grew(self, answer: Answer) -> None:
        """Account for a body that was encoded after the answer was cached."""
        self.encodings += 1
        if not answer.live and type(answer) is Answer:  # no cache holds the body
            return
        if is_offloaded():
            has_list = type(answer) is RowAnswer and answer.chain
            if has_list or self._answers.get(answer.question) is answer:  # never a received one
                self._grown.append(answer)
        elif self._count(answer):
            self._trim(keep=answer)

    def _count(self, answer: Answer) -> bool:
        """Update the size of what holds the encodings of ``answer``, if that is cached."""
        holder = answer.chain[-1] if type(answer) is RowAnswer and answer.chain else answer
        if is_cached := holder in self._residents:
            self._residents.put(holder, holder.cost)
            self._residents.use(answer)
        return is_cached

    def _trim(self, keep: Answer) -> None:
        """Restore the bounds. The caller may be about to watch ``keep``."""
        self._residents.trim((keep, *keep.chain) if type(keep) is RowAnswer else (keep,))

    def _limit(self) -> int:
        state = self.state
        records = len(state.nodes.rows) + len(state.services.rows) + len(state.checks.rows)
        share = self._account.limit(self._residents.size_bytes + self._residents.watched_bytes)
        return min(self._max_bytes, share) + RECORD_COST * records

    def _is_watched(self, entry: Answer | Materialized) -> bool:
        if isinstance(entry, Answer):
            return entry.watchers > 0
        return entry.is_spared(is_watched=self.has_watchers(entry.topic))

    def _evict(self, entry: Answer | Materialized) -> None:
        if isinstance(entry, Answer):
            self._forget(entry)
        else:
            self._results.abandon(entry)

    def _invalidate(self, topic: Topic) -> None:
        for answer in tuple(self._by_topic.dependents.get(topic, ())):
            self._forget(answer)

    def _forget(self, answer: Answer) -> None:
        if self._answers.get(answer.question) is answer:
            del self._answers[answer.question]
            self._residents.discard(answer)
            self._by_topic.remove(answer, answer.topics)
            answer.drop()
