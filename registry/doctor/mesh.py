"""Checks of services, the mesh's certificate authority and proxies."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery.compiler import protocol_of
from lictor.connect.discovery.support import IN_CONTAINER
from lictor.connect.records import CONTAINER_NAME
from lictor.connect.traffic.telemetry import NODE_PROXY, ROUTER_IGNORED, TOKEN_DENIED, ProxyStatus
from lictor.registry.limits.budget import metered
from lictor.registry.model.maintenance.record import Target, is_maintenance, target_of
from lictor.registry.model.records import CRITICAL, HealthCheck
from lictor.registry.model.sync_status import SCALED_TO_ZERO_OUTPUT

from .calls import PROXY, ListedEntries
from .cluster import first_names
from .facts import Facts, Finding, Skipped, Unknown, error, known, require_all_nodes, warning
from .host_advice import in_datacenter

MAX_OUTPUT: Final = 200
"""Characters of a health check's output in a finding."""

GATEWAY_ROUTER: Final = (
    "Repeat the rules that the gateway needs in its http-route. Sidecars still follow the router, "
    "so remove it only if none needs it."
)

UNSEEN_PROXY: Final = "not seen, registered as a proxy but no report arrives"


def unhealthy_services(facts: Facts) -> Iterator[Finding]:
    """Every service has a healthy instance."""
    require_all_nodes(facts)
    healthy: set[str] = set()
    causes: dict[str, list[HealthCheck]] = defaultdict(list)
    maintained: dict[str, list[list[HealthCheck]]] = defaultdict(list)
    served: dict[str, str] = {}
    containers: dict[str, list[str]] = defaultdict(list)
    for instance in metered(known(facts.instances)):
        if instance.service.kind == PROXY:
            served[instance.service.name] = instance.service.proxy.destination_service_name
        if container := (instance.service.meta or {}).get(CONTAINER_NAME):
            port = (
                ""
                if instance.service.kind or not instance.service.port
                else f":{instance.service.port}"
            )
            containers[instance.service.name].append(container + port)
        if critical := [each for each in instance.checks if each.status == CRITICAL]:
            causes[instance.service.name].append(max(critical, key=is_maintenance))
            maintained[instance.service.name].append(list(filter(is_maintenance, critical)))
        else:
            healthy.add(instance.service.name)
    unhealthy = causes.keys() - healthy
    # a sidecar has the health of its service too
    for name in sorted(
        it for it in unhealthy if served.get(it, it) == it or served[it] not in unhealthy
    ):
        checks = causes[name]
        check = min(checks, key=is_maintenance)
        count = len(checks)
        if is_maintenance(check):
            fewest = min(maintained[name], key=len)
            check = fewest[0]
            reason = one_line(check.notes or check.output)
            subject = "its only instance is" if count == 1 else f"all of its {count} instances are"
            yield warning(
                name,
                f"{subject} in maintenance; on {check.node}: {reason}",
                f"When the work is done, end it with {ending_commands(facts, fewest)}.",
            )
            continue
        if all(each.output == SCALED_TO_ZERO_OUTPUT for each in checks):
            yield warning(
                name,
                "its Kubernetes Service has no endpoints",
                "Unless it is scaled to zero on purpose, check the Service's selector.",
            )
            continue
        output = one_line(check.output) or "it has reported no result, or one without output"
        state = "its only instance fails" if count == 1 else f"none of its {count} instances passes"
        where = f" ({first_names(containers[name])})" if name in containers else ""
        yield error(
            name,
            f"{state} its checks{where}; {check.name} on {check.node}: {output}",
            "Start an instance or correct the check. Deregister the service if it is gone.",
        )


def ending_commands(facts: Facts, checks: list[HealthCheck]) -> str:
    """What ends each maintenance of one instance. Only its own agent ends an agent's mode."""
    return " and ".join(
        f"`{in_datacenter(facts, target.ending_command)}`"
        if (target := target_of(check))
        else f"`{Target(check.node, check.service_id).ending_command_of_agent}` on {check.node}"
        for check in checks
    )


def one_line(text: str) -> str:
    """The start of a check's output, without line breaks."""
    return " ".join(text[:MAX_OUTPUT].split())


