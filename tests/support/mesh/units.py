"""The workers of several containers in memory, whose calls take one hop or two proxies."""

from __future__ import annotations

import errno
import re
from datetime import UTC, datetime
from functools import cache
from random import Random

import pytest
from msgspec import convert
from msgspec.structs import asdict, replace

from lictor.connect.discovery.chain import ChainRoute, Node
from lictor.connect.discovery.tracing import Tracing
from lictor.connect.discovery.traffic_entries import Route
from lictor.connect.proxy.ipc import CollectTaps, Configure, Frames, StatsRequest, TapRecords
from lictor.connect.proxy.tcp.network_paths import NetworkPaths
from lictor.connect.proxy.worker.main import Worker
from lictor.connect.proxycfg.snapshot import (
    OUTBOUND_PORT,
    Address,
    Cluster,
    Endpoint,
    LocalPeer,
    Neighbor,
    OwnContainer,
    Policy,
    Public,
    Rule,
    Upstream,
)
from lictor.connect.traffic.tap import Tap, TapFilter

from .authority import authority, uri
from .http_callee import FINE
from .http_caller import chain
from .worker import WorkerHarness, snapshot
from .worker_io import End, MemoryIO, Pending

DECLARED, OTHER, CLOSED, PUBLIC_PORT, INBOUND_PORT = 80, 81, 82, 21000, 15006
CALLER_HOST, HOSTS = "10.0.0.2", ("10.0.0.3", "10.0.0.4")
ALLOW = Rule(source="web", destination="db", action="allow")
DENY = replace(ALLOW, action="deny")
OF_CONNECTIONS = ("connections", "connect_seconds", "bytes")
"""Figures that depend on pooling: two proxies share connections among HTTP callers."""


class UnitLoop:
    """One container's view of the loop that all share."""

    def __init__(self, stack: Stack, host: str) -> None:
        self._stack, self._loop, self.host = stack, stack.loop, host
        self.rng = Random(host)

    def __getattr__(self, name):
        return getattr(self._loop, name)

    ipv6 = False

    def listen(self, address, *, shared):
        return self._loop.listen(Address(host=self.host, port=address.port), shared=shared)

    def bound(self, socket):
        return getattr(socket, "address", Address(host=self.host, port=1))

    def original_destination(self, socket):
        return getattr(socket, "original", None)

    def connect(self, address, source=""):
        """Follows the rules of a container: only its own proxy reaches its program."""
        target = Address(host=address.host, port=address.port)
        if address.host == self.host:
            socket, _ = self._loop.connect(target)
            socket.other.source = source
            return socket, False
        if address.host in self._stack.unreachable or address.port == CLOSED:
            return self._loop.pair(Pending)[0], False
        port = PUBLIC_PORT if address.port in {PUBLIC_PORT, DECLARED} else INBOUND_PORT
        socket, _ = self._loop.connect(Address(host=address.host, port=port))
        socket.other.original, socket.other.peer = target, Address(host=self.host, port=40000)
        self._stack.network_connections += 1
        return socket, False

    def start_probe(self, address):
        if address.host in self._stack.rejecting:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        is_answered = address.host not in self._stack.unreachable
        socket, _ = self._loop.pair(End if is_answered else Pending)
        socket.peer = address if is_answered else Address(host="", port=0)
        self._stack.probes += 1
        return socket


