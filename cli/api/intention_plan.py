"""The plan of a change of intentions as text, and the warnings after a write that denies calls.

A write never waits for a plan. Afterwards its undo is planned: what that would open, it has denied.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from http import HTTPStatus
from typing import Any, Final, Self

import msgspec
from msgspec.structs import replace

from lictor.client.core.response import Response
from lictor.client.errors import AgentError, Refused
from lictor.client.http.base import ANSWER_TIMEOUT
from lictor.client.http.blocking import HTTPClient
from lictor.connect.intentions.gaps import ALL, SYNC, Gap
from lictor.connect.records import DOCKER_MESH_SERVICE
from lictor.error_codes import ErrorCode
from lictor.plurals import counted
from lictor.process.terminal import echo
from lictor.registry.compat.timestamps import rfc3339

from .intentions import INTENTIONS, Intention

PLAN: Final = "/v1/lictor/intentions/plan"
KIND: Final = "service-intentions"

LIVE: Final = "1h"
"""How recent the traffic is that a write warns of."""
READ_TIMEOUT: Final = 1.0
"""Seconds that a write waits for a read of what it replaces."""
CHECK_TIMEOUT: Final = 3.0
MAX_WARNINGS: Final = 20

EFFECTS: Final = {
    "breaks": "would break",
    "may break": "may break",
    "opens": "would open",
    "may open": "may open",
}

Draft = Mapping[str, Mapping[str, Any] | None]
"""Entries by destination; ``None`` where there is none."""


class _Check(msgspec.Struct, frozen=True, rename="pascal"):
    node: str
    status: str
    notes: str = ""


class Verdict(msgspec.Struct, frozen=True, rename="pascal"):
    """A possible verdict, with its reason."""

    reason: str
    allowed: bool = False


class Change(msgspec.Struct, frozen=True, rename="pascal"):
    """A flow, or with ``upstream`` a declared call, whose verdict would change."""

    effect: str
    source: str
    destination: str
    before: tuple[Verdict, ...]
    after: tuple[Verdict, ...]
    count: int = 0
    last_seen: int = 0
    open: int = 0
    method: str = ""
    path: str = ""
    upstream: str = ""
    gateway: bool = False
    blocks_start: bool = False

    @property
    def breaks(self) -> bool:
        """Whether it would be denied, or may be."""
        return self.effect in {"breaks", "may break"}

    def inverse(self) -> Self:
        """The change back."""
        denies = any(it.allowed for it in self.after) and not all(it.allowed for it in self.before)
        certain = {"opens": "breaks", "breaks": "opens"}.get(self.effect)
        effect = certain or ("may break" if denies else "may open")
        return replace(self, effect=effect, before=self.after, after=self.before)


class Plan(msgspec.Struct, frozen=True, rename="pascal"):
    """The response of the plan endpoint."""

    evaluated: int = msgspec.field(name="Judged")
    changes: tuple[Change, ...]
    declared: tuple[Change, ...] = ()
    unseen: tuple[str, ...] = ()
    unknown_added: tuple[str, ...] = ()
    unknown_removed: tuple[str, ...] = ()

    @property
    def breaks(self) -> bool:
        """Whether something would break, or may."""
        return any(one.breaks for one in (*self.changes, *self.declared))

    @property
    def lines(self) -> list[str]:
        """A line for each pair of services, and a summary."""
        counts = Counter(one.effect for one in self.changes)
        parts = [f"{counts[effect]} {words}" for effect, words in EFFECTS.items() if counts[effect]]
        summary = f"Of {counted(self.evaluated, 'flow')} {', '.join(parts) or 'none would change'}."
        if denied := sum(one.breaks for one in self.declared):
            summary += f" {counted(denied, 'declared call')} would be denied."
        return [*_by_pair([*self.changes, *self.declared]), summary]

    def warn_of_unseen(self) -> None:
        """Print why calls may be missing, and the new names that match no service."""
        for each in self.unseen:
            echo(f"Warning: the plan may miss calls: {each}", err=True)
        _note_unknown(self.unknown_added)


def _note_unknown(names: Sequence[str]) -> None:
    for name in names[:MAX_WARNINGS]:
        echo(f"Note: no known service is named {name!r}; check the spelling", err=True)


def _by_pair(changes: Sequence[Change]) -> Iterator[str]:
    pairs: dict[str, dict[str, list[Change]]] = defaultdict(lambda: defaultdict(list))
    for one in sorted(changes, key=lambda one: (not one.breaks, one.effect.startswith("may"))):
        pairs[f"{one.source} => {one.destination}"][one.effect].append(one)
    for pair, effects in pairs.items():
        (worst, first), *rest = effects.items()
        others = "".join(f"; {effect}: {_described(each)}" for effect, each in rest)
        yield f"{worst}: {pair}, {_described(first)}{others}"


def _described(changes: Sequence[Change]) -> str:
    """The changes of one pair that have the same effect."""
    parts, first = [], changes[0]
    if flows := [one for one in changes if not one.upstream]:
        what = f"{first.method} {first.path}" if first.path else "connections"
        if more := len({(one.method, one.path) for one in flows}) - 1:
            what += f" and {more} more"
        count, opened = sum(one.count for one in flows), max(one.open for one in flows)
        last = f"last {rfc3339(max(one.last_seen for one in flows))}"
        parts.append(f"{what} ({max(count, 1)} seen, {f'{opened} open now' if opened else last})")
    for one in changes:
        if one.gateway:
            parts.append(f"the gateway's route to {one.upstream}")
        elif one.upstream:
            fatal = f" ({one.source} could not start)" * (one.blocks_start and one.breaks)
            parts.append(f"the declared upstream {one.upstream}{fatal}")
    reasons = " or ".join(dict.fromkeys(one.reason for one in first.after))
    return f"{' and '.join(dict.fromkeys(parts))}: {reasons}"


def request_plan(
    agent: HTTPClient, draft: Draft, since: str | None = None, timeout: float = ANSWER_TIMEOUT
) -> Response:
    """The plan of ``draft`` in the agent's own datacenter. Raises AgentError."""
    home = HTTPClient(replace(agent.settings, datacenter=""))
    deleted = [name for name, entry in draft.items() if not entry]
    body = list(filter(None, draft.values()))
    return home.request(
        "POST", PLAN, {"delete": deleted, "since": since}, body=body, timeout=timeout
    )


