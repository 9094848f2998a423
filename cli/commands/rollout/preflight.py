"""The checks before a rollout writes anything. Each raises Failure with the remedy."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from lictor.cli.commands.operator.deadline import Deadline
from lictor.client.errors import AgentError
from lictor.connect.discovery import release
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.compiler import HTTP_LIKE
from lictor.connect.discovery.rollout_state import META_KEY, RolloutState, Settings, state_of
from lictor.connect.discovery.support import IN_CONTAINER
from lictor.connect.discovery.traffic_entries import (
    HTTPMatch,
    RouteDestination,
    ServiceResolver,
    ServiceSplitter,
    Subset,
)
from lictor.connect.traffic.breakdown import Breakdown
from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from lictor.plurals import counted
from lictor.process.errors import Failure
from lictor.shell import command_line

from . import weights
from .analysis import MIN_BAD
from .output import SWITCH_ADVICE
from .service_api import ServiceAPI
from .versions import UNVERSIONED, VISIBILITY, Draft, how_to_start


def checked(settings: Settings) -> Settings:
    """``settings``, which must allow a step to pass."""
    if settings.min_requests < MIN_BAD:
        raise Failure(f"Error: -min-requests must be at least {MIN_BAD}")
    if settings.latency_tolerance < 0:
        raise Failure("Error: -latency-tolerance must not be negative")
    if (settings.warm_up or 0) < 0:
        raise Failure("Error: -warm-up must not be negative")
    if settings.interval < REPORT_INTERVAL:
        raise Failure(
            f"Error: -interval must be at least {REPORT_INTERVAL:g}s, the time between two reports"
        )
    if settings.timeout < settings.interval + 2 * REPORT_INTERVAL:
        raise Failure(
            f"Error: -step-timeout must exceed -interval by {2 * REPORT_INTERVAL:g}s or more"
        )
    return settings


def recorded_state(splitter: ServiceSplitter | None) -> RolloutState | None:
    """The unfinished rollout that ``splitter`` records, if any."""
    try:
        return state_of(splitter)
    except msgspec.DecodeError as error:
        raise Failure(
            f"Error: the splitter's Meta key {META_KEY} is not the state of a rollout: {error}",
            "Write the entry without that key.",
        ) from error


def require_no_redirect(resolver: ServiceResolver) -> None:
    """The service's own instances must be the ones that get its traffic."""
    if resolver.redirect is not None:
        raise Failure(
            f"Error: the service-resolver of {resolver.name} has a Redirect",
            "Name the service to which it leads, or remove the Redirect.",
        )


def require_all_instances(api: ServiceAPI) -> None:
    """A first rollout takes all traffic from the versions that it does not see."""
    if api.has_hidden_instances:
        raise Failure(
            f"Error: the token may not read every instance of {api.service}",
            "A first rollout must know all versions. Let it read all their nodes and sidecars.",
        )


def require_resumable(
    splitter: ServiceSplitter, state: RolloutState, draft: Draft, steps: tuple[int, ...]
) -> None:
    """The flags must describe the rollout of ``state``. No ``-from`` or no ``steps`` does."""
    resolver, old, new = draft
    version = release.label(resolver, state.new)
    if not weights.is_intact(splitter, state):
        raise Failure(
            f"Error: the weights were changed during an earlier rollout to {version}",
            "End that one with -abort, which keeps these weights.",
        )
    if (old or state.old, new, steps or state.steps) != (state.old, state.new, state.steps):
        flags = command_line("-to={} -steps={}", version, ",".join(map(str, state.steps)))
        raise Failure(
            f"Error: another rollout of {splitter.name} is at {state.step}%",
            f"Resume it with {flags}, or undo it with -abort.",
        )


def check_mesh(api: ServiceAPI, resolver: ServiceResolver, state: RolloutState) -> list[str]:
    """Check that the traffic can be moved and measured, and return warnings."""
    chain = api.chain()
    if chain.protocol not in HTTP_LIKE:
        raise Failure(
            f"Error: {api.service} has the protocol {chain.protocol}, "
            "so its traffic cannot be split",
            f"Set Protocol in its service-defaults to http, http2 or grpc ({IN_CONTAINER}). "
            f"{SWITCH_ADVICE}",
        )
    warnings = [*_check_routes(chain, resolver), *_lost_failover(resolver, state.old, state.new)]
    warnings += _lost_affinity(resolver)
    _check_failover(resolver, state.new)
    figures = api.figures()
    needs_all = not (state.settings.allow_unmeasured or state.run)
    deadline = Deadline(REPORT_INTERVAL + 1)  # a new leader has not heard from every caller yet
    while needs_all and figures.uncounted and deadline.pause():
        figures = api.figures()
    unmeasured = list(_unmeasured(figures))
    if unmeasured and needs_all:
        raise Failure(
            f"Error: {unmeasured[0]}",
            "Pass -allow-unmeasured to judge the version by the other callers alone.",
        )
    if not state.run:  # a resumed rollout must get the chance to roll back
        _check_instances(api, resolver, state)
        warnings += _check_datacenters(api, chain, resolver, state.old, state.new)
    return warnings + unmeasured


def check_switch(api: ServiceAPI, resolver: ServiceResolver, *, old: str, new: str) -> list[str]:
    """Check that ``new`` can take the traffic at once, and return warnings."""
    _require_healthy(api, resolver, new)
    chain = api.chain()
    warnings = [*_check_routes(chain, resolver), *_lost_failover(resolver, old, new)]
    return warnings + _check_datacenters(api, chain, resolver, new)


