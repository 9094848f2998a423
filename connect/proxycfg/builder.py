"""Builds the configuration snapshot from agent responses. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import chain

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery import extension_scope, upgrades
from lictor.connect.discovery.config_entries import AccessLogs, InstanceRateLimits, TransparentProxy

from . import agent_responses as api
from .endpoints import id_in_maintenance, id_on_failed_node
from .neighbors import IS_POD
from .settings import block, merged, number, of_proxy, of_upstream, text
from .snapshot import PERMISSIVE, TCP, Address, Bounds, Leaf, Policy, Public, Rule, Snapshot
from .spec import QUERY, ProxySpec
from .upstreams import Caller, upstream_of
from .watches import AgentResponses, addresses_question, chain_question


def assemble(
    responses: AgentResponses,
    *,
    version: int,
    closed: str,
    bounds: Bounds,
    is_revoked: bool = False,
) -> Snapshot | None:
    """Build the snapshot; ``None`` while a required response is missing.

    The defaults and the mesh entry are required, since they can restrict access. An upstream
    without a response yet has no endpoints.
    """
    spec, roots, leaf = responses.spec, responses.roots, responses.leaf
    if spec is None or roots is None or leaf is None:
        return None
    if responses.rules is None or responses.default_allow is None:
        return None
    service, proxies, mesh = responses.service_defaults, responses.proxy_defaults, responses.mesh
    if service is None or proxies is None or mesh is None:
        return None
    if roots.migrated_from_consul:
        spec = _with_required_extensions(spec)
    spec = _with_defaults(replace(spec, upstreams=responses.upstreams), service, proxies)
    own = responses.chains.get(chain_question(spec.service))
    # known without the chain, or a new proxy would accept HTTP as TCP, past its rate limits
    usual = own.protocol if own else text(proxies.config or {}, "protocol", TCP)
    datacenter = responses.datacenter
    mutual_tls, expose = spec.settings.mutual_tls_mode, spec.settings.expose
    # a permissive proxy would take the mesh's calls to a pod's declared port for plaintext
    may_permit = mesh.allow_enabling_permissive_mutual_tls and IS_POD not in spec.config
    may_permit &= spec.allow_list is None  # a plaintext caller has no name that a label could list
    if mutual_tls == PERMISSIVE and not may_permit:
        mutual_tls = "strict"
    checks, limits = responses.exposed_checks, service.rate_limits.instance_level
    caller = Caller.of(roots, datacenter, spec.locality, spec.settings.mesh_gateway.mode)
    upstreams = (upstream_of(each, responses, caller) for each in spec.upstreams)
    if spec.container:
        upstreams = (msgspec.structs.replace(it, has_default_timeout=False) for it in upstreams)
    identity = ServiceIdentity(roots.trust_domain, datacenter, spec.service)
    # Kubernetes knows nothing of maintenance, and lists a failed node's pods for most of a minute
    neighbors = responses.neighbors.without_backends(_pods(responses, id_in_maintenance))
    lost = _pods(responses, id_on_failed_node)
    parts = (neighbors.applied(each, identity, spec.proxy_id, lost) for each in upstreams)
    return Snapshot(
        version=version,
        proxy_id=spec.proxy_id,
        service=spec.service,
        datacenter=datacenter,
        trust_domain=roots.trust_domain,
        other_trust_domains=roots.other_trust_domains,
        first_trust_domain=roots.first_trust_domain,
        # without cross-signed intermediates: peers present those in their chains
        roots_pem=tuple(root.root_cert for root in roots.roots or ()),
        connection_epoch=roots.connection_epoch,
        leaf=leaf_of(leaf),
        policy=Policy(
            rules=tuple(_rule(each) for each in responses.rules),
            default_allow=responses.default_allow,
            index=responses.rules_index,
            closed=closed,
            is_revoked=is_revoked,
            jwt_providers=responses.jwt_providers,
            key_sets=dict(responses.key_sets),
            allow_list=spec.allow_list,
        ),
        public=_public(spec, service.protocol or usual, service),
        upstreams=tuple(chain.from_iterable(parts)),
        bounds=bounds,
        locality=spec.locality,
        config=dict(spec.config),
        extensions=spec.settings.envoy_extensions or (),
        mesh=mesh,
        mode=spec.settings.mode,
        transparent_proxy=spec.settings.transparent_proxy or TransparentProxy(),
        mutual_tls_mode=mutual_tls,
        expose=msgspec.structs.replace(expose, paths=expose.paths + checks.paths),
        agent_address=checks.agent_address,
        access_logs=spec.settings.access_logs or AccessLogs(),
        max_request_headers_kb=int(number(spec.config, "max_request_headers_kb", 0)),
        native_rate_limits=InstanceRateLimits() if spec.public else limits,
        tracing=proxies.tracing,
        container=spec.container,
    )


def _pods(responses: AgentResponses, id_of: Callable[[api.ServiceEntry], str | None]) -> set[str]:
    """The proxy IDs that ``id_of`` returns for the pods behind Kubernetes Services."""
    neighbors, reader = responses.neighbors, responses.reader
    services = neighbors.services if neighbors.frontends else ()
    questions = (addresses_question(name, responses.datacenter) for name in services)
    return {id_ for question in questions for id_ in reader.projected(question, id_of)}


def leaf_of(leaf: api.LeafCert) -> Leaf:
    """``leaf`` as a snapshot has it."""
    return Leaf(
        uri=leaf.service_uri,
        serial=leaf.serial_number,
        cert_pem=leaf.cert_pem,
        key_pem=leaf.private_key_pem,
        valid_after=leaf.valid_after,
        valid_before=leaf.valid_before,
    )


def _with_required_extensions(spec: ProxySpec) -> ProxySpec:
    """``spec``, failing closed for the extensions that only Consul ran: one may be a firewall.

    Those of config entries are left to the migration, where the operator can accept their loss.
    """
    changed = msgspec.structs.replace
    extensions = tuple(
        each if each.name in extension_scope.SUPPORTED else changed(each, required=True)
        for each in spec.settings.envoy_extensions or ()
    )
    return replace(spec, settings=changed(spec.settings, envoy_extensions=extensions))


def _with_defaults(
    spec: ProxySpec, service: api.ServiceDefaultsEntry, proxies: api.ProxyDefaultsEntry
) -> ProxySpec:
    """``spec`` merged with the ``service-defaults`` and ``proxy-defaults`` entries."""
    upstreams = []
    for each in spec.upstreams:
        own = each.config if each.kind == QUERY else of_upstream(each.name, each.config, service)
        central = text(block(own, "mesh_gateway"), "mode", "")
        gateway = each.mesh_gateway or spec.settings.mesh_gateway.mode or central
        upstreams.append(replace(each, config=own, mesh_gateway=gateway))
    config, public = of_proxy(spec.config, service, proxies), spec.public
    host = text(config, "bind_address", "")
    # only a listener that was given no host is dual-stack
    if public and public.dual_stack and host not in {"", public.host}:
        public = Address(host=host, port=public.port)
    return replace(
        spec,
        public=public,
        config=config,
        upstreams=tuple(upstreams),
        settings=merged(spec.settings, service, proxies),
    )


def _rule(entry: api.IntentionEntry) -> Rule:
    return Rule(
        source=entry.source_name,
        destination=entry.destination_name,
        action=entry.action,
        permissions=entry.permissions,
        id=entry.id,
        source_ns=entry.source_ns,
        destination_ns=entry.destination_ns,
        jwt=entry.jwt,
    )


def _public(spec: ProxySpec, protocol: str, service: api.ServiceDefaultsEntry) -> Public | None:
    if spec.public is None or spec.app is None:
        return None
    config = spec.config
    idle = number(config, "local_idle_timeout_ms", -1)
    timeout = 0 if spec.container else 15_000  # a label adds no time limit
    return Public(
        bind=spec.public,
        app=spec.app,
        protocol=text(config, "protocol", protocol).lower(),
        connect_timeout=number(config, "local_connect_timeout_ms", 5000) / 1000,
        request_timeout=number(config, "local_request_timeout_ms", timeout) / 1000,
        max_connections=int(number(config, "max_inbound_connections", 0)),
        idle_timeout=None if idle < 0 else idle / 1000,
        rate_limits=service.rate_limits.instance_level,
        upgrade_types=upgrades.of_service(service.meta),
    )
