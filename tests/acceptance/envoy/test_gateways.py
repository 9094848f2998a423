"""Real Envoy gateways in two datacenters, each with allowed and denied traffic."""

import http.client
import json
import socket
import ssl
import threading
from collections import Counter
from contextlib import ExitStack, closing
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest
import trustme
from cryptography import x509
from support.envoy import Envoy, Reflect, get, streams, wait_for_status, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import (
    ALWAYS_PASSING,
    BANNER,
    Sidecar,
    application,
    intend,
    outcome,
    register,
    send_banner,
)

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

CA = trustme.CA()
PORTS = (
    "api_http", "api_tls", "api_tcp", "in_http", "in_tls", "in_tcp", "billing", "ledger", "far",
    "builtin_ledger", "builtin_far", "builtin_rates", "exit", "mesh1", "mesh2", "wan2",
)  # fmt: skip


def configure(agent, kind, name, **fields):
    agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})


def external(agent, name, port, instance="", **fields):
    service = {"Service": name, "ID": instance or name, "Port": port, **fields}
    agent.put("/v1/catalog/register", {"Node": "out", "Address": "127.0.0.1", "Service": service})


def web_server(stack, certificate=None):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Reflect)
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        certificate.configure_cert(context)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.server_close)
    stack.callback(server.shutdown)
    return server.server_port


def caller(agent, name, upstreams):
    """Register a service whose sidecar has ``upstreams``: (name, port, mesh gateway mode)."""
    definitions = [
        {"DestinationName": one, "LocalBindPort": port}
        | ({"Datacenter": "dc2", "MeshGateway": {"Mode": mode}} if mode else {})
        for one, port, mode in upstreams
    ]
    proxy = {"Upstreams": definitions, "Config": {"bind_address": "127.0.0.1"}}
    sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING, "Proxy": proxy}
    body = {"Name": name, "Port": free_port(), "Connect": {"SidecarService": sidecar}}
    agent.put("/v1/agent/service/register", body)


