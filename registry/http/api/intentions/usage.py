"""Reads who calls whom, by the flows and by the configuration, and what neither shows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.compiler import NoChain, compile_chain, protocol_of
from lictor.connect.discovery.config_entries import TerminatingGateway
from lictor.connect.intentions.flows import PROTOCOLS, TCP, Flow, Pair
from lictor.connect.intentions.plan import Dependency
from lictor.connect.traffic.telemetry import Edge, ProxyStatus
from lictor.registry.acl.agent_health import reads_catalog
from lictor.registry.compat import durations
from lictor.registry.doctor import calls
from lictor.registry.doctor.cluster import first_names
from lictor.registry.doctor.containers import containers_in
from lictor.registry.doctor.facts import is_healthy
from lictor.registry.errors import RegistryError
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.request import Request
from lictor.registry.limits import input_limits
from lictor.registry.limits.budget import metered
from lictor.registry.model.operator.mesh import ListProxies, ReadTraffic
from lictor.registry.model.questions.catalog import DumpServices
from lictor.registry.model.questions.mesh import ListConfigEntries, ListFlows
from lictor.registry.model.records import AnyConfigEntry, CheckServiceNode
from lictor.registry.rpc.timeouts import within
from lictor.registry.state.mesh_config import TERMINATING

FLOW_DELAY: Final = 30
"""Seconds until traffic is in the flows, also across a change of leader."""
LEADER_WAIT: Final = 2.0
"""Seconds. A stale plan must work without a leader."""

SINCE: Final = "Only flows seen within this duration, or within 30 s if it is shorter."


@dataclass(slots=True, kw_only=True)
class Usage:
    """The calls in a datacenter, as one token sees them."""

    datacenter: str
    now: int
    since: int
    recorded: Sequence[Flow]
    instances: Sequence[CheckServiceNode]
    entries: Sequence[AnyConfigEntry]
    edges: Sequence[Edge] = ()
    unseen: list[str] = field(default_factory=list)
    """Why calls may be missing."""

    def open_connections(self) -> dict[Pair, int]:
        """The TCP connections that are open now."""
        edges = (it for it in metered(self.edges) if it.open and it.protocol == TCP)
        return {(it.source, it.destination): it.open for it in edges}

    def service_names(self) -> set[str]:
        """The services that are registered, have a proxy or a gateway, or appear in a flow."""
        names = {name for flow in metered(self.recorded) for name in flow.pair}
        for service in (instance.service for instance in metered(self.instances)):
            names.add(service.proxy.destination_service_name or service.name)
        for entry in metered(self.entries):
            if isinstance(entry, TerminatingGateway):
                names.update(link.name for link in entry.services or ())
        return names

    def flows(self) -> Iterator[Flow]:
        """The flows since ``since``."""
        opened = self.open_connections()
        detailed = {it.pair for it in self.recorded if it.path and it.last_seen >= self.since}
        for flow in metered(self.recorded):
            is_stream = flow.protocol != TCP and flow.last_seen >= self.now - FLOW_DELAY
            if not flow.count and not is_stream and flow.pair in detailed:
                continue  # what stayed open is also recorded as requests, with their paths
            if flow.allowed and flow.protocol == TCP and flow.pair in opened:
                yield replace(flow, last_seen=self.now)
            elif flow.last_seen >= self.since:
                yield flow

    def expected_flows(self) -> Iterator[Flow]:
        """As :meth:`flows`, but a caller whose TCP connections have closed uses today's protocol.

        Its recorded requests then stand for those connections. Without any, its paths are unknown.
        But a connection to a container since its protocol was declared is one to another port.
        """
        flows, opened = list(self.flows()), self.open_connections()
        detailed, entries = {it.pair for it in flows if it.path}, calls.ListedEntries(self.entries)
        containers = {it.service for it in containers_in(self.instances)}
        for flow in metered(flows):
            is_closed = flow.protocol == TCP and flow.pair not in opened
            if is_closed and flow.destination in containers:
                entry = entries.defaults(flow.destination) or entries.proxy_defaults()
                is_closed = entry is not None and flow.modify_index < entry.modify_index
            protocol = protocol_of(entries, flow.destination) if is_closed else TCP
            if protocol == TCP or protocol not in PROTOCOLS:
                yield flow
            elif flow.pair not in detailed:
                yield replace(flow, protocol=protocol)

    def declared(self) -> list[Dependency]:
        """The upstreams of the registered proxies, and the routes of gateways."""
        return [
            *self.resolve(calls.upstreams(self)),
            *self.resolve(calls.backends(self), is_gateway=True),
        ]

    def resolve(
        self, named: Iterable[calls.Call], *, is_gateway: bool = False
    ) -> Iterator[Dependency]:
        """Each call with the services at which it can end."""
        entries = calls.ListedEntries(self.entries)
        chains: dict[tuple[str, str], Chain | None] = {}
        for call in metered(named):
            if (start := (call.destination, call.datacenter)) not in chains:
                chains[start] = self._compile(entries, *start)
            usual = every = {call.destination}
            if chain := chains[start]:
                routes = calls.routes_of(chain)[0 if call.follows_router else -1 :]
                ends = [it.targets for route in routes for it in calls.branches_of(chain, route)]
                usual = {targets[0].service for targets in ends}
                every = {it.service for targets in ends for it in targets}
                if call.follows_router:  # also mirrors
                    every = {it.service for it in chain.targets.values()}
            protocols = {name: protocol_of(entries, name) for name in sorted(every)}
            yield Dependency(call.source, call.destination, protocols, usual, is_gateway)

    def _compile(self, entries: calls.ListedEntries, name: str, datacenter: str) -> Chain | None:
        try:
            return compile_chain(
                entries, name, datacenter=datacenter, trust_domain="", home=self.datacenter
            )
        except NoChain as error:
            self.unseen.append(f"the routes of {name} cannot be followed: {error}")
            return None

    def silent(self, proxies: Sequence[ProxyStatus]) -> list[str]:
        """The services and gateways with a healthy instance that does not report its callers."""
        reporting = Counter(it.proxy_id for it in proxies if it.data_plane != "grpc")
        called, found = {flow.destination for flow in self.recorded}, set()
        for service in (it.service for it in metered(self.instances) if is_healthy(it)):
            if service.kind in {calls.PROXY, TERMINATING}:
                reporting[service.id] -= 1  # several nodes can use one ID
                if reporting[service.id] < 0:
                    found.add(service.proxy.destination_service_name or service.name)
            elif service.connect.native and service.name not in called:
                found.add(service.name)
        return sorted(found)


async def read_usage(request: Request, since: int | None = None) -> Usage:
    """The calls after the Unix time ``since``, or else within ``?since``."""
    server, mode, acl = request.server, request.read_options.mode, request.authorizer
    clock = request.context.runtime.clock
    usage = Usage(
        datacenter=request.config.datacenter,
        now=int(clock.wall()),
        since=since_of(request) if since is None else since,
        recorded=(await server.read(ListFlows(), mode=mode)).value,
        instances=(await server.read(DumpServices(), mode=mode)).value,
        entries=(await server.read(ListConfigEntries(""), mode=mode)).value,
    )
    reads_mesh = acl.allows_all("intentions", "", "read") and acl.allows("mesh", "", "read")
    if not (reads_mesh and reads_catalog(acl)):
        usage.unseen.append("the token may not read all services, nodes, intentions and routes")
    try:
        if others := {area.datacenter for area in await server.areas()} - {usage.datacenter}:
            names = first_names(list(others))
            usage.unseen.append(f"the calls in other datacenters are not known here: {names}")
        running = await within(clock, LEADER_WAIT, server.operate(ListProxies()), peer="the leader")
        usage.edges = (await server.operate(ReadTraffic())).edges
    except RegistryError as error:
        usage.unseen.append(f"the reports of the proxies could not be read: {error}")
        return usage
    if silent := await request.offload(usage.silent, running.proxies):
        usage.unseen.append(f"some instances do not report their callers: {first_names(silent)}")
    if len(usage.recorded) >= (running.max_flows or 0) and all(
        flow.last_seen >= usage.since for flow in usage.recorded
    ):
        usage.unseen.append(
            f"the flows are cut off at connect.flows.max_count, {running.max_flows}"
        )
    return usage


def since_of(request: Request) -> int:
    """The start of ``?since``, in seconds since the Unix epoch; 0 for all flows."""
    text = request.query.get("since")
    if not text:
        return 0
    input_limits.NAME.check(len(text), "since")
    try:
        age = durations.parse(text)
    except durations.InvalidDuration as error:
        raise bad_request(f"Invalid since: {error}") from error
    return int(request.context.runtime.clock.wall() - max(age, FLOW_DELAY))