def warn_of_denials(
    agent: HTTPClient, other: Draft, *, is_written: bool = True, with_opened: bool = False
) -> None:
    """Print the calls that a write has denied by replacing ``other``, or that ``other`` would."""
    if not other:
        return
    if is_written:
        _warn_of_gaps(agent, other)
    try:
        current = HTTPClient(replace(agent.settings, stale=False))
        plan = request_plan(current, other, LIVE, CHECK_TIMEOUT).decode(Plan)
    except AgentError as error:
        _warn_unchecked(error)
        return
    _note_unknown(plan.unknown_removed if is_written else plan.unknown_added)
    changes = [one.inverse() if is_written else one for one in (*plan.changes, *plan.declared)]
    lines = list(_by_pair([one for one in changes if one.breaks]))
    for line in lines[:MAX_WARNINGS]:
        echo(f"Warning: this change {line}", err=True)
    if rest := len(lines[MAX_WARNINGS:]):
        echo(f"Warning: it also denies calls of {counted(rest, 'more pair')}", err=True)
    if with_opened:  # an old file brings back what was revoked since
        for line in _by_pair([one for one in changes if not one.breaks]):
            echo(f"Note: this change {line}", err=True)


@contextmanager
def warning_of_denials(
    agent: HTTPClient, name: str = "", *, kind: str = KIND, intention_id: str = ""
) -> Iterator[None]:
    """Around a write to the entry ``name``, or to the one that has ``intention_id``."""
    before: dict[str, Any] = {}
    failure = None
    try:
        if intention_id:
            found = agent.get(f"{INTENTIONS}/{intention_id}", timeout=READ_TIMEOUT)
            name = found.decode(Intention).destination_name
        if kind == KIND and name:
            before[name] = None
            before[name] = agent.get(
                f"/v1/config/{KIND}/{name}", {"durations": "text"}, timeout=READ_TIMEOUT
            ).value()
    except AgentError as error:
        if not (isinstance(error, Refused) and error.status == HTTPStatus.NOT_FOUND):
            failure = error
    yield
    if failure is None:
        warn_of_denials(agent, before)
    else:
        _warn_of_gaps(agent, [name])
        _warn_unchecked(failure)


def _warn_of_gaps(agent: HTTPClient, services: Collection[str]) -> None:
    """Print where a Docker mesh does not enforce the intentions of ``services``."""
    checks: list[_Check] = []
    with suppress(AgentError):  # the check against live traffic says that it has failed
        response = agent.get(f"/v1/health/checks/{DOCKER_MESH_SERVICE}", timeout=READ_TIMEOUT)
        checks = response.decode(list[_Check])
    names, lines = {*(each.lower() for each in services), ALL}, []
    for check in checks:
        if check.status == "critical":
            cause = "the Docker sync does not report, so they may be open"
            lines.append(f"{Gap(SYNC, ALL, cause).reason} ({check.node})")
            continue
        gaps = filter(None, map(Gap.parse, check.notes.splitlines()))
        own = (it for it in gaps if "*" in names or it.service.lower() in names)
        lines += (f"{it.reason} ({it.subject} on {check.node})" for it in own)
    for line in lines[:MAX_WARNINGS]:
        echo(f"Warning: {line}", err=True)


def _warn_unchecked(error: AgentError) -> None:
    is_consul = isinstance(error, Refused) and (
        error.status == HTTPStatus.NOT_FOUND or error.code is ErrorCode.UNKNOWN_ENTRY_KIND
    )
    if not is_consul:  # which records no traffic
        echo(f"Warning: the change was not checked against live traffic: {error}", err=True)