class Unit(WorkerHarness):
    """A container: its worker, that worker's parent, and its program."""

    def __init__(self, stack: Stack, host: str, first_snapshot) -> None:
        self.io, self.host, self.snapshot = UnitLoop(stack, host), host, first_snapshot
        self._parent, inherited = stack.loop.pair()
        self._parent.capacity = inherited.capacity = 1 << 24
        self._frames = Frames()
        self.worker = Worker(self.io, inherited, local_workers=stack.local_workers)
        self.state = self.worker.state
        if stack.is_one_hop:
            self.state.network_paths = NetworkPaths(self.io, self.io.start_probe)
        self.applications, self.reports, self.access_entries, self.spans = [], [], [], []
        self.counted, self.noted, self.faulted, self.result = [], [], [], []
        self.is_inbound_drained = False
        for port in (DECLARED, OTHER, CLOSED):
            stack.loop.outside[Address(host=host, port=port)] = self.applications.append

    def configure(self) -> None:
        self.send(Configure(self.snapshot))
        service = self.snapshot.service
        self.send(CollectTaps((Tap(id="all", service=service, filter=self._tap_filter()),)))

    def _tap_filter(self):
        return TapFilter(outgoing=self.snapshot.service == "web")

    def change_public(self, **changes) -> None:
        self.change(public=replace(self.snapshot.public, **changes))

    def change_container(self, **changes) -> None:
        self.change(container=replace(self.snapshot.container, **changes))

    def allow(self, *rules, **changes) -> None:
        self.change(policy=Policy(rules=rules, **changes))

    def stop_listening(self, port=DECLARED) -> None:
        del self.io.outside[Address(host=self.host, port=port)]

    def figures(self) -> dict:
        """What it has counted, traced and tapped, without times and certificates."""
        self.send(StatsRequest())
        report = self.counted[-1]
        self.send(CollectTaps(()))
        batches = [each.batch for each in self.counted if isinstance(each, TapRecords)]
        flows = [flow for each in self.noted for flow in each.flows] + [*self.state.flows.drain()]
        totals = {}
        for flow in flows:
            key = (flow.source, flow.protocol, flow.method, flow.path, flow.allowed, flow.rule)
            totals[key] = totals.get(key, 0) + flow.count
        return {
            "series": {
                (each.metric, *each.labels): sum(each.counts) if each.counts else each.value
                for each in report.report.series
                if "handshake" not in each.metric and "certificate" not in each.metric
                if each.value or any(each.counts)
            },
            "routes": _untimed(report.routes),
            "paths": _untimed(report.paths),
            "flows": totals,
            "taps": _untimed([each for batch in batches for each in batch.requests]),
            "spans": [(each.name, each.is_error, each.attributes) for each in self.spans],
        }


def _untimed(value):
    """``value`` as plain data. Reasons are left out too: one hop knows more of them."""
    if hasattr(value, "__struct_fields__"):
        left_out = ("time", "duration", "latencies", "trace_id", "reason")
        fields = asdict(value).items()
        return {
            name: _untimed(field) for name, field in fields if field and not name.endswith(left_out)
        }
    return list(map(_untimed, value)) if isinstance(value, (list, tuple)) else value


class Stack:
    """``web``, and ``instances`` containers of ``db``. A ``protocol`` of ``""`` makes them jobs."""

    def __init__(
        self, protocol="tcp", *, is_one_hop=True, instances=1, is_late=False, **upstream_changes
    ) -> None:
        self.loop = MemoryIO(wall=datetime.now(UTC).timestamp())
        self.is_one_hop, self.local_workers = is_one_hop, {}
        self.unreachable, self.rejecting = set(), set()
        """The hosts whose packets the network drops, and those for which it has no route."""
        self.probes = self.network_connections = 0
        self.clients = []
        hosts = HOSTS[:instances]
        self.callees = [Unit(self, host, _callee(host, protocol)) for host in hosts]
        self.db = self.callees[0]
        self.web = Unit(self, CALLER_HOST, _caller(hosts, protocol, is_one_hop, upstream_changes))
        self.units = [self.web, *self.callees]
        for unit in [self.web] if is_late else self.units:
            unit.configure()

    def connect(self, port=DECLARED, host=HOSTS[0]) -> End:
        """The program of ``web`` opens a connection."""
        client = self.loop.call(Address(host=CALLER_HOST, port=OUTBOUND_PORT))
        client.other.original = Address(host=host, port=port)
        self.clients.append(client)
        self.settle()
        return client

    def send(self, end: End, content: bytes) -> End:
        """Either program writes all of ``content``."""
        while content:
            content = content[end.send(content) :]
            self.settle()
        return end

    def settle(self) -> None:
        for unit in self.units:
            unit.settle()

    def pass_time(self, seconds: float) -> None:
        self.loop.pass_time(seconds)
        self.settle()

    def close_all(self) -> None:
        """Both programs close their connections."""
        for end in self.clients + [end for unit in self.callees for end in unit.applications]:
            if not end.closed:
                end.close()
                self.settle()

    def assert_nothing_is_left(self) -> None:
        self.close_all()
        self.pass_time(130.0)
        for unit in self.units:
            state = unit.state
            assert not unit.faulted
            assert (state.inbound, state.outbound) == (set(), set())
            assert (state.local_calls, state.admitted.used) == (0, 0)
            assert all(end.other.closed for end in unit.applications)
            assert not any(unit.counts("lictor_proxy_connections_open").values())
        assert all(client.other.closed for client in self.clients)
        timers = [timer.action for _, _, timer in self.loop._timers if timer.action]
        assert [action for action in timers if "_report_flows" not in repr(action)] == []


def endpoint_at(host: str) -> Endpoint:
    return Endpoint(host=host, port=PUBLIC_PORT, identity=uri("db"), service_id=f"db-{host}")


