"""Runs a rollout: writes each step's weights, polls the figures, and goes on or rolls back.

Invariants
    I1  The splitter is written by compare-and-swap, and only while its content is this run's.
    I2  Whatever ends the steps early restores the splitter, unless I1 forbids it or the former
        weights may now do harm: the resolver has changed, or only the new subset has instances.
"""

from __future__ import annotations

from math import ceil
from secrets import token_hex
from time import monotonic, sleep, time  # noqa: TID251 - a command has no Runtime
from typing import Final

from msgspec.structs import replace

from lictor.cli.commands.operator.deadline import POLL_INTERVAL, Deadline
from lictor.client.errors import ClientError, OutcomeUnknown
from lictor.connect.discovery.rollout_state import META_KEY, RolloutState
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter
from lictor.process.errors import Failure
from lictor.process.signals import SignalHandler

from . import weights
from .analysis import Decision
from .output import Output, Result
from .service_api import RETRY_TIMEOUT, ServiceAPI
from .step import Step, time_limit

GRACE: Final = 2 * RETRY_TIMEOUT
"""Seconds after a step's timeout from which the rollout counts as abandoned."""


class Changed(Failure):
    """Another writer has changed an entry on which the rollout depends."""

    is_abortable = True


class Superseded(Changed):
    """The splitter records another run or none, so that this one has left nothing to abort."""

    is_abortable = False


class SplitterWriter:
    """Replaces the splitter, which had the content ``current``, and keeps I1."""

    def __init__(self, api: ServiceAPI, current: ServiceSplitter | None) -> None:
        self._api = api
        self._own = [current]
        """What the entry may be. A write of unknown outcome leaves more than one possibility."""

    def read(self) -> tuple[ServiceSplitter | None, int]:
        """The splitter and its index. Raises Changed or AgentError."""
        found, index = self._api.splitter()
        if found in self._own:
            return found, index
        if not _record(found):
            raise Superseded("someone else has ended the rollout, or changed the service-splitter")
        if _record(found) not in map(_record, self._own):
            raise Superseded("another run of lictor rollout has taken over")
        raise Changed("someone else has changed the service-splitter")

    def write(self, desired: ServiceSplitter | None) -> None:
        """Make the splitter ``desired``. Raises Changed or AgentError."""

        def attempt() -> None:
            found, index = self.read()
            if found != desired and not self._api.swap(desired, index):
                raise OutcomeUnknown("the service-splitter keeps being written")

        self._own.append(desired)
        Deadline(RETRY_TIMEOUT).retry(attempt)
        self._own = [desired]


def _record(splitter: ServiceSplitter | None) -> str | None:
    return (splitter.meta or {}).get(META_KEY) if splitter else None


class Rollout:
    """One run of the command, which found ``splitter`` and ``resolver``."""

    def __init__(
        self,
        api: ServiceAPI,
        output: Output,
        *,
        splitter: ServiceSplitter | None,
        resolver: ServiceResolver,
    ) -> None:
        self._api = api
        self._output = output
        self._splitter = splitter
        self._resolver = resolver
        self._writer = SplitterWriter(api, splitter)

    def run(self, state: RolloutState, signals: SignalHandler) -> Result:
        """Take the steps from that of ``state`` on."""
        try:
            try:
                result = self._take_steps(replace(state, run=token_hex(4)), signals)
            finally:
                signals.ignore()
        except Changed as change:
            return Result("stopped", "changed", change.message, change.is_abortable)
        except KeyboardInterrupt:
            result = Result("rolled-back", "interrupted", "the command was interrupted")
        except (ClientError, Failure) as error:
            result = Result("rolled-back", "error", str(error))
        except Exception:
            self._writer.write(self._original(state))  # I2 also holds for a bug
            raise
        return result if result.outcome == "succeeded" else self._roll_back(state, result)

    def _take_steps(self, state: RolloutState, signals: SignalHandler) -> Result:
        for percent in state.steps[state.steps.index(state.step) :]:
            deadline = ceil(time() + time_limit(state.settings, after_loss=True) + GRACE)
            state = replace(state, step=percent, deadline=deadline)
            with signals.deferred():  # or the write could land after the rollback has looked
                self._writer.write(self._entry(state))
            step = Step(state, now=monotonic())
            self._output.step(state, step)
            decision = self._watch(step)
            # the subset may have died since the last report
            if decision.action == "pass" and not self._has_instances(state.new):
                decision = Decision("fail", "unhealthy", f"{state.new} has no healthy instance")
            if decision.action == "fail":
                return Result("rolled-back", decision.code, decision.reason)
            self._output.passed()
            state = replace(state, baseline=step.reference)
        signals.ignore()
        self._writer.write(weights.finished(self._entry(state), state))
        return Result("succeeded", "", f"{state.new} has passed every step, up to {state.step}%")

    def _watch(self, step: Step) -> Decision:
        while True:
            self._writer.read()
            if self._api.resolver() != self._resolver:
                raise Changed("someone has changed the service-resolver")
            decision = step.observe(self._api.figures(), now=monotonic())
            if decision.action != "wait":
                return decision
            self._output.progress(decision, now=monotonic())
            sleep(POLL_INTERVAL)

    def _roll_back(self, state: RolloutState, cause: Result) -> Result:
        try:
            if not self._has_instances(state.old) and self._has_instances(state.new):
                reason = f"{cause.reason}; but {state.old} has no healthy instance to go back to"
                return Result("stopped", "old-subset-down", reason)
            self._writer.write(self._original(state))
        except Changed as change:
            reason = f"{cause.reason}; then {change.message}"
            return Result("stopped", "changed", reason, change.is_abortable)
        except ClientError as error:
            reason = f"{cause.reason}; then the rollback failed: {error}"
            return Result("stopped", "rollback-failed", reason)
        return cause

    def _has_instances(self, subset: str) -> bool:
        return bool(self._api.instances(self._resolver.subsets[subset]))

    def _entry(self, state: RolloutState) -> ServiceSplitter:
        return weights.at_step(self._api.service, self._splitter, state)

    def _original(self, state: RolloutState) -> ServiceSplitter | None:
        return weights.restored(self._entry(state), state)
