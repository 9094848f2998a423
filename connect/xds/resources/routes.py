"""Routes (RDS) from a discovery chain."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery import upgrades
from lictor.connect.discovery.chain import ChainResolver, Node
from lictor.connect.discovery.header_variables import for_envoy
from lictor.connect.discovery.route_header import reaches_proxy
from lictor.connect.discovery.route_labels import router_labels
from lictor.connect.discovery.route_rules import (
    MAX_HEADERS,
    REWRITE,
    fits_envoy,
    header_problem,
    match_problems,
)
from lictor.connect.discovery.sticky_splits import split_hash
from lictor.connect.discovery.traffic_entries import (
    Fault,
    HashPolicy,
    HeaderModifiers,
    HTTPMatch,
    LoadBalancer,
    RouteDestination,
)
from lictor.connect.intentions.paths import normalized
from lictor.connect.proxy.policy.retries import MAX_RETRIES, UNREACHED
from lictor.connect.proxycfg.settings import seconds
from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.traffic.telemetry import DEFAULT_ROUTE
from lictor.connect.xds.resource import JSON, ROUTES, Definition

from .base import duration, extension, header_match, method_match, regex, string_match, typed
from .clusters import resolver_cluster
from .failover import route_cluster
from .normalization import rewriting
from .retry_budget import SAFE_RETRIES, delegated, with_keys
from .route_labels import labelled, with_header

FAULT_FILTER: Final = extension("envoy.filters.http.fault", "filters.http.fault.v3.HTTPFault")
"""Does nothing unless a route has a fault."""
NO_TIMEOUT: Final[JSON] = {
    "timeout": "0s",
    "max_stream_duration": {"grpc_timeout_header_max": "0s"},
}
"""The members of a route action that leave only a gRPC call's own deadline."""
RESPONSE_TIMEOUT: Final = "15s"
"""By default, until a response begins. A gRPC call has none, since a stream may start silent."""


def route_configuration(
    name: str, virtual_hosts: list[JSON], *, validate: bool = False
) -> Definition:
    """An RDS resource. With ``validate``, Envoy rejects it if it names an unknown cluster."""
    virtual_hosts = with_keys(name, virtual_hosts)
    config = {"name": name, "virtual_hosts": virtual_hosts, "validate_clusters": validate}
    # an application must not be able to send the mark, nor to pass it on from its own upstream
    return Definition(ROUTES, config | {"response_headers_to_remove": [UNREACHED[0]]})


def virtual_host(name: str, routes: list[JSON], domains: tuple[str, ...] = ("*",)) -> JSON:
    """A virtual host."""
    return {"name": name, "domains": list(domains), "routes": routes}


def upstream_routes(upstream: Upstream, *, sends_label: bool = True) -> list[JSON]:
    """The routes of an HTTP upstream, in order."""
    if upstream.chain is None:
        return [_route(upstream, None, RouteDestination(), None)]
    nodes = upstream.chain.nodes
    start = nodes[upstream.chain.start_node]
    if not start.routes:
        return [_route(upstream, None, RouteDestination(), start)]
    routes = []
    labels = router_labels(each.definition for each in start.routes)
    for each, label in zip(start.routes, labels, strict=True):
        match, destination = (
            each.definition.match,
            each.definition.destination or RouteDestination(),
        )
        http = match.http if match else None
        if http is not None and any(match_problems(http)):
            continue  # stored by an earlier release, like the next; it matches no request
        if not REWRITE.fullmatch(destination.prefix_rewrite):
            refusal = {"match": route_match(http), "direct_response": {"status": 503}}
            routes.append(labelled(refusal, label))
            continue
        route = _route(upstream, http, destination, nodes[each.next_node])
        if each.mirror_node and destination.mirror:
            mirror = {
                "cluster": resolver_cluster(upstream, nodes[each.mirror_node]),
                "runtime_fraction": {"default_value": _share(destination.mirror.percent)},
            }
            route["route"]["request_mirror_policies"] = [mirror]
        if label != DEFAULT_ROUTE:
            route = labelled(route, label) | {"name": label}
            callees = (nodes[name] for name in (each.next_node, each.mirror_node) if name)
            if sends_label and all(reaches_proxy(upstream.chain, one) for one in callees):
                route = with_header(route, label)
        routes.append(route)
    return routes