def check_abort(api: ServiceAPI, resolver: ServiceResolver, state: RolloutState) -> list[str]:
    """Check that the old version can take its traffic back. A handwritten subset gets a warning."""
    has_old, has_new = (
        name in resolver.subsets and api.healthy(resolver.subsets[name])
        for name in (state.old, state.new)
    )
    if has_old or not has_new or api.has_hidden_instances:
        return []
    problem = f"{release.label(resolver, state.old)} has no healthy instance to go back to"
    if state.old not in release.generated(resolver):
        return [problem]
    flags = command_line("-to={} -steps=100", release.label(resolver, state.new))
    raise Failure(f"Error: {problem}", f"Start one, or finish the rollout with {flags}.")


def _check_datacenters(
    api: ServiceAPI, chain: Chain, resolver: ServiceResolver, *subsets: str
) -> list[str]:
    """Datacenters share the entries, so each that runs the service needs the versions."""
    needed = [
        name
        for name in subsets
        if name in release.generated(resolver) and resolver.failover.keys().isdisjoint((name, "*"))
    ]
    warnings = []
    for datacenter, there in api.elsewhere(chain.datacenter).items() if needed else ():
        try:
            lacking = [name for name in needed if not there.healthy(resolver.subsets[name])]
            if lacking and there.healthy(Subset()) and there.federation() == api.federation() != "":
                version = release.label(resolver, lacking[0])
                raise Failure(
                    f"Error: {datacenter} runs {api.service}, but no healthy instance of {version}",
                    "A rollout applies to all datacenters, so start that version there too.",
                )
        except AgentError as error:
            warnings.append(f"the versions in {datacenter} were not checked: {error}")
    return warnings


def _lost_failover(resolver: ServiceResolver, old: str, new: str) -> Iterator[str]:
    if old in resolver.failover and resolver.failover.keys().isdisjoint((new, "*")):
        yield f"the resolver has a Failover for the subset {old}, but none for {new}"


def _lost_affinity(resolver: ServiceResolver) -> Iterator[str]:
    if (balancer := resolver.load_balancer) is None:
        return
    if balancer.hashes_source:
        yield "the split does not follow a hash of SourceIP, so a client can reach both versions"
    elif any(each.cookie_config for each in balancer.hash_policies):
        yield "the request that gets a client its cookie can reach another version than later ones"


def _unmeasured(figures: Breakdown) -> Iterator[str]:
    """Describe the callers whose requests are not counted by subset."""
    if any(row.protocol == "tcp" for row in figures.rows):
        yield (
            "some callers send plain TCP, which is neither split nor measured; "
            "a new protocol shows after a minute, and callers by HTTP/2 or gRPC need Envoy"
        )
    if uncounted := figures.uncounted:
        yield (
            f"the requests of {counted(uncounted, 'calling service')} are moved but not measured; "
            "Envoys without the access log service, native clients and other "
            "datacenters do not count by subset"
        )


def _check_failover(resolver: ServiceResolver, new: str) -> None:
    """A request that fails over counts for the target that answers it, as a success."""
    if resolver.failover.keys() & {new, "*"}:
        raise Failure(
            f"Error: the resolver's Failover applies to {new}, and would hide its failures",
            'Until the rollout has ended, list only the other subsets in Failover, and not "*".',
        )


def _require_healthy(
    api: ServiceAPI, resolver: ServiceResolver, subset: str, *advice: str
) -> set[str]:
    if found := api.healthy(resolver.subsets[subset]):
        return found
    if api.has_hidden_instances:
        raise Failure(
            f"Error: {release.label(resolver, subset)} has no healthy instance that the token "
            "may read",
            f"At least one instance of {api.service} is hidden. {VISIBILITY}",
        )
    start = "Start one, or correct the subset's Filter."
    if version := release.generated(resolver).get(subset):
        is_plain = version != UNVERSIONED and ", " not in version
        start = how_to_start(version, api.instances(Subset())) if is_plain else "Start one."
    raise Failure(
        f"Error: {release.label(resolver, subset)} has no healthy instance in the mesh",
        *advice or [f"{start} {VISIBILITY}"],
    )


def _check_instances(api: ServiceAPI, resolver: ServiceResolver, state: RolloutState) -> None:
    new = _require_healthy(api, resolver, state.new)
    if shared := new & _require_healthy(api, resolver, state.old, SWITCH_ADVICE):
        raise Failure(
            f"Error: the subsets {state.old} and {state.new} both include {min(shared)}",
            f"Give them filters that keep the versions apart. {SWITCH_ADVICE}",
        )


def _check_routes(chain: Chain, resolver: ServiceResolver) -> list[str]:
    service = chain.service_name
    routes = chain.nodes[chain.start_node].routes
    subsets = []  # of the reachable routes to the service; empty for one that takes the splitter
    for route in (each.definition for each in routes):
        destination = route.destination or RouteDestination()
        if destination.service in {"", service}:
            subsets.append(destination.service_subset)
        if not route.match or route.match.http in (None, HTTPMatch(), HTTPMatch(path_prefix="/")):
            break
    if routes and all(subsets):
        raise Failure(
            f"Error: the service-router of {service} sends no request through its splitter",
            "Remove Service and ServiceSubset from the routes whose traffic should move.",
        )
    return [
        f"the service-router sends some requests straight to {release.label(resolver, name)}; "
        "they are not moved, so keep it running"
        for name in sorted(set(filter(None, subsets)))
    ]
