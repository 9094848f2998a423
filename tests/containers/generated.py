"""The calls between the containers of a generated project, and which of them may get through."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from itertools import cycle, islice, product
from typing import Any

from containers.comparison import HOST, NOTHING, Call, Run
from containers.differences import Fact, Observations, Question
from containers.generator import ANY, LOOPBACK, Port, Service, generate
from containers.labels import docker
from containers.stack import PROJECT

SLOW_SECONDS = 20
SETTLE_SECONDS = 45.0
MANY = 600
"""Calls of one container, so that the kernel uses some source ports twice."""
LISTENING = "0A"
STOPPED = "stopped: "

Results = dict["Route", list[Any]]


@dataclass(frozen=True)
class Route:
    """From the first container of ``caller``, or else from the host, to a port of ``callee``."""

    caller: Service | None
    callee: Service
    port: Port
    container: str = ""
    """The container whose address is dialed. Without one, the service's name is dialed."""
    network: str = ""
    version: int = 4
    seconds: int = 0

    def __str__(self) -> str:
        way = f"{self.container} in {self.network} with IPv{self.version}"
        delay = f", for {self.seconds} s" if self.seconds else ""
        flags = [name for name, value in vars(self.port).items() if value is True]
        port = f"{self.port.protocol} {self.port.address or 'unused'} {self.port.number} {flags}"
        return f"{self.source} => {way if self.container else self.callee.name}, {port}{delay}"

    @property
    def source(self) -> str:
        """The calling container."""
        return self.caller.containers[0] if self.caller else HOST

    @property
    def is_guarded(self) -> bool:
        """Whether the call comes from another container to a labelled one's private port."""
        is_own = self.source in ([self.container] if self.container else self.callee.containers)
        return bool(self.caller and self.callee.protocol) and not (is_own or self.port.is_public)

    @property
    def is_routable(self) -> bool:
        """Whether the caller is in the network of the dialed address."""
        return not (self.caller and self.network) or self.network in self.caller.networks

    @property
    def is_allowed(self) -> bool:
        """Whether the call succeeds with and without labels, while there is no intention."""
        return self.port.address == ANY and self.is_routable and not self.is_barred

    @property
    def is_barred(self) -> bool:
        """Whether the call must fail in the mesh, whatever the intentions allow."""
        port = self.port
        is_local = port.address == LOOPBACK and not port.is_declared
        return self.is_guarded and (
            not self.caller.protocol or port.is_closed or port.protocol == "udp" or is_local
        )

    def facts(self, *more: Fact) -> frozenset[Fact]:
        """The circumstances that can justify a difference."""
        in_mesh = bool(self.caller and self.caller.protocol)
        is_carried = in_mesh and bool(self.callee.protocol) and self.port.protocol != "udp"
        port = self.port
        holds = {
            Fact.WITHIN_MESH: in_mesh and bool(self.callee.protocol),
            Fact.UNLABELLED_CALLER: self.is_guarded and not in_mesh,
            Fact.CLOSED: self.is_guarded and port.is_closed,
            Fact.PRIVATE_UDP: self.is_guarded and port.protocol == "udp",
            Fact.DECLARED_ON_LOOPBACK: in_mesh and port.is_declared and port.address == LOOPBACK,
            Fact.ENVOY_OR_IPV6: is_carried
            and (self.callee.protocol == "http2" or self.version == 6),
        }
        return frozenset({*more, *(fact for fact, is_so in holds.items() if is_so)})

    def call(self, run: Run) -> Call:
        """The call with this run's addresses."""
        if not self.caller:
            return Call(LOOPBACK, self.port.host_port, self.port.protocol)
        host = self.callee.name
        if self.container:
            host = run.addresses[self.container, self.network, self.version]
        return Call(host, self.port.number, self.port.protocol, self.seconds)

    def outcome(self, run: Run, result: Any) -> str:
        """Who answered and on which port, or how the call failed."""
        if isinstance(result, str):
            return result
        who = run.hosts[result["host"]]
        if who == self.container:
            who = "the container"
        elif who in self.callee.containers:
            who = "another replica" if self.container else "the service"
        return f"{who} at {'its port' if result['port'] == self.port.number else result['port']}"

    def peer(self, run: Run, result: Any) -> str:
        """Whose address the server saw. For a name, Docker chooses the network."""
        owner = run.owner(result["peer"]).replace(f"{self.source} ", "the caller ")
        return owner if self.container else owner.partition(" in ")[0]


