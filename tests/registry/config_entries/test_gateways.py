"""The entries of API gateways: validation, and which routes bind."""

import pytest
import trustme
from msgspec.structs import replace

from lictor.connect.discovery import gateway_binding as binding
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.errors import RegistryError
from lictor.registry.model.format_version import NeedsUpgrade, for_version

HTTP = {"Name": "web", "Port": 80, "Protocol": "http", "Hostname": "*.shop.test"}
TCP = {"Name": "raw", "Port": 81}
SDS = {"SDS": {"ClusterName": "sds", "CertResource": "shop"}}


def entry(kind, name="a", **fields):
    return read_entry(kind, {"Name": name, **fields})


def rule(**fields):
    return {"Rules": [{"Services": [{"Name": "web"}], **fields}]}


def ingress(**service):
    return {"Listeners": [{"Port": 1, "Protocol": "http", "Services": [{"Name": "a", **service}]}]}


@pytest.mark.parametrize(
    ("kind", "fields", "named"),
    [
        ("api-gateway", {}, "Listeners"),
        ("api-gateway", {"Listeners": [HTTP | {"Port": 70000}]}, r"Listeners\[0\].Port"),
        ("api-gateway", {"Listeners": [HTTP | {"Protocol": "udp"}]}, "Protocol"),
        ("api-gateway", {"Listeners": [HTTP, TCP | {"Port": 80}]}, "share the Port 80"),
        ("api-gateway", {"Listeners": [HTTP | {"TLS": {"MinVersion": "1"}}]}, "TLS.MinVersion"),
        (
            "api-gateway",
            {"Listeners": [HTTP | {"Override": {"JWT": {"Providers": [{"Name": ""}]}}}]},
            "Override.*JWT",
        ),
        ("http-route", {"Hostnames": ["a.*"]}, "Hostnames"),
        ("http-route", {"Parents": [{"Kind": "mesh", "Name": "a"}]}, "Kind"),
        ("http-route", rule(Matches=[{"Path": {"Match": "regex", "Value": "("}}]), "Path.Value"),
        ("http-route", rule(Matches=[{"Path": {"Value": "/a"}}]), "Path.Match"),
        ("http-route", rule(Matches=[{"Query": [{"Match": "suffix", "Name": "a"}]}]), "Query"),
        ("http-route", rule(Filters={"Headers": [{"Set": {"a": "\n"}}]}), r"Headers\[0\].Set"),
        ("http-route", rule(Filters={"JWT": {"Providers": [{}]}}), "JWT"),
        ("http-route", rule(Filters={"RetryFilter": {"RetryOn": ["x"]}}), "RetryOn"),
        ("tcp-route", {"Services": [{"Name": "a"}, {"Name": "b"}]}, "only one service"),
        ("inline-certificate", {"Certificate": "x", "PrivateKey": "y"}, "Certificate"),
        ("file-system-certificate", {"Certificate": "/a"}, "PrivateKey"),
        ("ingress-gateway", ingress(TLS=SDS), "needs Hosts"),
        ("ingress-gateway", ingress() | {"TLS": {"SDS": {"CertResource": "a"}}}, "ClusterName"),
    ],
)
def test_an_invalid_field_is_refused_by_name(kind, fields, named):
    with pytest.raises(RegistryError, match=named):
        entry(kind, **fields)


def test_the_empty_fields_that_the_go_client_sends_are_accepted():
    filters = dict.fromkeys(("Headers", "URLRewrite", "RetryFilter", "JWT"))
    filters["TimeoutFilter"] = {"RequestTimeout": 2 * 10**9, "IdleTimeout": 0}
    match = {"Headers": None, "Method": "", "Path": {"Match": "", "Value": ""}, "Query": None}
    status = {"Conditions": [{"Type": "Bound", "LastTransitionTime": None}]}
    route = entry(
        "http-route", Status=status, Namespace="", **rule(Filters=filters, Matches=[match])
    )
    assert route.rules[0].filters.timeout_filter.request_timeout == "2s"
    assert (route.rules[0].services[0].weight, route.status.conditions) == (1, ())


def test_a_key_must_belong_to_its_certificate_and_is_not_printed():
    one, other = (trustme.CA().issue_cert("a.test") for _ in range(2))
    chain = one.cert_chain_pems[0].bytes().decode()
    with pytest.raises(RegistryError, match="does not belong"):
        entry(
            "inline-certificate",
            Certificate=chain,
            PrivateKey=other.private_key_pem.bytes().decode(),
        )
    good = entry(
        "inline-certificate", Certificate=chain, PrivateKey=one.private_key_pem.bytes().decode()
    )
    assert "KEY" not in repr(good)


@pytest.mark.parametrize(
    ("kind", "fields"),
    [("tcp-route", {}), ("ingress-gateway", ingress(TLS=SDS, Hosts=["a.test"]))],
)
def test_new_kinds_and_fields_wait_for_all_servers(kind, fields):
    with pytest.raises(NeedsUpgrade):
        for_version(entry(kind, **fields), 2)


GATEWAY = entry("api-gateway", "front", Listeners=[HTTP, TCP])


def reasons(route, protocol="http", rivals=()):
    accepted = binding.acceptance(route, lambda _: protocol)
    status = binding.route_status(route, accepted, {"front": GATEWAY}.get, rivals)
    return [each.reason for each in status.conditions]


@pytest.mark.parametrize(
    ("parent", "hosts", "protocol", "expected"),
    [
        ({"Name": "front"}, [], "grpc", ["Accepted", "Bound"]),
        ({"Name": "front"}, ["*.test"], "http", ["Accepted", "Bound"]),
        ({"Name": "front"}, ["shop.test"], "http", ["Accepted", "FailedToBind"]),
        ({"Name": "front", "SectionName": "raw"}, [], "http", ["Accepted", "FailedToBind"]),
        ({"Name": "back"}, [], "http", ["Accepted", "GatewayNotFound"]),
        ({"Name": "front"}, [], "tcp", ["InvalidDiscoveryChain", "Bound"]),
    ],
)
def test_the_status_of_an_http_route(parent, hosts, protocol, expected):
    route = entry("http-route", Parents=[parent], Hostnames=hosts, **rule())
    assert reasons(route, protocol) == expected


def test_the_oldest_tcp_route_keeps_its_listener():
    new = entry("tcp-route", Parents=[{"Name": "front"}], Services=[{"Name": "db"}])
    routes = [replace(new, create_index=9), replace(new, name="z", create_index=2)]
    assert [reasons(each, rivals=routes)[1] for each in routes] == ["FailedToBind", "Bound"]
    conditions = binding.gateway_status(GATEWAY, routes, lambda _: True).conditions
    conflicts = [
        each.resource.section_name for each in conditions if each.reason == "RouteConflict"
    ]
    assert conflicts == ["raw"]
