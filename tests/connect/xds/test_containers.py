"""The Envoy of a container carries all its ports, and a change spares unrelated connections."""

import json
import re

import pytest
from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage
from msgspec.structs import replace
from support.mesh.authority import DOMAIN, authority, uri
from support.mesh.worker import APP, PUBLIC, snapshot

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.chain import Chain, ChainResolver, Node, Target
from lictor.connect.discovery.config_entries import EnvoyExtension, MeshSettings
from lictor.connect.discovery.traffic_entries import LoadBalancer, Subset
from lictor.connect.intentions.allow_label import CONFIG_KEY, AllowList
from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.intentions.permissions import HTTPPermission, Permission
from lictor.connect.proxycfg.neighbors import SHARES_PORTS, Neighbors
from lictor.connect.proxycfg.snapshot import (
    Address,
    Cluster,
    Endpoint,
    Neighbor,
    OwnContainer,
    Policy,
    Public,
    Rule,
    Upstream,
)
from lictor.connect.records import MeshGateway
from lictor.connect.xds import sidecar
from lictor.connect.xds.client import Client
from lictor.connect.xds.compiler import Compiler
from lictor.connect.xds.resource import (
    CLUSTER,
    ENDPOINTS,
    EXTENSION,
    LISTENER,
    ROUTES,
    SECRET,
    Definition,
)
from lictor.connect.xds.resources import tls
from lictor.connect.xds.resources.endpoints import assignment
from lictor.connect.xds.runtime_keys import DENIED_PEERS
from lictor.connect.xds.traffic.denied_callers import GRACE, DeniedCallers
from lictor.connect.xds.traffic.entries import Traffic
from lictor.connect.xds.traffic.observer import Observer

CLIENT = Client(node_id="db", has_lictor_bootstrap=True, reports_traffic=True)
INBOUND = "other_ports:0.0.0.0:15006"
OUTBOUND = "outbound_listener:127.0.0.1:15001"
SNI = f"api.default.dc1.internal.{DOMAIN}"
ALLOW = Rule(source="web", destination="db", action="allow")
GET_ONLY = (Permission(action="allow", http=HTTPPermission(methods=("GET",))),)
NOWHERE = Address(host="", port=0)


def parts(**changes):
    usual = {
        "container": OwnContainer(inbound=Address(host="0.0.0.0", port=15006)),
        "public": Public(bind=PUBLIC, app=APP, protocol="grpc"),
        "mode": "transparent",
    }
    return list(sidecar.parts(snapshot(authority().leaf(uri("db")), **usual | changes), CLIENT))


def resources(given):
    built = (each for part in given for each in part.build(*part.arguments))
    return {(it.type_url, it.name): it for it in built if isinstance(it, Definition)}


def api(
    protocol, running=(1, 2), healthy=(1, 2), balancer=None, name="api", ports=(9000,), marked=()
):
    """The upstreams for a service that has had containers at 10.0.0.1 and 10.0.0.2."""
    sni = SNI.replace("api", name)
    resolver = ChainResolver(target="t", connect_timeout="5s", default=True)
    place = {"namespace": "default", "datacenter": "dc1"}
    target = Target(
        id="t",
        service=name,
        **place,
        mesh_gateway=MeshGateway(),
        subset=Subset(),
        sni=sni,
        name=sni,
    )
    chain = Chain(
        service_name=name,
        **place,
        protocol=protocol,
        start_node="r",
        nodes={"r": Node(type="resolver", name="r", resolver=resolver, load_balancer=balancer)},
        targets={"t": target},
    )
    endpoints = tuple(
        Endpoint(host=f"10.0.0.{it}", port=21000, identity=uri(name), service_id=str(it))
        for it in healthy
    )
    whole = Upstream(
        name=name,
        bind=NOWHERE,
        protocol=protocol,
        chain=chain,
        clusters={"t": Cluster(name="t", sni=sni, endpoints=endpoints, identity=uri(name))},
        order=("t",),
        virtual_addresses=("240.0.0.1",),
        has_default_timeout=False,
    )
    containers = tuple(
        Neighbor(
            proxy_id=str(it), hosts=(f"10.0.0.{it}",), port=80, other_ports=ports, public=(443,)
        )
        for it in running
    )
    known = tuple(Address(host=f"10.0.0.{it}", port=80) for it in sorted({1, 2, *running}))
    neighbors = Neighbors({name: known}, containers={name: containers}, marked=marked)
    return tuple(neighbors.applied(whole, ServiceIdentity(DOMAIN, "dc1", "db"), "db"))


