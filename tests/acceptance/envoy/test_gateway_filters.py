"""Redirects, forwarded headers, CORS, JWT and rate limits on one real API gateway."""

import http.client
import json
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest
import trustme
from support.browser import chromium
from support.envoy import Envoy, Reflect, wait_for_status, xds_agent
from support.jwt_issuer import Issuer
from support.processes import Response, free_port
from support.sidecars import register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

CA = trustme.CA()
STAFF, GUESTS = Issuer("staff"), Issuer("guests")
ROOT = "6f1c0c52-5d0e-4c0e-9d57-3f4a1b2c3d4e"
BALANCER, STRANGER = "127.0.0.9", "127.0.0.8"
WEB = [{"Name": "web"}]
CORS = {
    "AllowOrigins": ["https://app.test", "https://*.shop.test"],
    "AllowMethods": ["post"],
    "AllowHeaders": ["authorization"],
    "AllowCredentials": True,
    "MaxAge": 600,
}


def under(path, **more):
    return {"Path": {"Match": "segment-prefix", "Value": path}, **more}


def rule(path, services=WEB, **filters):
    return {"Matches": [under(path)], "Filters": filters, "Services": services}


def redirect(path, **fields):
    return rule(path, [], RequestRedirect=fields)


def requires(name, **claims):
    verified = [{"Path": [key], "Value": value} for key, value in claims.items()]
    return {"Providers": [{"Name": name, "VerifyClaims": verified}]}


def bearer(issuer, **claims):
    return {"Authorization": f"Bearer {issuer.token(**claims)}"}


def when(match, provider="staff"):
    return {
        "Matches": [match],
        "Filters": {"JWT": provider and requires(provider)},
        "Services": WEB,
    }


def op(value, kind="exact", name="op"):
    return [{"Match": kind, "Name": name, "Value": value}]


ROUTES = {
    "query": [when({"Query": op("admin")}), rule("/")],
    "spelled": [
        when(under("/words", Query=op("drop all"))),
        when(under("/pattern", Query=op("adm.*", "regex"))),
        when(under("/flag", Query=op("", "present"))),
        when(under("/header", Headers=op("admin", name="X-Op"))),
        when(under("/read", Method="GET")),
        when(under("/delete", Method="DELETE")),
        when({"Path": {"Match": "exact", "Value": "/exact"}}),
        when({"Path": {"Match": "prefix", "Value": "/folder/"}}),
        when({"Path": {"Match": "regex", "Value": "/id/[0-9]+"}}),
        when(under("/closed", Query=op("[^a].*", "regex")), None),
        when(under("/closed", Headers=op("view", "prefix", "X-Op")), None),
        when(under("/closed/guests"), "guests"),
        when(under("/closed/same", Query=op("a"))),
        when(under("/closed/same")),
        when(under("/closed")),
        when(under("/twin")),
        rule("/Twin"),
        rule("/"),
    ],
    "paths": [
        rule("/api/", URLRewrite={"Path": "/"}),
        rule("/api/v2", URLRewrite={"Path": "/two/"}),
        rule("/bare", URLRewrite={"Path": "abc"}),
        rule("/host", URLRewrite={"Hostname": "inner.test"}),
        rule("/", URLRewrite={"Path": "/rest"}),
    ],
    "moved": [
        redirect("/tls", Scheme="https", StatusCode=301),
        redirect("/port", Scheme="https", Port=8443),
        redirect("/host", Hostname="new.test", StatusCode=308),
        redirect("/eighty", Port=80),
        redirect("/full", Path={"ReplaceFullPath": "/new"}),
        redirect("/old", Path={"ReplacePrefixMatch": "/"}),
    ],
    "secure": [rule("/"), redirect("/", Scheme="https")],
    "tokens": [
        rule("/"),
        rule("/staff", JWT=requires("staff")),
        rule("/admin", JWT=requires("staff", role="admin")),
        rule("/either", JWT={"Providers": [{"Name": "Staff"}, {"Name": "guests"}]}),
        rule("/", JWT=requires("staff"), CORS=CORS) | {"Matches": [under("/cors", Method="POST")]},
    ],
    "default": [rule("/"), rule("/guests", JWT=requires("guests"))],
    "override": [
        rule("/"),
        rule("/admin", JWT=requires("staff", role="admin", team="other")),
        rule("/guests", JWT=requires("guests")),
    ],
    "limits": [
        rule("/"),
        rule("/a", WEB * 2, RateLimit={"RequestsPerSecond": 1, "RequestsMaxBurst": 3})
        | {"Matches": [under("/a"), under("/also")]},
        rule("/b", RateLimit={"RequestsPerSecond": 1, "RequestsMaxBurst": 3}),
        rule("/each", RateLimit={"PerClient": {"RequestsPerSecond": 1, "RequestsMaxBurst": 3}}),
        rule("/both", RateLimit={"RequestsPerSecond": 6, "PerClient": {"RequestsPerSecond": 1}}),
    ],
}


