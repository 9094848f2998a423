"""Dry run of an intention change against the recorded flows and the declared calls. Pure.

Each flow is evaluated by :mod:`.match` under the current and the proposed rules. Flows record only
path patterns, and no headers or tokens, so a verdict, and with it a change, may be uncertain.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Set
from typing import Final, Literal, NamedTuple, TypeAlias

from lictor.connect.records import Record

from .flows import TCP, Flow, merged
from .match import WILDCARD, Rule, Verdict, decide, for_source, possible_verdicts
from .path_patterns import ANY_PATH, Seen

Effect: TypeAlias = Literal["breaks", "may break", "opens", "may open"]

EFFECTS: Final[tuple[Effect, ...]] = ("breaks", "may break", "opens", "may open")
"""In report order: most severe first."""


class PlannedVerdict(Record, frozen=True, kw_only=True):
    """A possible verdict and its reason."""

    allowed: bool
    """Whether the traffic is allowed."""
    reason: str
    """The intention or default policy that decides, in words."""
    precedence: int
    """The precedence of that intention."""


class Change(Record, frozen=True, kw_only=True):
    """A flow whose verdict would change.

    Fields as in :class:`~lictor.connect.intentions.flows.Flow`.
    """

    effect: Effect
    """What the draft does to this traffic. With ``may``, that depends on something that is not
    recorded.
    """
    source: str
    destination: str
    protocol: str
    method: str = ""
    path: str = ""
    count: int
    """How often it was seen, allowed or not."""
    first_seen: int
    """When the first was seen, in seconds since the Unix epoch."""
    last_seen: int
    before: tuple[PlannedVerdict, ...]
    """The current verdict; several if it depends on something that was not recorded."""
    after: tuple[PlannedVerdict, ...]
    """The verdict under the draft, or several in the same way."""
    open: int = 0
    """The TCP connections that are open now."""


class DeclaredChange(Record, frozen=True, kw_only=True):
    """A declared call that would be denied as a whole, or that is today and would not be.

    Fields as in :class:`Change`.
    """

    effect: Literal["breaks", "opens"]
    """What the draft does to the call."""
    source: str
    destination: str
    upstream: str
    """The name that the caller declares. Its routes lead to ``Destination``."""
    gateway: bool = False
    """Whether a gateway's route declares it."""
    blocks_start: bool = False
    """Whether the denial leaves the upstream no target, so that ``lictor run`` cannot start the
    caller.
    """
    before: tuple[PlannedVerdict, ...]
    after: tuple[PlannedVerdict, ...]


class Plan(Record, frozen=True, kw_only=True):
    """The result of a dry run."""

    index: int
    """The index at which the current intentions were read."""
    judged: int
    """The number of flows that the draft concerns."""
    changes: tuple[Change, ...]
    """The flows whose verdict would change, most severe first."""
    declared: tuple[DeclaredChange, ...] = ()
    """The upstreams and gateways' routes whose verdict would change, with or without traffic."""
    unseen: tuple[str, ...] = ()
    """Why calls may be missing from the plan."""
    unknown_added: tuple[str, ...] = ()
    """The names that match no known service, in the intentions that the draft adds or changes."""
    unknown_removed: tuple[str, ...] = ()
    """The unknown names in the intentions that the draft removes or changes."""

    @property
    def calls(self) -> list[Change | DeclaredChange]:
        """The flows and the declared calls whose verdict would change."""
        return [*self.changes, *self.declared]


class Dependency(NamedTuple):
    """An upstream of a service, or a route of a gateway."""

    source: str
    name: str
    targets: Mapping[str, str]
    """The services at which its calls can end, with their protocols."""
    usual: Set[str]
    """Those that get calls while nothing fails over."""
    is_gateway: bool


def changes(
    flows: Iterable[Flow],
    *,
    before: Iterable[Rule],
    after: Iterable[Rule],
    default_allow: bool,
) -> list[Change]:
    """Sorted changes to ``flows`` (see :func:`merge_flows`) if ``after`` replaces ``before``."""
    old, new = Rules(before), Rules(after)
    found: list[Change] = []
    for flow in flows:
        today = verdicts_for(flow, old.of(*flow.pair), default_allow=default_allow)
        tomorrow = verdicts_for(flow, new.of(*flow.pair), default_allow=default_allow)
        if (effect := _effect(today, tomorrow)) is not None:
            found.append(_change(effect, flow, today, tomorrow))
    return found


def declared_changes(
    declared: Iterable[Dependency],
    *,
    before: Iterable[Rule],
    after: Iterable[Rule],
    default_allow: bool,
) -> Iterator[DeclaredChange]:
    """The changes to ``declared`` if ``after`` replaces ``before``."""
    old, new = Rules(before), Rules(after)
    for each in declared:
        today, was = _admissions(each, old, default_allow=default_allow)
        tomorrow, will = _admissions(each, new, default_allow=default_allow)
        for name in sorted(was ^ will):
            left = each.usual & (will if name in was else was)
            yield DeclaredChange(
                effect="breaks" if name in was else "opens",
                source=each.source,
                destination=name,
                upstream=each.name,
                gateway=each.is_gateway,
                blocks_start=not (each.is_gateway or left),
                before=(_ruling(today[name]),),
                after=(_ruling(tomorrow[name]),),
            )