def configure_edge(agent, ports, directory):
    inline, on_disk = CA.issue_cert("shop.test"), CA.issue_cert("file.test")
    on_disk.private_key_and_cert_chain_pem.write_to_path(directory / "file.pem")
    paths = dict.fromkeys(("Certificate", "PrivateKey"), str(directory / "file.pem"))
    configure(agent, "file-system-certificate", "file", **paths)
    pems = {"Certificate": inline.cert_chain_pems[0], "PrivateKey": inline.private_key_pem}
    configure(
        agent, "inline-certificate", "shop", **{k: v.bytes().decode() for k, v in pems.items()}
    )
    secure = {"Port": ports.api_tls, "Protocol": "http"}
    from_file = {"Kind": "file-system-certificate", "Name": "file"}
    listeners = [
        {"Name": "plain", "Port": ports.api_http, "Protocol": "http"},
        {"Name": "shop", "Hostname": "shop.test", "TLS": {"Certificates": [{"Name": "shop"}]}}
        | secure,
        {"Name": "file", "Hostname": "file.test", "TLS": {"Certificates": [from_file]}} | secure,
        {"Name": "raw", "Port": ports.api_tcp, "Protocol": "tcp"},
    ]
    configure(agent, "api-gateway", "front", Listeners=listeners)
    configure(agent, "tcp-route", "db", Parents=[{"Name": "front"}], Services=[{"Name": "db"}])
    legs = [
        {"Name": name, "Weight": weight, "ResponseFilters": {"Headers": [{"Set": {"leg": name}}]}}
        for name, weight in (("web", 3), ("billing", 1))
    ]
    filters = {
        "URLRewrite": {"Path": "/"},
        "Headers": [{"Set": {"x-via": "front"}, "Remove": ["x-secret"]}],
        "TimeoutFilter": {"RequestTimeout": "20s"},
        "RetryFilter": {"NumRetries": 2, "RetryOnStatusCodes": [503]},
    }
    canary = {"Headers": [{"Match": "exact", "Name": "x-split", "Value": "1"}], "Method": "get"}
    rules = [
        {"Services": [{"Name": "web"}]},
        {"Matches": [canary], "Services": legs},
        {
            "Matches": [{"Path": {"Match": "prefix", "Value": "/v1"}}],
            "Filters": filters,
            "Services": [{"Name": "web"}],
        },
    ]
    configure(
        agent, "http-route", "web", Parents=[{"Name": "front"}], Rules=rules, Hostnames=["*.test"]
    )
    named = {"Name": "web", "Hosts": ["www.test"], "RequestHeaders": {"Add": {"x-via": "door"}}}
    listeners = [
        {"Port": ports.in_http, "Protocol": "http", "Services": [{"Name": "*"}]},
        {"Port": ports.in_tls, "Protocol": "http", "Services": [named], "TLS": {"Enabled": True}},
        {"Port": ports.in_tcp, "Protocol": "tcp", "Services": [{"Name": "db"}]},
    ]
    configure(
        agent, "ingress-gateway", "door", Listeners=listeners, Defaults={"MaxConnections": 77}
    )


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """``web`` and ``db`` have sidecars, ``billing`` and ``ledger`` none; ``far`` is in dc2."""
    directory = tmp_path_factory.mktemp("gateways")
    ports = SimpleNamespace(**{name: free_port() for name in PORTS})
    with ExitStack() as stack:
        primary = '-hcl=primary_datacenter = "dc1"'
        agent = xds_agent(directory / "dc1", primary)
        stack.callback(agent.kill)
        joining = ("-datacenter=dc2", f"-retry-join-wan=127.0.0.1:{agent.ports.serf_wan}")
        remote = xds_agent(directory / "dc2", primary, *joining, name="b")
        stack.callback(remote.kill)
        banner = stack.enter_context(application(send_banner)).port
        for name in ("web", "billing"):
            configure(agent, "service-defaults", name, Protocol="http")
        upstreams = [("billing", ports.billing, ""), ("ledger", ports.ledger, "")]
        caller(agent, "shop", [*upstreams, ("far", ports.far, "local")])
        upstreams = [("ledger", ports.builtin_ledger, ""), ("rates", ports.builtin_rates, "")]
        caller(agent, "cron", [*upstreams, ("far", ports.builtin_far, "remote")])
        outside = {"Addresses": ["127.0.0.1"], "Port": web_server(stack)}
        configure(agent, "service-defaults", "rates", Protocol="http", Destination=outside)
        register(agent, "web", web_server(stack))
        register(agent, "db", banner)
        register(remote, "far", banner)
        external(agent, "billing", web_server(stack, CA.issue_cert("billing.test")))
        external(agent, "ledger", banner, Meta={"v": "2"})
        external(agent, "ledger", stack.enter_context(application()).port, "old", Meta={"v": "1"})
        subsets = {"new": {"Filter": "Service.Meta.v == 2"}}
        configure(agent, "service-resolver", "ledger", Subsets=subsets, DefaultSubset="new")
        CA.cert_pem.write_to_path(directory / "ca.pem")
        billing = {"Name": "billing", "CAFile": str(directory / "ca.pem"), "SNI": "billing.test"}
        linked = [billing, {"Name": "ledger"}, {"Name": "rates"}]
        configure(agent, "terminating-gateway", "exit", Services=linked)
        configure_edge(agent, ports, directory)

        def gateway(at, kind, name, port, *more):
            flags = [f"-gateway={kind}", "-register", f"-service={name}"]
            return Envoy(at, [*flags, f"-address=127.0.0.1:{port}", *more], directory)

        wan = f"127.0.0.1:{ports.wan2}"
        binds = (f"-bind-address=lan=127.0.0.1:{ports.mesh2}", f"-bind-address=wan={wan}")
        envoys = {
            "front": gateway(agent, "api", "front", free_port()),
            "door": gateway(agent, "ingress", "door", free_port()),
            "exit": gateway(agent, "terminating", "exit", ports.exit),
            "mesh1": gateway(agent, "mesh", "mesh1", ports.mesh1),
            "mesh2": gateway(remote, "mesh", "mesh2", ports.mesh2, f"-wan-address={wan}", *binds),
            "far": Envoy(remote, ["-sidecar-for=far"], directory),
            **{
                one: Envoy(agent, [f"-sidecar-for={one}"], directory)
                for one in ("web", "db", "shop")
            },
        }
        for each in envoys.values():
            stack.callback(each.launch().kill)
        cron = Sidecar(agent, ["-sidecar-for=cron"], directory)
        stack.callback(cron.stop)
        cron.start()
        for each in envoys.values():
            each.start()
        yield SimpleNamespace(agent=agent, remote=remote, envoys=envoys, **vars(ports))


