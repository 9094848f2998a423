"""The checks for rollouts whose command has died, or whose version has no pod left."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from lictor.connect.discovery import release
from lictor.connect.discovery.rollout_state import META_KEY, state_of
from lictor.connect.discovery.traffic_entries import ServiceSplitter
from lictor.registry.limits.budget import metered
from lictor.shell import command_line

from .calls import Branch, Call, ListedEntries, branches
from .cluster import first_names
from .containers import pod_services
from .dead_ends import Catalog
from .facts import Facts, Finding, known, require_all_nodes, warning


def abandoned(facts: Facts) -> Iterator[Finding]:
    """No rollout was left unfinished."""
    for entry in metered(known(facts.entries)):
        if not isinstance(entry, ServiceSplitter):
            continue
        subject = f"service-splitter/{entry.name}"
        try:
            state = state_of(entry)
        except msgspec.DecodeError:
            cause = f"its Meta key {META_KEY} is not the state of a rollout"
            yield warning(subject, cause, "Write the entry without that key.")
            continue
        if state is not None and state.deadline < facts.now:
            resume = command_line("lictor rollout {} -to={}", entry.name, state.new)
            abort = command_line("lictor rollout {} -abort", entry.name)
            yield warning(
                subject,
                f"the rollout from {state.old} to {state.new} stopped at {state.step}%, "
                "and no command is watching it",
                f"Resume it with `{resume}`, or undo it with `{abort}`.",
            )


def versions_without_pods(facts: Facts) -> Iterator[Finding]:
    """Each version that a rollout of pods has chosen has a ready pod."""
    require_all_nodes(facts)
    entries = ListedEntries(known(facts.entries))
    services = pod_services(facts)
    calls = [Call("", it, facts.datacenter) for it in sorted(services) if entries.resolver(it)]
    catalog = Catalog(known(facts.entries), known(facts.instances) if calls else ())
    for _, branch in branches(facts, calls):
        target = branch.targets[0]
        if not all(it.datacenter == facts.datacenter for it in branch.targets):
            continue
        if all(map(catalog.dead_end, branch.targets)) and (pods := catalog.pods_instead(branch)):
            ready = sorted({(it.service.meta or {}).get("version") or "unversioned" for it in pods})
            yield warning(
                f"service-resolver/{target.service}",
                f"{catalog.describe(target, facts.datacenter)} has no ready pod, so calls to its "
                f"Kubernetes Service go to the ready pods of {first_names(ready)}; calls "
                "from hosts and through gateways fail",
                f"End that with `{_release_command(entries, branch, ready)}`.",
            )


def _release_command(entries: ListedEntries, branch: Branch, ready: list[str]) -> str:
    """The command that takes the traffic from ``branch``, and gives it to a ``ready`` version."""
    service, subset = branch.targets[0].service, branch.targets[0].service_subset
    resolver = entries.resolver(service)
    try:
        state = state_of(entries.splitter(service))
    except msgspec.DecodeError:
        state = None  # rollout-abandoned reports it
    if state is not None and subset == state.new:
        return command_line("lictor rollout {} -abort", service)
    version = ready[0] if len(ready) == 1 else "VERSION"
    command = command_line("lictor rollout {} -to={} -steps=100", service, version)
    if branch.weight < 100:
        command += command_line(" -from={}", release.label(resolver, subset))
    return command