def chains(found):
    return {each["name"]: each for each in found[LISTENER, OUTBOUND].config["filter_chains"]}


def cluster_for(found, host, port):
    """The cluster that a call leads to; ``None`` if it is refused."""
    values = {"DestinationIP": host, "DestinationPort": str(port)}
    step = {"matcher": found[LISTENER, OUTBOUND].config["filter_chain_matcher"]}
    while matcher := step.get("matcher"):
        if tree := matcher.get("matcher_tree"):
            step = tree["exact_match_map"]["map"].get(values[tree["input"]["name"]])
        else:
            (only,) = matcher["matcher_list"]["matchers"]
            pattern = only["predicate"]["single_predicate"]["value_match"]["safe_regex"]["regex"]
            step = re.fullmatch(pattern, host) and only["on_match"]
        step = step or matcher["on_no_match"]
    if not (filters := chains(found)[step["action"]["typed_config"]["value"]].get("filters")):
        return None
    last = (
        filters[-1]
        if "typed_config" in filters[-1]
        else found[EXTENSION, filters[-1]["name"]].config
    )
    action = last["typed_config"]
    if "rds" in action:
        (virtual_host,) = found[ROUTES, action["rds"]["route_config_name"]].config["virtual_hosts"]
        action = virtual_host["routes"][0]["route"]
    return found[CLUSTER, action["cluster"]].config


def first_choices(found, host, port):
    endpoints = found[ENDPOINTS, cluster_for(found, host, port)["name"]].endpoints
    best = min(each.priority for each in endpoints)
    return {f"{each.host}:{each.port}" for each in endpoints if each.priority == best}


@pytest.fixture(params=["tcp", "http"])
def protocol(request):
    return request.param


def test_an_address_leads_to_its_container_and_a_virtual_one_to_all(protocol):
    found = resources(parts(upstreams=api(protocol)))
    assert first_choices(found, "10.0.0.1", 80) == {"10.0.0.1:21000"}
    assert first_choices(found, "10.0.0.2", 80) == {"10.0.0.2:21000"}
    assert first_choices(found, "240.0.0.1", 80) == {"10.0.0.1:21000", "10.0.0.2:21000"}
    assert first_choices(found, "240.0.0.1", 9000) == {"10.0.0.1:9000", "10.0.0.2:9000"}
    assert cluster_for(found, "10.0.0.1", 80)["alt_stat_name"] == SNI


@pytest.mark.parametrize(("marked", "sizes"), [((), []), (("9",), []), (("2",), [1193])])
def test_calls_are_marked_if_an_endpoint_has_a_public_port(protocol, marked, sizes):
    found = resources(parts(upstreams=api(protocol, marked=marked)))
    bound = cluster_for(found, "240.0.0.1", 80).get("upstream_bind_config", {})
    assert [option["int_value"] for option in bound.get("socket_options", ())] == sizes