def configure(agent, kind, name, **fields):
    agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})


def configure_route(agent, name, rules):
    fields = {"Parents": [{"Name": "front"}], "Hostnames": [f"{name}.test"], "Rules": rules}
    configure(agent, "http-route", name, **fields)


def configure_gateway(agent, ports):
    issued = CA.issue_cert("paths.test", "tokens.test")
    pems = {"Certificate": issued.cert_chain_pems[0], "PrivateKey": issued.private_key_pem}
    configure(
        agent, "inline-certificate", "both", **{k: v.bytes().decode() for k, v in pems.items()}
    )
    trusted = {"CIDRs": [f"{BALANCER}/32", "::/0"], "Headers": ["X-Forwarded-Port"]}
    plain = {"Port": ports.plain, "TrustedProxies": trusted}
    secure = {"Port": ports.tls, "TLS": {"Certificates": [{"Name": "both"}]}}
    listeners = [
        plain,
        plain | {"Hostname": "default.test", "Default": {"JWT": requires("staff")}},
        plain | {"Hostname": "override.test", "Override": {"JWT": requires("staff", team="a")}},
        {"Port": ports.hops, "TrustedProxies": {"Hops": 2, "CIDRs": ["0.0.0.0/0", "::/0"]}},
        secure | {"Hostname": "paths.test", "TrustedProxies": trusted},
        secure | {"Hostname": "tokens.test"},
    ]
    listeners = [each | {"Protocol": "http"} for each in listeners]
    configure(agent, "api-gateway", "front", Listeners=listeners)


@pytest.fixture(scope="module")
def edge(tmp_path_factory):
    """The gateway ``front``, with the token that the docs give it, before the service ``web``."""
    directory = tmp_path_factory.mktemp("filters")
    ports = SimpleNamespace(plain=free_port(), hops=free_port(), tls=free_port())
    tokens = {"initial_management": ROOT, "default": ROOT}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    (directory / "acl.json").write_text(json.dumps({"acl": acl}))
    with ExitStack() as stack:
        grpc = free_port()
        arguments = (f"-config-file={directory / 'acl.json'}", f"-grpc-port={grpc}")
        agent = xds_agent(directory / "agent", *arguments)
        stack.callback(agent.kill)
        server = ThreadingHTTPServer(("127.0.0.1", 0), Reflect)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(server.server_close)
        stack.callback(server.shutdown)
        configure(agent, "service-defaults", "web", Protocol="http")
        register(agent, "web", server.server_port)
        configure(
            agent, "service-intentions", "web", Sources=[{"Name": "front", "Action": "allow"}]
        )
        agent.put("/v1/config", STAFF.entry(Forwarding={"HeaderName": "x-user"}))
        agent.put("/v1/config", GUESTS.entry("guests"))
        configure_gateway(agent, ports)
        for name, rules in ROUTES.items():
            configure_route(agent, name, rules)
        policy = {"TemplateName": "builtin/api-gateway", "TemplateVariables": {"Name": "front"}}
        token = agent.put("/v1/acl/token", {"TemplatedPolicies": [policy]}).json()["SecretID"]
        flags = ["-gateway=api", "-register", "-service=front", f"-address=127.0.0.1:{free_port()}"]
        gateway = Envoy(agent, [*flags, f"-grpc-addr=127.0.0.1:{grpc}"], directory, token=token)
        envoys = [gateway, Envoy(agent, ["-sidecar-for=web"], directory, token=ROOT)]
        for each in envoys:
            stack.callback(each.launch().kill)
        for each in envoys:
            each.start()
        wait_for_status(ports.plain, 200, headers={"Host": "paths.test"})
        yield SimpleNamespace(agent=agent, gateway=gateway, **vars(ports))
        assert gateway.stat("update_rejected|config_fail") == 0