class Generated:
    """A :class:`containers.comparison.Subject`: every service calls every port of the others."""

    def __init__(self, seed: int) -> None:
        self.name = f"the stack of seed {seed}"
        self.layout = generate(seed)
        self.routes = list(self._routes())

    def project(self) -> dict[str, Any]:
        """The content of the compose file."""
        return self.layout.project()

    def observe(self, run: Run) -> Observations:
        """All routes, slow requests, a restart, and stopped containers."""
        allowed = [route for route in self.routes if route.is_allowed]
        # for each caller and callee, the first port that is declared and the first that is not
        few = {(it.source, it.callee, it.port.is_declared): it for it in reversed(allowed)}.values()
        pairs = {(route.source, route.container): route for route in reversed(allowed)}
        _settle(run, list({*few, *pairs.values()}), lambda _: True)
        slow = [replace(route, seconds=SLOW_SECONDS) for route in few if route.caller]
        seen = _describe(run, _ask(run, [*slow, *self.routes]), "")
        single, replicated = self.layout.services[:2]
        own = cycle(it for it in allowed if it.caller == single)
        seen |= _describe(run, _by_caller(run, list(islice(own, MANY)), "ask"), "repeated: ")
        docker("restart", f"{PROJECT}-{single.containers[0]}")
        seen |= _watch(run, [it for it in few if it.callee == single and it.caller != single])
        stopped = {single.containers[0], replicated.containers[0]}
        docker("stop", *(f"{PROJECT}-{name}" for name in stopped))
        to_stopped = [it for it in allowed if it.container in stopped and it.source not in stopped]
        seen |= _describe(run, _ask(run, to_stopped), STOPPED)
        docker("start", *(f"{PROJECT}-{name}" for name in stopped))
        run.inspect()
        return seen

    def access_faults(self, run: Run) -> Iterator[str]:
        """Without intentions, with a deny, and with HTTP permissions beside the deny."""
        run.until_meshed()
        guarded = [route for route in self.routes if route.is_guarded]
        allowed = [route for route in guarded if route.is_allowed]
        yield from _settle(run, allowed, lambda _: True)
        barred = [route for route in guarded if route.is_barred or not route.is_routable]
        yield from _settle(run, [*barred, *self._to_proxies(run)], lambda _: False, seconds=0)
        run.lictor("intention", "create", "-deny", "*", "*")
        yield from (f"with a deny, {it}" for it in _settle(run, allowed, lambda _: False))
        permitted = {it.callee for it in allowed if it.port.is_declared}
        permitted = {service for service in permitted if service.protocol != "tcp"}
        for service in permitted:
            source = {
                "Name": "*",
                "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}],
            }
            entry = {"Kind": "service-intentions", "Name": service.name, "Sources": [source]}
            run.lictor("config", "write", "-", stdin=json.dumps(entry))
        faults = _settle(run, allowed, lambda it: it.callee in permitted and it.port.is_declared)
        yield from (f"with HTTP permissions, {fault}" for fault in faults)

    def _routes(self) -> Iterator[Route]:
        services = self.layout.services
        for caller, callee in product(services, services):
            shared = set(caller.networks) & set(callee.networks)
            for port in callee.ports if caller.protocol or callee.protocol else ():
                for container, network in product(callee.containers[:2], callee.networks):
                    route = Route(caller, callee, port, container, network)
                    if network in shared or port == callee.ports[0]:
                        yield route
                    if network in shared and self.layout.networks[network].get("enable_ipv6"):
                        yield replace(route, version=6)
                if shared and caller != callee and port.address == ANY:
                    yield Route(caller, callee, port)
        for callee in services:
            yield from (Route(None, callee, port) for port in callee.ports if port.host_port)

    def _to_proxies(self, run: Run) -> Iterator[Route]:
        """Routes to each TCP port that listens in a labelled container, and is not the probe's."""
        for callee in (service for service in self.layout.services if service.protocol):
            container = callee.containers[0]
            table = run.execute(container, "cat", "/proc/net/tcp", "/proc/net/tcp6")
            rows = [row for row in map(str.split, table.splitlines()) if row[3] == LISTENING]
            numbers = {int(row[1].partition(":")[2], 16) for row in rows}
            for number in numbers - {port.number for port in callee.ports}:
                for route in self.routes:
                    is_first = route.container == container and route.port == callee.ports[0]
                    if is_first and route.is_routable and route.source != container:
                        yield replace(route, port=Port(number, "http"))


def _by_caller(run: Run, routes: Sequence[Route], verb: str) -> Results:
    """Make the calls of all callers at once."""
    results: Results = {route: [] for route in routes}

    def call_from(source: str) -> None:
        own = [route for route in routes if route.source == source]
        answers = run.probe(source, [route.call(run) for route in own], verb)
        for route, answer in zip(own, answers, strict=True):
            results[route].append(answer)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(call_from, {route.source for route in routes}))
    return results


def _ask(run: Run, routes: Sequence[Route]) -> Results:
    """Call a replica several times in a row, so that a balancer cannot go unnoticed."""
    repeats = [(it, it.callee.replicas if it.is_allowed and not it.seconds else 1) for it in routes]
    return _by_caller(run, [route for route, count in repeats for _ in range(count)], "ask")


def _watch(run: Run, routes: Sequence[Route]) -> Observations:
    return {
        Question(f"interruption by a restart: {route}", route.facts(Fact.RESTART)): f"{took:.1f} s"
        for route, (took,) in _by_caller(run, routes, "watch").items()
    }


def _describe(run: Run, results: Results, scene: str) -> Observations:
    seen: Observations = {}
    for route, answers in results.items():
        is_balanced = scene == STOPPED and route.port.is_declared and route.callee.replicas > 1
        facts = route.facts(*([Fact.STOPPED_REPLICA] if is_balanced else []))
        outcomes = {route.outcome(run, answer) for answer in answers}
        seen[Question(f"{scene}{route}", facts)] = " or ".join(sorted(outcomes))
        if peers := {route.peer(run, answer) for answer in answers if isinstance(answer, dict)}:
            seen[Question(f"{scene}address seen by {route}", facts)] = " or ".join(sorted(peers))
    return seen


def _settle(
    run: Run,
    routes: Sequence[Route],
    succeeds: Callable[[Route], bool],
    seconds: float = SETTLE_SECONDS,
) -> list[str]:
    """Call until exactly the expected routes succeed; return the others when the time is over."""
    deadline = time.monotonic() + seconds
    while True:
        wrong = [
            f"{route}: {route.outcome(run, answer)}"
            for route, (answer,) in _by_caller(run, routes, "ask").items()
            if not (isinstance(answer, dict) if succeeds(route) else str(answer) in NOTHING)
        ]
        if not wrong or time.monotonic() >= deadline:
            return wrong
        time.sleep(1)