@pytest.mark.parametrize("only_mesh", [False, True])
def test_another_port_gets_mutual_tls_unless_it_is_public(protocol, only_mesh):
    mesh = MeshSettings()
    setting = replace(mesh.transparent_proxy, mesh_destinations_only=only_mesh)
    found = resources(parts(upstreams=api(protocol), mesh=replace(mesh, transparent_proxy=setting)))
    other = cluster_for(found, "10.0.0.1", 7)
    assert other["type"] == "ORIGINAL_DST"
    assert uri("api") in json.dumps(other["transport_socket"])
    for outside in (cluster_for(found, "10.0.0.1", 443), cluster_for(found, "10.0.0.9", 80)):
        assert outside is None if only_mesh else "transport_socket" not in outside
    for host in ("127.0.0.1", "::1", "240.0.0.9", "255.0.0.1"):
        assert cluster_for(found, host, 15001) is None


@pytest.mark.parametrize(
    ("change", "choices"),
    [
        ({"running": (1, 2, 3), "healthy": (1, 2, 3)}, [1]),
        ({"healthy": (2,)}, [2]),
        ({"running": (2,), "healthy": (2,)}, [2]),
        ({"balancer": LoadBalancer(policy="random")}, [1, 2]),
    ],
)
def test_a_change_of_containers_or_routes_changes_no_filter_chain(protocol, change, choices):
    before, after = (resources(parts(upstreams=api(protocol, **it))) for it in ({}, change))
    assert chains(before).items() <= chains(after).items()
    assert first_choices(after, "10.0.0.1", 80) == {f"10.0.0.{it}:21000" for it in choices}


@pytest.mark.parametrize("is_shared", [False, True])
def test_only_the_envoy_of_a_nodes_proxy_lets_its_successor_listen_too(is_shared):
    found = resources(parts(config={SHARES_PORTS: True} if is_shared else {}))
    listeners = [it.config for (kind, _), it in found.items() if kind == LISTENER]
    assert [bool(it.get("enable_reuse_port")) for it in listeners] == [is_shared] * 3


def test_the_listener_has_a_filter_chain_for_each_address_and_exposed_port():
    services = (api("http", name=f"s{it}", ports=(9000 + it, 9100 + it)) for it in range(15))
    found = resources(parts(upstreams=sum(services, ())))
    assert len(chains(found)) == 3 + 15 * 6


def test_calls_count_for_the_service_and_have_no_time_limit():
    given, observer = parts(upstreams=api("http")), Observer()
    observer.follow("connect-proxy", "db", given)
    found = resources(given)
    for host, port in [("10.0.0.1", 80), ("10.0.0.1", 7), ("240.0.0.1", 9000)]:
        assert observer.targets[cluster_for(found, host, port)["name"]][0] == "api"
    text = json.dumps([each.config for each in found.values()])
    assert set(re.findall(r'"stat_prefix": "upstream\.([^"]*)', text)) == {
        "api",
        "original-destination",
    }
    assert '"15s"' not in json.dumps(found[ROUTES, "api@10.0.0.1:80"].config)


@pytest.mark.parametrize("public", [None, Public(bind=PUBLIC, app=APP, protocol="http2")])
def test_every_resource_is_valid(protocol, public):
    compiler = Compiler()
    compiler.update(parts(upstreams=api(protocol), public=public))
    assert not compiler.unsupported
    assert {INBOUND, OUTBOUND} <= compiler.resources[LISTENER].keys()