@pytest.fixture(autouse=True)
def settled_proxies(mesh):
    settled(*mesh.envoys.values())


def get_tls(port, name, ca, host=""):
    """The status and body of a request over TLS to a server that must prove ``name``."""
    context = ssl.create_default_context(cadata=ca)
    with closing(http.client.HTTPConnection(host or name, port, timeout=20)) as connection:
        plain = socket.create_connection(("127.0.0.1", port), timeout=20)
        connection.sock = context.wrap_socket(plain, server_hostname=name)
        connection.request("GET", "/")
        response = connection.getresponse()
        return response.status, response.read()


def until_banner(port, expected=BANNER):
    wait_for(f"{expected} on {port}", lambda: outcome(port, b"") == expected)


def edges(agent):
    found = agent.get("/v1/lictor/traffic")["Edges"]
    return {(each["Source"], each["Destination"]): each for each in found}


SHOP = {"Host": "shop.test:8080"}


def test_an_api_gateway_matches_rewrites_and_splits(mesh):
    wait_for_status(mesh.api_http, 200, headers=SHOP)
    assert get(mesh.api_http, headers={"Host": "other.example"}).status == 404
    seen = get(mesh.api_http, "/v1/cart?a=b", SHOP | {"x-secret": "1"}).json()
    assert (seen["path"], seen["headers"]["x-via"]) == ("/cart?a=b", "front")
    assert "x-secret" not in seen["headers"]
    assert seen["headers"]["x-forwarded-client-cert"].endswith("/svc/front")
    wait_for_status(mesh.billing, 200)  # through the terminating gateway
    split = SHOP | {"x-split": "1"}
    legs = Counter(get(mesh.api_http, headers=split).headers["leg"] for _ in range(120))
    assert 5 < legs["billing"] < 60
    assert legs.total() == legs["web"] + legs["billing"]


def test_an_api_gateway_chooses_the_certificate_by_sni(mesh):
    ca = CA.cert_pem.bytes().decode()
    wait_for_status(mesh.api_http, 200, headers=SHOP)
    assert get_tls(mesh.api_tls, "shop.test", ca)[0] == 200
    assert get_tls(mesh.api_tls, "file.test", ca)[0] == 200
    assert get_tls(mesh.api_tls, "file.test", ca, host="shop.test")[0] == 421


def test_an_ingress_gateway_routes_by_host_and_has_a_leaf_for_it(mesh):
    wait_for_status(mesh.in_http, 200, headers={"Host": "web.ingress.dc1.consul:80"})
    assert get(mesh.in_http).status == 404
    outside_the_mesh = {"Host": "billing.ingress.consul"}
    assert get(mesh.in_http, headers=outside_the_mesh).status == 404
    root = mesh.agent.get("/v1/agent/connect/ca/roots")["Roots"][0]["RootCert"]
    status, body = get_tls(mesh.in_tls, "www.test", root)
    assert (status, json.loads(body)["headers"]["x-via"]) == (200, "door")
    assert get_tls(mesh.in_tls, "web.ingress.consul", root, host="www.test")[0] == 200
    assert b"max_connections::77" in mesh.envoys["door"].ask("/clusters")


