"""Checks that calls reach a version that has got all traffic at once, without a comparison."""

from __future__ import annotations

from typing import Final

from lictor.cli.commands.operator.deadline import Deadline
from lictor.connect.traffic.breakdown import Breakdown
from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from lictor.plurals import counted

from .analysis import Decision, Sample
from .connections import REPORTED_AFTER, TIMEOUT
from .service_api import ServiceAPI
from .step import add_growth

MIN_FAILED: Final = 3
"""Fewer failed calls can be chance."""


def judge(before: Breakdown, after: Breakdown, *, old: str, new: str) -> Decision:
    """Decide on the calls to the subset ``new`` between two readings. One success is enough.

    A caller with a short timeout gives up before its proxy reports a failed connection. So such
    calls count as failed, unless ``old`` shows that the service's callers usually cancel.
    """
    sent, earlier = _growth(before, after, new), _last_window(before, old)
    is_cancelling_rare = earlier.cancelled * 2 < earlier.requests
    failed = sent.failures + (sent.cancelled if is_cancelling_rare else 0)
    if sent.requests > failed:
        return Decision("pass")
    if failed >= MIN_FAILED:
        has_old_failed = earlier.failures == earlier.requests >= MIN_FAILED
        code = "old-subset-down" if has_old_failed else "no-success"
        return Decision("fail", code, f"all {failed} calls failed")
    if failed:
        return Decision("wait", "no-success", f"{counted(failed, 'call')} failed")
    if sent.open:
        return Decision("wait", "unfinished", "no call has finished")
    return Decision("pass", "too-little-traffic", "no call was seen")


def watch(api: ServiceAPI, *, old: str, new: str) -> Decision:
    """Judge the calls from now on; ``wait`` if the time is up. Raises ClientError."""
    before = api.figures()
    Deadline(REPORTED_AFTER).wait()
    deadline, epoch = Deadline(TIMEOUT), before.epoch
    while True:
        after = api.figures()
        decision = judge(before, after, old=old, new=new)
        if after.epoch != epoch:  # a new leader has not had every proxy's report yet
            epoch = after.epoch
            Deadline(REPORT_INTERVAL).wait()
        elif decision.action != "wait":
            return decision
        if not deadline.pause():
            return decision


def _growth(before: Breakdown, after: Breakdown, subset: str) -> Sample:
    """The requests and connections that ``subset`` has finished between the readings."""
    known = {(row.subset, row.protocol, row.datacenter): row for row in before.rows}
    rows = [row for row in after.rows if row.subset == subset and not row.datacenter]
    sample = Sample()
    for row in rows:
        add_growth(sample, known.get((subset, row.protocol, "")), row)
    sample.open = sum(row.open for row in rows if row.protocol == "http")
    return sample


def _last_window(reading: Breakdown, subset: str) -> Sample:
    """The recent calls to ``subset``, and to all instances, as before a first rollout."""
    rows = [row for row in reading.rows if row.subset in {subset, ""} and not row.datacenter]
    return Sample(
        requests=sum(row.requests for row in rows),
        failures=sum(row.failures for row in rows),
        cancelled=sum(row.cancelled for row in rows),
    )