def connect(port, source="127.0.0.1"):
    return closing(http.client.HTTPConnection("127.0.0.1", port, 20, (source, 0)))


def exchange(connection, url, headers=(), method="GET"):
    host, slash, path = url.partition("/")
    connection.request(method, slash + path, headers={"Host": host, **dict(headers)})
    response = connection.getresponse()
    names = {name.lower(): value for name, value in response.getheaders()}
    return Response(response.status, names, response.read())


def send(port, url, headers=(), method="GET", source="127.0.0.1"):
    with connect(port, source) as connection:
        return exchange(connection, url, headers, method)


@pytest.mark.parametrize(
    ("path", "seen"),
    [
        ("/api", "/"),
        ("/api/", "/"),
        ("/api/x?a=b", "/x?a=b"),
        ("/api?a=b", "/?a=b"),
        ("/apiary", "/rest/apiary"),
        ("/api../x", "/rest/api../x"),
        ("/api/v2", "/two"),
        ("/api/v2/", "/two/"),
        ("/api/v2/x", "/two/x"),
        ("/api/v22", "/v22"),
        ("/bare", "/abc"),
        ("/bare/x", "/abc/x"),
    ],
)
def test_a_segment_prefix_matches_and_replaces_whole_segments(edge, path, seen):
    assert send(edge.plain, f"paths.test{path}").json()["path"] == seen


def test_the_host_is_rewritten(edge):
    seen = send(edge.plain, "paths.test/host", {"X-Forwarded-Host": "forged"}).json()["headers"]
    assert (seen["host"], seen["x-forwarded-host"]) == ("inner.test", "paths.test")


@pytest.mark.parametrize(
    ("url", "status", "location"),
    [
        ("moved.test:8080/tls/x?a=b", 301, "https://moved.test/tls/x?a=b"),
        ("moved.test/port", 302, "https://moved.test:8443/port"),
        ("moved.test:8080/host", 308, "http://new.test:8080/host"),
        ("moved.test:80/host", 308, "http://new.test/host"),
        ("moved.test:8080/eighty", 302, "http://moved.test/eighty"),
        ("moved.test/eighty", 404, None),
        ("moved.test:8080/full/x?a=b", 302, "http://moved.test:8080/new?a=b"),
        ("moved.test/old", 302, "http://moved.test/"),
        ("moved.test/old/x?a=b", 302, "http://moved.test/x?a=b"),
        ("moved.test/older", 404, None),
    ],
)
def test_a_route_without_services_redirects(edge, url, status, location):
    response = send(edge.plain, url)
    assert (response.status, response.headers.get("location")) == (status, location)


def test_a_redirect_to_https_believes_only_the_load_balancer(edge):
    ended = {"X-Forwarded-Proto": "HTTPS"}
    assert send(edge.plain, "secure.test/", ended, source=BALANCER).status == 200
    assert send(edge.plain, "secure.test/", source=BALANCER).status == 302
    assert send(edge.plain, "secure.test/", ended).status == 302


@pytest.mark.parametrize(
    ("schemes", "scheme"),
    [("https, http", "https"), ("http, https", "http"), ("https, http, https", "http")],
)
def test_the_scheme_is_that_of_the_hop_that_names_the_client(edge, schemes, scheme):
    sent = {"x-forwarded-for": "192.0.2.1, 192.0.2.2", "x-forwarded-proto": schemes}
    assert send(edge.hops, "paths.test/", sent).json()["headers"]["x-forwarded-proto"] == scheme


