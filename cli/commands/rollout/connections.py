"""The connections that are still open to versions without traffic, and the wait for their end."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.cli.commands.operator.deadline import Deadline
from lictor.client.errors import ClientError, NotFound
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.routed_targets import DRAIN_GRACE, routed_targets
from lictor.connect.traffic.breakdown import Breakdown, OpenConnections
from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from lictor.plurals import counted
from lictor.process.terminal import echo

from .output import Result
from .service_api import ServiceAPI
from .step import LOSS_WINDOW

REPORTED_AFTER: Final = DRAIN_GRACE + REPORT_INTERVAL + 2.0
"""Seconds after a write by which every proxy has reported what outlasts the grace."""
TIMEOUT: Final = 30.0
"""Further seconds for those connections to end."""


def remaining(chain: Chain, figures: Breakdown) -> list[OpenConnections]:
    """What is open to the subsets to which ``chain`` sends nothing."""
    found: list[OpenConnections] = []
    for row in figures.rows:
        routed = routed_targets(chain, is_http=row.protocol != "tcp").values()
        own = {(row.service, subset, chain.datacenter) for subset in (row.subset, "")}
        if row.datacenter or not all(map(own.isdisjoint, routed)):
            continue
        found += row.open_by
        if (others := row.open - sum(each.open for each in row.open_by)) > 0:
            found.append(OpenConnections(subset=row.subset, open=others))
    return found


def confirmed(api: ServiceAPI, result: Result, *, is_settled: bool = False) -> Result:
    """``result``, once the connections have moved, or else with what was seen instead.

    ``is_settled`` is whether the weights have been in effect for :data:`REPORTED_AFTER`.
    """
    if result.exit_code not in {0, 2} or not result.is_confirmed:
        return result
    try:
        figures, left = _wait(api, is_settled=is_settled, needs_all=not result.exit_code)
    except (ClientError, KeyboardInterrupt) as error:
        return unobserved(result, error)
    if left:
        why = f"{counted(sum(each.open for each in left), 'connection')} did not move"
        code = "" if all(each.redirected for each in left) else "connections-remain"
        return _unseen(result, why, code)._replace(remaining=tuple(left))
    if figures.truncated:
        why = "reports are missing, and a proxy whose agent is down keeps its former weights"
        return _unseen(result, why, "connections-unknown")
    if figures.uncounted:
        callers = counted(figures.uncounted, "calling service")
        return _unseen(result, f"no proxy in this datacenter reports the connections of {callers}")
    return result


def unobserved(result: Result, error: ClientError | KeyboardInterrupt) -> Result:
    """``result``, after ``error`` has ended the reading of the figures."""
    if isinstance(error, NotFound):
        return _unseen(result, "this agent does not count open connections")
    why = f"the wait for its connections has ended early: {str(error) or 'interrupted'}"
    return _unseen(result, why, "connections-unknown")


def _wait(
    api: ServiceAPI, *, is_settled: bool, needs_all: bool
) -> tuple[Breakdown, list[OpenConnections]]:
    figures = api.figures()
    if not is_settled or figures.truncated or remaining(api.chain(), figures):
        echo("The weights are written. Waiting for open connections to move.", err=True)
    Deadline(0 if is_settled else REPORTED_AFTER).wait()
    for_connections, for_reports = Deadline(TIMEOUT), Deadline(LOSS_WINDOW * needs_all)
    while True:
        epoch, figures = figures.epoch, api.figures()
        left = remaining(api.chain(), figures)
        if figures.epoch != epoch:  # a new leader has not had every proxy's report yet
            if not for_connections.pause():
                return replace(figures, truncated=True), left
            Deadline(REPORT_INTERVAL).wait()
        elif not (for_connections.pause() if left else figures.truncated and for_reports.pause()):
            return figures, left


def _unseen(result: Result, why: str, code: str = "") -> Result:
    """With a ``code``, the run has not succeeded."""
    result = result._replace(reason=f"{result.reason}; but {why}", is_confirmed=False)
    if code and result.outcome == "succeeded":
        return result._replace(outcome="stopped", code=code, is_abortable=False)
    return result
