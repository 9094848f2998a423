"""``lictor rollout``: its flags, and the choice between starting, resuming and aborting."""

from __future__ import annotations

import re
from types import EllipsisType
from typing import Final

from msgspec.structs import replace

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command, limit_arguments
from lictor.cli.console.flags import BOOL, DECIMAL, DURATION, TEXT, Kind, flag, parse_uint
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery.rollout_state import MAX_STEPS, Settings, with_state
from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from lictor.process.errors import Failure, UsageError
from lictor.process.signals import termination_interrupts
from lictor.process.terminal import echo

from . import preflight, weights
from .analysis import MIN_BAD
from .driver import Changed, Rollout, SplitterWriter
from .output import Output, Result
from .service_api import ServiceAPI

DEFAULT_STEPS: Final = (10, 50, 100)


def _parse_steps(text: str) -> tuple[int, ...]:
    steps = [parse_uint(word.strip().removesuffix("%")) for word in text.split(",")]
    if steps != sorted(set(steps)) or steps[0] < 1 or steps[-1] > 100 or len(steps) > MAX_STEPS:
        raise ValueError(f"expected up to {MAX_STEPS} rising percentages from 1 to 100")
    if steps[0] == 100:
        raise ValueError("the first step must leave the old subset traffic to compare with")
    return tuple(steps)


def _number(name: str, low: int, high: int, unit: str) -> Kind[float]:
    def read(text: str) -> float:
        digits = text.removesuffix(unit)
        if not re.fullmatch(r"[0-9]*\.?[0-9]+", digits) or not low <= float(digits) <= high:
            raise ValueError(f"expected a number from {low} to {high}")
        return float(digits)

    return Kind(name, read)


PERCENT: Final = _number("percent", 0, 100, "%")


@command("rollout", usage="[options] SERVICE", http=Http.SERVER, interspersed=True)
@flag("-to", TEXT, "The subset of the new version.", default="")
@flag("-from", TEXT, "The subset of the old version, if several have traffic.", default="")
@flag(
    "-steps",
    Kind("list", _parse_steps),
    "The percentages that the new subset gets in turn; the first must be below 100. "
    "The default is 10,50,100.",
    default=(),
)
@flag("-interval", DURATION, "Measure each step for at least this long. The default is 1m.")
@flag(
    "-step-timeout",
    DURATION,
    "Roll back if a step has not passed after this long. The default is five intervals.",
)
@flag(
    "-min-requests", DECIMAL, "The requests that a step needs of each subset. The default is 100."
)
@flag(
    "-min-success",
    PERCENT,
    "The success rate that the new subset needs, even if the old one's is lower. "
    "The default is 90.",
)
@flag(
    "-max-error-increase",
    PERCENT,
    "By how many percentage points the new subset's error rate may exceed the old one's. "
    "The default is 1.",
)
@flag(
    "-max-latency-ratio",
    _number("number", 1, 1000, "x"),
    "How many times the old subset's latency the new one's may be. The default is 2.",
)
@flag(
    "-latency-tolerance",
    DURATION,
    "Accept this much more latency, whatever the ratio. The default is 1ms.",
)
@flag(
    "-allow-unmeasured",
    BOOL,
    "Go on although some callers are not measured, such as native clients and older proxies.",
    default=...,
)
@flag("-abort", BOOL, "End an unfinished rollout, and restore the weights from before it.")
@format_flag
def rollout(
    agent: HTTPClient,
    args: tuple[str, ...],
    *,
    to: str,
    from_: str,
    steps: tuple[int, ...],
    abort: bool,
    format: str,
    **settings: float | EllipsisType | None,
) -> int:
    """Shifts the traffic of SERVICE to another subset in steps, and rolls back if that is worse.

    Each step compares the new subset's errors and latency with the old one's. Too little traffic
    never passes. Ctrl-C rolls back. If the command was killed, run it again to resume; omitted
    flags then keep their values.

    $ lictor rollout api -to=v2 -steps=10,50,100 -interval=1m
    $ lictor rollout api -abort

    The exit code is 0 on success, 1 after an error, 2 if the new subset was rejected, and 3 if the
    command had to stop without restoring the weights.
    """
    limit_arguments(args, 1)
    if not args or not args[0] or not (to or abort):
        raise UsageError("Error: name a service, and pass -to or -abort")
    given = {name: value for name, value in settings.items() if isinstance(value, int | float)}
    if abort and (to or from_ or steps or given):
        raise Failure("Error: -abort takes none of the flags that describe a rollout")
    if to and to == from_:
        raise Failure("Error: -from and -to name the same subset")
    if agent.settings.stale:
        raise Failure("Error: a rollout cannot use -stale, since it must see its own writes")
    api, output = ServiceAPI(agent, args[0]), Output(args[0], as_json=wants_json(format))
    result = _abort(api) if abort else _roll_out(api, output, given, old=from_, new=to, steps=steps)
    output.result(result)
    return result.exit_code


def _checked(settings: Settings) -> Settings:
    if settings.min_requests < MIN_BAD:
        raise Failure(f"Error: -min-requests must be at least {MIN_BAD}")
    if settings.latency_tolerance < 0:
        raise Failure("Error: -latency-tolerance must not be negative")
    if settings.interval < REPORT_INTERVAL:
        raise Failure(
            f"Error: -interval must be at least {REPORT_INTERVAL:g}s, the time between two reports"
        )
    if settings.timeout < settings.interval + 2 * REPORT_INTERVAL:
        raise Failure(
            f"Error: -step-timeout must exceed -interval by {2 * REPORT_INTERVAL:g}s or more"
        )
    return settings


def _roll_out(
    api: ServiceAPI,
    output: Output,
    given: dict[str, float],
    *,
    old: str,
    new: str,
    steps: tuple[int, ...],
) -> Result:
    resolver = preflight.require_subsets(api.service, api.resolver(), new, old)
    splitter, _ = api.splitter()
    state = preflight.recorded_state(splitter)
    settings = _checked(replace(state.settings if state else Settings(), **given))
    if splitter is not None and state is not None:
        preflight.require_resumable(splitter, state, old=old, new=new, steps=steps)
    else:
        state = weights.plan(splitter, resolver, old=old, new=new, steps=steps or DEFAULT_STEPS)
    if state is None:
        return Result("succeeded", "unchanged", f"{new} already has the traffic")
    state = replace(state, settings=settings)
    echo(*(f"Warning: {each}." for each in preflight.check_mesh(api, resolver, state)), err=True)
    driver = Rollout(api, output, splitter=splitter, resolver=resolver)
    with termination_interrupts(hangup=True) as signals:
        output.start(state)
        return driver.run(state, signals)


def _abort(api: ServiceAPI) -> Result:
    splitter, _ = api.splitter()
    state = preflight.recorded_state(splitter)
    if splitter is None or state is None:
        raise Failure(f"Error: {api.service} has no unfinished rollout")
    if weights.is_intact(splitter, state):
        desired, effect = weights.restored(splitter, state), "the former weights are restored"
    else:
        desired, effect = with_state(splitter, None), "the weights that someone else set are kept"
    try:
        SplitterWriter(api, splitter).write(desired)
    except Changed as change:
        return Result("stopped", "changed", change.message, change.is_abortable)
    return Result("succeeded", "aborted", f"the rollout to {state.new} is aborted, and {effect}")