FORWARDED = {
    "x-forwarded-for": "192.0.2.1, 192.0.2.2, 192.0.2.3",
    "x-forwarded-proto": "https",
    "x-forwarded-port": "443",
    "x-forwarded-host": "forged",
    "x_forwarded_for": "192.0.2.1",
    "x-real-ip": "192.0.2.1",
    "x-scheme": "https",
    "script_name": "/forged",
    "forwarded": "for=192.0.2.1",
}


@pytest.mark.parametrize(
    ("port", "source", "values"),
    [
        ("plain", STRANGER, [STRANGER, "http"]),
        ("plain", BALANCER, [f"192.0.2.3,{BALANCER}", "https", "443"]),
        ("hops", STRANGER, [f"192.0.2.2,192.0.2.3,{STRANGER}", "https"]),
    ],
)
def test_only_trusted_forwarded_headers_arrive(edge, port, source, values):
    seen = send(getattr(edge, port), "paths.test/", FORWARDED, source=source).json()["headers"]
    assert {name: seen[name] for name in FORWARDED if name in seen} == dict(
        zip(FORWARDED, values, strict=False)
    )


@pytest.mark.parametrize(
    ("url", "issuer", "claims", "status"),
    [
        ("tokens.test/", None, {}, 200),
        ("tokens.test/staff", None, {}, 401),
        ("tokens.test/staff", GUESTS, {}, 401),
        ("tokens.test/staff", STAFF, {"exp": 1}, 401),
        ("tokens.test/staff", STAFF, {}, 200),
        ("tokens.test/admin", STAFF, {"role": "clerk"}, 403),
        ("tokens.test/admin", STAFF, {"role": ["admin"]}, 200),
        ("tokens.test/either", None, {}, 401),
        ("tokens.test/either", GUESTS, {}, 200),
        ("tokens.test/either", STAFF, {}, 200),
        ("tokens.test/x/../staff", None, {}, 401),
        ("tokens.test//%73taff", None, {}, 401),
        ("tokens.test/staff%2Fx", None, {}, 400),
        ("tokens.test/staff;x", None, {}, 400),
        ("paths.test/staff%2Fx", None, {}, 200),
        ("default.test/", None, {}, 401),
        ("default.test/", STAFF, {}, 200),
        ("default.test/guests", STAFF, {}, 401),
        ("default.test/guests", GUESTS, {}, 200),
        ("override.test/", STAFF, {}, 403),
        ("override.test/", STAFF, {"team": "a"}, 200),
        ("override.test/admin", STAFF, {"team": "a"}, 403),
        ("override.test/admin", STAFF, {"team": "a", "role": "admin"}, 200),
        ("override.test/guests", GUESTS, {}, 401),
    ],
)
def test_a_rule_requires_its_token_or_that_of_its_listener(edge, url, issuer, claims, status):
    assert send(edge.plain, url, bearer(issuer, **claims) if issuer else {}).status == status


OPEN, NEEDS_TOKEN, AMBIGUOUS = (200, 200), (401, 200), (400, 400)
"""The statuses without a token and with one."""


