"""Envoy's outbound listener for a container, which may call other containers at any port.

A matcher picks the filter chain by address and then by port, and Envoy replaces the matcher without
a drain. Each address with a declared port has a chain of its own. Only the chain's routes say
whether it leads to one container or to the service, so a container that comes or goes changes no
other chain.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, cast

from msgspec.structs import replace

from lictor.connect.discovery.hosts import canonical_host, is_ip
from lictor.connect.proxycfg.snapshot import PATIENT_TIMEOUT, Address, Cluster, Ejection, Upstream
from lictor.connect.xds.resource import JSON, LISTENER, TYPE_PREFIX, Built, Definition, Part

from . import host_names, transparent
from .access_logs import agent_logs, tcp_logs
from .base import extension
from .clusters import OTHER_PORTS, upstream_id
from .context import Context
from .extensions import Filters
from .outbound import upstream_filters
from .transparent import ORIGINAL_DESTINATION

REFUSED: Final = "refused"
"""The filter chain without filters, whose connections Envoy closes."""
PUBLIC_PORTS: Final = "public-ports"
"""The filter chain that forwards and logs calls to other containers' public ports, without TLS."""
NEVER_PASSED_THROUGH: Final = r"(127|24\d|25\d)\..*|::1"
"""The destinations that are never forwarded as outside traffic: loopback and virtual addresses."""


def containers_part(by_host: Mapping[str, str]) -> Part:
    """Wrap ``by_host``, each container's proxy ID by address, in a part that builds no resource.

    The part only carries the map, which :func:`containers_in` reads back.
    """
    return Part("containers", _no_resources, (by_host,))


def containers_in(parts: Iterable[Part]) -> Mapping[str, str]:
    """Return each container's proxy ID by address, as :func:`containers_part` put it in ``parts``.

    The map is empty if ``parts`` has no such part.
    """
    found = (each.arguments[0] for each in parts if each.build is _no_resources)
    return cast("Mapping[str, str]", next(found, {}))


def _no_resources(_: object) -> Built:
    return ()


def with_other_ports(upstreams: Iterable[Upstream]) -> Iterator[Upstream]:
    """Yield ``upstreams``, adding an upstream for the undeclared ports of each one's containers."""
    for each in upstreams:
        if each.part and each.chain is None:  # an escape hatch is meant for the declared port
            yield replace(each, config={})
            continue
        yield each
        if each.containers:
            cluster = Cluster(
                name=each.name, sni="", identity=each.identity, connect_timeout=PATIENT_TIMEOUT
            )
            yield Upstream(
                name=each.name,
                datacenter=each.datacenter,
                bind=Address(host="", port=0),
                part=OTHER_PORTS,
                clusters={cluster.name: cluster},
                order=(cluster.name,),
                containers=each.containers,
                ejection=Ejection(max_failures=0),
                max_connections=each.max_connections,
            )


def chain_suffixes(upstream: Upstream) -> list[str]:
    """The suffixes that tell apart the names of the filter chains and routes of ``upstream``."""
    if upstream.part == OTHER_PORTS:
        return [f"@{OTHER_PORTS}"]
    return ([] if upstream.part else [""]) + [f"@{at}" for at in upstream.neighbor_addresses]


class _Chains:
    """Collects the listener's filter chains, and which chain serves each destination address.

    If several upstreams have the same address, the upstream that was added first gets it.
    """

    def __init__(self, context: Context, added: Filters, public: str) -> None:
        self._context, self._added, self._public = context, added, public
        self.by_name: dict[str, JSON] = {REFUSED: {}}
        self.by_port: dict[str, dict[int, str]] = defaultdict(dict)
        self.by_host: dict[str, str] = {}
        """The name of the chain for each IP address, used at the ports that ``by_port`` lacks."""

    def add(self, upstream: Upstream) -> None:
        """Add the filter chains for the IP addresses of ``upstream``."""
        if upstream.part == OTHER_PORTS:
            name = self._chain(upstream, f"@{OTHER_PORTS}", ())
            for one in upstream.containers:
                self.claim(one.hosts, name)
                for host in map(canonical_host, one.hosts):
                    public = dict.fromkeys(one.public, self._public)
                    self.by_port[host] = public | self.by_port[host]
        if hosts := upstream.virtual_addresses:
            self.claim(hosts, self._chain(upstream, "", hosts))
        for at in upstream.neighbor_addresses:
            self._claim_port(at, self._chain(upstream, f"@{at}", [at.host]))
        if (to := upstream.external) is not None and is_ip(to.host):
            self._claim_port(to, self._chain(upstream, "", [to.host]))

    def claim(self, hosts: Iterable[str], name: str) -> None:
        """Send calls to the IP addresses in ``hosts`` to the filter chain ``name``.

        An address that already has a chain keeps that chain.
        """
        for host in filter(is_ip, hosts):
            self.by_host.setdefault(canonical_host(host), name)

    def _claim_port(self, at: Address, name: str) -> None:
        ports = self.by_port[canonical_host(at.host)]
        if ports.get(at.port, self._public) == self._public:  # the declared port may be public
            ports[at.port] = name

    def _chain(self, upstream: Upstream, at: str, hosts: Iterable[str]) -> str:
        port = f":{upstream.external.port}" if upstream.external else ""
        name = f"upstream:{upstream_id(upstream)}{port}{at}"
        self.by_name[name] = {
            "filters": upstream_filters(self._context, upstream, self._added, at),
            # only `troubleshoot` reads this: Envoy goes by the matcher
            "filter_chain_match": {"prefix_ranges": transparent.prefix_ranges(hosts)},
        }
        return name