@cache
def _leaf(service):
    return authority().leaf(uri(service))


def _unit_snapshot(service, host, container, **changes):
    return snapshot(
        _leaf(service),
        service=service,
        proxy_id=f"{service}-{host}",
        container=replace(container, addresses=(host,), listening=(host,)),
        tracing=Tracing(endpoint="http://127.0.0.1:1", sample_percent=0),
        **changes,
    )


def _callee(host, protocol):
    public = Public(
        bind=Address(host=host, port=PUBLIC_PORT),
        app=Address(host=host, port=DECLARED),
        protocol=protocol,
        request_timeout=0,
    )
    container = OwnContainer(inbound=Address(host=host, port=INBOUND_PORT))
    return _unit_snapshot("db", host, container, public=public if protocol else None)


def _caller(hosts, protocol, is_one_hop, upstream_changes):
    endpoints = tuple(map(endpoint_at, hosts)) if protocol else ()
    upstream = Upstream(
        name="db",
        bind=Address(host="", port=0),
        implicit=True,
        protocol=protocol or "tcp",
        clusters={"db": Cluster(name="db", sni="", endpoints=endpoints)},
        order=("db",),
        identity=uri("db"),
        neighbor_addresses=tuple(Address(host=each.host, port=DECLARED) for each in endpoints),
        containers=tuple(Neighbor(proxy_id=f"db-{host}", hosts=(host,)) for host in hosts),
        has_default_timeout=False,
    )
    peers = {f"db-{host}": LocalPeer(hosts=(host,), closed=(CLOSED,)) for host in hosts}
    return _unit_snapshot(
        "web",
        CALLER_HOST,
        OwnContainer(local_peers=peers if is_one_hop else {}),
        public=None,
        mode="transparent",
        upstreams=(replace(upstream, **upstream_changes),),
    )


def on_both_paths(scenario, protocol, *, ignoring=(), **options):
    """Run ``scenario`` over two proxies and over one hop, and return what it saw on both.

    The figures must be equal too, except for those whose description has a word of ``ignoring``.
    """
    results = []
    ignoring = (*ignoring, *(OF_CONNECTIONS if protocol == "http" else ()))
    for is_one_hop in (False, True):
        stack = Stack(protocol, is_one_hop=is_one_hop, **options)
        seen = scenario(stack)
        assert not (is_one_hop and stack.network_connections)
        stack.close_all()
        figures = {
            description: value
            for unit in stack.units
            for kind, found in unit.figures().items()
            for key, value in (found.items() if isinstance(found, dict) else [("", found)])
            for description in [f"{unit.snapshot.service} {kind} {key} {unit.host}"]
            if not any(word in description for word in ignoring)
        }
        stack.assert_nothing_is_left()
        results.append((seen, figures))
    (expected, expected_figures), (seen, figures) = results
    if seen != expected:
        pytest.fail(f"one hop: {seen}\ntwo proxies: {expected}")
    differences = [
        f"{key}\n    one hop: {figures.get(key)}\n    two proxies: {expected_figures.get(key)}"
        for key in sorted(figures.keys() | expected_figures.keys())
        if figures.get(key) != expected_figures.get(key)
    ]
    if differences:
        pytest.fail("\n".join(differences))
    return seen


def routed(**destination) -> dict:
    """The options of a stack whose only route leads to the first instance; the second mirrors."""
    definition = convert({"Destination": destination}, Route)
    mirror = "two" if "Mirror" in destination else ""
    route = ChainRoute(definition=definition, next_node="one", mirror_node=mirror)
    clusters = {
        name: Cluster(name=name, sni="", endpoints=(endpoint_at(host),))
        for name, host in zip(("one", "two"), HOSTS, strict=True)
    }
    router = Node(type="router", name="db", routes=(route,))
    return {"chain": chain("router", router=router), "clusters": clusters, "order": ()}


def ask(stack: Stack, request: bytes, *answers: bytes | None, client: End | None = None):
    """The response to ``request``, and what the programs got. An answer of ``None`` is a reset."""
    client, requests = stack.send(client or stack.connect(), request), []
    for answer in answers or [FINE]:
        stack.pass_time(0.3 if requests else 0)  # a retry backs off
        ends = (end for unit in stack.callees for end in unit.applications)
        if program := next((end for end in ends if end.arrived and not end.closed), None):
            requests.append(re.sub(rb"(traceparent: 00-)\w+-\w+", rb"\1", program.read()))
            program.reset() if answer is None else stack.send(program, answer)
            stack.settle()
    return client.read(), requests


def status_of(response: bytes) -> int:
    return int(response[9:12] or 0)
