"""The discovery chain compiler: config entries in, a :class:`~.chain.Chain` out.

Pure; shared by proxies, previews and write validation.

Source: the algorithm of Consul 1.8's compiler, as documented and as observed.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from lictor import phrases
from lictor.connect.errors import ConnectError
from lictor.connect.records import GoDuration, MeshGateway

from . import traffic_entries as traffic
from .chain import (
    NAMESPACE,
    Chain,
    ChainFailover,
    ChainResolver,
    ChainRoute,
    ChainSplit,
    Node,
    Overrides,
    Target,
    flattened,
    pruned,
    service_sni,
)
from .config_entries import WILDCARD, ProxyDefaults, ServiceDefaults
from .struct_hash import GoStruct, Value, struct_hash

HTTP_LIKE: Final = frozenset({"http", "http2", "grpc"})
CONNECT_TIMEOUT: Final = GoDuration("5s")
MAX_STEPS: Final = 10_000
"""Maximum steps to compile one chain; guards against undetected loops."""


class Entries(Protocol):
    """Lookup of the config entries that the compiler reads; each may be missing."""

    def router(self, service: str) -> traffic.ServiceRouter | None:
        """The router of a service."""

    def splitter(self, service: str) -> traffic.ServiceSplitter | None:
        """The splitter of a service."""

    def resolver(self, service: str) -> traffic.ServiceResolver | None:
        """The resolver of a service."""

    def defaults(self, service: str) -> ServiceDefaults | None:
        """The defaults of a service."""

    def proxy_defaults(self) -> ProxyDefaults | None:
        """The global proxy defaults."""


class NoChain(ValueError, ConnectError):
    """The config entries are inconsistent; the message is Consul's."""


class NoSubset(NoChain):
    """The entry ``used_by``, as ``kind/name``, names a subset that ``service`` lacks."""

    def __init__(self, service: str, subset: str, used_by: str) -> None:
        name = re.sub(r"[^a-z0-9]+", "-", subset.lower()).strip("-")
        super().__init__(
            f'the service-resolver of "{service}" defines no subset "{subset}", which {used_by} '
            "uses; to select the instances of that version, add to the resolver "
            f'Subsets = {{ "{name}" = {{ Filter = "Service.Meta.version == `{subset}`" }} }}'
            + f', and name the subset "{name}"'
            * (name != subset)
        )
        self.service, self.subset, self.used_by = service, subset, used_by


def is_valid_sni(name: str) -> bool:
    """Whether a TLS handshake can carry ``name``."""
    return len(name.encode(errors="replace")) <= 255 and "\0" not in name


def protocol_of(entries: Entries, service: str) -> str:
    """The protocol from the service's defaults, else from the proxy defaults, else tcp."""
    own = entries.defaults(service)
    if own is not None and not own.inherits_protocol:
        return own.protocol or "tcp"
    return declared_protocol(own, entries.proxy_defaults()) or "tcp"


def declared_protocol(own: ServiceDefaults | None, shared: ProxyDefaults | None) -> str:
    """The protocol that these entries give a service; empty if neither does."""
    if own is not None and not own.inherits_protocol:
        return own.protocol
    return _default_protocol(shared.config) if shared and shared.config else ""


def _default_protocol(config: Mapping[str, Any]) -> str:
    """The protocol in the unvalidated ``config``: keys in any letter case, any scalar value."""
    if "protocol" in config:
        given = config["protocol"]
    else:
        given = next((value for name, value in config.items() if name.lower() == "protocol"), "")
    if isinstance(given, list) and len(given) == 1:
        (given,) = given  # an HCL block
    if isinstance(given, bool):
        given = int(given)
    return f"{given}".lower() if isinstance(given, str | int | float) else ""


def compile_chain(
    entries: Entries,
    service: str,
    *,
    datacenter: str,
    trust_domain: str,
    overrides: Overrides | None = None,
    home: str = "",
) -> Chain:
    """Compile the chain of ``service`` in ``datacenter``, for traffic from ``home`` (or local).

    Raises:
        NoChain: the config entries are inconsistent.
    """
    compiler = _Compiler(
        entries,
        service,
        datacenter,
        trust_domain,
        overrides or Overrides(),
        home or datacenter,
    )
    return compiler.compile()


