"""Proxyless gRPC: the watches and resources for clients that dial ``xds:///service``.

A client with a certificate gets the mesh's endpoints and mutual TLS. One without gets the service's
own instances, in plaintext. Source: gRFC A27 to A29, A37 and A44.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import Final, override

from msgspec.structs import replace

from lictor.connect.discovery import support
from lictor.connect.discovery.chain import Chain
from lictor.connect.proxycfg import agent_responses as api
from lictor.connect.proxycfg.agent_api import Question
from lictor.connect.proxycfg.snapshot import Address, Locality, Upstream
from lictor.connect.proxycfg.spec import UpstreamSpec
from lictor.connect.proxycfg.trust_domains import in_each
from lictor.connect.proxycfg.upstreams import Caller, upstream_of
from lictor.connect.proxycfg.watch_set import COALESCE, WatchSet
from lictor.connect.proxycfg.watcher import PROXY_DEFAULTS, ROOTS
from lictor.connect.proxycfg.watches import AgentResponses, chain_question, defaults_question
from lictor.error_codes import DENIALS

from .client import CERTIFICATE_PROVIDER, Client, Publish
from .local_agent import LocalAgent
from .resource import CLUSTER, JSON, LISTENER, Built, Definition, Part, Unsupported
from .resources import clusters, failover, routes
from .resources.base import ADS, extension, typed
from .resources.endpoints import endpoints_resource, with_ip
from .resources.listeners import CONNECTION_MANAGER, ROUTER
from .resources.retry_budget import budgeted_policy, destinations
from .shares import PacedAPI

MAX_SERVICES: Final = 256
HOLD: Final = 10.0
"""Seconds for which a change waits for the watches that it started."""
ENVOY_ONLY: Final = ("prefix_rewrite", "request_mirror_policies", "request_headers_to_add")
"""Members of a route that gRPC ignores."""


class _MeshResponses(AgentResponses):
    """Those for a client with a certificate. It cannot use a mesh gateway, so none is watched."""

    @override
    def mesh_gateways(self, datacenter: str) -> list[api.ServiceEntry]:
        return []


class _PlaintextResponses(_MeshResponses):
    """Those for a client without one."""

    @override
    def targets(self, chain: Chain) -> dict[str, Question]:
        return {
            name: replace(each, path=each.path.replace("/health/connect/", "/health/service/", 1))
            for name, each in super().targets(chain).items()
        }


class ProxylessSource:
    """Watches the services that one gRPC client asks for; a :class:`~.client.Source`."""

    is_partial = False

    def __init__(self, agent: LocalAgent, client: Client, publish: Publish) -> None:
        self._agent = agent
        self._client = client
        self._publish = publish
        self._share = agent.share(client.token)
        paced = PacedAPI(agent.api(client.token), self._share)
        self._watches = WatchSet(paced, agent.runtime.clock, agent.runtime.rng)
        self._responses = (_MeshResponses if client.identity else _PlaintextResponses)(
            self._watches
        )
        self._services: list[str] = []
        self._guards: list[support.Use] | None = None
        """The extensions that must see the client's calls; ``None`` while they are unknown."""

    def subscribe(self, listeners: Set[str]) -> None:
        """Each listener is a service."""
        if (services := sorted(listeners)[:MAX_SERVICES]) != self._services:
            self._services = services
            self._watches.changed.set()

    def errors(self) -> list[str]:
        """The watches that fail at present."""
        return [f"{question.path}: {error}" for question, error in self._watches.failing.items()]

    def denials(self) -> dict[str, str]:
        """The errors of the watches that lack a permission, by path."""
        failing = self._watches.failing.items()
        return {question.path: str(why) for question, why in failing if why.code in DENIALS}

    def unsupported(self) -> list[str]:
        """Why the client gets no endpoints. The parts name the other settings."""
        return [
            f"{each.field} is not supported by gRPC clients, which therefore get no endpoints"
            for each in self._guards or ()
        ]

    async def run(self) -> None:
        """Watch until cancelled."""
        clock, watches, until = self._agent.runtime.clock, self._watches, None
        async with watches.group:
            while True:
                await self._share.take_turn()
                watches.begin_pass()
                self._read()
                watches.sweep()
                until = None if watches.answered else until or clock.now() + HOLD
                if until is None or clock.now() >= until:
                    until = None
                    self._refresh()
                await clock.wait(watches.changed, until=until)
                await clock.sleep(COALESCE)

    def _read(self) -> None:
        responses = self._responses
        responses.roots, responses.chains = self._watches.read(ROOTS, api.CARoots), {}
        self._guards = self._read_guards()
        for question in map(chain_question, self._services):
            if response := self._watches.read(question, api.ChainResponse):
                responses.chains[question] = response.chain
                for each in responses.targets(response.chain).values():
                    responses.instances(each)

    def _read_guards(self) -> list[support.Use] | None:
        if not (service := self._client.identity):  # its calls are outside the mesh
            return []
        shared = self._watches.read(PROXY_DEFAULTS, api.ProxyDefaultsEntry)
        own = self._watches.read(defaults_question(service), api.ServiceDefaultsEntry)
        if shared is None or own is None:
            return None
        extensions = (*(shared.envoy_extensions or ()), *(own.envoy_extensions or ()))
        return [each for each in support.in_extensions(extensions) if each.outbound]

    def _refresh(self) -> None:
        """Publish, unless that would tell a reconnecting client that its service is gone."""
        responses, roots = self._responses, self._responses.roots
        known = [name for name in self._services if chain_question(name) in responses.chains]
        if roots is None or self._guards is None or not known:
            return
        caller = Caller.of(roots, self._agent.facts.datacenter, Locality(), "")
        specs = (UpstreamSpec(name, Address(host="", port=0)) for name in known)
        upstreams = [upstream_of(each, responses, caller) for each in specs]
        if self._guards:
            upstreams = [each.without_endpoints() for each in upstreams]
        domains = caller.trust_domains if self._client.identity else ()
        self._publish(part for each in upstreams for part in parts(each, trust_domains=domains))


