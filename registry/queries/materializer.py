"""Answers list questions from materialized results, and marks those when the state changes.

All tokens share the :class:`Result` of a question. Whether a token may read all of it is decided
from its rules, without looking at a row; tokens that may not share a :class:`Selection` with those
whose rules hide the same rows, and the same credentials of checks.

Invariants
    I1  ``_by_range`` has every result under each of its ranges, and ``_by_topic`` under the topics
        in ``_topics``, so no change passes a result unnoticed.
    I2  Every result and selection is in ``residents``. One that is dropped takes its selections
        and its answers with it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from lictor.registry.acl.authorizer import Authorizer, Resource
from lictor.registry.acl.check_credentials import Owner, may_see, without_credentials
from lictor.registry.acl.rule_tables import ReadableNames
from lictor.registry.filter import compile_filter
from lictor.registry.limits.budget import LOOP_BUDGET, Budget, OverBudget, metered, remaining, spend
from lictor.registry.limits.workers import CHEAP_UNITS
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.kv import ListKeys, NameKeys
from lictor.registry.model.questions.wrappers import Filtered, WithToken
from lictor.registry.state.store import State
from lictor.registry.state.table import Topic
from lictor.registry.state.view import View
from lictor.runtime.cache_budget import CacheBudget
from lictor.runtime.lru import LRUMap

from .acl_filter import Caller, RowsNamed, is_among
from .declarations import QUERIES
from .evaluate import FILTERS
from .materialized import Materialized, Outdated, Predicate, Result, Selection, Show
from .residents import Residents
from .row_source import ChangedRanges, RowSource, changed_records, count_in
from .topic_index import TopicIndex

FEW_RECORDS: Final = 16
MANY_RECORDS: Final = 512
"""A watched question is materialized at once if it has more than a few records, and else when it is
evaluated again. For an unwatched one the same holds with many, and a few are never enough."""

WHOLE_KEYS: Final = 2048
"""Takes the place of ``MANY_RECORDS`` for keys: a whole list costs a tenth of making its rows."""

RECORD_COST: Final = 1024
"""Estimated bytes that a record adds to a result, before that is built."""

MANY_KEYS: Final = 8192
KEY_COST: Final = 256
"""Prefixes overlap, so their lists could multiply the state. Those of more than ``MANY_KEYS`` keys
have one key for each ``KEY_COST`` bytes of the cache budget together, unless there is only one."""

MAX_ROW_UNITS: Final = 4 * LOOP_BUDGET
"""Work that a slice may exceed its allowance by, to finish one row."""

DECLINED_FOR: Final = 1024
"""Log entries for which a question is evaluated whole, after it could not be followed."""


FEW_SERVICES: Final = 16
"""Up to this many service names in a result are each checked against a token's rules."""

Scope: TypeAlias = tuple[tuple[Resource, ReadableNames | frozenset[str]], ...]
"""The readable names of each resource of which some may be hidden."""


class Unfinished(OverBudget):
    """The budget was used up, but the work so far is kept: ask again in the next iteration."""


class Plan(NamedTuple):
    """A question that is a list of rows, taken apart."""

    source: type[RowSource]
    plain: Question
    filtered: Filtered | None
    token: WithToken | None

    @property
    def whole(self) -> Question:
        """The question of its :class:`Result`."""
        return self.filtered if self.filtered and self.source.applies_filter else self.plain

    def matches(self) -> Predicate | None:
        """Its compiled filter. Raises Refused."""
        if self.filtered is None:
            return None
        return compile_filter(self.filtered.expression, FILTERS[type(self.plain)])


def plan_of(question: Question) -> Plan | None:
    """The parts of ``question``, if it can be materialized."""
    token = filtered = None
    if type(question) is WithToken:
        token, question = question, question.question
    if type(question) is Filtered:
        filtered, question = question, question.question
    declared = QUERIES.get(type(question))
    source = declared.rows if declared else None
    if source is None or not source.supports(question, is_filtered=filtered is not None):
        return None
    return Plan(source, question, filtered, token)


