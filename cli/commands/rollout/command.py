"""``lictor rollout``: its flags."""

from __future__ import annotations

import re
from types import EllipsisType
from typing import Final

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DECIMAL, DURATION, TEXT, Kind, flag, parse_uint
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery.rollout_state import MAX_STEPS
from lictor.process.errors import Failure, UsageError

from . import operations, status
from .output import Output
from .service_api import ServiceAPI


def _parse_steps(text: str) -> tuple[int, ...]:
    steps = [parse_uint(word.strip().removesuffix("%")) for word in text.split(",")]
    if steps != sorted(set(steps)) or steps[0] < 1 or steps[-1] > 100 or len(steps) > MAX_STEPS:
        raise ValueError(f"expected up to {MAX_STEPS} rising percentages from 1 to 100")
    return tuple(steps)


def _number(name: str, low: int, high: int, unit: str) -> Kind[float]:
    def read(text: str) -> float:
        digits = text.removesuffix(unit)
        if not re.fullmatch(r"[0-9]*\.?[0-9]+", digits) or not low <= float(digits) <= high:
            raise ValueError(f"expected a number from {low} to {high}")
        return float(digits)

    return Kind(name, read)


PERCENT: Final = _number("percent", 0, 100, "%")


@command("rollout", usage="[options] SERVICE", max_args=1, http=Http.SERVER, interspersed=True)
@flag("-to", TEXT, "The new version, as in its instances' Meta, or a subset.")
@flag("-from", TEXT, "The old version or subset, if several have traffic.", default="")
@flag(
    "-steps",
    Kind("list", _parse_steps),
    "The percentages that the new version gets in turn. 100 alone switches at once, without "
    "a comparison, and switches back if no call succeeds. The default is 10,50,100.",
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
    "-warm-up",
    DURATION,
    "For how long the new version may be slow in the first step. The default is half an interval.",
)
@flag(
    "-allow-unmeasured",
    BOOL,
    "Go on although some callers are not measured, such as native clients.",
    default=...,
)
@flag("-abort", BOOL, "End an unfinished rollout, and restore the weights from before it.")
@flag("-undo", BOOL, "Move the traffic back to the previous version at once.")
@format_flag
def rollout(
    agent: HTTPClient,
    args: tuple[str, ...],
    *,
    to: str | None,
    from_: str,
    steps: tuple[int, ...],
    abort: bool,
    undo: bool,
    format: str,
    **settings: float | EllipsisType | None,
) -> int:
    """Shifts the traffic of SERVICE to another version in steps, and rolls back if that is worse.

    An instance's version is the key "version" of its Meta. A container gets it from the label
    lictor.meta.version, and a pod from that annotation or the label app.kubernetes.io/version.
    From the first rollout on, a version gets no mesh traffic before its own rollout. Without
    flags, the command lists the versions.

    Each step compares the new version's errors and latency with the old one's. Too little traffic
    never passes. Ctrl-C rolls back. If the command was killed, run it again to resume; omitted
    flags then keep their values.

    Proxies close the connections to a version 5s after it has lost its traffic. The command
    waits until they have.

    $ lictor rollout api -to=1.2.0
    $ lictor rollout api -to=1.2.1 -steps=100
    $ lictor rollout api -undo
    $ lictor rollout api

    The exit code is 0 on success, 1 after an error, 2 if the new subset was rejected, and 3 if the
    command had to stop without restoring the weights, or connections did not move.
    """
    if not args or not args[0]:
        raise UsageError("Error: name a service")
    given = {name: value for name, value in settings.items() if isinstance(value, int | float)}
    if not (to or abort or undo) and (to is not None or from_ or steps or given):
        raise UsageError("Error: name the new version with -to")
    if undo and (to or steps or given or abort):
        raise Failure("Error: -undo takes none of the flags that describe a rollout, except -from")
    if abort and (to or from_ or steps or given):
        raise Failure("Error: -abort takes none of the flags that describe a rollout")
    if to and to == from_:
        raise Failure("Error: -from and -to name the same subset")
    if agent.settings.stale:
        raise Failure("Error: a rollout cannot use -stale, since it must see its own writes")
    api, output = ServiceAPI(agent, args[0]), Output(args[0], as_json=wants_json(format))
    if abort:
        result = operations.abort(api, output)
    elif undo:
        result = operations.undo(api, output, old=from_)
    elif to:
        operations.wait_for_version(api, to)
        result = operations.roll_out(api, output, given, old=from_, new=to, steps=steps)
    else:
        status.show(api, as_json=wants_json(format))
        return 0
    output.result(result)
    return result.exit_code