def route_to(
    upstream: Upstream, http: HTTPMatch, destination: RouteDestination, label: str
) -> JSON:
    """A route to the splitter or resolver of ``upstream``, past its router. It sends ``label``."""
    node = None
    if (chain := upstream.chain) is not None:
        node = chain.nodes[chain.start_node]
        node = chain.nodes[node.routes[-1].next_node] if node.routes else node
    route = _route(upstream, http, destination, node)
    return with_header(route, label) if chain and node and reaches_proxy(chain, node) else route


def upgrade_configs(protocols: tuple[str, ...]) -> JSON:
    """The members of a route's action for a service's own upgrades. A change drains nothing."""
    return {"upgrade_configs": [{"upgrade_type": each} for each in protocols]} if protocols else {}


def route_match(http: HTTPMatch | None) -> JSON:
    """A ``RouteMatch``; ``None`` matches every request."""
    if http is None:
        return {"prefix": "/"}
    match: JSON = {"prefix": normalized(http.path_prefix) or "/"}
    if http.path_exact:
        match = {"path": normalized(http.path_exact)}
    elif http.path_regex:
        match = regex(http.path_regex)
    if http.case_insensitive:
        match["case_sensitive"] = False
    match["headers"] = [method_match(http.methods)] if http.methods else []
    for each in http.header:
        header = header_match(each)
        if each.invert:  # which matches a request without the header, too
            header["invert_match"] = True
            header["treat_missing_header_as_empty"] = "string_match" in header
        match["headers"].append(header)
    match["query_parameters"] = [
        {"name": each.name, "string_match": matcher}
        if (matcher := string_match(each))
        else {"name": each.name, "present_match": True}
        for each in http.query_param
    ]
    return match


def header_changes(request: HeaderModifiers | None, response: HeaderModifiers | None) -> JSON:
    """The members of a route, virtual host or weighted cluster that modify headers."""
    members: JSON = {}
    for side, changes in (("request", request), ("response", response)):
        if changes is not None:
            members[f"{side}_headers_to_remove"] = [
                one for one in changes.remove if not header_problem(one)
            ]
            members[f"{side}_headers_to_add"] = [
                *_headers(changes.add, "APPEND_IF_EXISTS_OR_ADD"),
                *_headers(changes.set, "OVERWRITE_IF_EXISTS_OR_ADD"),
            ][:MAX_HEADERS]
    return members


def _headers(values: dict[str, str], action: str) -> Iterator[JSON]:
    for name, value in values.items():
        if header_problem(name, value) or not fits_envoy(name, value):
            continue  # stored by an earlier release; the proxy's status names it
        header = {"key": name, "value": for_envoy(value)}
        yield {"header": header, "append_action": action, "keep_empty_value": True}


def _route(
    upstream: Upstream, http: HTTPMatch | None, destination: RouteDestination, node: Node | None
) -> JSON:
    action, resolver = _clusters(upstream, node), _first_resolver(upstream, node)
    action["retry_policy"] = _retry_policy(destination)
    action |= upgrade_configs(
        upgrades.of_service(upstream.chain.service_meta if upstream.chain else None)
    )
    if timeout := destination.request_timeout or (resolver and resolver.request_timeout):
        action["timeout"] = _timeout(timeout)
    elif upstream.protocol == "grpc" or not upstream.has_default_timeout:
        action |= NO_TIMEOUT
    elif destination.retry_on:  # which may retry an attempt that timed out
        action["timeout"] = RESPONSE_TIMEOUT
    else:
        action |= NO_TIMEOUT
        action["retry_policy"]["per_try_timeout"] = RESPONSE_TIMEOUT
    if destination.idle_timeout:
        action["idle_timeout"] = _timeout(destination.idle_timeout)
    if node is not None and node.load_balancer is not None:
        action["hash_policy"] = [hash_policy(each) for each in node.load_balancer.hash_policies]
    route: JSON = {"match": route_match(http), "route": action}
    if rewrite := destination.prefix_rewrite:
        action["prefix_rewrite"] = "/" + rewrite.removeprefix("/")
        route["metadata"] = rewriting(route["match"].get("prefix", ""), rewrite)
    if destination.fault is not None:
        route["typed_per_filter_config"] = {FAULT_FILTER["name"]: _fault(destination.fault)}
    route = delegated(route, upstream, destination)
    return route | header_changes(destination.request_headers, destination.response_headers)