@pytest.mark.parametrize(
    ("request_line", "headers", "expected"),
    [
        ("GET query.test/?op=admin", {}, NEEDS_TOKEN),
        ("GET query.test/?op=%61dmin", {}, NEEDS_TOKEN),
        ("GET query.test/?%6Fp=admin", {}, NEEDS_TOKEN),
        ("GET query.test/?op=x&op=admin", {}, AMBIGUOUS),
        ("GET query.test/?op&%6fp=admin", {}, AMBIGUOUS),
        ("GET query.test/?OP=admin", {}, AMBIGUOUS),
        ("GET query.test/?op%5B%5D=admin", {}, AMBIGUOUS),
        ("GET query.test/?a=b;op=admin", {}, AMBIGUOUS),
        ("GET query.test/?op=admin;a=b", {}, AMBIGUOUS),
        ("GET query.test/?op=admin%00", {}, AMBIGUOUS),
        ("GET query.test/?op=admin%FF", {}, AMBIGUOUS),
        ("GET query.test/?op=%C3%A9&a=1&a=%FF;b&option=admin", {}, OPEN),
        ("GET query.test/?op=", {}, OPEN),
        ("GET spelled.test/other?op=a&op=b", {}, OPEN),
        ("GET spelled.test/words?op=drop+all", {}, NEEDS_TOKEN),
        ("GET spelled.test/Words?op=drop%20all", {}, NEEDS_TOKEN),
        ("GET spelled.test/pattern?op=%61dmin", {}, NEEDS_TOKEN),
        ("GET spelled.test/flag?%6Fp&op", {}, NEEDS_TOKEN),
        ("GET spelled.test/flag?Op", {}, AMBIGUOUS),
        ("GET spelled.test/flag", {}, OPEN),
        ("GET spelled.test/header", {"X-Op": "a, b"}, OPEN),
        ("GET spelled.test/header", {"X-Op": "a, admin"}, NEEDS_TOKEN),
        ("GET spelled.test/header", {"X-Op": "a", "x-op": "admin"}, AMBIGUOUS),
        ("GET spelled.test/header", {"X_Op": "admin"}, AMBIGUOUS),
        ("HEAD spelled.test/read", {}, (401, 501)),  # which the service does not implement
        ("POST spelled.test/delete", {}, OPEN),
        ("POST spelled.test/delete", {"X-HTTP-Method-Override": "DELETE"}, AMBIGUOUS),
        ("POST spelled.test/delete?_method=DELETE", {}, AMBIGUOUS),
        ("GET tokens.test/Staff/x", {}, NEEDS_TOKEN),
        ("GET tokens.test/%53taff", {}, NEEDS_TOKEN),
        ("GET spelled.test/Exact/", {}, NEEDS_TOKEN),
        ("GET spelled.test/exact/x", {}, OPEN),
        ("GET spelled.test/folder", {}, NEEDS_TOKEN),
        ("GET spelled.test/ID/1/", {}, NEEDS_TOKEN),
        ("GET spelled.test/closed?op=%76iew", {}, OPEN),
        ("GET spelled.test/closed?op=%61dmin", {}, NEEDS_TOKEN),
        ("GET spelled.test/closed?op=view&op=admin", {}, AMBIGUOUS),
        ("GET spelled.test/closed", {"X-Op": "view", "x-op": "admin"}, AMBIGUOUS),
        ("GET spelled.test/closed/Guests", {}, AMBIGUOUS),
        ("GET spelled.test/closed/same?op=a&op=b", {}, NEEDS_TOKEN),
        ("GET spelled.test/Twin", {}, OPEN),
        ("GET spelled.test/TWIN", {}, NEEDS_TOKEN),
    ],
)
def test_no_spelling_avoids_a_token(edge, request_line, headers, expected):
    method, url = request_line.split()
    both = (headers, headers | bearer(STAFF))
    assert tuple(send(edge.plain, url, each, method).status for each in both) == expected


def test_a_query_that_is_matched_decoded_arrives_as_written(edge):
    seen = send(edge.plain, "query.test/?op=%61dmin&a=+", bearer(STAFF)).json()
    assert seen["path"] == "/?op=%61dmin&a=+"


def test_a_service_gets_the_path_that_needed_no_token(edge):
    assert send(edge.plain, "tokens.test/staff/../x").json()["path"] == "/x"


def test_only_a_verified_payload_arrives_and_other_rules_keep_the_token(edge):
    headers = bearer(STAFF) | {"x-user": "forged", "x_user": "forged"}
    seen = send(edge.plain, "tokens.test/staff", headers).json()["headers"]
    assert seen["x-user"] == headers["Authorization"].split(".")[1]
    assert not {"x_user", "authorization"} & seen.keys()
    seen = send(edge.plain, "tokens.test/", headers).json()["headers"]
    assert seen["authorization"] == headers["Authorization"]
    assert not {"x_user", "x-user"} & seen.keys()


