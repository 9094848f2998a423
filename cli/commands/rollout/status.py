"""``lictor rollout SERVICE`` without flags: the versions, their instances and their weights."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from time import time  # noqa: TID251 - a command has no Runtime

import msgspec

from lictor.cli.console.columns import columns
from lictor.client.errors import NotFound
from lictor.connect.discovery import release
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter, Subset
from lictor.process.errors import Failure
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data

from . import connections, preflight, weights
from .output import remaining_lines
from .service_api import ServiceAPI
from .versions import UNVERSIONED, Instance


class _Row(msgspec.Struct, frozen=True, rename="pascal"):
    version: str
    subset: str
    instances: int
    healthy: int
    weight: float | None
    """In percent; ``None`` if the version shares traffic that goes to all instances."""
    state: str


def show(api: ServiceAPI, *, as_json: bool) -> None:
    """Print the versions and any unfinished rollout. Raises Failure or AgentError."""
    (resolver, _), (splitter, _) = api.resolver(), api.splitter()
    preflight.require_no_redirect(resolver)
    state = preflight.recorded_state(splitter)
    roles = {release.previous(resolver): "previous"}
    roles |= dict.fromkeys(weights.shares(splitter, resolver), "current")
    running, line = None, ""
    if state is not None:
        roles |= {state.old: "current", state.new: "canary"}
        old, new = (release.label(resolver, each) for each in (state.old, state.new))
        is_abandoned = state.deadline < time()
        running = {"From": old, "To": new, "Steps": state.steps, "Percent": state.step}
        running["Abandoned"] = is_abandoned
        line = f"A rollout from {old} to {new} is at {state.step}%."
        line += " No command is watching it: resume it with -to, or use -abort." * is_abandoned
    rows = sorted(_rows(api, resolver, splitter, roles), key=lambda row: row.version)
    if not rows:
        raise Failure(f"Error: {api.service} has no instance in the mesh that the token may read")
    if api.has_hidden_instances:
        echo("Warning: the list leaves out instances that the token may not read.", err=True)
    try:
        left = connections.remaining(api.chain(), api.figures())
    except NotFound:
        left = []
        echo("Warning: this agent does not count open connections.", err=True)
    if as_json:
        result = {"Service": api.service, "Versions": rows, "Rollout": running}
        echo_data(to_json(msgspec.to_builtins(result | ({"Remaining": left} if left else {}))))
        return
    echo_block(columns([("Version", "Healthy", "Weight", "State", "Subset"), *map(_cells, rows)]))
    echo(*remaining_lines(left, resolver))
    if line:
        echo(line)
    elif any(row.weight is None for row in rows):
        echo("Every version gets traffic, until the first rollout.")


def _rows(
    api: ServiceAPI,
    resolver: ServiceResolver,
    splitter: ServiceSplitter | None,
    roles: dict[str, str],
) -> Iterator[_Row]:
    """A row for each subset, and one for each version of the instances that are in none."""
    shares = weights.shares(splitter, resolver)
    idle = None if "" in shares else 0
    listed: set[str] = set()
    for name, subset in resolver.subsets.items():
        instances = api.instances(subset)
        listed.update(each.id for each in instances)
        version, weight = release.label(resolver, name), shares.get(name, idle)
        yield _Row(version, name, *_counts(instances), weight, roles.get(name, ""))
    others = defaultdict(list)
    for each in api.instances(Subset()):
        if each.id not in listed:
            others[each.version or UNVERSIONED].append(each)
    for version, instances in others.items():
        yield _Row(version, "", *_counts(instances), idle, "")


def _counts(instances: Sequence[Instance]) -> tuple[int, int]:
    return len(instances), sum(each.is_healthy for each in instances)


def _cells(row: _Row) -> tuple[str, ...]:
    weight = "-" if row.weight is None else f"{row.weight:g}%"
    healthy = f"{row.healthy}/{row.instances}"
    return row.version, healthy, weight, row.state or "-", row.subset or "-"
