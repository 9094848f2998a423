"""The mesh of one column of the conformance table: one agent and three long-lived sidecars.

``web`` (region eu, zone a) calls the HTTP service ``api`` at ``Mesh.port``, and the same instances
over plain TCP at ``Mesh.tcp_port``. ``api`` has the instances and subsets ``v1`` (zone a, weight 1)
and ``v2`` (zone b, weight 3).
"""

from __future__ import annotations

import http.client
import itertools
import json
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.polling import wait_for

from acceptance import processes
from acceptance.agent_pair import has_root, running
from acceptance.processes import MESH, Agent, free_port
from acceptance.sidecars import ALWAYS_PASSING

from .application import Instance, Seen
from .data_planes import DataPlane, Proxy

IN_A_ROW = 12
"""New connections that are likely to meet every worker."""
SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
NO_EJECTION = {"passive_health_check": {"enforcing_consecutive_5xx": 0, "max_failures": 10_000}}


@dataclass
class Answer:
    """A response; the status is 0 if the connection failed first."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes
    attempts: list[Seen]
    """Every time that the request has reached an instance; it grows if a mirror is late."""

    @property
    def seen(self) -> Seen:
        """The request as the answering instance received it."""
        assert self.status == 200, (self.status, self.body)
        return Seen(**json.loads(self.body))


class Mesh:
    def __init__(self, agent: Agent, caller: DataPlane, callee: DataPlane) -> None:
        self.agent = agent
        self.caller, self.callee = caller, callee
        self.port, self.tcp_port = free_port(), free_port()
        self.proxies: dict[str, Proxy] = {}
        """By instance: ``web``, ``v1``, ``v2``."""
        self.registrations: dict[str, dict] = {}
        self.requests: dict[str, list[Seen]] = {}
        self._numbers = itertools.count(1)
        self._written: set[tuple[str, str]] = set()

    # -- configuration -----------------------------------------------------------------------------

    def write(self, kind: str, name: str = "api", **fields) -> None:
        """Write an entry for this row. Follow it with :meth:`route` or :meth:`until`."""
        self._written.add((kind, name))
        self.agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})

    def resolve(self, **fields) -> None:
        """Set the resolver of ``api``, which keeps its subsets, and wait until it applies."""
        self.write("service-resolver", Subsets=SUBSETS, **fields)
        self.route()

    def route(self, *routes: dict, **destination) -> None:
        """Set the routes of ``api``, and a last one to ``destination``; wait until they apply.

        Earlier writes of its splitter and resolver then apply as well.
        """
        number = str(next(self._numbers))
        marker = {
            "Match": {"HTTP": {"PathExact": "/applied"}},
            "Destination": {"ResponseHeaders": {"Set": {"x-applied": number}}},
        }
        last = [{"Destination": destination}] if destination else []
        entry = {"Kind": "service-router", "Name": "api", "Routes": [marker, *routes, *last]}
        self.agent.put("/v1/config", entry)
        self.until("the routes apply", lambda: self.ask("/applied").headers["x-applied"] == number)

    def register(self, instance: str, **proxy) -> None:
        """Register ``instance`` again, with these further fields in its ``Proxy``."""
        body = json.loads(json.dumps(self.registrations[instance]))
        body["Connect"]["SidecarService"]["Proxy"] |= proxy
        self.agent.put("/v1/agent/service/register", body)

    @contextmanager
    def service(self, name: str, **fields) -> Iterator[None]:
        """A further service during the block, whose sidecar has no address of its own."""
        sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING}
        body = {"Name": name, "Connect": {"SidecarService": sidecar}, **fields}
        self.agent.put("/v1/agent/service/register", body)
        with ExitStack() as stack:
            stack.callback(self.agent.put, f"/v1/agent/service/deregister/{name}")
            stack.callback(self.callee.start(self.agent, name, self.agent.directory).stop)
            yield

    @contextmanager
    def upstream(self, **fields) -> Iterator[None]:
        """A further upstream of ``web`` during the block."""
        usual = self.registrations["web"]["Connect"]["SidecarService"]["Proxy"]["Upstreams"]
        self.register("web", Upstreams=[*usual, fields])
        try:
            yield
        finally:
            self.register("web")

    def until(self, what: str, holds) -> None:
        """Wait until ``holds`` is true for every worker."""
        wait_for(what, lambda: all(holds() for _ in range(IN_A_ROW)))

    def reset(self) -> None:
        """Undo a row's entries. A row that registers an instance again undoes that itself."""
        baseline = {
            ("service-defaults", "api"): {"Protocol": "http"},
            ("service-resolver", "api"): {"Subsets": SUBSETS},
        }
        written, self._written = self._written, set()
        for kind, name in sorted(written - baseline.keys(), reverse=True):
            assert self.agent.request("DELETE", f"/v1/config/{kind}/{name}").status == 200
        for (kind, name), fields in baseline.items():
            self.agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})
        self.route()
        self.until("requests pass", lambda: self.ask().status == 200)

    # -- traffic -----------------------------------------------------------------------------------

    def connect(self, port: int = 0, source: str = "127.0.0.1") -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", port or self.port, 20, (source, 0))

    def ask(self, target="/", headers=None, body=None, *, connection=None, **where) -> Answer:
        """One request, on a new connection unless one is given. With a body it is a POST."""
        name = str(next(self._numbers))
        attempts = self.requests[name] = []
        with ExitStack() as stack:
            connection = connection or stack.enter_context(closing(self.connect(**where)))
            sent = {"Host": "api", "X-Test-Id": name, **(headers or {})}
            try:
                connection.request("GET" if body is None else "POST", target, body, sent)
                response = connection.getresponse()
                return Answer(response.status, response.headers, response.read(), attempts)
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                return Answer(0, http.client.HTTPMessage(), repr(error).encode(), attempts)

    def instances(self, count: int, *arguments, **options) -> Counter[str]:
        """Which instances answer ``count`` requests."""
        return Counter(self.ask(*arguments, **options).seen.instance for _ in range(count))

    @contextmanager
    def load(self, target: str = "/") -> Iterator[list[Answer]]:
        """Requests on three persistent connections during the block; none of them may fail."""
        answers: list[Answer] = []
        done = threading.Event()

        def run() -> None:
            with closing(self.connect()) as connection:
                while not done.wait(0.002):
                    answers.append(self.ask(target, connection=connection))

        with ThreadPoolExecutor(3) as pool:
            clients = [pool.submit(run) for _ in range(3)]
            try:
                yield answers
            finally:
                done.set()
        for client in clients:
            client.result()
        assert answers
        failed = Counter((each.status, each.body) for each in answers if each.status != 200)
        assert not failed, f"of {len(answers)} requests: {failed}"