@pytest.mark.parametrize(
    ("origin", "allowed"),
    [
        ("https://app.test", True),
        ("https://a.b.shop.test", True),
        ("https://shop.test", False),
        ("https://app.test.example", False),
    ],
)
def test_a_preflight_needs_no_token_and_a_refusal_can_be_read(edge, origin, allowed):
    asking = {"Origin": origin, "Access-Control-Request-Method": "POST"}
    preflight = send(edge.plain, "tokens.test/cors", asking, "OPTIONS")
    refusal = send(edge.plain, "tokens.test/cors", asking, "POST")
    assert (preflight.status, preflight.body, refusal.status) == (200, b"", 401)
    admitted = send(edge.plain, "tokens.test/cors", asking | bearer(STAFF), "POST")
    assert (admitted.status, admitted.headers["vary"]) == (200, "Origin")
    assert not allowed or preflight.headers["access-control-max-age"] == "600"
    assert not allowed or preflight.headers["access-control-allow-methods"] == "POST"
    for each in (preflight, refusal, admitted):
        assert each.headers.get("access-control-allow-origin") == (origin if allowed else None)


FETCH = """([url, options]) => fetch(url, options).then(
    (response) => [response.status, response.headers.has("date")], () => null)"""
"""The status, and whether the page may read a header that is not safelisted."""


@pytest.mark.release
@pytest.mark.needs_browser
def test_a_browser_may_do_what_cors_allows_and_no_more(edge):
    def origin(host):
        return f"http://{host}:{edge.plain}"

    named = CORS | {"AllowOrigins": [origin("*.shop.test")]}
    stars = {name: ["*"] for name in ("AllowMethods", "AllowHeaders", "ExposeHeaders")}
    rules = [
        rule("/named", JWT=requires("staff"), CORS=named),
        rule("/stars", CORS=named | stars),
        rule("/all", CORS={"AllowOrigins": ["*"]} | stars),
        rule("/"),
    ]
    for name in ("a.shop", "other", "browser"):
        configure_route(edge.agent, name, rules)
    wait_for_status(edge.plain, 200, headers={"Host": "browser.test"})
    token, cookies = {"headers": bearer(STAFF)}, {"credentials": "include"}
    delete = token | {"method": "DELETE"}
    cases = [
        ("a.shop.test", "/named", token | cookies, [200, False]),
        ("a.shop.test", "/named", {}, [401, False]),
        ("a.shop.test", "/named", {"headers": bearer(STAFF, exp=0)}, [401, False]),
        ("a.shop.test", "/named", delete, None),
        ("a.shop.test", "/named", {"headers": {"x-other": "1"}}, None),
        ("a.shop.test", "/stars", delete, [200, True]),
        ("a.shop.test", "/stars", delete | cookies, [200, False]),
        ("a.shop.test", "/", {}, None),
        ("other.test", "/named", token, None),
        ("other.test", "/stars", {}, None),
        ("other.test", "/all", delete, [200, True]),
        ("other.test", "/all", cookies, None),
    ]
    with chromium() as browser:
        page = browser.new_page()
        for host, path, options, expected in cases:
            if not page.url.startswith(origin(host)):
                page.goto(origin(host))
            found = page.evaluate(FETCH, [origin("browser.test") + path, options])
            assert found == expected, (host, path, options)


def assert_admits(edge, burst, paths, client):
    """Of 20 requests a full bucket admits ``burst``, and one more for each second."""
    began = time.monotonic()
    with connect(edge.plain, BALANCER) as connection:
        statuses = [
            exchange(connection, f"limits.test{path}", {"X-Forwarded-For": client}).status
            for path in (paths * 20)[:20]
        ]
    assert set(statuses) == {200, 429}
    assert burst <= statuses.count(200) <= burst + time.monotonic() - began + 1