@pytest.mark.parametrize(("name", "prefix"), [("front", "api"), ("door", "in")])
def test_intentions_apply_to_a_gateway_at_the_edge(mesh, name, prefix):
    web, db = getattr(mesh, f"{prefix}_http"), getattr(mesh, f"{prefix}_tcp")
    host = {"Host": "web.ingress.test"}
    wait_for_status(web, 200, headers=host)
    until_banner(db)
    for service in ("web", "db"):
        intend(mesh.agent, name, service, "deny")
    wait_for_status(web, 403, headers=host)
    until_banner(db, None)
    for service in ("web", "db"):
        intend(mesh.agent, name, service, "allow")
    wait_for_status(web, 200, headers=host)


def test_callers_fail_over_when_the_instances_behind_a_gateway_are_critical(mesh):
    def set_status(status):
        check = {"CheckID": "up", "Name": "up", "ServiceID": "ledger", "Status": status}
        body = {"Node": "out", "Address": "127.0.0.1", "Check": check}
        mesh.agent.put("/v1/catalog/register", body)

    subsets = {name: {"Filter": f"Service.Meta.v == {v}"} for name, v in (("new", 2), ("old", 1))}
    resolver = {"Subsets": subsets, "DefaultSubset": "new"}
    failover = {"new": {"ServiceSubset": "old"}}
    configure(mesh.agent, "service-resolver", "ledger", Failover=failover, **resolver)
    set_status("critical")
    for port in (mesh.ledger, mesh.builtin_ledger):
        wait_for("the echo of the old instance", lambda port=port: outcome(port, b"x") == b"x")
        assert {outcome(port, b"x") for _ in range(8)} == {b"x"}
    set_status("passing")
    settled(*mesh.envoys.values())  # a caller may learn of it before the gateway does
    for port in (mesh.ledger, mesh.builtin_ledger):
        wait_for("the banner", lambda port=port: outcome(port, b"x").startswith(BANNER))
    configure(mesh.agent, "service-resolver", "ledger", **resolver)


@pytest.mark.parametrize(
    ("proxy_type", "config", "is_reported"),
    [
        ("", {"GrpcService": {}}, False),
        ("terminating-gateway", {"GrpcService": {}}, False),
        ("", {"HttpService": {}}, True),
    ],
)
def test_a_linked_services_ext_authz_applies_or_denies(mesh, proxy_type, config, is_reported):
    closed = {"Target": {"URI": f"127.0.0.1:{free_port()}"}}
    arguments = {"ProxyType": proxy_type, "Config": dict.fromkeys(config, closed)}
    authz = {"Name": "builtin/ext-authz", "Required": True, "Arguments": arguments}
    wait_for_status(mesh.billing, 200)
    configure(mesh.agent, "service-defaults", "billing", Protocol="http", EnvoyExtensions=[authz])
    try:
        wait_for_status(mesh.billing, 403)
        assert bool(streams(mesh.agent)["exit"]["Unsupported"]) == is_reported
        wait_for_status(mesh.builtin_rates, 200)
    finally:
        configure(mesh.agent, "service-defaults", "billing", Protocol="http")


def test_a_terminating_gateway_originates_tls_and_checks_permissions(mesh):
    wait_for_status(mesh.billing, 200, "/admin")
    rules = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]
    sources = [{"Name": "shop", "Permissions": rules}]
    configure(mesh.agent, "service-intentions", "billing", Sources=sources)
    wait_for_status(mesh.billing, 403, "/admin")
    assert get(mesh.billing, "/invoices").json()["path"] == "/invoices"


def test_a_terminating_gateway_serves_a_subset_and_refuses_the_denied(mesh):
    for port in (mesh.ledger, mesh.builtin_ledger):
        until_banner(port)
        assert {outcome(port, b"x")[: len(BANNER)] for _ in range(6)} == {BANNER}
    intend(mesh.agent, "cron", "ledger", "deny")
    until_banner(mesh.builtin_ledger, None)
    assert outcome(mesh.ledger, b"") == BANNER


def test_a_built_in_sidecar_sends_requests_to_a_destination_that_is_its_upstream(mesh):
    wait_for_status(mesh.builtin_rates, 200)
    intend(mesh.agent, "cron", "rates", "deny")
    wait_for_status(mesh.builtin_rates, 403)


