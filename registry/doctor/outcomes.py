"""Checks that each call ends, through its chain, at a healthy instance that allows the caller."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress

from lictor.connect.intentions.match import Verdict
from lictor.connect.intentions.plan import Rules
from lictor.registry.limits.budget import metered
from lictor.shell import command_line, quote

from .calls import Branch, Call, backends, branches, implied_upstreams, upstreams
from .containers import containers_in, pod_services
from .dead_ends import Catalog, Fault, fault_of
from .facts import (
    Facts,
    Finding,
    Skipped,
    Unknown,
    error,
    known,
    require_all_nodes,
    warning,
)
from .federation import sharing_intentions


class RuleIndex:
    """The intentions, by their two ends."""

    def __init__(self, facts: Facts) -> None:
        self._default_allow = facts.default_allow
        self._rules = Rules(metered(known(facts.intentions)))

    def verdict(self, source: str, destination: str) -> Verdict:
        """The decision on a connection."""
        return self._rules.decide(source, destination, default_allow=self._default_allow)


def called_datacenters(facts: Facts) -> set[str]:
    """The other datacenters in which a call can end."""
    found: set[str] = set()
    with suppress(Skipped):  # the checks say so
        calls = [*upstreams(facts), *backends(facts), *implied_upstreams(facts)]
        for _, branch in branches(facts, calls):
            found.update(each.datacenter for each in branch.targets)
    return found - {facts.datacenter}


def _dead_ends(facts: Facts, calls: Iterable[Call]) -> Iterator[tuple[Call, Branch, Fault]]:
    """The branches whose first target has no endpoint.

    Raises:
        Skipped: after the last, if the instances of a datacenter are unknown.
    """
    require_all_nodes(facts)
    lists = {facts.datacenter: known(facts.instances), **facts.remote_instances}
    catalogs = {
        name: Catalog(known(facts.entries), it)
        for name, it in lists.items()
        if not isinstance(it, Unknown)
    }
    unknown = ""
    for call, branch in branches(facts, calls):
        try:
            fault = fault_of(branch, lambda it: catalogs.get(it.datacenter), facts.datacenter)
        except Skipped as skipped:
            unknown = str(skipped)
            continue
        if fault is not None:
            yield call, branch, fault
    if unknown:
        raise Skipped(unknown)


def _finding(call: Call, fault: Fault) -> Finding:
    return (warning if fault.has_failed_over else error)(call.subject, fault.cause, fault.fix)


def _is_not_found(call: Call, branch: Branch, fault: Fault) -> bool:
    """Whether the declared name itself is not in the mesh, and nothing leads elsewhere."""
    services = [each.service for each in branch.targets]
    return fault.end.kind == "missing" and services == [call.destination]


def missing_upstreams(facts: Facts) -> Iterator[Finding]:
    """Every declared upstream is a service in the mesh."""
    for call, branch, fault in _dead_ends(facts, upstreams(facts)):
        if _is_not_found(call, branch, fault):
            datacenter = branch.targets[0].datacenter
            where = "" if datacenter == facts.datacenter else f" in {datacenter}"
            yield warning(
                call.subject,
                f"{call.destination}{where} has no instance in the mesh",
                f"Start {call.destination}. If it runs, register it with a sidecar_service, or "
                "correct the upstream's name.",
            )


def dead_upstreams(facts: Facts) -> Iterator[Finding]:
    """Every route, split and redirect of an upstream ends at a healthy instance."""
    declared = set(upstreams(facts))
    nodes: dict[str, set[str]] = defaultdict(set)
    for container in containers_in(known(facts.instances)):
        nodes[container.service].add(container.node)
    pods = pod_services(facts)
    catalog = Catalog(known(facts.entries), known(facts.instances) if pods else ())
    for call, branch, fault in _dead_ends(facts, sorted({*declared, *implied_upstreams(facts)})):
        if (
            fault.end.kind == "unhealthy"
            and not fault.has_failed_over
            and nodes[call.source] & nodes[branch.targets[0].service]
        ):
            continue  # a container's neighbors call it while no instance is healthy
        is_local = branch.targets[0].datacenter == facts.datacenter
        is_by_pod = call.source in pods and call not in declared
        if is_by_pod and is_local and not fault.has_failed_over and catalog.pods_instead(branch):
            continue  # its calls to a Service work, as rollout-version-gone says
        if call not in declared or not _is_not_found(call, branch, fault):
            yield _finding(call, fault)
    for instance in metered(known(facts.instances)):
        if any(it.destination_type == "prepared_query" for it in instance.service.proxy.upstreams):
            raise Skipped("upstreams that are prepared queries are not followed")


def dead_backends(facts: Facts) -> Iterator[Finding]:
    """Every route of a gateway ends at a healthy instance."""
    registered = {each.service.name.lower() for each in metered(known(facts.instances))}
    calls = backends(facts)
    present = [each for each in calls if each.source.lower() in registered]
    for call, _, fault in _dead_ends(facts, present):
        yield _finding(call, fault)
    if absent := next((it.source for it in calls if it.source.lower() not in registered), ""):
        raise Skipped(f"the gateway {absent} has no instance in this datacenter")


def denied_upstreams(facts: Facts) -> Iterator[Finding]:
    """Intentions allow every declared upstream."""
    yield from _denials(facts, upstreams(facts), "upstream", ", or remove the upstream")


def denied_backends(facts: Facts) -> Iterator[Finding]:
    """Intentions allow gateways to call the services behind them."""
    yield from _denials(facts, backends(facts), "gateway", "")


def _denials(facts: Facts, calls: list[Call], caller: str, other_fix: str) -> Iterator[Finding]:
    """The intentions of the service at which a call ends decide, not those of its declared name."""
    rules = RuleIndex(facts)
    governed = {facts.datacenter, *sharing_intentions(facts)}
    unknown = ""
    for call, branch in branches(facts, calls):
        for target in branch.targets:
            source, service = call.source, target.service
            if target.external or not facts.authorizer.allows("intentions", service, "read"):
                continue
            if target.datacenter not in governed:
                unknown = f"the intentions of {target.datacenter} are not known here"
                continue
            if reason := _denial(rules.verdict(source, service)):
                is_failover = service != branch.targets[0].service
                verb = "fails over" if is_failover else "leads"
                way, allow, other = "", "Allow", ""
                if service != call.destination:
                    way, other = f"it {verb} to {service}, and ", service
                    allow = f"If {quote(service)} is the right target and runs, allow"
                command = command_line("lictor intention create -replace {} {}", source, service)
                yield Finding(
                    severity="warning" if is_failover else "error",
                    subject=call.subject,
                    cause=f"{way}the {caller} is denied: {reason}",
                    fix=f"{allow} it with `{command}`{other_fix}.",
                    target=other,
                )
    if unknown:
        raise Skipped(unknown)


def _denial(verdict: Verdict) -> str:
    """Why nothing that the caller sends is allowed; empty if something is."""
    if verdict.allowed:
        return ""
    if verdict.layer == 4:
        return verdict.reason
    if not verdict.access.allows_any:
        return f"none of its intention's permissions allows a request; {verdict.access.rest_reason}"
    return ""
