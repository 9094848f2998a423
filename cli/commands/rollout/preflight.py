"""The checks before a rollout writes anything. Each raises Failure with the remedy."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from lictor.client.errors import NotFound
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.compiler import HTTP_LIKE
from lictor.connect.discovery.rollout_state import META_KEY, RolloutState, state_of
from lictor.connect.discovery.traffic_entries import (
    HTTPMatch,
    RouteDestination,
    ServiceResolver,
    ServiceSplitter,
)
from lictor.connect.traffic.breakdown import Breakdown
from lictor.plurals import counted
from lictor.process.errors import Failure

from . import weights
from .service_api import ServiceAPI


def recorded_state(splitter: ServiceSplitter | None) -> RolloutState | None:
    """The unfinished rollout that ``splitter`` records, if any."""
    try:
        return state_of(splitter)
    except msgspec.DecodeError as error:
        raise Failure(
            f"Error: the splitter's Meta key {META_KEY} is not the state of a rollout: {error}",
            "Write the entry without that key.",
        ) from error


def require_subsets(service: str, resolver: ServiceResolver | None, *names: str) -> ServiceResolver:
    """``resolver``, which must define each of ``names`` that is not empty."""
    if resolver is None or not resolver.subsets or resolver.redirect is not None:
        raise Failure(
            f"Error: {service} has no subsets of its own",
            "Write a service-resolver with a subset for each version, and without a Redirect.",
        )
    for name in filter(None, names):
        if name not in resolver.subsets:
            known = ", ".join(sorted(resolver.subsets))
            raise Failure(f"Error: {service} has no subset {name}; its resolver has {known}")
    return resolver


def require_resumable(
    splitter: ServiceSplitter, state: RolloutState, *, old: str, new: str, steps: tuple[int, ...]
) -> None:
    """The flags must describe the rollout of ``state``. An empty ``old`` or ``steps`` does."""
    if not weights.is_intact(splitter, state):
        raise Failure(
            f"Error: the weights were changed during an earlier rollout to {state.new}",
            "End that one with -abort, which keeps these weights.",
        )
    if (old or state.old, new, steps or state.steps) != (state.old, state.new, state.steps):
        flags = f"-from={state.old} -to={state.new} -steps={','.join(map(str, state.steps))}"
        raise Failure(
            f"Error: another rollout of {splitter.name} is at {state.step}%",
            f"Resume it with {flags}, or undo it with -abort.",
        )


def check_mesh(api: ServiceAPI, resolver: ServiceResolver, state: RolloutState) -> list[str]:
    """Check that the traffic can be moved and measured, and return warnings."""
    warnings = _check_chain(api.chain())
    _check_failover(resolver, state.new)
    try:
        figures = api.figures()
    except NotFound as error:
        raise Failure(
            "Error: this agent has no figures by subset",
            "Upgrade the servers, the agents and the callers' proxies to Lictor 0.3.0 or later.",
        ) from error
    unmeasured = list(_unmeasured(figures))
    if unmeasured and not (state.settings.allow_unmeasured or state.run):
        raise Failure(
            f"Error: {unmeasured[0]}",
            "Pass -allow-unmeasured to judge the version by the other callers alone.",
        )
    if not state.run:  # a resumed rollout must get the chance to roll back
        _check_instances(api, resolver, state)
    return warnings + unmeasured


def _unmeasured(figures: Breakdown) -> Iterator[str]:
    """Describe the callers whose requests are not counted by subset."""
    if any(row.protocol == "tcp" for row in figures.rows):
        yield (
            "some callers send plain TCP, which is neither split nor measured; "
            "callers by HTTP/2 or gRPC need Envoy"
        )
    if uncounted := figures.uncounted:
        yield (
            f"the requests of {counted(uncounted, 'calling service')} are moved but not measured; "
            "older proxies, Envoys without the access log service, native clients and other "
            "datacenters do not count by subset"
        )


def _check_failover(resolver: ServiceResolver, new: str) -> None:
    """A request that fails over counts for the target that answers it, as a success."""
    if resolver.failover.keys() & {new, "*"}:
        raise Failure(
            f"Error: the resolver's Failover applies to {new}, and would hide its failures",
            'Until the rollout has ended, list only the other subsets in Failover, and not "*".',
        )


def _check_instances(api: ServiceAPI, resolver: ServiceResolver, state: RolloutState) -> None:
    found = {name: api.instances(resolver.subsets[name]) for name in (state.new, state.old)}
    for name, instances in found.items():
        if not instances:
            raise Failure(
                f"Error: the subset {name} has no healthy instance in the mesh",
                "Start one, or correct the subset's Filter. The token needs node:read to see it.",
            )
    if shared := found[state.old] & found[state.new]:
        raise Failure(
            f"Error: the subsets {state.old} and {state.new} both include {min(shared)}",
            "Give them filters that keep the versions apart.",
        )


def _check_chain(chain: Chain) -> list[str]:
    service = chain.service_name
    if chain.protocol not in HTTP_LIKE:
        raise Failure(
            f"Error: {service} has the protocol {chain.protocol}, so its traffic cannot be split",
            "Set Protocol in its service-defaults to http, http2 or grpc.",
        )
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
        f"the service-router sends some requests straight to {name}; they are counted but not moved"
        for name in sorted(set(filter(None, subsets)))
    ]