def test_mesh_gateways_carry_both_modes_and_intentions_still_apply(mesh):
    def passed():
        pattern = "tcp.mesh_gateway_.*downstream_cx_total"
        return [mesh.envoys[name].stat(pattern) for name in ("mesh1", "mesh2")]

    def hops(port):
        before = passed()
        reached = outcome(port, b"") == BANNER
        return reached and [now - then for now, then in zip(passed(), before, strict=True)]

    wait_for("both gateways", lambda: hops(mesh.far) == [1, 1])
    wait_for("only the remote gateway", lambda: hops(mesh.builtin_far) == [0, 1])
    assert mesh.envoys["mesh2"].stat(f"listener.*_{mesh.wan2}.downstream_cx_total") >= 2
    intend(mesh.agent, "shop", "far", "deny")
    until_banner(mesh.far, None)
    assert outcome(mesh.builtin_far, b"") == BANNER


def test_a_mesh_gateway_reaches_a_service_with_capitals_in_its_name(mesh):
    domain = mesh.remote.get("/v1/agent/connect/ca/roots")["TrustDomain"]
    sni, context = f"Payroll.default.dc2.internal.{domain}", ssl.create_default_context()
    with application(lambda _: None) as sidecar:
        register(mesh.remote, "Payroll", free_port(), public=sidecar.port)

        def reached():
            with (
                socket.create_connection(("127.0.0.1", mesh.mesh2), timeout=20) as plain,
                pytest.raises(OSError),  # noqa: PT011 - closed or reset in the handshake
            ):
                context.wrap_socket(plain, server_hostname=sni)
            return sidecar.accepted

        wait_for("a connection to its sidecar", reached)


def test_every_gateway_accepts_its_configuration_and_reports_traffic(mesh):
    def problems():
        found = streams(mesh.agent) | streams(mesh.remote)
        assert found.keys() >= {"front", "door", "exit", "mesh1", "mesh2"}
        return [
            each
            for each in found.values()
            if each["State"] != "synced" or each["Unsupported"] or each["Errors"]
        ]

    wait_for("no problems", lambda: not problems())
    wait_for_status(mesh.api_http, 200, headers=SHOP)
    wait_for_status(mesh.billing, 200)
    intend(mesh.agent, "cron", "ledger", "deny")
    until_banner(mesh.builtin_ledger, None)

    def reported():
        found = edges(mesh.agent)
        denied = found.get(("cron", "ledger"), {}).get("Denied")
        return denied and {("front", "web"), ("shop", "billing")} <= found.keys()

    wait_for("the reports", reported)
    assert not [edge for edge in edges(mesh.agent) if edge[1] == "*" or edge == ("cron", "billing")]


def test_entries_are_read_with_their_status_and_go_durations(mesh):
    route = mesh.agent.get("/v1/config/http-route/web")
    assert [each["Reason"] for each in route["Status"]["Conditions"]] == ["Accepted", "Bound"]
    assert route["Rules"][2]["Filters"]["TimeoutFilter"] == {"RequestTimeout": 20 * 10**9}
    listener = {"Port": 1, "TLS": {"Certificates": [{"Name": "none"}]}}
    configure(mesh.agent, "api-gateway", "spare", Listeners=[listener])
    conditions = mesh.agent.get("/v1/config/api-gateway/spare")["Status"]["Conditions"]
    reasons = ["InvalidCertificates", "NoConflict", "InvalidCertificateRef"]
    assert [each["Reason"] for each in conditions] == reasons


def test_only_an_ingress_gateway_gets_dns_names_and_only_its_own(mesh):
    def names(service):
        leaf = mesh.agent.get(f"/v1/agent/connect/ca/leaf/{service}?dns-san=www.test,bank.test")
        extensions = x509.load_pem_x509_certificate(leaf["CertPEM"].encode()).extensions
        sans = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return sans.get_values_for_type(x509.DNSName)

    assert (names("door"), names("web")) == (["www.test"], [])
