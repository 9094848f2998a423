"""The mesh of one column of the conformance table: long-lived proxies on the reference site.

``web`` (agent ``c0``, region eu, zone a) calls the HTTP service ``api`` at ``Mesh.port``, the same
instances over plain TCP at ``Mesh.tcp_port``, and the ``tcp`` service ``db`` at ``Mesh.db_port``.
``api`` (agent ``c1``) has the instances and subsets ``v1`` (zone a, weight 1) and ``v2`` (zone b,
weight 3). Each service registers and runs its proxy with its own service identity.
"""

from __future__ import annotations

import http.client
import itertools
import json
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial

from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import ALWAYS_PASSING
from support.site.processes import ProcessSite
from support.soak import LOAD_PAUSE, SOAK

from .application import Instance, Seen

BUILT_IN, ENVOY, ASGI = "built-in", "envoy", "asgi"
SAMPLE = 12
"""Requests among which each instance gets some, whichever workers balance them."""
SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
NO_EJECTION = {"passive_health_check": {"enforcing_consecutive_5xx": 0, "max_failures": 10_000}}
ALLOW_WEB = {"Sources": [{"Name": "web", "Action": "allow"}]}
BASELINE = {
    ("service-defaults", "api"): {"Protocol": "http"},
    ("service-resolver", "api"): {"Subsets": SUBSETS},
    ("service-intentions", "api"): ALLOW_WEB,
    ("service-intentions", "db"): ALLOW_WEB,
}
"""The entries with which each row begins."""
STAYS = {"leave_on_terminate": False, "gossip_lan.suspicion_mult": 60}
"""An agent that restarts does not leave, and is not declared failed if the machine is busy."""
TEAM = "table"
INSTALLER = "installer"
"""Also has ``mesh:write``, which a registration with a path needs."""
TEAM_RULES = """
service_prefix "" {
  policy = "write"
  intentions = "write"
}
service_prefix "shop-" { policy = "read" }
service_prefix "bank-" { policy = "read" }
node_prefix "" { policy = "read" }
"""
"""A third team owns the services of the table."""


def agent_settings() -> dict:
    """With one port for an exposed check: other workers' sites would share the default range."""
    port = free_port()
    return STAYS | {"ports.expose_min_port": port, "ports.expose_max_port": port}


@contextmanager
def reference_site(directory, **options) -> Iterator[ProcessSite]:
    """The reference site, with a locality and the table's team. Only a soak keeps it busy."""
    site = ProcessSite(directory, workloads=SOAK, **options)
    site.overrides["c0"] = {"locality.region": "eu", "locality.zone": "a"}
    for name in site.names:
        site.overrides[name] |= agent_settings()
    with site:
        policy = {"Name": TEAM, "Rules": TEAM_RULES}
        site.run(site.api(site.servers[0], "management").put("/v1/acl/policy", policy))
        site.run(site.grant(TEAM, Policies=[{"Name": TEAM}]))
        site.run(site.grant(INSTALLER, Policies=[{"Name": TEAM}, {"Name": "operator"}]))
        yield site


