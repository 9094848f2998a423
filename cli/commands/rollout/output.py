"""What a rollout prints: lines for people, or one JSON object for each event."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final, Literal, NamedTuple

import msgspec

from lictor.cli.console.columns import columns
from lictor.connect.discovery import release
from lictor.connect.discovery.rollout_state import RolloutState, Summary
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.connect.traffic.breakdown import OpenConnections
from lictor.plurals import counted
from lictor.process.errors import Failure
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.shell import command_line

from .analysis import Decision
from .step import Step

PROGRESS_INTERVAL: Final = 10.0
PERCENTILES: Final = ("P50", "P95", "P99")
SWITCH_ADVICE: Final = "To move all traffic at once, without a comparison, use -steps=100."
DRAIN_ADVICE: Final = (
    "To end them, stop that version's instances or restart those callers. An Envoy in a "
    "container or from -bootstrap may not close them."
)
TITLES: Final = {"succeeded": "Done", "rolled-back": "Rolled back", "stopped": "Stopped"}


class Result(NamedTuple):
    """How a run ended. After ``stopped``, the former weights were not restored."""

    outcome: Literal["succeeded", "rolled-back", "stopped"]
    code: str
    reason: str
    is_abortable: bool = True
    """Whether a run that stopped is still the one that the splitter records."""
    is_confirmed: bool = True
    """False if the wait for the connections did not see all of them move."""
    remaining: tuple[OpenConnections, ...] = ()

    @property
    def exit_code(self) -> int:
        """The command's exit code."""
        if self.outcome == "rolled-back":
            return {"interrupted": 130, "error": 1}.get(self.code, 2)
        return 3 if self.outcome == "stopped" else 0