def outbound_listener(
    context: Context, port: int, upstreams: list[Upstream], added: Filters
) -> Built:
    """Build the listener for a container's redirected outgoing calls, and its own clusters."""
    passthrough = not context.mesh.transparent_proxy.mesh_destinations_only
    outside = ORIGINAL_DESTINATION if passthrough else REFUSED
    chains = _Chains(context, added, PUBLIC_PORTS if passthrough else REFUSED)
    named: dict[int, dict[str, Upstream]] = defaultdict(dict)
    for upstream in upstreams:
        chains.add(upstream)
        if (at := upstream.external) is not None and not is_ip(at.host):
            named[at.port].setdefault(at.host, upstream)
    for upstream in (each for each in upstreams if each.dialed_directly):
        yield (cluster := transparent.direct_cluster(context, upstream))
        filters = transparent.forwarding(context, cluster.name, added)
        chains.by_name[cluster.name] = {"filters": filters}
        chains.claim((each.host for each in upstream.dialed_directly), cluster.name)
    by_name = {}
    for number, hosts in named.items():
        routes, choices = f"destinations:{number}", []
        yield from host_names.routes(routes, hosts, outside if passthrough else "")
        for chain in host_names.filter_chains(context, routes, hosts, added):
            match = chain["filter_chain_match"]
            name = ":".join([routes, *match.get("server_names", ())])
            chains.by_name[name] = chain
            choices.append((_requested(match), _use(name)))
        by_name[number] = _first_of(choices, _use(outside))
    listed = [each | {"name": name} for name, each in chains.by_name.items()]
    config = transparent.redirected_listener(context, port, listed)
    closed = config | {"filter_chains": listed[:1]}
    config["filter_chain_matcher"] = _matcher(chains, by_name, _use(outside))
    if named:
        config |= host_names.inspection(list(named), transparent.RESTORE_DESTINATION)
    if passthrough:  # added last, since a new connection epoch must not drain them
        yield transparent.outside_cluster()
        filters = transparent.forwarding(context, outside, added)
        config["filter_chains"].append({"name": outside, "filters": filters})
        reported = agent_logs(context.client, "outbound", "tcp", "*", port)
        logs = tcp_logs(context.access_logs, reported, failures=True)
        filters = transparent.forwarding(context, outside, added, **logs)
        config["filter_chains"].append({"name": PUBLIC_PORTS, "filters": filters})
    yield Definition(LISTENER, config, closed if added.required else None)


def _matcher(chains: _Chains, by_name: Mapping[int, JSON], outside: JSON) -> JSON:
    """Build the matcher that picks a filter chain by destination address and port.

    Every branch ends in a chain, because Envoy's versions differ in what they do without a match.
    """
    reserved = (_matches("DestinationIP", _regex(NEVER_PASSED_THROUGH)), _use(REFUSED))
    unknown = _first_of([reserved], _lookup("DestinationPort", by_name, outside))
    hosts = {}
    for host in (chains.by_host.keys() | chains.by_port.keys()) - {"::1"}:
        ports = {number: _use(name) for number, name in chains.by_port[host].items()}
        others = _use(chains.by_host[host]) if host in chains.by_host else unknown
        hosts[host] = _lookup("DestinationPort", ports, others)
    matcher: JSON = _lookup("DestinationIP", hosts, unknown)["matcher"]
    return matcher


def _requested(match: JSON) -> JSON:
    """Translate a ``filter_chain_match`` from :mod:`.host_names` into a matcher's predicate."""
    if names := match.get("server_names"):
        return _matches("ServerName", {"exact": names[0], "ignore_case": True})
    protocols = _regex(f"'({'|'.join(match['application_protocols'])})'")
    both = [
        _matches("TransportProtocol", {"exact": match["transport_protocol"]}),
        _matches("ApplicationProtocol", protocols),
    ]
    return {"and_matcher": {"predicate": both}}


def _input(what: str) -> JSON:
    return extension(what, f"matching.common_inputs.network.v3.{what}Input")


def _matches(what: str, value: JSON) -> JSON:
    return {"single_predicate": {"input": _input(what), "value_match": value}}


def _regex(expression: str) -> JSON:
    return {"safe_regex": {"google_re2": {}, "regex": expression}}


def _use(chain: str) -> JSON:
    name = {"@type": f"{TYPE_PREFIX}google.protobuf.StringValue", "value": chain}
    return {"action": {"name": "chain", "typed_config": name}}


def _first_of(choices: list[tuple[JSON, JSON]], otherwise: JSON) -> JSON:
    matchers = [{"predicate": test, "on_match": then} for test, then in choices]
    return {"matcher": {"matcher_list": {"matchers": matchers}, "on_no_match": otherwise}}


def _lookup(what: str, cases: Mapping[int, JSON] | Mapping[str, JSON], otherwise: JSON) -> JSON:
    if not cases:
        return otherwise
    found = {str(key): each for key, each in cases.items()}
    tree = {"input": _input(what), "exact_match_map": {"map": found}}
    return {"matcher": {"matcher_tree": tree, "on_no_match": otherwise}}
