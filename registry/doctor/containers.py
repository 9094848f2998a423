"""Who can call the ports of the mesh's containers and pods, and the doctor's checks of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from lictor.connect.intentions.allow_label import DECLARED_PORT, AllowList
from lictor.connect.intentions.match import WILDCARD, Rule, decide
from lictor.connect.records import CONTAINER_NAME, POD_NAME, PUBLIC_PORTS, PUBLISHED_PORTS
from lictor.registry.limits.budget import metered
from lictor.registry.model.records import CheckServiceNode

from .calls import PROXY
from .cluster import first_names
from .facts import Facts, Finding, Unknown, error, known, warning
from .kubernetes import PROXY_LOG
from .mesh import require_all_proxies

NOT_LISTENING: Final = (
    "Let the program listen at that port, and not only on loopback, or correct the caller's port."
)
NOT_ADMITTED: Final = (
    "If the port is in its lictor.closed, or it has lictor.port: none, remove that or "
    "correct the caller's port. Otherwise read the program's log, and {proxy_log}."
)
PROXY_LOGS: Final = {"container": "that of its host's proxy", "pod": PROXY_LOG}
"""By the kind of unit."""


class Container(NamedTuple):
    """A container or a pod, as the registration of its sidecar describes it."""

    kind: str
    name: str
    node: str
    service: str
    sidecar: CheckServiceNode


def containers_in(instances: Iterable[CheckServiceNode]) -> Iterator[Container]:
    """Yield the mesh's containers and pods, found by their sidecars among ``instances``.

    A container that exposes no port has only its sidecar in the catalog.
    """
    for each in metered(instances):
        for kind, key in (("container", CONTAINER_NAME), ("pod", POD_NAME)):
            if each.service.kind == PROXY and (name := (each.service.meta or {}).get(key)):
                service = each.service.proxy.destination_service_name
                yield Container(kind, name, each.node.name, service, each)


class Refusal(NamedTuple):
    """What the labels of a service's instances say to one call."""

    reason: str = ""
    """Which containers deny the call, and why; empty if none does."""
    is_total: bool = False
    """Whether every instance denies the call."""


class AllowLabels:
    """The label ``lictor.allow`` of each instance in the mesh, by service."""

    def __init__(self, instances: Iterable[CheckServiceNode]) -> None:
        self._lists: dict[str, list[tuple[str, AllowList | None]]] = defaultdict(list)
        for service in (instance.service for instance in metered(instances)):
            proxy, meta = service.proxy, service.meta or {}
            if service.kind == PROXY:
                allow_list = AllowList.of_proxy(proxy.config or {}, meta, proxy.local_service_port)
                container = meta.get(CONTAINER_NAME) or meta.get(POD_NAME, service.id)
                self._lists[proxy.destination_service_name.lower()].append((container, allow_list))
            elif service.connect.native:
                self._lists[service.name.lower()].append((service.id, None))

    def of(self, service: str) -> list[AllowList | None]:
        """The label of each instance of ``service``; ``None`` for an instance without one."""
        return [allow_list for _, allow_list in self._lists.get(service.lower(), ())]

    def refusal(self, source: str, destination: str, port: int = DECLARED_PORT) -> Refusal:
        """The decision of the labels on a call to ``port``."""
        instances = self._lists.get(destination.lower(), ())
        containers: dict[str, list[str]] = defaultdict(list)
        for container, allow_list in metered(instances):
            if allow_list is not None and (reason := allow_list.refusal(source, port)):
                containers[reason].append(container)
        if not containers:
            return Refusal()
        reason, names = min(containers.items())
        is_total = sum(map(len, containers.values())) == len(instances)
        return Refusal(f"on {first_names(names)}, {reason}", is_total)

    def excludes(self, source: str, destination: str) -> bool:
        """Whether every instance of ``destination`` denies ``source`` at every port."""
        lists = self.of(destination)
        return bool(lists) and all(
            allow_list is not None
            and allow_list.ports_of(source) is None
            and bool(allow_list.refusal(source))
            for allow_list in metered(lists)
        )


def pod_services(facts: Facts) -> set[str]:
    """The services that have a pod, as far as the instances are known."""
    instances = () if isinstance(facts.instances, Unknown) else facts.instances
    return {each.service for each in containers_in(instances) if each.kind == "pod"}