def uninitialized_ca(facts: Facts) -> Iterator[Finding]:
    """The certificate authority has a root."""
    if not isinstance(facts.roots, Unknown) and facts.roots.active_root_id:
        return
    checks = [each.self_check for each in known(facts.servers) if each.self_check is not None]
    if any(check.connect_enabled for check in checks):
        known(facts.roots)
        yield error(
            "connect ca",
            "there is no active root, so no proxy gets a certificate",
            "Read the leader's log, and correct connect.ca_config or the provider.",
        )
    elif any(each.service.kind for each in metered(known(facts.instances))):
        yield error(
            "connect ca",
            "proxies are registered, but the service mesh is not enabled",
            "Set connect { enabled = true } on the servers, and restart them.",
        )
    else:
        raise Skipped("the service mesh is not enabled")


def permissions_on_tcp(facts: Facts) -> Iterator[Finding]:
    """Intentions have HTTP permissions only for HTTP services."""
    entries = ListedEntries(known(facts.entries))
    speaks_tcp: set[str] = set()
    for instance in metered(known(facts.instances)):
        if instance.service.kind == PROXY:
            proxy = instance.service.proxy
            name = proxy.destination_service_name
            protocol = (proxy.config or {}).get("protocol") or protocol_of(entries, name)
            if protocol == "tcp":
                speaks_tcp.add(name.lower())
    for rule in metered(known(facts.intentions)):
        if rule.permissions and rule.destination.lower() in speaks_tcp:
            yield warning(
                f"{rule.source} => {rule.destination}",
                "the intention has HTTP permissions for a tcp service, so it denies every call",
                f'Set Protocol = "http" in the service-defaults of {rule.destination} '
                f"({IN_CONTAINER}), or give the intention an Action.",
            )


def require_all_proxies(facts: Facts) -> None:
    """Raise Skipped unless every registered proxy and gateway reports."""
    reporting = {(each.node, each.proxy_id) for each in known(facts.proxies)}
    silent = [
        f"{each.node.name}/{each.service.id}"
        for each in metered(known(facts.instances))
        if each.service.kind and (each.node.name, each.service.id) not in reporting
    ]
    if silent:
        raise Skipped(f"{first_names(silent)}: {UNSEEN_PROXY}")


def _subject(proxy: ProxyStatus) -> str:
    return f"{proxy.node}/{proxy.proxy_id}{NODE_PROXY if proxy.is_node_proxy else ''}"


def unsupported_settings(facts: Facts) -> Iterator[Finding]:
    """Proxies follow all of their settings."""
    for proxy in known(facts.proxies):
        other = ", or run it with `lictor connect envoy`" if proxy.data_plane == "builtin" else ""
        other += " and exclude it with the node proxy's -filter" if proxy.is_node_proxy else ""
        for setting in proxy.unsupported:
            is_router = setting.endswith(ROUTER_IGNORED)
            fix = GATEWAY_ROUTER if is_router else f"Remove the setting{other}."
            yield warning(_subject(proxy), setting, fix)
    require_all_proxies(facts)


def rejected_configuration(facts: Facts) -> Iterator[Finding]:
    """Proxies accept their configuration."""
    fix = (
        "Correct the config entry or registration. The proxy serves its last good configuration "
        "until then."
    )
    for proxy in known(facts.proxies):
        for reason in proxy.rejected:
            if not reason.startswith(TOKEN_DENIED):
                yield error(_subject(proxy), reason, fix)
    require_all_proxies(facts)


def ejected_instances(facts: Facts) -> Iterator[Finding]:
    """No built-in proxy has ejected an instance."""
    callers: defaultdict[str, list[str]] = defaultdict(list)
    for proxy in known(facts.proxies):
        for instance in proxy.ejected:
            callers[instance].append(_subject(proxy))
    fix = (
        "Read the logs of the instance and its sidecar. Callers try it again when the ejection "
        "ends, by default after 30 s to 5 minutes."
    )
    for instance, names in sorted(callers.items()):
        yield warning(instance, f"ejected after consecutive failures by {first_names(names)}", fix)
    require_all_proxies(facts)


def denied_proxies(facts: Facts) -> Iterator[Finding]:
    """The token of each proxy has the rights that it needs."""
    fix = (
        "A proxy needs service:read on its upstreams and node:read on their nodes, as a service "
        "identity gives. A terminating gateway needs service:write on each linked service."
    )
    for proxy in known(facts.proxies):
        if denied := [each for each in proxy.rejected if each.startswith(TOKEN_DENIED)]:
            others = (each.removeprefix(TOKEN_DENIED).partition(": ")[0] for each in denied[1:])
            yield error(_subject(proxy), "; also ".join((denied[0], *others)), fix)
    require_all_proxies(facts)
