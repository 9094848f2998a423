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

from lictor.cli.commands.operator.deadline import POLL_INTERVAL
from lictor.client.errors import ClientError
from lictor.connect.discovery import release
from lictor.connect.discovery.rollout_state import RolloutState
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter
from lictor.process.errors import Failure
from lictor.process.signals import SignalHandler

from . import weights
from .analysis import Decision
from .entries import Changed, SplitterWriter, complete
from .output import Output, Result
from .service_api import RETRY_TIMEOUT, ServiceAPI
from .step import Step, time_limit

GRACE: Final = 2 * RETRY_TIMEOUT
"""Seconds after a step's timeout from which the rollout counts as abandoned."""
EXPIRY_MARGIN: Final = 10.0
"""Seconds before its token expires at which a rollout rolls back, since later it cannot."""


def completed(
    api: ServiceAPI, splitter: ServiceSplitter, success: Result, *, old: str, new: str
) -> Result:
    """``success``, once the release that ``splitter`` has committed is recorded."""
    try:
        complete(api, splitter, old=old, new=new)
    except (ClientError, Changed) as error:
        code, why = ("changed", error.reason) if isinstance(error, Changed) else ("error", error)
        reason = f"{success.reason}, but that was not recorded: {why}. Run the command again"
        return Result("stopped", code, reason, is_abortable=False)
    return success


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
        self._token_expiry = api.token_expiry()

    def run(self, state: RolloutState, signals: SignalHandler) -> Result:
        """Take the steps from that of ``state`` on."""
        try:
            try:
                result = self._take_steps(replace(state, run=token_hex(4)), signals)
            finally:
                signals.ignore()
        except Changed as change:
            return Result("stopped", "changed", change.reason, change.is_abortable)
        except KeyboardInterrupt:
            result = Result("rolled-back", "interrupted", "the command was interrupted")
        except (ClientError, Failure) as error:
            result = Result("rolled-back", "error", str(error))
        except Exception:
            self._writer.write(self._original(state))  # I2 also holds for a bug
            raise
        return self._roll_back(state, result) if result.outcome == "rolled-back" else result

    def _take_steps(self, state: RolloutState, signals: SignalHandler) -> Result:
        version = release.label(self._resolver, state.new)
        for percent in state.steps[state.steps.index(state.step) :]:
            deadline = ceil(time() + time_limit(state.settings, after_loss=True) + GRACE)
            state = replace(state, step=percent, deadline=deadline)
            with signals.deferred():  # or the write could land after the rollback has looked
                self._writer.write(self._entry(state))
            step = Step(state, now=monotonic())
            self._output.step(state, step)
            decision = self._watch(step, state)
            # the subset may have died since the last report
            if decision.action == "pass" and not self._has_instances(state.new):
                decision = Decision("fail", "unhealthy", f"{version} has no healthy instance")
            if decision.action == "fail":
                return Result("rolled-back", decision.code, decision.reason)
            self._output.passed()
            state = replace(state, baseline=step.reference)
        signals.ignore()
        final = weights.finished(self._entry(state), state)
        self._writer.write(final)
        success = Result("succeeded", "", f"{version} has passed every step, up to {state.step}%")
        return completed(self._api, final, success, old=state.old, new=state.new)

    def _watch(self, step: Step, state: RolloutState) -> Decision:
        while True:
            self._writer.read()
            if _relevant(self._api.resolver()[0], state) != _relevant(self._resolver, state):
                raise Changed("someone has changed the service-resolver")
            decision = step.observe(self._api.figures(), now=monotonic())
            if decision.action != "wait":
                return decision
            self._check_token()
            self._output.progress(decision, now=monotonic())
            sleep(POLL_INTERVAL)

    def _check_token(self) -> None:
        """A token that works after its expiry was replaced, or the local clock is wrong."""
        if self._token_expiry - time() < EXPIRY_MARGIN:
            self._token_expiry = self._api.token_expiry()
            if 0 < self._token_expiry - time() < EXPIRY_MARGIN:
                raise Failure("the token expires in a few seconds; use one that lasts longer")

    def _roll_back(self, state: RolloutState, cause: Result) -> Result:
        try:
            if not self._has_instances(state.old) and self._has_instances(state.new):
                old = release.label(self._resolver, state.old)
                reason = f"{cause.reason}; but {old} has no healthy instance to go back to"
                return Result("stopped", "old-subset-down", reason)
            self._writer.write(self._original(state))
        except Changed as change:
            reason = f"{cause.reason}; then {change.reason}"
            return Result("stopped", "changed", reason, change.is_abortable)
        except ClientError as error:
            reason = f"{cause.reason}; then the rollback failed: {error}"
            return Result("stopped", "rollback-failed", reason)
        return cause

    def _has_instances(self, subset: str) -> bool:
        return bool(self._api.healthy(self._resolver.subsets[subset]))

    def _entry(self, state: RolloutState) -> ServiceSplitter:
        return weights.at_step(self._api.service, self._splitter, state)

    def _original(self, state: RolloutState) -> ServiceSplitter | None:
        return weights.restored(self._entry(state), state)


def _relevant(resolver: ServiceResolver, state: RolloutState) -> tuple[object, ...]:
    """The fields that decide which version gets a request.

    Subsets of other versions are left out: a run may add one, and then lose the splitter.
    """
    for name in release.generated(resolver).keys() - {state.old, state.new}:
        resolver = release.without_subset(resolver, name)
    return resolver.subsets, resolver.default_subset, resolver.redirect, resolver.failover