def relabelling(containers: Sequence[Container]) -> str:
    """The advice for ``containers`` whose calls their declared protocol breaks; empty for none."""
    if not containers:
        return ""
    names = first_names([f"the {each.kind} {each.name} on {each.node}" for each in containers])
    key = "annotation" if containers[0].kind == "pod" else "label"
    return (
        f"Give {names} the {key} lictor.mesh: tcp, which passes all bytes. HTTP permissions "
        "and routes do not work with tcp: if the service needs them, change its callers instead."
    )


def failing_ports(facts: Facts) -> Iterator[Finding]:
    """Calls to the ports of containers and pods get through."""
    by_id = {(it.node, it.sidecar.service.id): it for it in containers_in(known(facts.instances))}
    errors: dict[tuple[str, str, int, bool], dict[str, str]] = defaultdict(dict)
    for proxy in metered(known(facts.proxies)) if by_id else ():
        for path in proxy.unreached or ():
            called = by_id.get((proxy.node, path.proxy_id))
            config = (called.sidecar.service.proxy.config or {}) if called else {}
            if called and path.port != config.get("bind_port"):  # that stands for the declared port
                is_own = path.proxy_id == proxy.proxy_id
                errors[proxy.node, path.proxy_id, path.port, is_own][proxy.service] = path.error
    for (node, proxy_id, port, is_own), by_caller in sorted(errors.items()):
        called, why = by_id[node, proxy_id], first_names(list(set(by_caller.values())))
        place = f"port {port} of the {called.kind} {called.name} on {node}"
        if is_own:
            yield error(
                called.service, f"the program accepts no calls at {place}: {why}", NOT_LISTENING
            )
        else:
            callers = first_names(list(by_caller))
            fix = NOT_ADMITTED.format(proxy_log=PROXY_LOGS[called.kind])
            yield error(called.service, f"calls from {callers} to {place} fail: {why}", fix)
    if by_id:
        require_all_proxies(facts)


def open_public_ports(facts: Facts) -> Iterator[Finding]:
    """No public port of a container or pod undoes a deny."""
    containers = [it for it in containers_in(known(facts.instances)) if _ports(it, PUBLIC_PORTS)]
    rules: dict[str, list[Rule]] = defaultdict(list)
    for rule in metered(known(facts.intentions)) if containers else ():
        rules[rule.destination.lower()].append(rule)
    found: dict[tuple[str, str, str], list[str]] = defaultdict(list)
    for each in containers:
        own, ports = rules[each.service.lower()], _ports(each, PUBLIC_PORTS)
        if strict := next(
            (it for it in metered(own) if it.action == "deny" or it.permissions), None
        ):
            reason = f"the intention {strict.source} => {strict.destination}"
        else:
            reason = _general_deny(each.service, own + rules[WILDCARD], default=facts.default_allow)
            ports = [it for it in ports if it not in _ports(each, PUBLISHED_PORTS)]  # no entrances
        for port in ports if reason else ():
            found[each.service, port, reason].append(each.name)
    for (service, port, reason), names in sorted(found.items()):
        yield warning(
            service,
            f"port {port} of {first_names(names)} is public, so any neighbor can call it, "
            f"despite {reason}",
            "Unless callers outside the mesh need the port, remove it from lictor.public. "
            "Callers in the mesh reach the port anyway, and so does a container's host if the "
            "port is published on 127.0.0.1.",
        )


def _ports(container: Container, key: str) -> list[str]:
    return [
        it for it in (container.sidecar.service.meta or {}).get(key, "").split(",") if it.isdigit()
    ]


def _general_deny(service: str, rules: list[Rule], *, default: bool) -> str:
    """Name the wildcard intention or default policy that denies a caller of ``service``, if any."""
    by_source: dict[str, list[Rule]] = defaultdict(list, {WILDCARD: []})
    for each in metered(rules):
        by_source[each.source].append(each)
    for source, own in by_source.items():
        both = own + by_source[WILDCARD]
        verdict = decide(both, source=source, destination=service, default_allow=default)
        if not verdict.allowed:
            rule = verdict.rule
            return (
                f"the intention {rule.source} => {rule.destination}" if rule else "the default deny"
            )
    return ""