def _timeout(text: str) -> str:
    """A Go duration as a timeout. As in Consul, a negative one disables it."""
    return "0s" if text.startswith("-") else duration(seconds(text))


def _first_resolver(upstream: Upstream, node: Node | None) -> ChainResolver | None:
    """The resolver of ``node``, or of its first leg: one route has one timeout."""
    if node is not None and node.splits and upstream.chain is not None:
        node = upstream.chain.nodes[node.splits[0].next_node]
    return node.resolver if node is not None else None


def _clusters(upstream: Upstream, node: Node | None) -> JSON:
    if node is None or not node.splits or upstream.chain is None:
        return {"cluster": route_cluster(upstream, node)}
    legs = []
    for split in node.splits:
        leg: JSON = {
            "name": route_cluster(upstream, upstream.chain.nodes[split.next_node]),
            "weight": round(split.weight * 100),
        }
        if (own := split.definition) is not None:
            leg |= header_changes(own.request_headers, own.response_headers)
        legs.append(leg)
    weighted: JSON = {"clusters": [leg for leg in legs if leg["weight"] > 0]}
    if split_hash(upstream.chain, node):
        weighted["use_hash_policy"] = True
    return {"weighted_clusters": weighted}


def _retry_policy(destination: RouteDestination) -> JSON:
    conditions = list(destination.retry_on)
    if destination.retry_on_connect_failure:
        conditions.append("connect-failure")
    if destination.retry_on_status_codes:
        conditions.append("retriable-status-codes")
    elsewhere = extension(
        "envoy.retry_host_predicates.previous_hosts",
        "retry.host.previous_hosts.v3.PreviousHostsPredicate",
    )
    return {
        "retry_on": ",".join(dict.fromkeys((*conditions, *SAFE_RETRIES))),
        "num_retries": min(int(destination.num_retries), MAX_RETRIES) or (1 if conditions else 2),
        "retriable_status_codes": [int(each) for each in destination.retry_on_status_codes],
        "retriable_headers": [{"name": UNREACHED[0], "string_match": {"exact": UNREACHED[1]}}],
        "retry_host_predicate": [elsewhere],
        "host_selection_retry_max_attempts": 5,
    }


def connection_hash(balancer: LoadBalancer | None) -> JSON:
    """The members of a TCP proxy for ``balancer``; a connection has only its source to hash."""
    return {"hash_policy": [{"source_ip": {}}]} if balancer and balancer.hashes_source else {}


def hash_policy(policy: HashPolicy) -> JSON:
    """``policy`` as a route action has it."""
    key: JSON = {"connection_properties": {"source_ip": True}}
    if policy.field == "header":
        key = {"header": {"header_name": policy.field_value}}
    elif policy.field == "query_parameter":
        key = {"query_parameter": {"name": policy.field_value}}
    elif policy.field == "cookie":
        key = {"cookie": {"name": policy.field_value}}
        if (cookie := policy.cookie_config) is not None:
            key["cookie"]["path"] = cookie.path
            if cookie.session or cookie.ttl:  # a TTL of 0 makes a session cookie
                key["cookie"]["ttl"] = duration(seconds(cookie.ttl, 0.0))
    return key | {"terminal": policy.terminal}


def _fault(fault: Fault) -> JSON:
    config = typed("filters.http.fault.v3.HTTPFault")
    if (delay := fault.delay) is not None:
        fixed = duration(seconds(delay.duration, 0.0))
        config["delay"] = {"fixed_delay": fixed, "percentage": _share(delay.percent)}
    if (abort := fault.abort) is not None:
        config["abort"] = {"http_status": abort.status, "percentage": _share(abort.percent)}
    return config


def _share(percent: float) -> JSON:
    return {"numerator": round(percent * 10_000), "denominator": "MILLION"}