@dataclass(frozen=True, slots=True)
class _TargetKey:
    """The fields that identify a target."""

    service: str
    subset: str
    datacenter: str
    used_by: str = field(default="", compare=False)
    """The entry that names ``subset``, as ``kind/name``."""

    @property
    def id(self) -> str:
        prefix = f"{self.subset}." if self.subset else ""
        return f"{prefix}{self.service}.{NAMESPACE}.{self.datacenter}"


@dataclass
class _Compiler:
    entries: Entries
    service: str
    datacenter: str
    trust_domain: str
    overrides: Overrides
    home: str
    nodes: dict[str, Node] = field(default_factory=dict)
    targets: dict[str, Target] = field(default_factory=dict)
    protocol: str = ""
    """The protocol of the first service visited."""
    met: set[str] = field(default_factory=set)
    path: dict[str, None] = field(default_factory=dict)
    """The router and splitters being compiled, for cycle detection."""
    customized: set[str] = field(default_factory=set)
    steps: int = 0

    def compile(self) -> Chain:
        override = self.overrides.protocol
        # an override to tcp disables routing and splitting, leaving only the resolver
        routable = not override or override in HTTP_LIKE
        start = self._assemble() if routable else self._resolver(self._target_key(self.service, ""))
        protocol = self.protocol
        if override and override != protocol:
            self.customized.add("protocol")
        self._check_routable()
        nodes, targets = pruned(flattened(self.nodes, self._step), self.targets, start)
        defaults = self.entries.defaults(self.service)
        return Chain(
            service_name=self.service,
            namespace=NAMESPACE,
            datacenter=self.datacenter,
            customization_hash=self._hash(),
            protocol=override or protocol,
            start_node=start,
            nodes=nodes,
            targets=targets,
            envoy_extensions=defaults.envoy_extensions if defaults else (),
        )

    # -- protocols ---------------------------------------------------------------------------------

    def _check_protocol(self, service: str) -> None:
        """Reject a service whose protocol differs from the first one's."""
        if service in self.met:
            return
        self.met.add(service)
        protocol = protocol_of(self.entries, service)
        self.protocol = self.protocol or protocol
        if protocol != self.protocol and not self.overrides.protocol:
            message = (
                f'"{self.service}" has the protocol "{self.protocol}", but leads to "{service}", '
                f'which has "{protocol}"; give both the same Protocol in service-defaults'
            )
            raise NoChain(message)

    def _check_routable(self) -> None:
        advanced = any(node.type != "resolver" for node in self.nodes.values())
        if advanced and self.protocol not in HTTP_LIKE and not self.overrides.protocol:
            message = phrases.ROUTING_NEEDS_HTTP.format(
                service=self.service, protocol=self.protocol
            )
            raise NoChain(message)

    # -- nodes -------------------------------------------------------------------------------------

    def _assemble(self) -> str:
        router = self.entries.router(self.service)
        if router is None:
            return self._splitter_or_resolver(self.service)
        self._check_protocol(self.service)
        name = f"{self.service}.{NAMESPACE}"
        self.path[f"router:{name}"] = None
        routes, used_by = [], f"service-router/{router.name}"
        for route in (*(router.routes or ()), _rest(self.service)):
            destination = route.destination or traffic.RouteDestination()
            service = destination.service or self.service
            if destination.service_subset:
                key = self._target_key(service, destination.service_subset, used_by)
                onward = self._resolver(key)
            else:
                onward = self._splitter_or_resolver(service)
            mirrored = ""
            if (mirror := destination.mirror) is not None:
                key = self._target_key(
                    mirror.service or self.service, mirror.service_subset, used_by
                )
                mirrored = self._resolver(key)
            routes.append(ChainRoute(definition=route, next_node=onward, mirror_node=mirrored))
        return self._add(Node(type="router", name=name, routes=tuple(routes)))

    def _splitter_or_resolver(self, service: str) -> str:
        """The node of ``service``. Iterative, since splitters may nest deeper than the stack."""
        stack = [self._node_of(service)]
        made = ""
        while stack:
            try:
                below = stack[-1].send(made) if made else next(stack[-1])
            except StopIteration as end:
                stack.pop()
                made = end.value
            else:
                stack.append(self._node_of(below))
                made = ""
        return made

    def _node_of(self, service: str) -> Generator[str, str, str]:
        """Build the node of ``service``; yields each child service and is sent its node."""
        splitter = self.entries.splitter(service)
        if splitter is None:
            return self._resolver(self._target_key(service, ""))
        key = f"splitter:{service}.{NAMESPACE}"
        if key in self.path:
            shown = " -> ".join([*self.path, key])
            message = f"the splitters form a cycle: {shown}"
            raise NoChain(message)
        if key in self.nodes:
            return key
        self.path[key] = None
        splits, used_by = [], f"service-splitter/{splitter.name}"
        for split in splitter.splits or ():
            name = split.service or service
            if name == service or split.service_subset:
                onward = self._resolver(self._target_key(name, split.service_subset, used_by))
            else:
                onward = yield name
            given = split if split.request_headers or split.response_headers else None
            splits.append(ChainSplit(definition=given, weight=split.weight, next_node=onward))
        del self.path[key]
        name = f"{service}.{NAMESPACE}"
        return self._add(Node(type="splitter", name=name, splits=tuple(splits)))

    def _resolver(self, target_key: _TargetKey, *, is_failover: bool = False) -> str:
        target_key, resolver = self._resolved(target_key)
        key = f"resolver:{target_key.id}"
        if key in self.nodes and not is_failover:
            return key
        target = self._target(target_key, resolver)
        if is_failover:
            return target
        timeout = self._connect_timeout(resolver)
        if timeout != _own_timeout(resolver):
            self.customized.add("timeout")
        shown = ChainResolver(
            default=resolver is None or _is_default(resolver),
            connect_timeout=timeout,
            request_timeout=resolver.request_timeout if resolver else "",
            target=target,
            failover=self._failover(target_key, resolver),
        )
        balancer = resolver.load_balancer if resolver else None
        return self._add(
            Node(type="resolver", name=target_key.id, resolver=shown, load_balancer=balancer)
        )

    def _connect_timeout(self, resolver: traffic.ServiceResolver | None) -> GoDuration:
        override = self.overrides.connect_timeout
        overridden = override and not override.startswith("-")
        return GoDuration(override) if overridden else _own_timeout(resolver)

    def _resolved(self, key: _TargetKey) -> tuple[_TargetKey, traffic.ServiceResolver | None]:
        """Follow redirects and default subsets from ``key``; also return the final resolver."""
        seen: dict[str, None] = {}
        while True:
            self._step()
            self._check_protocol(key.service)
            if key.id in seen:
                shown = " -> ".join([*seen, key.id])
                message = f"the redirects form a cycle: {shown}"
                raise NoChain(message)
            seen[key.id] = None
            resolver = self.entries.resolver(key.service)
            if resolver is None:
                if key.subset:
                    raise NoSubset(key.service, key.subset, key.used_by)
                return key, None
            if resolver.redirect is not None:
                after = _redirected(key, resolver.redirect)
                if after != key:
                    key = after
                    continue
            if not key.subset and resolver.default_subset:
                key = _onward(key, "", resolver.default_subset, "")
                seen.clear()
                continue
            if key.subset and key.subset not in resolver.subsets:
                raise NoSubset(key.service, key.subset, key.used_by)
            return key, resolver

    def _target(self, key: _TargetKey, resolver: traffic.ServiceResolver | None) -> str:
        if key.id in self.targets:
            return key.id
        defaults = self.entries.defaults(key.service)
        sni = service_sni(
            key.service,
            subset=key.subset,
            datacenter=key.datacenter,
            trust_domain=self.trust_domain,
        )
        external = defaults.external_sni if defaults else ""
        if external and resolver:
            _check_external(key.service, resolver)
        subset = resolver.subsets.get(key.subset) if resolver else None
        self.targets[key.id] = Target(
            id=key.id,
            service=key.service,
            service_subset=key.subset,
            namespace=NAMESPACE,
            datacenter=key.datacenter,
            mesh_gateway=MeshGateway() if external else self._mesh_gateway(key, defaults),
            subset=subset or traffic.Subset(),
            external=bool(external),
            sni=external or sni,
            name=sni,
            prioritize_by_locality=self._locality(resolver),
            connect_timeout=self._connect_timeout(resolver),
        )
        return key.id

    def _locality(
        self, resolver: traffic.ServiceResolver | None
    ) -> traffic.PrioritizeByLocality | None:
        if resolver and resolver.prioritize_by_locality:
            return resolver.prioritize_by_locality
        shared = self.entries.proxy_defaults()
        return shared.prioritize_by_locality if shared else None

    def _mesh_gateway(self, key: _TargetKey, defaults: ServiceDefaults | None) -> MeshGateway:
        if key.datacenter == self.home:
            return MeshGateway()
        shared = self.entries.proxy_defaults()
        mode = (defaults.mesh_gateway.mode if defaults else "") or (
            shared.mesh_gateway.mode if shared else ""
        )
        if self.overrides.mesh_gateway and self.overrides.mesh_gateway != mode:
            self.customized.add("gateway")
            mode = self.overrides.mesh_gateway
        return MeshGateway(mode=mode)

    def _failover(
        self, key: _TargetKey, resolver: traffic.ServiceResolver | None
    ) -> ChainFailover | None:
        if resolver is None:
            return None
        given = resolver.failover.get(key.subset) or resolver.failover.get(WILDCARD)
        if given is None:
            return None
        found = []
        for onward in _failover_keys(key, given):
            if onward == key:
                continue
            target = self._resolver(onward, is_failover=True)
            if target != key.id:
                found.append(target)
        shared = self.entries.proxy_defaults()
        policy = given.policy or (shared.failover_policy if shared else None)
        return ChainFailover(targets=tuple(found), policy=policy) if found else None

    # -- finishing ---------------------------------------------------------------------------------

    def _hash(self) -> str:
        """The customization hash of the effective overrides. Source: observed on Consul 1.8."""
        if not self.customized:
            return ""
        given, changed = self.overrides, self.customized
        gateway = {"Mode": given.mesh_gateway if "gateway" in changed else ""}
        fields: dict[str, Value] = {
            "OverrideProtocol": given.protocol if "protocol" in changed else "",
            "OverrideConnectTimeout": given.connect_timeout_ns if "timeout" in changed else 0,
            "OverrideMeshGateway": GoStruct("MeshGatewayConfig", gateway),
        }
        return struct_hash(GoStruct("", fields))[:8]

    def _target_key(self, service: str, subset: str, used_by: str = "") -> _TargetKey:
        return _TargetKey(service, subset, self.datacenter, used_by)

    def _add(self, node: Node) -> str:
        self._step()
        key = f"{node.type}:{node.name}"
        self.nodes[key] = node
        return key

    def _step(self, pending: int = 0) -> None:
        """Count one step; ``pending`` more are certain to follow."""
        self.steps += 1
        if self.steps + pending > MAX_STEPS:
            message = f'discovery chain "{self.service}" is too large'
            raise NoChain(message)


