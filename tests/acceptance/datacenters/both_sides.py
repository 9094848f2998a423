"""The same services, sidecars and gateways in both datacenters of the reference site.

Each datacenter has the instances ``v1`` (behind Envoy) and ``v2`` (behind the built-in proxy) of
``api`` (HTTP) and ``db`` (TCP), and both behind a terminating gateway as ``legacy``. An instance
answers with its ID, such as ``api-dc1-v2``. The callers are ``web`` on both data planes, an ingress
gateway and an API gateway.
"""

import json
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field

from support.processes import free_port
from support.site import second_datacenter
from support.soak import SOAK

from acceptance.conformance.gateways import WithGateways
from acceptance.conformance.mesh import BUILT_IN, ENVOY, STAYS, SUBSETS, Client

AGENTS = {"dc1": "c0", "dc2": second_datacenter.CLIENT}
OTHER = {"dc1": "dc2", "dc2": "dc1"}
SIDECARS = (ENVOY, BUILT_IN)
KINDS = (*SIDECARS, "ingress", "api-gateway")
PROTOCOLS = {"api": "http", "db": "tcp", "legacy": "http"}
SOURCES = ["web", *(f"{kind}-{dc}" for kind in KINDS[2:] for dc in AGENTS)]
ALLOW = [{"Name": name, "Action": "allow"} for name in SOURCES]


@dataclass
class Caller:
    datacenter: str
    kind: str
    ports: dict = field(repr=False)
    """By upstream. ``name@`` is ``name`` with the other datacenter as its ``Datacenter``."""

    @property
    def far(self):
        return OTHER[self.datacenter]