class Client:
    """An agent's HTTP API, called with one token."""

    def __init__(self, agent, token) -> None:
        self._agent, self._headers = agent, {"X-Consul-Token": token}

    def request(self, method, path, body=None):
        return self._agent.request(method, path, body, self._headers)

    def succeed(self, method, path, body=None):
        answer = self.request(method, path, body and json.dumps(body))
        assert answer.status == 200, (path, answer.status, answer.text)
        return answer

    def get(self, path):
        return self.succeed("GET", path).json()

    def put(self, path, body=None):
        return self.succeed("PUT", path, body)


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
    """Sidecars on both sides. ``gateways`` has the other columns."""

    callee_agent = "c1"
    has_routers = True
    has_tcp_port = True
    ejects_over_tcp = True
    is_edge = False
    """Whether ``web`` is a gateway for clients outside the mesh."""
    upstream_fields: dict = {}  # noqa: RUF012

    def __init__(self, site: ProcessSite, caller: str, callee: str) -> None:
        self.site = site
        self.caller, self.callee = caller, callee
        self.agent = Client(site.agents[self.callee_agent], site.tokens[TEAM])
        """The agent of ``api``, as the team."""
        self.operator = Client(site.agents[self.callee_agent], site.tokens["operator"])
        self.port, self.tcp_port, self.db_port = free_port(), free_port(), free_port()
        self.proxies: dict = {}
        """By instance: ``web``, ``v1``, ``v2``, and ``db`` once it has started."""
        self.registrations: dict[str, dict] = {}
        self.requests: dict[str, list[Seen]] = {}
        self.stack = ExitStack()
        """Takes the column off the site."""
        self._numbers = itertools.count(1)
        self._written: set[tuple[str, str]] = set()
        self._has_db = self._has_routes = False

    # -- set-up ------------------------------------------------------------------------------------

    @contextmanager
    def started(self) -> Iterator[Mesh]:
        with self.stack:
            for (kind, name), fields in BASELINE.items():
                self.keep(kind, name, **fields)
            self.keep("service-defaults", "api-tcp", Protocol="http")
            self.keep("service-resolver", "api-tcp", Redirect={"Service": "api"})
            self.stack.callback(self.delete, "service-router", "api")
            for name, zone, weight in (("v1", "a", 1), ("v2", "b", 3)):
                self.registrations[name] = self.new_instance("api", name, zone, weight)
            self.add_callees()
            self.add_caller()
            for proxy in self.proxies.values():
                proxy.start(seconds=60)
            self.until_each_instance_answers()
            yield self

    def new_instance(self, name: str, instance: str, zone: str = "", weight: int = 1) -> dict:
        """Start an application, and return its registration."""
        port = self.stack.enter_context(closing(Instance(instance, self.requests))).server_port
        weights = {"Passing": weight, "Warning": 1}
        return _service(name, instance, port, zone, Meta={"version": instance}, Weights=weights)

    def add_callees(self) -> None:
        for instance in SUBSETS:
            self.proxies[instance] = self.add_callee(self.registrations[instance])

    def add_callee(self, body: dict, stack: ExitStack | None = None):
        """Register an instance and launch its sidecar, until ``stack`` or the column ends."""
        return self.add_service(self.callee_agent, body, stack or self.stack)

    def add_caller(self) -> None:
        upstreams = [
            {"DestinationName": "api", "LocalBindPort": self.port, "Config": NO_EJECTION},
            {"DestinationName": "api-tcp", "LocalBindPort": self.tcp_port,
             "Config": {"protocol": "tcp"} | ({} if self.ejects_over_tcp else NO_EJECTION)},
            {"DestinationName": "db", "LocalBindPort": self.db_port},
        ]  # fmt: skip
        upstreams = [each | self.upstream_fields for each in upstreams]
        # without a locality of its own, it has its node's
        self.registrations["web"] = _service("web", "web", free_port(), "", upstreams)
        self.proxies["web"] = self.add_service("c0", self.registrations["web"], self.stack)

    def start_db(self) -> None:
        """Start ``db``, which few rows need; it stays for the rest of the column."""
        if not self._has_db:
            self._has_db = True
            if proxy := self.add_callee(self.new_instance("db", "db")):
                proxy.start(seconds=60)
                self.proxies["db"] = proxy
        self.until_always("db answers", lambda: self.ask(port=self.db_port).status == 200)

    def add_service(self, agent: str, body: dict, stack: ExitStack):
        instance, token = body.get("ID", body["Name"]), self.token_of(body["Name"])
        stack.enter_context(self.registered(agent, self._registrar(body), body))
        plane = self.plane_of(instance)
        return self.launch(agent, token, plane, f"-sidecar-for={instance}", stack=stack)

    def _registrar(self, body: dict) -> str:
        """The token that registers ``body``: the service's own, unless it names a socket."""
        if "SocketPath" not in json.dumps(body):
            return self.token_of(body["Name"])
        return self.site.tokens[INSTALLER]

    def plane_of(self, instance: str) -> str:
        return self.caller if instance == "web" else self.callee

    def token_of(self, *services: str) -> str:
        """A token with the identities of ``services``, which the callees' agent knows."""
        identities = [{"ServiceName": name} for name in services]
        token = self.site.run(self.site.grant("+".join(services), ServiceIdentities=identities))
        client = Client(self.site.agents[self.callee_agent], token)
        wait_for("the token", lambda: client.request("GET", "/v1/acl/token/self").status == 200)
        return token

    @contextmanager
    def registered(self, agent: str, token: str, body: dict) -> Iterator[None]:
        client, instance = Client(self.site.agents[agent], token), body.get("ID", body["Name"])
        client.put("/v1/agent/service/register", body)
        for check in client.get("/v1/agent/checks").values():
            if check["Name"] == "up" and check["ServiceID"] in {
                instance,
                f"{instance}-sidecar-proxy",
            }:
                # only a status that was reported survives a restart
                client.put(f"/v1/agent/check/pass/{check['CheckID']}")
        try:
            yield
        finally:
            client.put(f"/v1/agent/service/deregister/{instance}")

    def launch(self, agent: str, token: str, plane: str, *flags: str, stack=None):
        """A proxy, which need not be ready yet."""
        if plane == BUILT_IN:
            flags += ("-workers=2",)  # so that rows show what must hold across them
        site = self.site
        proxy = site.new_proxy(agent, token, site.directory, *flags, is_envoy=plane == ENVOY)
        if "-gateway=mesh" in flags:  # which must outlast the connections of its callers
            proxy.drain_time = None
        (stack or self.stack).callback(proxy.kill if plane == ENVOY else proxy.stop)
        return proxy.launch()

    # -- configuration -----------------------------------------------------------------------------

    def _owner(self, kind: str) -> Client:
        """Writes at the callees' agent: a secondary answers once both datacenters have a write."""
        return self.agent if kind.startswith("service-") else self.operator

    def put(self, kind: str, name: str, **fields) -> None:
        self._owner(kind).put("/v1/config", {"Kind": kind, "Name": name, **fields})

    def delete(self, kind: str, name: str) -> None:
        self._owner(kind).succeed("DELETE", f"/v1/config/{kind}/{name}")

    def keep(self, kind: str, name: str, **fields) -> None:
        """Write an entry for the whole column."""
        self.put(kind, name, **fields)
        self.stack.callback(self.delete, kind, name)

    def write(self, kind: str, name: str = "api", **fields) -> None:
        """Write an entry for this row. Follow it with :meth:`route` or :meth:`until`."""
        self._written.add((kind, name))
        self.put(kind, name, **fields)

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
        self.write_routes([marker, *routes, *last])
        self._has_routes = bool(routes or last)
        wait_for("the routes apply", lambda: self.ask("/applied").headers["x-applied"] == number)
        self.settled(drained=False)

    def write_routes(self, routes: list[dict]) -> None:
        self.put("service-router", "api", Routes=routes)

    def register(self, instance: str, **proxy) -> None:
        """Register ``instance`` again, with these further fields in its ``Proxy``."""
        body = json.loads(json.dumps(self.registrations[instance]))
        body["Connect"]["SidecarService"]["Proxy"] |= proxy
        agent = self.site.agents["c0" if instance == "web" else self.callee_agent]
        Client(agent, self._registrar(body)).put("/v1/agent/service/register", body)

    @contextmanager
    def service(self, name: str, **fields) -> Iterator[None]:
        """A further service during the block, whose sidecar has no address of its own.

        Everybody may call it, unless the row has written its intentions.
        """
        if ("service-intentions", name) not in self._written:
            self.write("service-intentions", name, Sources=[{"Name": "*", "Action": "allow"}])
        sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING}
        with ExitStack() as stack:
            body = {"Name": name, "Connect": {"SidecarService": sidecar}, **fields}
            proxy = self.add_callee(body, stack)
            if self.callee == BUILT_IN:
                proxy.start()
            yield

    @contextmanager
    def deployed(self, instance: str):
        """A further instance of ``api``, rolled out and back as an operator would.

        It gets traffic once its proxy is ready. Yields the function that takes it out of rotation.
        """
        body = self.new_instance("api", instance, "a", 4)
        body["Check"] = {"CheckID": instance, "Name": "ready", "TTL": "24h"}
        with ExitStack() as stack:
            sidecar = body["Connect"]["SidecarService"]
            sidecar["Checks"] = [{"Name": "alias", "AliasService": instance}]
            if proxy := self.add_callee(body, stack):
                proxy.start(seconds=60)
                stack.callback(proxy.stop)  # SIGTERM
            self.agent.put(f"/v1/agent/check/pass/{instance}")
            yield partial(self.agent.put, f"/v1/agent/check/fail/{instance}")

    @contextmanager
    def upstream(self, **fields) -> Iterator[None]:
        """A further upstream of ``web`` during the block."""
        usual = self.registrations["web"]["Connect"]["SidecarService"]["Proxy"]["Upstreams"]
        self.register("web", Upstreams=[*usual, fields | self.upstream_fields])
        try:
            yield
        finally:
            self.register("web")

    def endpoint_of(self, instance: str) -> str:
        """The service ID whose health decides whether ``instance`` gets traffic."""
        return f"{instance}-sidecar-proxy"

    def processes(self) -> Iterable:
        """The proxies that last as long as the column."""
        return self.proxies.values()

    def settled(self, *, drained: bool = True) -> None:
        settled(*self.processes(), token=self.site.tokens["operator"], drained=drained)

    def until(self, what: str, holds) -> None:
        """Wait until every proxy has the earlier writes, and ``holds`` is true at each instance."""
        self.settled(drained=False)
        self.until_always(what, holds)

    def until_always(self, what: str, holds) -> None:
        """Wait until ``holds`` is true for a whole sample of requests."""
        wait_for(what, lambda: all(holds() for _ in range(SAMPLE)))

    def until_each_instance_answers(self) -> None:
        for subset in SUBSETS:
            self.route(ServiceSubset=subset)
            self.until_always(f"{subset} answers", lambda: self.ask().status == 200)
        self.route()

    def until_the_proxies_follow(self) -> None:
        """Wait until new entries reach the proxies of both sides, as after an agent's restart."""
        path = f"/denied/{next(self._numbers)}"
        deny = {"Action": "deny", "HTTP": {"PathExact": path}}
        allow = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
        self.write("service-intentions", Sources=[{"Name": "web", "Permissions": [deny, allow]}])
        self.until("the intention applies", lambda: self.ask(path).status == 403)
        self.route()

    def reset(self) -> None:
        """Undo a row's entries. A row that registers an instance again undoes that itself."""
        written, self._written = self._written, set()
        for kind, name in sorted(written & BASELINE.keys()):
            self.put(kind, name, **BASELINE[kind, name])
        for kind, name in sorted(written - BASELINE.keys(), reverse=True):
            self.delete(kind, name)
        if written or self._has_routes:
            self.route()
        self.until_always("requests pass", lambda: self.ask().status == 200)

    def end_row(self) -> None:
        """Undo a row's entries and wait out their drains, which would cut the next row's calls."""
        self.reset()
        self.settled()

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
    def load(self, target: str = "/", *, is_long: bool = False) -> Iterator[list[Answer]]:
        """Requests on three persistent connections during the block; none of them may fail."""
        answers: list[Answer] = []
        done = threading.Event()
        pause = LOAD_PAUSE if SOAK else 0.1 if is_long else 0.025  # a brief change must meet some

        def run() -> None:
            with closing(self.connect()) as connection:
                while not done.wait(pause):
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