class Materializer:
    """The results of one answer cache.

    ``invalidate`` drops the answers that depend on a topic. ``is_repeat`` says whether something
    was asked recently.
    """

    def __init__(
        self,
        residents: Residents[Any],
        invalidate: Callable[[Topic], None],
        is_repeat: Callable[[Hashable], bool],
        budget: CacheBudget,
    ) -> None:
        self._budget = budget
        self._long_key_lists: dict[Question, int] = {}
        """The results that began with more than ``MANY_KEYS`` keys, and with how many."""
        self._residents = residents
        self._invalidate = invalidate
        self._is_repeat = is_repeat
        self._results: dict[Question, Result] = {}
        self._by_range: TopicIndex[Result] = TopicIndex()
        self._by_topic: TopicIndex[Result] = TopicIndex()
        self._topics: dict[Result, set[Topic]] = {}
        self._declined: LRUMap[Question, int] = LRUMap(256)
        """Until which index of the state."""
        self._index = 0
        """Of the state, at the last read or change."""

    def __len__(self) -> int:
        return len(self._results)

    # -- reading -----------------------------------------------------------------------------------

    def read(self, view: View, plan: Plan, *, watched: bool) -> list[Materialized] | None:
        """The result and the selections of it that lead to the answer, which is the last.

        ``view`` gets the answer's index and dependencies. ``None``: evaluate the question whole.

        Raises:
            Unfinished: ask again.
            RegistryError: the question is refused.
        """
        self._index = view.state.index
        if self._declined and any(
            self._index < self._declined.get(each, 0)
            for each in (plan.whole, plan.filtered)
            if each
        ):
            return None
        matches = plan.matches()
        known = self._results.get(plan.whole)
        source = known.source if known else plan.source(plan.plain, matches)
        caller = Caller(view, plan.token.secret, plan.token.manner) if plan.token else None
        if caller:
            caller.granted  # noqa: B018 - an unknown token causes no work
            caller.require_lists()
            source.authorize(caller)
            name = source.proxied
            if name and not caller.authorizer.readable("service").has_caseless(name):
                return None  # the query's ACL rule decides, by the stored spelling
            if source.needs_all_nodes and not caller.authorizer.readable("node").has_all():
                return None
        result = known or self._begin(view, plan, source, watched=watched)
        if result is None:
            return None
        chain, allowance = list[Materialized]([result]), remaining()
        budget = Budget(allowance + MAX_ROW_UNITS)
        try:
            with budget:
                is_done = self._advance(result, view, allowance) and self._select(
                    chain, plan, caller, matches, allowance, watched=watched
                )
        except Outdated:
            self.drop(result)
            return self.read(view, plan, watched=watched)
        except OverBudget:
            self._give_up(plan, chain)
            spend(budget.spent)
            return None
        except BaseException:
            self._give_up(plan, chain)
            raise
        with suppress(OverBudget):  # it only counts: nothing is left to abort
            spend(budget.spent)
        self._keep(chain, None if is_done else _declinable(plan, chain))
        if not is_done:
            raise Unfinished
        view.raise_index(result.index)
        view.topics.update(each.topic for each in chain)
        return chain

    def _keep(self, chain: list[Materialized], awaited_by: Question | None) -> None:
        chain[-1].awaited_by = awaited_by
        for each in chain:
            each.note_read(is_finished=awaited_by is None)
            self._residents.put(each, each.cost)
        for each in chain[:-1]:
            each.awaited_by = None
        self._residents.trim(keep=chain)

    def _advance(self, result: Result, view: View, allowance: float) -> bool:
        """Do a slice of work on ``result``; return whether it is up to date."""
        range_topics, row_topics = result.range_topics, result.row_topics
        is_done = result.advance(view.state, allowance)
        if result.range_topics is not range_topics or result.row_topics is not row_topics:
            self._by_topic.remove(result, self._topics[result])
            self._depend(result)
        self._drop_lagging(result)
        return is_done

    def _begin(self, view: View, plan: Plan, source: RowSource, *, watched: bool) -> Result | None:
        """A result without rows yet; ``None`` if it is not worth having."""
        own = View(view.state)
        ranges = source.ranges(own)
        count = sum(count_in(view.state, each) for each in ranges)
        if not self._is_worth_it(plan, count, watched=watched):
            return None
        has_many_keys = count > MANY_KEYS and isinstance(plan.plain, ListKeys | NameKeys)
        if has_many_keys and not self._has_room_for_keys(count):
            return None
        if count > MANY_RECORDS:  # listing them cannot be done in slices, so it needs a turn
            if remaining() <= CHEAP_UNITS:
                raise Unfinished
            with suppress(OverBudget):
                spend(count // 16)
        result = self._results[plan.whole] = Result(plan.whole, source, own, ranges)
        if has_many_keys:
            self._long_key_lists[plan.whole] = count
        self._by_range.add(result, ranges)
        self._depend(result)
        return result

    def _has_room_for_keys(self, count: int) -> bool:
        held = sum(self._long_key_lists.values())
        return not held or (held + count) * KEY_COST <= self._budget.max_bytes

    def _is_worth_it(self, plan: Plan, count: int, *, watched: bool) -> bool:
        if watched and count:
            return count > FEW_RECORDS or self._is_repeat(plan.whole)
        if count <= FEW_RECORDS or count * RECORD_COST > self._residents.max_bytes():
            return False
        many = WHOLE_KEYS if isinstance(plan.plain, ListKeys | NameKeys) else MANY_RECORDS
        return count > many or self._is_repeat(plan.whole)

    def _depend(self, result: Result) -> None:
        self._topics[result] = result.range_topics | result.row_topics
        self._by_topic.add(result, self._topics[result])

    def _select(
        self,
        chain: list[Materialized],
        plan: Plan,
        caller: Caller | None,
        matches: Predicate | None,
        allowance: float,
        *,
        watched: bool,
    ) -> bool:
        """Extend ``chain`` by what the caller may read, and then by what the filter matches."""
        [result] = chain
        assert isinstance(result, Result)
        scope = _scope(result, caller.authorizer) if caller else ()
        owners = _shown_owners(result, caller) if caller and result.credential_owners else None
        if caller and (scope or owners is not None):
            is_readable = partial(_is_readable, result.source.guard, scope)
            show = None if owners is None else partial(_with_credentials_of, owners)
            if not self._extend(chain, (scope, owners), is_readable, allowance, show, is_kept=True):
                return False
            # not noted after a filter of what rows are made of, which could probe hidden records
            is_probe = plan.filtered is not None and plan.source.applies_filter
            if len(chain[-1].current.rows) < len(result.current.rows) and not is_probe:
                caller.note_filtered()
        if matches is None or plan.source.applies_filter:
            return True
        return self._extend(chain, plan.filtered, matches, allowance, is_kept=watched)

    def _extend(
        self,
        chain: list[Materialized],
        name: Hashable,
        matches: Predicate,
        allowance: float,
        show: Show | None = None,
        *,
        is_kept: bool,
    ) -> bool:
        parent = chain[-1]
        selection = parent.selections.get(name)
        if selection is None:
            selection = parent.selections[name] = Selection(parent, name, matches, show)
            selection.is_transient = not is_kept and not self._is_repeat(name)
        selection.is_transient &= not is_kept
        chain.append(selection)
        is_done = selection.advance(allowance)
        self._drop_lagging(selection)
        return is_done

    def _drop_lagging(self, parent: Materialized) -> None:
        while (lagging := parent.lagging()) is not None:
            self.abandon(lagging)

    def _give_up(self, plan: Plan, chain: list[Materialized]) -> None:
        """Drop the list that was interrupted inside a row, and evaluate its question whole."""
        for each in chain[:-1]:
            self._residents.put(each, each.cost)
        chain[-1].awaited_by = _declinable(plan, chain)
        self.abandon(chain[-1])

    # -- following the state -----------------------------------------------------------------------

    def touch(self, state: State, topics: set[Topic], ranges: ChangedRanges | None) -> None:
        """Mark the records that ``topics`` affect, and invalidate the answers of their results.

        A long command has too many records to mark, so the results of its ``ranges`` are dropped.
        """
        self._index = state.index
        stale = dict.fromkeys(self._by_topic.touched(topics), True)
        for result in stale:
            stale[result] = result.row_topics.isdisjoint(topics)
        if ranges is None:
            for result, within, key in self._affected(state, topics):
                stale[result] = result.mark(within, key) and stale.get(result, True)
        else:
            stale |= dict.fromkeys(self._within(ranges), False)
        for result, is_kept in stale.items():
            if is_kept:
                self._invalidate(result.topic)
            else:
                self.abandon(result)

    def _affected(
        self, state: State, topics: set[Topic]
    ) -> Iterator[tuple[Result, Topic, Hashable]]:
        results = self._by_range.dependents
        for within, key, join in changed_records(state, topics):
            for result in results.get(within, ()):
                if join in result.source.joins:
                    yield result, within, key
        for within, key in self._by_range.prefixes(topics):
            for result in results[within]:
                yield result, within, key

    def _within(self, ranges: ChangedRanges) -> Iterator[Result]:
        results = self._by_range.dependents
        for join, changed in ranges.items():
            for within in results.keys() & changed:
                yield from (each for each in results[within] if join in each.source.joins)

    def touch_keys(self, table: str, keys: list[str]) -> None:
        """Drop the results that depend on one of very many ``keys``, which are ascending."""
        for dependents in (self._by_range, self._by_topic):
            for result in dependents.touched_by_keys(table, keys):
                self.drop(result)

    def reset(self) -> None:
        """Drop every result."""
        self._declined.clear()
        for result in tuple(self._results.values()):
            self.drop(result)

    def abandon(self, dropped: Materialized) -> None:
        """:meth:`drop`. A reader that waits for it must not begin again, or it might never end."""
        if dropped.awaited_by is not None:
            self._declined[dropped.awaited_by] = self._index + DECLINED_FOR
        self.drop(dropped)

    def drop(self, dropped: Materialized) -> None:
        """Drop a result or a selection (I2)."""
        for selection in tuple(dropped.selections.values()):
            self.drop(selection)
        self._residents.discard(dropped)
        if isinstance(dropped, Selection):
            del dropped.parent.selections[dropped.name]
        elif isinstance(dropped, Result):
            del self._results[dropped.question]
            self._long_key_lists.pop(dropped.question, None)
            self._by_range.remove(dropped, dropped.ranges)
            self._by_topic.remove(dropped, self._topics.pop(dropped))
        self._invalidate(dropped.topic)


def _declinable(plan: Plan, chain: list[Materialized]) -> Question:
    """The question to evaluate whole if the last of ``chain`` cannot be finished."""
    return plan.filtered if plan.filtered and len(chain) > 1 else plan.whole


def _scope(result: Result, authorizer: Authorizer) -> Scope:
    """What limits the rows that ``authorizer`` may read; empty if it may read all of them."""
    scope: list[tuple[Resource, ReadableNames | frozenset[str]]] = []
    for resource in result.source.guard.names:
        readable = authorizer.readable(resource)
        if readable.has_all(result.source.prefix):
            continue
        if resource != "service" or len(result.services) > FEW_SERVICES:
            scope.append((resource, readable))
            continue
        names = frozenset(name for name in result.services if name in readable)
        if len(names) < len(result.services):
            scope.append((resource, names))
    return tuple(scope)


def _shown_owners(result: Result, caller: Caller) -> frozenset[Owner] | None:
    """The owners whose checks keep their credentials for ``caller``; ``None`` if all do."""
    authorizer = caller.authorizer
    if authorizer.allows_all("node", "", "write"):
        return None
    owners = frozenset(
        owner for owner in metered(result.credential_owners) if may_see(authorizer, owner)
    )
    return owners if len(owners) < len(result.credential_owners) else None


def _with_credentials_of(owners: frozenset[Owner], value: object) -> object:
    return without_credentials(value, lambda owner: owner in owners)


def _is_readable(guard: RowsNamed, scope: Scope, value: object) -> bool:
    return all(is_among(guard.names[resource](value), names) for resource, names in scope)