class Output:
    """The events of one run. All but :meth:`result` raise Failure if stdout is closed."""

    def __init__(self, service: str, *, as_json: bool) -> None:
        self._service = service
        self._as_json = as_json
        self._current: tuple[RolloutState, Step] | None = None
        self._next_progress = inf
        self.resolver: ServiceResolver | None = None
        """Has the versions of the subsets."""

    def start(self, state: RolloutState) -> None:
        """The rollout begins, or is resumed."""
        verb = "Resuming the rollout of" if state.run else "Rolling out"
        old, new = self._label(state.old), self._label(state.new)
        line = f"{verb} {self._service} from {old} to {new}. Ctrl-C rolls back."
        fields = {"From": old, "To": new, "Steps": state.steps}
        self._event("start", line, **fields, Resumed=bool(state.run))

    def step(self, state: RolloutState, step: Step) -> None:
        """The weights of a step were written."""
        self._current, self._next_progress = (state, step), inf
        number = f"{state.steps.index(state.step) + 1} of {len(state.steps)}"
        self._event("step", f"Step {number}: {state.step}% to {self._label(state.new)}")

    def progress(self, decision: Decision, *, now: float) -> None:
        """The step is undecided; this is printed every :data:`PROGRESS_INTERVAL` seconds."""
        if decision.code == "settling":
            self._next_progress = now + PROGRESS_INTERVAL
        elif now >= self._next_progress:
            self._next_progress = now + PROGRESS_INTERVAL
            why = "" if decision.code == "interval" else f" ({decision.reason})"
            line = f"  waiting  {self._brief()}{why}"
            self._event("progress", line, Code=decision.code, Reason=decision.reason)

    def passed(self) -> None:
        """The step has passed."""
        self._event("passed", f"  passed   {self._brief()}")

    def result(self, result: Result) -> None:
        """The run has ended. Unless it succeeded, the last step's figures are the evidence."""
        if warning := self._warning(result):
            echo(f"Warning: {warning}.", err=True)
        is_refused = result.exit_code == 1 and self._current is None
        title = "Error" if is_refused else TITLES[result.outcome]
        if not result.is_confirmed and result.outcome != "rolled-back":
            title = "Not confirmed"
        line = f"{title}: {result.reason}"
        details = list(remaining_lines(result.remaining, self.resolver))
        if self._as_json or not result.exit_code:
            fields = {"Outcome": result.outcome, "Code": result.code, "Reason": result.reason}
            left = {} if result.is_confirmed else {"Remaining": result.remaining}
            try:
                self._event("result", line, **fields, **msgspec.to_builtins(left))
            except Failure as closed:  # the exit code must still tell what became of the splitter
                echo(closed.message, line, err=True)
            echo(*details, err=True)
            return
        echo(line, *details, err=True)
        if rows := [(name, *_cells(figures)) for name, figures in self._figures()]:
            header = ("Subset", "Requests", "Success", "4xx", "Open", *PERCENTILES)
            echo_block(columns([header, *rows]), err=True)
        if result.code == "too-little-traffic":
            echo(SWITCH_ADVICE, err=True)
        if result.outcome == "stopped" and result.is_abortable:
            abort = command_line("lictor rollout {} -abort", self._service)
            echo(f'The weights were not restored. "{abort}" ends an unfinished rollout.', err=True)

    def _warning(self, result: Result) -> str:
        """Names the traffic that may not follow the weights with which the run has ended."""
        if self._current is None:
            return ""
        state, step = self._current
        if result.outcome == "succeeded" and step.unmoved:
            return (
                f"{self._label(state.old)} still got {counted(step.unmoved, 'request')} at 100%, "
                "through a Redirect or a route that names it; keep it running while "
                "DefaultSubset or such a route leads to it"
            )
        if result.outcome == "rolled-back" and step.lacks_reports:
            return (
                "the figures were incomplete; a proxy whose agent is down keeps sending traffic "
                f"to {self._label(state.new)} until the agent is back"
            )
        return ""

    def _label(self, subset: str) -> str:
        return release.label(self.resolver, subset)

    def _figures(self) -> list[tuple[str, Summary]]:
        if self._current is None:
            return []
        state, step = self._current
        old = self._label(state.old) + " (earlier)" * step.uses_baseline
        return [(old, step.reference), (self._label(state.new), step.new.summary())]

    def _brief(self) -> str:
        return "; ".join(
            f"{name}: {counted(each.requests, 'request')}"
            + (f", {_success(each)} ok, P95 {_latencies(each)[1]}" if each.requests else "")
            for name, each in self._figures()
        )

    def _event(self, name: str, line: str, **fields: object) -> None:
        if not self._as_json:
            echo(line)
            return
        if self._current is not None:
            state, step = self._current
            fields["Percent"] = state.step
            fields["Old"] = _document(state.old, step.reference) | {"Earlier": step.uses_baseline}
            fields["New"] = _document(state.new, step.new.summary())
        echo_data(to_json({"Event": name, "Service": self._service, **fields}, indent=None))


def remaining_lines(
    left: Sequence[OpenConnections], resolver: ServiceResolver | None
) -> Iterator[str]:
    """A line for each subset, and the advice."""
    for subset in dict.fromkeys(each.subset for each in left):
        places = Counter[str]()
        for each in (it for it in left if it.subset == subset):
            place = (each.source or "an unnamed caller") + f" on {each.node}" * bool(each.node)
            places[place + " through another service's entries" * each.redirected] += each.open
        name = (
            release.label(resolver, subset) if subset else "the versions before the first rollout"
        )
        where = ", ".join(f"{count} from {place}" for place, count in places.most_common())
        yield f"Still open to {name}: {counted(places.total(), 'connection')} ({where})."
    if left:
        yield DRAIN_ADVICE


def _document(subset: str, figures: Summary) -> dict[str, object]:
    return {
        "Subset": subset,
        "Requests": figures.requests,
        "Failures": figures.failures,
        "ClientErrors": figures.client_errors,
        "Retried": figures.retried,
        "Cancelled": figures.cancelled,
        "Open": figures.open,
        **dict(zip(PERCENTILES, figures.percentiles or (None, None, None), strict=True)),
    }


def _cells(figures: Summary) -> list[str]:
    counts = (figures.requests, _success(figures), figures.client_errors, figures.open)
    return [*map(str, counts), *_latencies(figures)]


def _success(figures: Summary) -> str:
    return f"{1 - figures.failures / figures.requests:.1%}" if figures.requests else "-"


def _latencies(figures: Summary) -> list[str]:
    return [f"{seconds * 1000:.1f}ms" for seconds in figures.percentiles or ()] or ["-"] * 3