SCRIPT = {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": "-- checks a header"}


@pytest.mark.parametrize(
    ("changes", "is_admitted"),
    [
        ({}, True),
        ({"public": None}, True),
        ({"extensions": (EnvoyExtension(name="builtin/lua", arguments=SCRIPT),)}, True),
        (
            {"extensions": (EnvoyExtension(name="builtin/lua", required=True, arguments=SCRIPT),)},
            False,
        ),
        ({"config": {"envoy_public_listener_json": "{}"}}, False),
        (
            {
                "policy": Policy(
                    rules=(replace(ALLOW, action="", permissions=GET_ONLY),), default_allow=True
                )
            },
            False,
        ),
        ({"policy": Policy(rules=(replace(ALLOW, jwt=JWTRequirement()),))}, False),
        ({"policy": Policy(rules=(ALLOW,), closed="stale")}, False),
        ({"policy": Policy(), "mutual_tls_mode": "permissive"}, False),
    ],
)
def test_only_a_caller_without_restrictions_passes_the_handshake(changes, is_admitted):
    found = resources(parts(**changes))
    *refused, chain = found[LISTENER, INBOUND].config["filter_chains"]
    assert {"filter_chain_match": {"destination_port": 15006}} in refused
    assert not any(each.get("filters") for each in refused)
    tls = chain["transport_socket"]["typed_config"]["common_tls_context"]
    secret = found[SECRET, tls["validation_context_sds_secret_config"]["name"]].config
    matchers = [
        it["matcher"] for it in secret["validation_context"]["match_typed_subject_alt_names"]
    ]
    patterns = [
        re.escape(it["exact"]) if "exact" in it else it["safe_regex"]["regex"] for it in matchers
    ]
    assert any(re.fullmatch(each, uri("web")) for each in patterns) == is_admitted


@pytest.mark.parametrize(
    ("rule", "is_closed"),
    [
        (replace(ALLOW, action="deny"), True),
        (replace(ALLOW, action="", permissions=GET_ONLY), True),
        (replace(ALLOW, source="other", action="deny"), False),
    ],
)
def test_a_new_restriction_closes_only_its_callers_connections(rule, is_closed):
    before, after = (parts(policy=Policy(rules=it, default_allow=True)) for it in ((), (rule,)))
    listener = resources(before)[LISTENER, INBOUND]
    assert resources(after)[LISTENER, INBOUND] == listener
    callers, message = DeniedCallers(), StreamAccessLogsMessage()
    callers.follow(before, now=0)
    callers.follow(after, now=0)
    common = message.tcp_logs.log_entry.add(
        common_properties={"access_log_type": "TcpPeriodic"}
    ).common_properties
    common.tls_properties.peer_certificate_properties.subject_alt_name.add(uri=uri("web"))
    remote = common.downstream_direct_remote_address.socket_address
    remote.address, remote.port_value = "10.0.0.1", 5000
    common.downstream_local_address.socket_address.port_value = 9000
    log = listener.config["access_log"][-1]["typed_config"]["common_config"]["log_name"]
    Traffic(log).track(message, callers, now=1, wall=1)
    for now in (1, 1 + GRACE):
        callers.check(now=now)
        found = resources(callers.applied(after))
        layers = [each.config.get("layer", {}) for each in found.values()]
        peers = [each[DENIED_PEERS] for each in layers if DENIED_PEERS in each]
        assert peers == (["10.0.0.1:5000>15006"] if is_closed and now == 1 else [])
    assert (found[LISTENER, INBOUND] != listener) == is_closed


@pytest.mark.parametrize(
    ("host", "flag", "times", "is_reported"),
    [
        ("10.0.0.1", "upstream_connection_failure", (0, 5, 6), True),
        ("10.0.0.1", "upstream_connection_failure", (0, 1, 6), False),
        ("10.0.0.1", "upstream_connection_failure", (0, 5, 100), False),
        ("10.0.0.1", "upstream_overflow", (0, 5, 6), False),
        ("10.0.0.9", "upstream_connection_failure", (0, 5, 6), False),
    ],
)
@pytest.mark.parametrize(("log", "edges"), [("outbound:tcp:api", 1), ("outbound@15001:tcp:*", 0)])
def test_a_containers_port_is_reported_while_it_keeps_failing(
    host, flag, times, is_reported, log, edges
):
    """``times`` are those of two calls, and of the report."""
    now, message = 0, StreamAccessLogsMessage()
    observer = Observer(now=lambda: now)
    observer.follow("connect-proxy", "db", parts(upstreams=api("tcp")))
    address = {"socket_address": {"address": host, "port_value": 9000}}
    common = {"upstream_remote_address": address, "response_flags": {flag: True}}
    message.tcp_logs.log_entry.add(common_properties=common)
    for now in times[:2]:
        Traffic(log).add(message, observer, now=now, wall=now)
    now = times[2]
    found = [(it.proxy_id, it.port) for it in observer.ports.lasting()]
    assert found == [("1", 9000)] * is_reported
    assert len(observer.counters.drain(now=now).edges) == edges


def labelled(label, *rules):
    allow_list = AllowList.of_proxy({CONFIG_KEY: label}, {}, APP.port)
    return parts(policy=Policy(rules=rules, default_allow=True, allow_list=allow_list))


def shakes_hands(found, port):
    """The callers that the TLS handshake of the filter chain for ``port`` admits."""
    by_port = {
        chain.get("filter_chain_match", {}).get("destination_port"): chain
        for chain in found[LISTENER, INBOUND].config["filter_chains"]
        if "transport_socket" in chain
    }
    socket = json.dumps(by_port.get(port, by_port[None])["transport_socket"])
    secret = found[SECRET, re.search(r'"(lictor\.peers[^"]*)"', socket)[1]].config
    patterns = [json.loads(it) for it in re.findall(r'"regex": ("[^"]*")', json.dumps(secret))]
    callers = ("web", "prometheus", "blog")
    return {name for name in callers if any(re.fullmatch(it, uri(name)) for it in patterns)}


def test_the_handshake_admits_a_caller_only_at_the_ports_of_its_label():
    deny = Rule(source="blog", destination="db", action="deny")
    given = labelled("web, prometheus:9187, blog:9187, prometheus:15006", deny)
    found = resources(given)
    assert shakes_hands(found, 9187) == {"web", "prometheus"}
    assert shakes_hands(found, 7) == shakes_hands(found, 15006) == {"web"}
    assert not shakes_hands(resources(labelled("")), 7)
    compiler = Compiler()
    compiler.update(given)
    assert not compiler.unsupported


def test_a_named_port_is_still_refused_on_loopback():
    listed = resources(labelled("web:9187"))[LISTENER, INBOUND].config["filter_chains"]
    refused = [chain["filter_chain_match"] for chain in listed if not chain.get("filters")]
    assert {it.get("destination_port") for it in refused if "prefix_ranges" in it} == {None, 9187}


def test_a_changed_label_drains_the_other_ports_and_a_changed_intention_does_not():
    def listener_of(*arguments):
        return resources(labelled(*arguments))[LISTENER, INBOUND].config["filter_chains"]

    before = listener_of("web, api:9187")
    assert listener_of("web, api:9187", replace(ALLOW, action="deny")) == before
    after = listener_of("web:9187, api:9187")
    assert not [chain for chain in before if chain.get("filters") and chain in after]


@pytest.mark.parametrize("names", [("cart", "basket", "cart"), ()])
def test_a_part_that_leads_to_several_services_accepts_exactly_their_identities(names):
    endpoints = tuple(
        Endpoint(host=f"10.0.1.{at}", port=80, identity=uri(name), priority=3 * (at == 0))
        for at, name in enumerate(names)
    )
    mixed = Upstream(
        name="cart",
        bind=NOWHERE,
        part="10.96.0.5:80",
        clusters={"pods": Cluster(name="pods", sni="", endpoints=endpoints)},
        order=("pods",),
        neighbor_addresses=(Address(host="10.96.0.5", port=80),),
    )
    found = resources(parts(upstreams=(mixed,)))
    cluster = cluster_for(found, "10.96.0.5", 80)
    accepted = set(re.findall(r"spiffe://[^\"]+", json.dumps(cluster["transport_socket"])))
    assert accepted == (set(map(uri, names)) or {tls.MATCH_NO_SAN["exact"]})
    groups = assignment("c", found[ENDPOINTS, cluster["name"]].endpoints)["endpoints"]
    sizes = [(group["priority"], len(group["lb_endpoints"])) for group in groups]
    assert sizes == ([(0, 2), (1, 1)] if names else [])
