"""What the flags of ``lictor rollout`` ask for: to start, resume, switch, undo or abort.

Each function raises Failure or AgentError if it cannot begin.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from lictor.cli.commands.operator.deadline import Deadline
from lictor.client.errors import ClientError
from lictor.connect.discovery import release
from lictor.connect.discovery.rollout_state import Settings, with_state
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter, Subset
from lictor.process.errors import Failure
from lictor.process.signals import termination_interrupts
from lictor.process.terminal import echo

from . import entries, preflight, versions, weights
from .connections import confirmed
from .driver import Rollout, completed
from .entries import Changed, SplitterWriter
from .output import Output, Result
from .service_api import ServiceAPI
from .step import SETTLE
from .switch import switch
from .versions import Instance

DEFAULT_STEPS: Final = (10, 50, 100)
AT_ONCE: Final = (100,)
START_TIMEOUT: Final = 30.0


def wait_for_version(api: ServiceAPI, version: str) -> None:
    """Give a version that was just started the time to become healthy."""
    (resolver, _), (splitter, _) = api.resolver(), api.splitter()
    is_subset = version in resolver.subsets and release.generated(resolver).get(version) != version
    if is_subset or resolver.redirect is not None or preflight.recorded_state(splitter):
        return

    def healthy() -> set[str]:
        instances = api.instances(Subset())
        return {each.version or versions.UNVERSIONED for each in instances if each.is_healthy}

    if version in (found := healthy()):
        return
    others = f" Healthy now: {', '.join(sorted(found))}." if found else ""
    echo(f"Waiting up to {START_TIMEOUT:g}s for a healthy instance of {version}.{others}", err=True)
    deadline = Deadline(START_TIMEOUT)
    while deadline.pause():
        if version in healthy():
            return


def roll_out(
    api: ServiceAPI,
    output: Output,
    given: dict[str, float],
    *,
    old: str,
    new: str,
    steps: tuple[int, ...],
) -> Result:
    """Move the traffic to the version ``new``. ``given`` has the settings that flags have set."""
    (live, _), (splitter, _) = api.resolver(), api.splitter()
    preflight.require_no_redirect(live)
    state = preflight.recorded_state(splitter)
    settings = preflight.checked(replace(state.settings if state else Settings(), **given))
    instances = api.instances(Subset())
    is_vacant = _has_lost_its_pods(api, live, splitter, instances)
    draft = versions.draft(live, splitter, instances, old=old, new=new, is_vacant=is_vacant)
    resolver, old, new = draft
    output.resolver = resolver
    if resolver.default_subset != live.default_subset:
        preflight.require_all_instances(api)
    if splitter is not None and state is not None:
        preflight.require_resumable(splitter, state, draft, () if steps == AT_ONCE else steps)
    else:
        state = weights.plan(splitter, resolver, old=old, new=new, steps=steps or DEFAULT_STEPS)
    if state is None and resolver == live and not is_vacant:
        name = release.label(resolver, new)
        result = Result("succeeded", "unchanged", f"{name} already has the traffic")
        if splitter is not None and release.records(splitter):
            result = completed(api, splitter, result, old="", new=new)
        result = _tidied(api, result)
    elif state is None or steps == AT_ONCE:
        _warn(preflight.check_switch(api, resolver, old=state.old if state else "", new=new))
        # a first and only version takes traffic from no other
        is_watched = bool(state) or is_vacant or len({each.version for each in instances}) > 1
        result = _tidied(api, switch(api, live, splitter, draft, state, is_watched=is_watched))
        if not is_watched:
            return result
    else:
        state = replace(state, settings=settings)
        _warn(preflight.check_mesh(api, resolver, state))
        if not state.run and any(row.subset == new for row in api.figures().rows):
            Deadline(SETTLE).wait()  # or the last reports of an earlier attempt would count
        entries.write_resolver(api, live, resolver)
        driver = Rollout(api, output, splitter=splitter, resolver=resolver)
        with termination_interrupts(hangup=True) as signals:
            output.start(state)
            result = _tidied(api, driver.run(state, signals))
    return confirmed(api, result, is_settled=result.outcome == "succeeded")


def undo(api: ServiceAPI, output: Output, *, old: str) -> Result:
    """Move the traffic back to the previous version at once."""
    (resolver, _), (splitter, _) = api.resolver(), api.splitter()
    if state := preflight.recorded_state(splitter):
        raise Failure(
            f"Error: the rollout to {release.label(resolver, state.new)} has not ended",
            "Take it back with -abort.",
        )
    target = release.previous(resolver)
    if release.is_generated(splitter):  # the last rollout has not reached the resolver
        target = resolver.default_subset
    if not target:
        raise Failure(
            f"Error: no previous version of {api.service} is recorded",
            "Name the version with -to=VERSION -steps=100.",
        )
    result = roll_out(api, output, {}, old=old, new=target, steps=AT_ONCE)
    if result.outcome == "rolled-back" or (result.code != "switched" and result.is_confirmed):
        return result
    what = "it" if result.is_confirmed else "the traffic"
    return result._replace(reason=f"{result.reason}; another -undo would give {what} back")


def abort(api: ServiceAPI, output: Output) -> Result:
    """End an unfinished rollout."""
    (resolver, _), (splitter, _) = api.resolver(), api.splitter()
    state = preflight.recorded_state(splitter)
    if splitter is None or state is None:
        raise Failure(f"Error: {api.service} has no unfinished rollout")
    if weights.is_intact(splitter, state):
        _warn(preflight.check_abort(api, resolver, state))
        desired, effect = weights.restored(splitter, state), "the former weights are restored"
    else:
        desired = release.with_meta(with_state(splitter, None), {release.REPLACED_KEY: None})
        effect = "the weights that someone else set are kept"
    try:
        SplitterWriter(api, splitter).write(desired)
    except Changed as change:
        return Result("stopped", "changed", change.reason, change.is_abortable)
    reason = f"the rollout to {release.label(resolver, state.new)} is aborted, and {effect}"
    output.resolver = resolver
    return confirmed(api, _tidied(api, Result("succeeded", "aborted", reason)))


def _has_lost_its_pods(
    api: ServiceAPI,
    resolver: ServiceResolver,
    splitter: ServiceSplitter | None,
    instances: Sequence[Instance],
) -> bool:
    """Whether calls to a Service go to all ready pods, because the current version has none."""
    current = resolver.default_subset
    return (
        splitter is None
        and current in release.generated(resolver)
        and any(each.kind == "pod" and each.is_healthy for each in instances)
        and not api.healthy(resolver.subsets[current])
        and not api.has_hidden_instances
    )


def _tidied(api: ServiceAPI, result: Result) -> Result:
    """``result``, after removing the subsets that it has outdated."""
    if result.outcome != "stopped":
        try:
            entries.remove_outdated(api)
        except (ClientError, Changed) as error:
            why = error.reason if isinstance(error, Changed) else error
            _warn([f"outdated subsets stay until the next rollout: {why}"])
    return result


def _warn(warnings: list[str]) -> None:
    echo(*(f"Warning: {each}." for each in warnings), err=True)
