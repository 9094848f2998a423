"""A config entry reads back as clients wrote it, and their empty blocks count as unset.

Terraform compares Go structs, in which an absent, an empty and a zero value may differ.
"""

from datetime import datetime
from ipaddress import ip_address

from support.newer_api import NODE, ROOT, as_user

HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
KEYS = {"Local": {"Filename": "/keys"}}
REMOTE = {"URI": "https://keys.example"}
TRUSTED = {"TrustedCA": {"Filename": "/ca"}}
EXTERNAL = {"Addresses": ["example.com"], "Port": 443}
PERMISSION = {"Action": "allow", "HTTP": {"PathExact": "/"}}
SOURCE = {"Name": "a", "Precedence": 9, "Type": "consul"}
GET = {"Match": {"HTTP": {"Methods": ["GET"]}}, "Destination": {"Service": "b"}}
NO_HEADERS = {"Name": "tcp", "Hosts": None, "RequestHeaders": {}, "ResponseHeaders": {}}
TWO = [{"Name": name, "Hosts": None} for name in ("grpc-a", "grpc-b")]
LISTENER = {"Name": "l", "Port": 80, "Protocol": "http", "TLS": {}}
BY_HEADER = {"Field": "header", "FieldValue": "x"}
BY_COOKIE = {"Field": "cookie", "FieldValue": "x", "CookieConfig": {}}


def cluster(**fields):
    return {"JSONWebKeySet": {"Remote": {**REMOTE, "JWKSCluster": fields}}}


def balancer(policy, **fields):
    return {"LoadBalancer": {"Policy": policy, **fields}}


UNCHANGED = [
    ("service-router", {"Routes": [GET]}),
    ("service-defaults", {"TransparentProxy": {}, "UpstreamConfig": {"Defaults": {"Limits": {}}}}),
    ("service-resolver", balancer("ring_hash", RingHashConfig={}, HashPolicies=[BY_COOKIE])),
    ("ingress-gateway", {"Listeners": [{"Port": 1, "Protocol": "tcp", "Services": [NO_HEADERS]}]}),
    ("ingress-gateway", {"Listeners": [{"Port": 1, "Protocol": "grpc", "Services": TWO}]}),
    ("mesh", {"TLS": {"Incoming": {}}, "HTTP": {}, "Peering": {}}),
    ("jwt-provider", cluster(TLSCertificates={"CaCertificateProviderInstance": {}})),
]
# the kind, what is written, and what is read; ``...`` is an absent field
CHANGED = [
    ("http-route", {}, {"Parents": None, "Rules": None, "Hostnames": ...}),
    ("tcp-route", {}, {"Parents": None, "Services": None}),
    (
        "ingress-gateway",
        {"Defaults": {"MaxConnections": 9}},
        {"Defaults": {"MaxConnections": 9, "MaxPendingRequests": 0, "MaxConcurrentRequests": 0}},
    ),
    ("ingress-gateway", {}, {"Defaults": ...}),
    ("mesh", {"HTTP": {"SanitizeXForwardedClientCert": False}}, {"HTTP": {}, "TLS": ...}),
    (
        "service-defaults",
        {"Destination": {}, "UpstreamConfig": {}},
        {"Destination": ..., "UpstreamConfig": {}},
    ),
    (
        "service-defaults",
        {"Destination": EXTERNAL, "UpstreamConfig": {"Defaults": {"MeshGateway": {}}}},
        {"Destination": EXTERNAL, "UpstreamConfig": ...},
    ),
    (
        "service-resolver",
        balancer("random", RingHashConfig={}, LeastRequestConfig={"ChoiceCount": 0}),
        balancer("random"),
    ),
    (
        "service-resolver",
        balancer("maglev", HashPolicies=[{**BY_HEADER, "CookieConfig": {}}]),
        balancer("maglev", HashPolicies=[BY_HEADER]),
    ),
    (
        "service-intentions",
        {"JWT": {}, "Sources": [{"Name": "a", "Permissions": [{**PERMISSION, "JWT": {}}]}]},
        {"JWT": ..., "Sources": [{**SOURCE, "Permissions": [PERMISSION]}]},
    ),
    (
        "api-gateway",
        {"Listeners": [{**LISTENER, "Default": {"JWT": {"Providers": []}}}]},
        {"Listeners": [{**LISTENER, "Default": {}}]},
    ),
    ("http-route", {"Rules": [{"Filters": {"JWT": {}}}]}, {"Rules": [{"Filters": {}}]}),
    (
        "jwt-provider",
        {
            "JSONWebKeySet": {**KEYS, "Remote": {"RetryPolicy": {}}},
            "Forwarding": {},
            "Locations": [{"Header": {}, "QueryParam": {}, "Cookie": {"Name": "c"}}],
        },
        {"JSONWebKeySet": KEYS, "Forwarding": ..., "Locations": [{"Cookie": {"Name": "c"}}]},
    ),
    ("jwt-provider", cluster(TLSCertificates={"TrustedCA": {}}), cluster()),
    (
        "jwt-provider",
        cluster(TLSCertificates={**TRUSTED, "CaCertificateProviderInstance": {}}),
        cluster(TLSCertificates=TRUSTED),
    ),
]


