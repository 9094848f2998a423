"""The config entries of a Consul snapshot."""

import pytest
from support.consul_snapshots import DEFAULT_SCOPE, RESOLVER, entry, named, pack, read, record

from lictor.connect.discovery.config_entries import TYPE_OF

HTTP = {
    "Kind": "proxy-defaults",
    "Name": "global",
    "Config": {"protocol": "http"},
    "Protocol": "http",
}
GATEWAY = {
    "Kind": "api-gateway",
    "Name": "gw",
    "Listeners": [{"Name": "l", "Port": 80, "Protocol": "http", "Default": None}],
    "Status": {"Conditions": [{"Type": "Accepted", "LastTransitionTime": b"\x01\xff"}]},
}
JWT = {"Providers": [{"Name": "idp"}]}


def route(name, **filters):
    rules = [{"Filters": filters, "Services": [{"Name": "web", "Weight": 1, **DEFAULT_SCOPE}]}]
    parents = [{"Kind": "api-gateway", "Name": "gw", **DEFAULT_SCOPE}]
    return {"Kind": "http-route", "Name": name, "Parents": parents, "Rules": rules}


def resolver(name, **more):
    return {"Kind": "service-resolver", "Name": name, **more}


def router(name, **destination):
    return {"Kind": "service-router", "Name": name, "Routes": [{"Destination": destination}]}


def ingress(protocol, *services):
    listeners = [
        {"Port": port, "Protocol": protocol, "Services": [each]}
        for port, each in enumerate(services, 1)
    ]
    return {"Kind": "ingress-gateway", "Name": "in", "Listeners": listeners}


def imported(*entries):
    losses, state = read(*map(entry, entries))
    return named(losses), {"/".join(key): row for key, row in state.config_entries.rows.items()}


