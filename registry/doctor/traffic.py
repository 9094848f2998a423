"""Checks of what the proxies have counted in the last minute."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from lictor.connect.discovery.route_labels import router_labels
from lictor.connect.discovery.traffic_entries import ServiceRouter
from lictor.connect.intentions.allow_label import LABEL, UNNAMED_PORT
from lictor.connect.traffic.telemetry import PLAINTEXT, Edge
from lictor.registry.acl.agent_health import reads_catalog
from lictor.registry.limits.budget import metered
from lictor.registry.model.maintenance.record import is_maintenance
from lictor.registry.model.records import CheckServiceNode
from lictor.shell import command_line, quote

from .calls import ListedEntries, backends, branches, upstreams
from .cluster import MAX_NAMES, first_names
from .containers import (
    AllowLabels,
    Container,
    containers_in,
    failing_ports,
    pod_services,
    relabelling,
)
from .facts import Facts, Finding, Skipped, Unknown, error, is_healthy, known, warning
from .kubernetes import PROXY_LOG
from .mesh import ending_commands, one_line, require_all_proxies
from .outcomes import RuleIndex, missing_upstreams

MIN_REQUESTS: Final = 3
"""Fewer failures or denials on an edge are no finding."""

NEARLY_ALL: Final = 0.9
"""Not 1, because the two ends of an edge report at different moments."""

NOTABLE: Final = 0.1
"""The share of denied requests from which they are a warning."""

REQUESTS_DENIED: Final = (
    "Compare the intention's permissions and JWT requirements with the paths that the caller "
    "sends, after any rewrite by a route."
)
CONNECTIONS_DENIED: Final = (
    "HTTP permissions and JWT requirements deny all plain TCP, which includes every port of a "
    "container or pod but the declared one. If the caller needs that, give the intention an Action."
)

OUTSIDE_THE_MESH: Final = (
    "Its sidecar's log has the address and port of each. A container that is stopped, or has no "
    "label lictor.mesh, is outside the mesh too."
)
OUTSIDE_THE_POD_MESH: Final = f"For the address and port of each, read {PROXY_LOG}."

NO_PATHS: Final = "not seen, Envoy and gRPC do not report all failed connections"


def failing_edges(facts: Facts) -> Iterator[Finding]:
    """Recent calls between services do not all fail."""
    explained = {it.service for it in known(facts.traffic).protocols if it.problem == "mismatch"}
    faults = list(_faults(facts))
    failing = [
        (f"{edge.source} => {edge.destination}", edge)
        for edge in metered(known(facts.traffic).edges)
        if edge.failures >= MIN_REQUESTS
        and not edge.recovered
        and edge.destination not in explained
    ]
    ports: set[str] = set()
    with suppress(Skipped):
        ports.update(it.subject for it in (failing_ports(facts) if failing else ()))
    failing = [it for it in failing if it[1].protocol == "http" or it[1].destination not in ports]
    # a missing upstream is only a warning, and so would be listed after the errors that it causes
    causes: dict[str, Finding] = {}
    with suppress(Skipped):  # its own check says so
        causes.update((it.subject, it) for it in (missing_upstreams(facts) if failing else ()))
    maintained = _in_maintenance(facts) if failing else {}
    denied = {
        it.source: it for it in metered(known(facts.traffic).edges) if it.denied >= MIN_REQUESTS
    }
    places, pods = (_places(facts), pod_services(facts)) if failing else ({}, set())
    entries = ListedEntries(() if isinstance(facts.entries, Unknown) else facts.entries)
    for subject, edge in sorted(failing, key=lambda it: it[0] not in causes):
        count = f"{edge.failures} of {_recent(edge)} failed"
        is_total = edge.failures >= NEARLY_ALL * (edge.requests - edge.denied)
        if injected := [text for services, text in faults if edge.destination in services]:
            yield (error if is_total else warning)(
                subject,
                f"{count}, and {'; '.join(injected[:MAX_NAMES])}",
                "If that test is over, write the router again without its Fault.",
            )
        if not is_total:
            continue
        if found := causes.get(subject) or maintained.get(edge.destination.lower()):
            yield error(subject, f"{found.cause}; {count}", found.fix)
        elif edge.destination == PLAINTEXT:
            yield error(
                edge.source,
                f"it calls addresses outside the mesh, and {count}",
                OUTSIDE_THE_POD_MESH if edge.source in pods else OUTSIDE_THE_MESH,
            )
        elif onward := denied.get(edge.destination):
            caller, callee = onward.source, onward.destination
            explain = command_line("lictor intention explain {} {}", caller, callee)
            yield error(
                subject,
                f"{count}, and the mesh denied {onward.denied} calls from {caller} to {callee}",
                f"If {quote(caller)} needs {quote(callee)}, `{explain}` names the rule to change. "
                "Otherwise tap the calls, and read the application's logs.",
            )
        elif not injected:
            yield error(
                subject,
                count + places.get(edge.destination, ""),
                _general_fix(edge, entries, is_container=edge.destination in places),
            )
    _require_all_edges(facts)


def _in_maintenance(facts: Facts) -> dict[str, Finding]:
    """By lower-cased name, the services that a maintenance leaves without a healthy instance."""
    by_service: dict[str, list[CheckServiceNode]] = defaultdict(list)
    for each in metered(() if isinstance(facts.instances, Unknown) else facts.instances):
        by_service[each.service.name.lower()].append(each)
    found = {}
    for name, instances in by_service.items():
        checks = [list(filter(is_maintenance, each.checks)) for each in metered(instances)]
        maintained = list(filter(None, checks))
        if not maintained or any(map(is_healthy, instances)):
            continue
        fewest, service = min(maintained, key=len), instances[0].service.name
        state = f"{service} is in maintenance"
        if len(maintained) < len(instances):
            state += f" on {len(maintained)} of {len(instances)} instances, and none is healthy"
        reason = one_line(fewest[0].notes or fewest[0].output)
        found[name] = error(
            service,
            f"{state} (on {fewest[0].node}: {reason})",
            f"When the work is done, end it with {ending_commands(facts, fewest)}.",
        )
    return found


def _places(facts: Facts) -> dict[str, str]:
    """The containers of each service with their declared ports, as the end of a cause."""
    names: dict[str, list[str]] = defaultdict(list)
    for each in containers_in(() if isinstance(facts.instances, Unknown) else facts.instances):
        port = each.sidecar.service.proxy.local_service_port
        names[each.service].append(f"{each.name} (declared port {port})" if port else each.name)
    return {service: f"; it runs in {first_names(it)}" for service, it in names.items()}


def _general_fix(edge: Edge, entries: ListedEntries, *, is_container: bool) -> str:
    fix = "Tap the calls, and read the application's logs."
    if not is_container:
        fix += " If it gets no calls, check that it listens at its sidecar's local_service_port."
    if (resolver := entries.resolver(edge.destination)) and resolver.subsets:
        undo = command_line("lictor rollout {} -undo", edge.destination)
        fix += f" If this began with a rollout, `{undo}` goes back."
    return fix


def _faults(facts: Facts) -> Iterator[tuple[set[str], str]]:
    """Each route that fails calls on purpose: the services that they count for, and its fault."""
    entries = () if isinstance(facts.entries, Unknown) else facts.entries
    for router in (each for each in metered(entries) if isinstance(each, ServiceRouter)):
        routes = router.routes or ()
        for route, label in zip(routes, router_labels(routes), strict=True):
            to = route.destination
            abort = to.fault.abort if to and to.fault else None
            if to and abort and abort.percent and abort.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                text = (
                    f"service-router/{router.name} has a Fault that answers {abort.percent:g} % "
                    f'of the route "{label}" with status {abort.status}'
                )
                yield {router.name, to.service}, text


def wrong_protocols(facts: Facts) -> Iterator[Finding]:
    """Services have the protocol that their callers speak."""
    instances = () if isinstance(facts.instances, Unknown) else facts.instances
    containers: dict[str, list[Container]] = defaultdict(list)
    for container in containers_in(instances):
        containers[container.service].append(container)
    for each in metered(known(facts.traffic).protocols):
        if each.problem not in {"", "unobserved"}:
            finding = error if each.problem == "mismatch" else warning
            labelled = containers[each.service] if each.problem in {"mismatch", "suspected"} else []
            yield finding(each.service, each.message, relabelling(labelled) or each.fix)
    _require_all_edges(facts)


def denied_edges(facts: Facts) -> Iterator[Finding]:
    """The permissions of intentions allow the requests that services make."""
    rules = RuleIndex(facts)
    labels = AllowLabels(() if isinstance(facts.instances, Unknown) else facts.instances)
    for edge in metered(known(facts.traffic).edges):
        if edge.denied < max(MIN_REQUESTS, NOTABLE * edge.requests):
            continue
        if edge.protocol == "http" and labels.refusal(edge.source, edge.destination).is_total:
            continue  # its requests never reach the permissions
        # a caller that is denied as a whole is a fault only if it is declared: upstream-denied
        if rules.verdict(edge.source, edge.destination).layer == 7:
            yield (error if edge.denied >= NEARLY_ALL * edge.requests else warning)(
                f"{edge.source} => {edge.destination}",
                f"the permissions of its intention denied {edge.denied} of {_recent(edge)}",
                REQUESTS_DENIED if edge.protocol == "http" else CONNECTIONS_DENIED,
            )
    _require_all_edges(facts)


def denied_by_labels(facts: Facts) -> Iterator[Finding]:
    """The lictor.allow of containers and pods admits the calls that services make or declare."""
    rules, labels = RuleIndex(facts), AllowLabels(known(facts.instances))
    pods = pod_services(facts)
    reported: set[tuple[str, str]] = set()
    for call, branch in branches(facts, [*upstreams(facts), *backends(facts)]):
        target = branch.targets[0]
        pair = (call.source, target.service)
        refusal = labels.refusal(*pair)
        if refusal.reason and target.datacenter == facts.datacenter and pair not in reported:
            reported.add(pair)
            yield (error if refusal.is_total else warning)(
                " => ".join(pair),
                f"the declared call is denied: {refusal.reason}",
                _add(*pair, pods),
            )
    for edge in metered(known(facts.traffic).edges):
        pair = (edge.source, edge.destination)
        if not edge.denied or pair in reported:  # one denial counts: a job may try only once
            continue
        verdict, reason = rules.verdict(*pair), labels.refusal(*pair).reason
        if edge.protocol != "http" and verdict.allowed:  # the figures do not say at which port
            reason = labels.refusal(*pair, UNNAMED_PORT).reason
        if reason and verdict.access.allows_any:
            reported.add(pair)
            cause = f"{edge.denied} of {_recent(edge)} were denied: {reason}"
            yield warning(" => ".join(pair), cause, _add(*pair, pods))
    _require_all_edges(facts)


def _add(source: str, destination: str, pods: set[str]) -> str:
    key, units = ("annotation", "pods") if destination in pods else ("label", "containers")
    return (
        f"If {quote(source)} needs these calls, add it or its port to the {key} {LABEL} of "
        f"{quote(destination)}, and create those {units} again."
    )


def unreached_instances(facts: Facts) -> Iterator[Finding]:
    """Proxies reach the healthy instances that they connect to."""
    callers: dict[tuple[str, int], dict[str, str]] = defaultdict(dict)
    for proxy in metered(known(facts.proxies)):
        for path in proxy.unreached or ():
            callers[path.address, path.port][f"{proxy.node}/{proxy.proxy_id}"] = path.error
    for each in metered(known(facts.instances)) if callers else ():
        host, port = each.service.address or each.node.address, each.service.port
        if (errors := callers.get((host, port))) and is_healthy(each):
            yield warning(
                f"{each.node.name}/{each.service.id}",
                f"its checks pass, but the latest connections from {first_names(list(errors))} "
                f"to port {port} of {host} failed: {first_names(list(set(errors.values())))}",
                "Check the route and the firewalls between those hosts, and read that proxy's log.",
            )
    require_all_proxies(facts)
    unseen = [
        f"{it.node}/{it.proxy_id}"
        for it in known(facts.proxies)
        if it.unreached is None or it.data_plane == "envoy"  # Envoy sees only containers' ports
    ]
    if unseen and reads_catalog(facts.authorizer):
        raise Skipped(f"{first_names(unseen)}: {NO_PATHS}")


def _recent(edge: Edge) -> str:
    unit = "requests" if edge.protocol == "http" else "connections"
    return f"the {max(edge.requests, edge.denied)} {unit} of the last minute"


def _require_all_edges(facts: Facts) -> None:
    """Raise Skipped if some traffic was not counted."""
    if known(facts.traffic).truncated:
        raise Skipped("there are more edges than the leader keeps")
    require_all_proxies(facts)