class BothSides(WithGateways):
    def __init__(self, site):
        site.run(second_datacenter.add(site, STAYS))
        super().__init__(site)
        self.callers = []
        self.mesh_gateways = {}
        self._protocols = dict(PROTOCOLS)

    @contextmanager
    def started(self):
        with self.stack:
            self._write_entries()
            # Callers come last: Envoy can crash if a failover cluster changes while it starts.
            for add in (self._add_callees, self._add_callers):
                for datacenter in AGENTS:
                    known = len(self.proxies)
                    add(datacenter)
                    for proxy in list(self.proxies.values())[known:]:
                        proxy.start(seconds=120)
            yield self

    def plane_of(self, instance):
        return BUILT_IN if instance.endswith(("v2", BUILT_IN)) else ENVOY

    def token_of(self, *services):
        """A token that both datacenters know."""
        token = super().token_of(*services)
        far = Client(self.site.agents[AGENTS["dc2"]], token)
        self.until_always(
            "the token", lambda: far.request("GET", "/v1/acl/token/self").status == 200
        )
        return token

    def _write_entries(self):
        everywhere = {"*": {"Datacenters": list(AGENTS)}}
        for name, protocol in PROTOCOLS.items():
            self.put("service-defaults", name, Protocol=protocol)
            self.put("service-resolver", name, Subsets=SUBSETS, Failover=everywhere)
            self.put("service-intentions", name, Sources=ALLOW)
            self._redirect(f"{name}-v2", name, ServiceSubset="v2")
            for dc in AGENTS:
                self._redirect(f"{name}-{dc}", name, Datacenter=dc)
                for subset in SUBSETS:
                    self._redirect(
                        f"{name}-{dc}-{subset}", name, Datacenter=dc, ServiceSubset=subset
                    )
        self._protocols["menu"] = "http"
        self.put("service-defaults", "menu", Protocol="http")
        splits = [{"Weight": 50, "Service": f"api-{dc}-v1"} for dc in AGENTS]
        self.put("service-splitter", "menu", Splits=splits)
        routes = [
            {
                "Match": {"HTTP": {"PathPrefix": f"/{dc}/"}},
                "Destination": {"Service": f"api-{dc}-v2", "PrefixRewrite": "/"},
            }
            for dc in AGENTS
        ]
        self.put("service-router", "menu", Routes=routes)

    def _redirect(self, name, service, **where):
        self._protocols[name] = PROTOCOLS[service]
        self.put("service-defaults", name, Protocol=PROTOCOLS[service])
        self.put("service-resolver", name, Redirect={"Service": service, **where})

    def _add_callees(self, dc):
        agent = AGENTS[dc]
        for service in PROTOCOLS:
            for subset in SUBSETS:
                instance = f"{service}-{dc}-{subset}"
                body = self.new_instance(service, instance) | {"Meta": {"version": subset}}
                if service != "legacy":
                    self.proxies[instance] = self.add_service(agent, body, self.stack)
                    continue
                del body["Connect"]
                body["Check"] = {"Name": "up", "TTL": "24h"}
                self.stack.enter_context(self.registered(agent, self.token_of(service), body))
        self.put("terminating-gateway", "exit", Services=[{"Name": "legacy"}])
        self._add_gateway("terminating", "exit", dc, self.token_of("exit", "legacy"))
        token = self.token_of("mesh-gateway")
        self.mesh_gateways[dc] = self._add_gateway("mesh", "mesh-gateway", dc, token)

    def _add_gateway(self, kind, name, dc, token):
        gateway = self.add_gateway(kind, name, f"{kind}-gateway-{dc}", AGENTS[dc], token)
        self.proxies[f"{kind}-gateway-{dc}"] = gateway
        return gateway

    def _add_callers(self, dc):
        far = OTHER[dc]
        names = ["menu", f"api-{far}", *PROTOCOLS, *(f"{name}-v2" for name in PROTOCOLS)]
        names += [f"{name}-{far}-{subset}" for name in PROTOCOLS for subset in SUBSETS]
        for kind in KINDS:
            explicit = [f"{name}@" for name in (*PROTOCOLS, "api-v2")] if kind in SIDECARS else []
            caller = Caller(dc, kind, {name: free_port() for name in (*names, *explicit)})
            add = {"ingress": self._add_ingress, "api-gateway": self._add_api_gateway}
            add.get(kind, self._add_sidecar)(caller)
            self.callers.append(caller)

    def _add_sidecar(self, caller):
        instance = f"web-{caller.datacenter}-{caller.kind}"
        body = self.new_instance("web", instance)
        body["Connect"]["SidecarService"]["Proxy"]["Upstreams"] = [
            {"DestinationName": name.removesuffix("@"), "LocalBindPort": port}
            | ({"Datacenter": caller.far} if name.endswith("@") else {})
            for name, port in caller.ports.items()
        ]
        self.proxies[instance] = self.add_service(AGENTS[caller.datacenter], body, self.stack)

    def _add_ingress(self, caller):
        name, listeners = f"ingress-{caller.datacenter}", []
        for service, port in caller.ports.items():
            protocol = self._protocols[service]
            hosts = {"Hosts": ["api"]} if protocol == "http" else {}
            services = [{"Name": service, **hosts}]
            listeners.append({"Port": port, "Protocol": protocol, "Services": services})
        self.put("ingress-gateway", name, Listeners=listeners)
        self._add_gateway("ingress", name, caller.datacenter, self.token_of(name))

    def _add_api_gateway(self, caller):
        name = f"api-gateway-{caller.datacenter}"
        del caller.ports["menu"]  # routers do not apply to an API gateway
        listeners = [
            {"Name": service, "Port": port, "Protocol": self._protocols[service]}
            for service, port in caller.ports.items()
        ]
        self.put("api-gateway", name, Listeners=listeners)
        for service in caller.ports:
            protocol, to = self._protocols[service], {"Services": [{"Name": service}]}
            parents = [{"Name": name, "SectionName": service}]
            rules = {"Rules": [to]} if protocol == "http" else to
            self.put(f"{protocol}-route", f"{name}-{service}", Parents=parents, **rules)
        policy = {"TemplateName": "builtin/api-gateway", "TemplateVariables": {"Name": name}}
        token = self.site.run(self.site.grant(f"{name} as a gateway", TemplatedPolicies=[policy]))
        self.token_of(name)  # a later token, so dc2 has the former too
        self._add_gateway("api", name, caller.datacenter, token)

    def at(self, datacenter, holder):
        """The client agent of ``datacenter``, with the token of ``holder``."""
        return Client(self.site.agents[AGENTS[datacenter]], self.site.tokens[holder])

    def set_health(self, instance, verb):
        """Let the check of an instance ``pass`` or ``fail``; the instance keeps answering."""
        service, datacenter, _ = instance.split("-")
        check = instance if service == "legacy" else f"{instance}-sidecar-proxy"
        self.at(datacenter, service).put(f"/v1/agent/check/{verb}/service:{check}")

    def reached(self, caller, upstream, path="/", body=None):
        """The instance that answers, or else the status."""
        answer = self.ask(path, body=body, port=caller.ports[upstream])
        return answer.seen.instance if answer.status == 200 else answer.status

    def gateway_bytes(self):
        """What each mesh gateway has received on its way ``out`` of its datacenter, or ``in``."""
        path = "/stats?format=json&usedonly&filter=^tcp.mesh_gateway_.*cx_rx_bytes_total"
        received = Counter()
        for dc, gateway in self.mesh_gateways.items():
            for each in json.loads(gateway.ask(path))["stats"]:
                for way, name in (("out", "remote"), ("in", "local")):
                    if each.get("name", "").startswith(f"tcp.mesh_gateway_{name}"):
                        received[dc, way] += each["value"]
        return received

    @contextmanager
    def steady(self, upstreams, callers=None):
        """Requests from each caller to ``upstreams(caller)`` during the block; none may fail.

        Yields a list that grows by one with each round.
        """
        rounds, failed, done = [], Counter(), threading.Event()
        ways = [(each, name) for each in callers or self.callers for name in upstreams(each)]

        def run():
            while not done.wait(0.05 if SOAK else 0.3):
                for caller, name in ways:
                    if (answer := self.ask(port=caller.ports[name])).status != 200:
                        failed[f"{caller} {name}: {answer.status} {answer.body}"] += 1
                rounds.append(None)

        with ThreadPoolExecutor(1) as pool:
            client = pool.submit(run)
            try:
                yield rounds
            finally:
                done.set()
        client.result()
        assert rounds
        assert not failed, f"in {len(rounds)} rounds: {failed}"