@as_user()
async def test_entries_read_back_alone_and_in_lists(user):
    await user.put("/config", HTTP)
    for name, protocol in (("tcp", "tcp"), ("grpc-a", "grpc"), ("grpc-b", "grpc")):
        await user.entry("service-defaults", name, Protocol=protocol)
    for kind, written, read in [*((kind, it, it) for kind, it in UNCHANGED), *CHANGED]:
        name = "mesh" if kind == "mesh" else "x"
        await user.entry(kind, name, **written)
        found = await user.get(f"/config/{kind}/{name}")
        assert {field: found.get(field, ...) for field in read} == read, kind
        assert found in await user.get(f"/config/{kind}")
        assert kind == "service-intentions" or found in await user.get("/config/")
        await user.put("/config", found)
        await user.ask("DELETE", f"/config/{kind}/{name}")


@as_user()
async def test_our_own_programs_read_a_route_with_its_empty_lists(user):
    await user.entry("http-route", "r")
    assert (await user.get("/config/http-route/r?durations=text"))["Rules"] == []


@as_user()
async def test_the_times_of_an_intention_are_text_in_its_entry(user):
    pair = {"SourceName": "web", "DestinationName": "db"}
    permissions = [{**PERMISSION, "JWT": {}}]
    await user.entry("service-defaults", "db", Protocol="http")
    await user.put(
        "/connect/intentions/exact?source=web&destination=db", pair | {"Permissions": permissions}
    )
    (intention,) = await user.get("/connect/intentions")
    (entry,) = await user.get("/config/service-intentions")
    assert entry == await user.get("/config/service-intentions/db")
    (source,) = entry["Sources"]
    assert source["LegacyCreateTime"] == source["LegacyUpdateTime"] == intention["CreatedAt"]
    assert datetime.fromisoformat(source["LegacyCreateTime"]).year > 2000
    await user.put("/config", entry)


@as_user()
async def test_a_tagged_address_has_a_reverse_name_unless_it_is_another_ones_main_address(user):
    await user.put("/agent/token/dns", {"Token": ROOT})
    tagged = {"lan_ipv6": "fd00::7", "wan": "10.1.1.9"}
    service = {
        "Service": "web",
        "Address": "10.1.1.9",
        "TaggedAddresses": {"lan_ipv6": {"Address": "fd00::8"}},
    }
    await user.put("/catalog/register", {**NODE, "TaggedAddresses": tagged, "Service": service})
    for address, name in (
        ("fd00::7", "n.node.dc1.consul."),
        ("fd00::8", "web.service.dc1.consul."),
        ("10.1.1.9", "web.service.dc1.consul."),
    ):
        reply = await user.cluster.dns("c", ip_address(address).reverse_pointer, "PTR")
        assert [str(record.rdata) for record in reply.rr] == [name]
