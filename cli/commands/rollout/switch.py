"""Moves all traffic to a version at once, and moves it back if no call to that version succeeds."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from lictor.client.errors import ClientError
from lictor.connect.discovery import release
from lictor.connect.discovery.rollout_state import RolloutState
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter
from lictor.process.terminal import echo

from . import entries, switch_check, versions, weights
from .connections import unobserved
from .driver import completed
from .entries import Changed, SplitterWriter
from .output import Result
from .service_api import ServiceAPI
from .versions import Draft


def switch(
    api: ServiceAPI,
    live: ServiceResolver,
    splitter: ServiceSplitter | None,
    draft: Draft,
    state: RolloutState | None,
    *,
    is_watched: bool,
) -> Result:
    """Move the traffic without a comparison. There is no ``state`` for a first version.

    With ``is_watched``, it returns once the proxies have reported on the new weights.
    """
    resolver, old, new = draft.resolver, state.old if state else "", draft.new
    reason = f"{release.label(resolver, new)} has the traffic"
    reason += f" that {release.label(resolver, old)} had" if old else ""
    result, writer = Result("succeeded", "switched", reason), SplitterWriter(api, splitter)
    checked = partial(_checked, api, Draft(resolver, old, new), result)
    if splitter is None or state is None:
        released = versions.released(resolver, splitter, old=old, new=new)
        entries.write_resolver(api, live, released)
        try:
            writer.read()
        except Changed:
            reason = "someone else has written a service-splitter meanwhile, which now decides"
            return Result("stopped", "changed", reason, is_abortable=False)
        restore = partial(entries.write_resolver, api, released, resolver)
        return checked(restore) if is_watched else result
    entries.write_resolver(api, live, resolver)
    state = replace(state, steps=(100,), step=100)
    entry = weights.at_step(api.service, splitter, state)
    final = weights.finished(entry, state)
    writer.write(final)
    result = checked(partial(writer.write, weights.restored(entry, state)))
    is_kept = result.outcome != "rolled-back" and result.code not in {"changed", "rollback-failed"}
    return completed(api, final, result, old=old, new=new) if is_kept else result


def _checked(api: ServiceAPI, draft: Draft, success: Result, restore: Callable[[], None]) -> Result:
    """``success``, unless the calls to the new version fail."""
    echo("The weights are written. Waiting for open connections to move.", err=True)
    try:
        decision = switch_check.watch(api, old=draft.old, new=draft.new)
    except (ClientError, KeyboardInterrupt) as error:
        return unobserved(success, error)
    version = release.label(draft.resolver, draft.new)
    if decision.action == "fail":
        reason = f"after the switch to {version}, {decision.reason}"
        return _roll_back(api, draft, Result("rolled-back", decision.code, reason), restore)
    if decision.reason:
        echo(f"Warning: {version} is not known to answer: {decision.reason}.", err=True)
    return success


def _roll_back(api: ServiceAPI, draft: Draft, cause: Result, restore: Callable[[], None]) -> Result:
    """``cause`` once the old version has its traffic back, unless that version is no better."""

    def stopped(code: str, why: str) -> Result:
        return Result("stopped", code, f"{cause.reason}; {why}", is_abortable=False)

    old = release.label(draft.resolver, draft.old) or "the previous version"
    if cause.code == "old-subset-down":
        return stopped(cause.code, f"it keeps the traffic, because all calls to {old} failed too")
    try:
        if not (draft.old and api.healthy(draft.resolver.subsets[draft.old])):
            return stopped("old-subset-down", f"but {old} has no healthy instance to go back to")
        restore()
    except Changed as change:
        return stopped("changed", f"then {change.reason}")
    except ClientError as error:
        return stopped("rollback-failed", f"then the rollback failed: {error}")
    return cause