def _admissions(
    dependency: Dependency, rules: Rules, *, default_allow: bool
) -> tuple[dict[str, Verdict], set[str]]:
    """The best possible verdict at each target, and the targets that allow something."""
    best = {}
    for name, protocol in dependency.targets.items():
        call = Flow(
            source=dependency.source,
            destination=name,
            protocol=protocol,
            allowed=True,
            count=0,
            first_seen=0,
            last_seen=0,
        )
        verdicts = verdicts_for(call, rules.of(*call.pair), default_allow=default_allow)
        best[name] = max(verdicts, key=lambda one: one.allowed)
    return best, {name for name, verdict in best.items() if verdict.allowed}


class Rules:
    """Rules indexed by source and destination, since the full list may be long."""

    def __init__(self, rules: Iterable[Rule]) -> None:
        self._entries: dict[str, dict[str, dict[str, list[Rule]]]] = {}
        """By the destination, which is case-insensitive, then by its namespace, then by source."""
        for rule in rules:
            entries = self._entries.setdefault(rule.destination.lower(), {})
            entries.setdefault(rule.destination_ns, {}).setdefault(rule.source, []).append(rule)

    def decide(self, source: str, destination: str, *, default_allow: bool) -> Verdict:
        """The verdict for a connection."""
        rules = self.of(source, destination)
        return decide(rules, source=source, destination=destination, default_allow=default_allow)

    def of(self, source: str, destination: str) -> list[Rule]:
        """The rules that may apply to a pair."""
        return [
            rule
            for name in dict.fromkeys((destination.lower(), WILDCARD))
            for entry in self._entries.get(name, {}).values()
            for rule in for_source(entry, source)
        ]


def merge_flows(flows: Iterable[Flow]) -> list[Flow]:
    """``flows``, merging those that differ only in whether they were allowed."""
    found: dict[tuple[str, ...], Flow] = {}
    for flow in flows:
        what = (flow.source, flow.destination, flow.protocol, flow.method, flow.path)
        known = found.get(what)
        found[what] = flow if known is None else merged(known, flow)
    return list(found.values())


def sort_changes(found: Iterable[Change]) -> list[Change]:
    """``found``, most severe and most frequent first."""
    return sorted(
        found,
        key=lambda one: (
            EFFECTS.index(one.effect),
            -one.count,
            *(one.destination, one.source, one.path, one.method, one.protocol),
        ),
    )


def verdicts_for(flow: Flow, rules: Iterable[Rule], *, default_allow: bool) -> list[Verdict]:
    """The possible verdicts of ``rules`` for ``flow``; exactly one if it is certain."""
    if flow.protocol == TCP:
        verdict = decide(
            rules,
            source=flow.source,
            destination=flow.destination,
            default_allow=default_allow,
        )
        return [verdict]
    return possible_verdicts(
        rules,
        source=flow.source,
        destination=flow.destination,
        default_allow=default_allow,
        seen=Seen(method=flow.method, path=flow.path or ANY_PATH),
    )


def _effect(today: list[Verdict], tomorrow: list[Verdict]) -> Effect | None:
    """The effect on a flow; ``None`` if there is none."""
    if [_outcome(one) for one in today] == [_outcome(one) for one in tomorrow]:
        return None
    before = {one.allowed for one in today}
    after = {one.allowed for one in tomorrow}
    if len(before) == len(after) == 1:
        if before == after:
            return None
        return "opens" if True in after else "breaks"
    # some allowed requests may now be denied, which is the more severe effect
    return "may break" if True in before and False in after else "may open"


def _outcome(verdict: Verdict) -> Hashable:
    """The conditions behind a verdict; equal conditions select the same requests."""
    jwt = verdict.requirements if verdict.jwt_refusal and not verdict.blind else None
    return verdict.matched or verdict.allowed, jwt


def _change(effect: Effect, flow: Flow, today: list[Verdict], tomorrow: list[Verdict]) -> Change:
    return Change(
        effect=effect,
        source=flow.source,
        destination=flow.destination,
        protocol=flow.protocol,
        method=flow.method,
        path=flow.path,
        count=flow.count,
        first_seen=flow.first_seen,
        last_seen=flow.last_seen,
        before=tuple(map(_ruling, today)),
        after=tuple(map(_ruling, tomorrow)),
    )


def _ruling(verdict: Verdict) -> PlannedVerdict:
    return PlannedVerdict(
        allowed=verdict.allowed, reason=verdict.reason, precedence=verdict.precedence
    )