def test_stored_entries_are_imported_without_loss():
    trusted = {"TLSCertificates": {"TrustedCA": {"InlineBytes": b"pem"}}}
    keys = {"Remote": {"URI": "https://idp.test/k", "JWKSCluster": trusted}}
    exports = [{"Name": "web", "Namespace": "default", "Consumers": [{"Peer": "east"}]}]
    empty = {"Add": None, "Set": None, "Remove": None}
    entries = [
        HTTP,
        GATEWAY,
        route("r", JWT=None),
        router("api", Service="web", **DEFAULT_SCOPE),
        {"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}, "Outgoing": None}},
        {"Kind": "exported-services", "Name": "default", "Services": exports},
        {"Kind": "jwt-provider", "Name": "idp", "JSONWebKeySet": keys},
        {"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"},
        ingress("tcp", {"Name": "db", "RequestHeaders": empty}),
    ]
    losses, found = imported(*({**each, **DEFAULT_SCOPE} for each in entries))
    assert (losses, len(found)) == ({}, len(entries))
    assert found["mesh/mesh"].tls == {"Incoming": {"TLSMinVersion": "TLSv1_3"}}
    assert found["exported-services/default"].services[0].consumers[0].peer == "east"
    cluster = found["jwt-provider/idp"].json_web_key_set.remote.jwks_cluster
    assert cluster.tls_certificates.trusted_ca.inline_bytes == "cGVt"
    assert not found["api-gateway/gw"].status.conditions


def test_a_bound_gateway_is_derived_and_no_loss():
    services = b"\x81" + pack("Services") + b"\x81" + pack({"Name": "web"}) + pack([])
    losses, state = read(record(22, pack("bound-api-gateway") + b"\x81" + pack("Entry") + services))
    assert (losses, state.config_entries.rows) == ([], {})


@pytest.mark.parametrize("kind", TYPE_OF)
def test_an_entry_of_another_partition_is_left_out(kind):
    losses, found = imported({"Kind": kind, "Name": "x", "Partition": "west"})
    assert (list(losses), found) == ([f"config entry {kind}/x"], {})


def test_every_entry_that_cannot_be_imported_is_named_in_one_run():
    losses, found = imported(
        resolver("a", Redirect={"Peer": "east", "Service": "web"}),
        resolver("b", Redirect={"Namespace": "team", "Service": "web"}),
        resolver("c", Subsets=7),
        resolver("d", DefaultSubset="none"),
        {"Kind": "control-plane-request-limit", "Name": "e"},
        {"Kind": "newer", "Name": "f"},
        RESOLVER,
    )
    assert [name[-1] for name, widens in losses.items() if widens] == list("abcdef")
    assert list(found) == ["service-resolver/web"]


def test_only_the_items_that_point_elsewhere_are_removed():
    peer, dc2 = {"Peer": "east"}, {"Datacenter": "dc2"}
    overrides = [{"Name": "db", **peer, "ConnectTimeoutMs": 1}, {"Name": "db"}]
    losses, found = imported(
        resolver("a", Failover={"*": {"Targets": [peer, dc2]}}),
        resolver("b", Failover={"*": {"Targets": [peer]}}, ConnectTimeout=10**9),
        resolver("c", Failover={"*": {"SamenessGroup": "g"}}),
        {"Kind": "service-defaults", "Name": "d", "UpstreamConfig": {"Overrides": overrides}},
        ingress("tcp", {"Name": "db", "Namespace": "team"}, {"Name": "web"}),
    )
    assert list(losses.values()) == [False] * 5
    assert [each.datacenter for each in found["service-resolver/a"].failover["*"].targets] == [
        "dc2"
    ]
    assert found["service-resolver/b"].failover == found["service-resolver/c"].failover == {}
    (override,) = found["service-defaults/d"].upstream_config.overrides
    assert override.connect_timeout_ms == 0
    assert [each.port for each in found["ingress-gateway/in"].listeners] == [2]


@pytest.mark.parametrize("bad", [{"TLS": {"Incoming": {"TLSMinVersion": "x"}}}, {"Newer": True}])
def test_the_mesh_entry_keeps_its_other_restrictions(bad):
    only = {"TransparentProxy": {"MeshDestinationsOnly": True}}
    losses, found = imported({"Kind": "mesh", **bad, **only})
    assert losses == {"config entry mesh/mesh": True}
    assert found["mesh/mesh"].transparent_proxy.mesh_destinations_only


@pytest.mark.parametrize("condition", [{"Override": {"Newer": JWT}}, {"Newer": {"Required": True}}])
def test_a_gateway_is_not_imported_without_its_conditions(condition):
    listeners = [{**GATEWAY["Listeners"][0], **condition}]
    losses, found = imported({**GATEWAY, "Listeners": listeners})
    assert (losses, found) == ({"config entry api-gateway/gw": True}, {})


def test_a_gateway_and_a_route_keep_their_jwt():
    listeners = [{**GATEWAY["Listeners"][0], "Override": {"JWT": JWT}}]
    losses, found = imported(HTTP, {**GATEWAY, "Listeners": listeners}, route("admin", JWT=JWT))
    (required,) = found["api-gateway/gw"].requirements
    assert (losses, found["http-route/admin"].requirements) == ({}, [required])
    assert required.providers[0].name == "idp"


def test_a_lost_route_does_not_leave_its_requests_to_another():
    losses, found = imported(HTTP, GATEWAY, route("admin", Newer=JWT), route("rest"))
    assert losses == {"config entry http-route/admin": True, "config entry api-gateway/gw": True}
    assert set(found) == {"proxy-defaults/global", "http-route/rest"}


def test_entries_that_depend_on_a_lost_one_are_left_out_and_no_others():
    losses, found = imported(
        HTTP,
        resolver("c", Subsets={"v1": {"Filter": "(("}}),
        resolver("b", Redirect={"Service": "c", "ServiceSubset": "v1"}),
        router("a", Service="b"),
    )
    assert set(losses) == {"config entry service-resolver/c", "config entry service-resolver/b"}
    assert set(found) == {"proxy-defaults/global", "service-router/a"}
    losses, found = imported(
        {**HTTP, "Partition": "west"}, router("a", Service="b"), ingress("http", {"Name": "b"})
    )
    assert (sum(losses.values()), found) == (2, {})