def test_a_rule_has_one_bucket_of_its_own(edge):
    assert_admits(edge, 3, ["/a", "/a/x", "/also"], "192.0.2.1")
    assert_admits(edge, 3, ["/b"], "192.0.2.1")
    assert {send(edge.plain, "limits.test/").status for _ in range(6)} == {200}


def test_each_client_has_a_bucket(edge):
    for client in ("192.0.2.1", "192.0.2.2", "2001:db8::1"):
        assert_admits(edge, 3, ["/each"], client)
        assert_admits(edge, 1, ["/both"], client)
    forged = ({"X-Forwarded-For": f"192.0.2.{at}"} for at in range(10, 30))
    assert 429 in {send(edge.plain, "limits.test/each", each).status for each in forged}


@pytest.mark.parametrize(
    "form", ["::ffff:198.51.100.{}", "::FFFF:c633:65{}", "64:ff9b::c633:66{}", "203.0.113.{}:4711",
             "2001:db8:0:{}::1", "2001::{}:1:1:1:1", "[2001:db8:{}::1]:4711"],
)  # fmt: skip
def test_clients_are_told_apart_however_the_load_balancer_writes_them(edge, form):
    for at in range(10, 18):
        client = {"X-Forwarded-For": form.format(at)}
        assert send(edge.plain, "limits.test/each", client, source=BALANCER).status == 200


@pytest.mark.parametrize("form", ["2001:db8:a::{}", "2001:db8:b:0:{}::", "192.0.2.99:{}"])
def test_a_client_gets_no_new_bucket_in_its_own_network_or_by_its_port(edge, form):
    clients = ({"X-Forwarded-For": form.format(at)} for at in range(10, 40))
    sent = (send(edge.plain, "limits.test/each", each, source=BALANCER) for each in clients)
    assert 429 in (each.status for each in sent)


def statuses_over_tls(port, sni):
    """Those of three hosts, on one connection."""
    context = ssl.create_default_context(cadata=CA.cert_pem.bytes().decode())
    with connect(port) as connection:
        plain = socket.create_connection(("127.0.0.1", port), timeout=20)
        connection.sock = context.wrap_socket(plain, server_hostname=sni)
        hosts = ("paths.test/", "tokens.test/", "other.test/")
        return [exchange(connection, each).status for each in hosts]


def test_a_request_on_the_connection_of_another_listener_is_misdirected(edge):
    assert statuses_over_tls(edge.tls, "paths.test") == [200, 421, 404]


def secret_server(stack):
    """The port of an SDS server that has one certificate under every name."""
    import grpc
    from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse

    from lictor.connect.xds.protos import serialize
    from lictor.connect.xds.resource import SECRET

    pem = CA.issue_cert("paths.test", "tokens.test").private_key_and_cert_chain_pem.bytes().decode()
    files = dict.fromkeys(("certificate_chain", "private_key"), {"inline_string": pem})  # noqa: RUF024

    def respond(requests, _):
        for request in (each for each in requests if not each.response_nonce):
            secret = serialize(
                SECRET, {"name": request.resource_names[0], "tls_certificate": files}
            )
            found = [{"type_url": SECRET, "value": secret}]
            yield DiscoveryResponse(type_url=SECRET, nonce="1", resources=found).SerializeToString()

    method = {
        "StreamSecrets": grpc.stream_stream_rpc_method_handler(respond, DiscoveryRequest.FromString)
    }
    service = grpc.method_handlers_generic_handler(
        "envoy.service.secret.v3.SecretDiscoveryService", method
    )
    server = grpc.server(stack.enter_context(ThreadPoolExecutor(4)), handlers=[service])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    stack.callback(lambda: server.stop(None).wait())
    return port