def parts(upstream: Upstream, *, trust_domains: tuple[str, ...]) -> Iterator[Part]:
    """The parts for ``xds:///`` and the name of ``upstream``; plaintext without trust domains."""
    upstream = replace(upstream, protocol="grpc")
    yield Part(upstream.name, _service, (upstream.without_endpoints(), trust_domains))
    for target, cluster in upstream.clusters.items():
        name = clusters.cluster_name(upstream, target)
        by_address = with_ip(cluster.endpoints)
        yield Part(f"endpoints {name}", endpoints_resource, (name, by_address))
        if len(by_address) < len(cluster.endpoints):
            yield Part(f"names {name}", _host_names, (name,))


def _host_names(cluster: str) -> Built:
    yield Unsupported(f"{cluster}: instances with a host name for an address are left out")


def _service(upstream: Upstream, trust_domains: tuple[str, ...]) -> Built:
    name = upstream.name
    manager = typed(
        CONNECTION_MANAGER,
        rds={"route_config_name": name, "config_source": ADS},
        http_filters=[routes.FAULT_FILTER, ROUTER],
    )
    yield Definition(LISTENER, {"name": name, "api_listener": {"api_listener": manager}})
    found = routes.upstream_routes(upstream, sends_label=False)
    for route in found:
        action = route["route"]
        if action["timeout"] != "0s":
            action["max_stream_duration"] = {"max_stream_duration": action["timeout"]}
        else:
            action["max_stream_duration"] = None
        if any(route.get(each) or action.get(each) for each in ENVOY_ONLY):
            yield Unsupported(f"{name}: gRPC clients do not rewrite or mirror requests")
    if any(each.retry_budget and budgeted_policy(each) for each in destinations(upstream)):
        yield Unsupported(f"{name}: gRPC clients have no RetryBudget")
    yield routes.route_configuration(name, [routes.virtual_host(name, found)])
    for target, cluster in upstream.clusters.items():
        config = clusters.eds_cluster(clusters.cluster_name(upstream, target), 0.0)
        balancing = clusters.load_balancing(
            upstream.balance, clusters.balancer_of(upstream, target)
        )
        if balancing["lb_policy"] == "RING_HASH":
            config |= balancing
        elif balancing["lb_policy"] != "ROUND_ROBIN":
            yield Unsupported(f"{name}: gRPC clients use round_robin or ring_hash")
        if trust_domains:
            identities = in_each([cluster.identity], trust_domains)
            config["transport_socket"] = _mutual_tls(identities, cluster.sni)
        yield Definition(CLUSTER, config)
    for each in clusters.failover_clusters(upstream):  # gRPC itself skips one that it cannot reach
        named = {"name": failover.PREFIX + each.name, "lb_policy": "ROUND_ROBIN"}
        yield Definition(CLUSTER, each.config | named)


def _mutual_tls(identities: list[str], sni: str) -> JSON:
    provider = {"instance_name": CERTIFICATE_PROVIDER}
    validation = {
        "ca_certificate_provider_instance": provider,
        # gRPC does not read the typed ones
        "match_subject_alt_names": [{"exact": each} for each in identities],
    }
    return extension(
        "envoy.transport_sockets.tls",
        "transport_sockets.tls.v3.UpstreamTlsContext",
        sni=sni,
        common_tls_context={
            "tls_certificate_provider_instance": provider,
            "validation_context": validation,
        },
    )