def _service(name: str, instance: str, port: int, zone: str, upstreams=(), **fields) -> dict:
    proxy = {"Upstreams": list(upstreams), "Config": {"bind_address": "127.0.0.1"}}
    sidecar = {"Port": free_port(), "Address": "127.0.0.1", "Checks": ALWAYS_PASSING}
    return {
        "Name": name,
        "ID": instance,
        "Port": port,
        "Locality": {"Region": "eu", "Zone": zone} if zone else None,
        "Connect": {"SidecarService": {**sidecar, "Proxy": proxy}},
        **fields,
    }


def _register(mesh: Mesh, stack: ExitStack) -> None:
    for kind, name, fields in (
        ("service-defaults", "api", {"Protocol": "http"}),
        ("service-defaults", "api-tcp", {"Protocol": "http"}),
        ("service-resolver", "api-tcp", {"Redirect": {"Service": "api"}}),
    ):
        mesh.agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})
    for name, zone, weight in (("v1", "a", 1), ("v2", "b", 3)):
        port = stack.enter_context(closing(Instance(name, mesh.requests))).server_port
        weights = {"Passing": weight, "Warning": 1}
        mesh.registrations[name] = _service(
            "api", name, port, zone, Meta={"version": name}, Weights=weights
        )
    upstreams = [
        {"DestinationName": "api", "LocalBindPort": mesh.port, "Config": NO_EJECTION},
        {"DestinationName": "api-tcp", "LocalBindPort": mesh.tcp_port,
         "Config": {"protocol": "tcp"}},
    ]  # fmt: skip
    # without a locality of its own, it has its node's
    mesh.registrations["web"] = _service("web", "web", free_port(), "", upstreams)
    for instance in mesh.registrations:
        mesh.register(instance)


@contextmanager
def started(caller: DataPlane, callee: DataPlane, directory: Path) -> Iterator[Mesh]:
    """The mesh of one column."""
    arguments = [MESH, '-hcl=locality { region = "eu" zone = "a" }']
    for plane in {caller, callee}:
        arguments += plane.agent_arguments()
    with ExitStack() as stack:
        agent = stack.enter_context(
            contextmanager(running)(processes.lictor, directory, *arguments, ready=has_root)
        )
        mesh = Mesh(agent, caller, callee)
        _register(mesh, stack)
        for instance, plane in (("v1", callee), ("v2", callee), ("web", caller)):
            mesh.proxies[instance] = plane.start(agent, instance, directory)
            stack.callback(mesh.proxies[instance].stop)
        mesh.reset()
        for subset in SUBSETS:
            mesh.route(ServiceSubset=subset)
            mesh.until(f"{subset} answers", lambda: mesh.ask().status == 200)
        mesh.route()
        yield mesh
