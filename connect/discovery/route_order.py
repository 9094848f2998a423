"""The order in which an API gateway tries the rules of its HTTP routes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from lictor.connect.intentions.permissions import compiled_pattern

from .gateway_entries import SEGMENT_PREFIX, HTTPRoute, HTTPRule, NamedMatch, PathMatch, RuleMatch

PATH_RANK: Final = {"exact": 0, "regex": 1}
MAX_COMPARED: Final = 64
"""The matches of a route that are checked for shadowing, each against every other."""

_REGEX_SYNTAX: Final = frozenset("\\.[]()*+?{}^$")
_SAMPLE_ENDINGS: Final = ("", "/", "x", "/7/Some.name~%20")


class Candidate(NamedTuple):
    """One match of a rule."""

    route: HTTPRoute
    number: int
    """The rule's position in ``Rules``."""
    match: RuleMatch

    @property
    def rule(self) -> HTTPRule:
        """The rule that has the match."""
        return self.route.rules[self.number]


def candidates(routes: Iterable[HTTPRoute]) -> Iterator[Candidate]:
    """The matches of ``routes`` in the order written."""
    for route in routes:
        for number, rule in enumerate(route.rules):
            yield from (Candidate(route, number, each) for each in rule.matches or (RuleMatch(),))


def precedence(match: RuleMatch, rule: HTTPRule) -> tuple[int, ...]:
    """Lower goes first. Source, but for the last two: the Kubernetes Gateway API."""
    path = match.path
    value = path.value.rstrip("/") if path.match == SEGMENT_PREFIX else path.value
    length = len(value or "/") if path.match != "regex" else 0
    conditions = (not match.method, -len(match.headers), -len(match.query))
    redirect = rule.filters.request_redirect
    passes_on = redirect is not None and redirect.path is None and not rule.services
    by_segments = path.match == SEGMENT_PREFIX and bool(value)
    return (PATH_RANK.get(path.match, 2), -length, *conditions, not passes_on, not by_segments)


def may_overlap(one: RuleMatch, other: RuleMatch) -> bool:
    """Whether a request could fit both matches. If in doubt, it could."""
    if one.method and other.method and one.method != other.method:
        return False
    if _contradict(one.headers, other.headers) or _contradict(one.query, other.query):
        return False
    if one.path.match == "exact":
        return _fits(other.path, one.path.value)
    if other.path.match == "exact":
        return _fits(one.path, other.path.value)
    short, long = sorted((_literal_start(one.path), _literal_start(other.path)), key=len)
    return long.startswith(short)


def shadowed_rules(entry: object) -> list[str]:
    """A warning for each match of an ``http-route`` whose requests another of its rules takes."""
    if not isinstance(entry, HTTPRoute):
        return []
    compared = islice(candidates([entry]), MAX_COMPARED)
    ordered = sorted(compared, key=lambda each: precedence(each.match, each.rule))
    found = []
    for position, later in enumerate(ordered):
        if earlier := next((it for it in ordered[:position] if _shadows(it, later)), None):
            found.append(
                f"Rules[{later.number}] is shadowed for the path {later.match.path.value or '/'}:"
                f" Rules[{earlier.number}] is tried first, and matches its requests too"
            )
    return list(dict.fromkeys(found))


def _shadows(earlier: Candidate, later: Candidate) -> bool:
    wide, narrow = earlier.match, later.match
    if earlier.number == later.number or earlier.rule.filters.request_redirect is not None:
        return False  # a redirect passes on the requests that it would not change
    if wide.method not in {"", narrow.method}:
        return False
    if not (set(wide.headers) <= set(narrow.headers) and set(wide.query) <= set(narrow.query)):
        return False
    if wide.path == narrow.path:
        return True
    start = _literal_start(narrow.path) or "/"
    return all(_fits(wide.path, start + ending) for ending in _SAMPLE_ENDINGS)


def _contradict(these: Iterable[NamedMatch], those: Iterable[NamedMatch]) -> bool:
    required = {each.name: each.value for each in these if each.match == "exact"}
    return any(it.match == "exact" and required.get(it.name, it.value) != it.value for it in those)


def _fits(condition: PathMatch, path: str) -> bool:
    if condition.match == "regex":
        pattern = compiled_pattern(condition.value)
        return pattern is None or bool(pattern(path))
    if condition.match == SEGMENT_PREFIX:
        return f"{path}/".startswith(condition.value.rstrip("/") + "/")
    return (
        path == condition.value if condition.match == "exact" else path.startswith(condition.value)
    )


def _literal_start(condition: PathMatch) -> str:
    """What every path that fits ``condition`` starts with."""
    if condition.match != "regex":
        return condition.value.rstrip("/") if condition.match == SEGMENT_PREFIX else condition.value
    text = "" if "|" in condition.value else condition.value.removeprefix("^")
    for position, char in enumerate(text):
        if char in _REGEX_SYNTAX:
            return text[:position][:-1] if char in "*?{" else text[:position]
    return text