def test_an_ingress_request_for_a_host_with_another_certificate_is_misdirected(edge, tmp_path):
    port, agent = free_port(), edge.agent
    own = {"Name": "web", "Hosts": ["paths.test"], "TLS": {"SDS": {"CertResource": "own"}}}
    services = [own, {"Name": "absent", "Hosts": ["tokens.test"]}]
    listener = {"Port": port, "Protocol": "http", "Services": services}
    tls = {"SDS": {"ClusterName": "sds", "CertResource": "usual"}}
    configure(agent, "service-defaults", "absent", Protocol="http")
    configure(agent, "ingress-gateway", "door", TLS=tls, Listeners=[listener])
    with ExitStack() as stack:
        address = {"socket_address": {"address": "127.0.0.1", "port_value": secret_server(stack)}}
        endpoints = [{"lb_endpoints": [{"endpoint": {"address": address}}]}]
        cluster = {"name": "sds", "http2_protocol_options": {}}
        cluster["load_assignment"] = {"cluster_name": "sds", "endpoints": endpoints}
        proxy = {"Config": {"envoy_extra_static_clusters_json": json.dumps(cluster)}}
        gateway = {"Kind": "ingress-gateway", "Name": "door", "Address": "127.0.0.1"}
        agent.put("/v1/agent/service/register", gateway | {"Port": free_port(), "Proxy": proxy})
        door = Envoy(agent, ["-gateway=ingress", "-service=door"], tmp_path, token=ROOT)
        stack.callback(door.kill)
        door.start()
        # no intention allows it, and the other service has no instance
        assert statuses_over_tls(port, "paths.test") == [403, 421, 404]
        assert statuses_over_tls(port, "tokens.test") == [421, 503, 404]


def test_a_provider_without_keys_affects_only_its_rule(edge, tmp_path):
    keys = {"Local": {"JWKS": "bm90IGtleXM="}}
    broken = json.dumps(GUESTS.entry("broken", JSONWebKeySet=keys)).encode()
    assert "JWKS" in edge.agent.request("PUT", "/v1/config", broken).text
    keys = {"Local": {"Filename": str(tmp_path / "missing.json")}}
    edge.agent.put("/v1/config", GUESTS.entry("keyless", JSONWebKeySet=keys))
    configure_route(edge.agent, "keyless", [rule("/", JWT=requires("keyless"))])
    wait_for_status(edge.plain, 401, headers={"Host": "keyless.test"} | bearer(GUESTS))
    assert send(edge.plain, "tokens.test/staff", bearer(STAFF)).status == 200


def test_a_change_of_filters_closes_no_connection(edge):
    changes = "listener_manager.listener_(modified|in_place_updated)"
    before, late = edge.gateway.stat(changes), Issuer("late")
    with connect(edge.plain) as connection:
        assert exchange(connection, "late.test/").status == 404
        edge.agent.put("/v1/config", late.entry("late", Forwarding={"HeaderName": "x-late"}))
        filters = {"JWT": requires("late"), "CORS": CORS, "RateLimit": {"RequestsPerSecond": 99}}
        configure_route(edge.agent, "late", [rule("/", **filters), redirect("/x", Port=1)])
        wait_for_status(edge.plain, 401, headers={"Host": "late.test"})
        assert exchange(connection, "late.test/", bearer(late)).status == 200
    assert edge.gateway.stat(changes) == before


def test_a_provider_in_use_stays_and_an_unknown_one_is_refused(edge):
    assert edge.agent.request("DELETE", "/v1/config/jwt-provider/guests").status == 500
    entry = {"Kind": "http-route", "Name": "typo", "Rules": [rule("/", JWT=requires("typo"))]}
    assert edge.agent.request("PUT", "/v1/config", json.dumps(entry)).status == 500
    assert send(edge.plain, "default.test/guests", bearer(GUESTS)).status == 200


@pytest.mark.parametrize("host", ["moved.test", "unknown.test"])
@pytest.mark.parametrize("line", ["CONNECT {}:80", "OPTIONS *", "GET /eighty"])
def test_a_request_without_a_route_is_answered(edge, host, line):
    with socket.create_connection(("127.0.0.1", edge.plain), timeout=30) as connection:
        connection.sendall(f"{line.format(host)} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        assert connection.recv(100).startswith(b"HTTP/1.1 4")