def _own_timeout(resolver: traffic.ServiceResolver | None) -> GoDuration:
    return resolver.connect_timeout if resolver and resolver.connect_timeout else CONNECT_TIMEOUT


def _is_default(resolver: traffic.ServiceResolver) -> bool:
    """Whether ``resolver`` is equivalent to the default."""
    return not (
        resolver.default_subset
        or resolver.subsets
        or resolver.redirect
        or resolver.failover
        or resolver.connect_timeout
        or resolver.request_timeout
        or resolver.load_balancer
        or resolver.prioritize_by_locality
    )


def _check_external(service: str, resolver: traffic.ServiceResolver) -> None:
    """Reject resolver features that an external service cannot use."""
    for what, given in (
        ("redirects", resolver.redirect),
        ("subsets", resolver.subsets),
        ("failover", resolver.failover),
    ):
        if given:
            message = (
                f'the resolver of "{service}" cannot have {what} while its service-defaults have '
                "an ExternalSNI"
            )
            raise NoChain(message)


def _onward(key: _TargetKey, service: str, subset: str, datacenter: str) -> _TargetKey:
    """Where the resolver of ``key`` sends it. What is empty stays, a subset only in its service."""
    service = service or key.service
    used_by = f"service-resolver/{key.service}" if subset else key.used_by
    subset = subset or (key.subset if service == key.service else "")
    return _TargetKey(service, subset, datacenter or key.datacenter, used_by)


def _redirected(key: _TargetKey, redirect: traffic.Redirect) -> _TargetKey:
    return _onward(key, redirect.service, redirect.service_subset, redirect.datacenter)


def _failover_keys(key: _TargetKey, given: traffic.Failover) -> list[_TargetKey]:
    if given.targets:
        return [_onward(key, it.service, it.service_subset, it.datacenter) for it in given.targets]
    where = given.datacenters or (key.datacenter,)
    return [_onward(key, given.service, given.service_subset, datacenter) for datacenter in where]


def _rest(service: str) -> traffic.Route:
    """The catch-all route."""
    return traffic.Route(
        match=traffic.RouteMatch(http=traffic.HTTPMatch(path_prefix="/")),
        destination=traffic.RouteDestination(service=service, namespace=NAMESPACE),
    )
