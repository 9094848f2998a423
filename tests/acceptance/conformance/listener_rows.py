"""Conformance rows for a sidecar's listeners: JWT, plaintext, TLS, sockets and access logs."""

import json
import socket
import ssl
import stat
from contextlib import ExitStack, closing, nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import urlencode

import pytest
from support.jwt_issuer import Issuer
from support.otlp import collecting
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import application, dial, echo
from support.soak import SOAK

from .mesh import BUILT_IN, ENVOY

STAFF = {"Providers": [{"Name": "staff"}]}


def public_port(mesh, instance="v1"):
    return mesh.agent.get(f"/v1/agent/service/{mesh.endpoint_of(instance)}")["Port"]


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


@pytest.fixture
def proxy_fields(mesh):
    """Sets fields in the ``Proxy`` of an instance for one row."""
    changed = set()

    def change(instance, **fields):
        changed.add(instance)
        mesh.register(instance, **fields)

    yield change
    for instance in changed:
        mesh.register(instance)


def test_a_jwt_is_required_from_under_load_and_explained(mesh):
    issuer = Issuer()
    role = {"Providers": [{"Name": "staff", "VerifyClaims": [{"Path": ["role"], "Value": "boss"}]}]}
    permissions = [
        {"Action": "allow", "HTTP": {"PathPrefix": "/admin"}, "JWT": role},
        {"Action": "allow", "HTTP": {"PathPrefix": "/applied"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}, "JWT": STAFF},
    ]
    intentions = {"Sources": [{"Name": "web", "Permissions": permissions}]}
    entry = {"Kind": "service-intentions", "Name": "api", **intentions}
    assert (
        "no jwt-provider"
        in mesh.agent.request("PUT", "/v1/config", json.dumps(entry).encode()).text
    )
    provider = issuer.entry(Forwarding={"HeaderName": "X-User"})
    mesh.write(provider.pop("Kind"), provider.pop("Name"), **provider)
    token = issuer.token(sub="a", role="baker")
    with mesh.load(f"/?access_token={token}"):
        mesh.write("service-intentions", **intentions)
        mesh.until("a token is required", lambda: mesh.ask().status == 403)
    seen = mesh.ask("/", bearer(token) | {"X-User": "mine"}).seen
    assert seen.headers["x-user"] == [token.split(".")[1]]
    assert "authorization" not in seen.headers
    for path, sent, status in (
        ("/", token, 200),
        ("/admin", token, 403),
        ("/admin", issuer.token(role="boss"), 200),
        ("/", Issuer().token(), 403),
        ("/", issuer.token(exp=1), 403),
    ):
        assert mesh.ask(path, bearer(sent)).status == status
        query = {"source": "web", "destination": "api", "path": path}
        query["header"] = f"Authorization: Bearer {sent}"
        explained = mesh.agent.get(f"/v1/lictor/intentions/explain?{urlencode(query)}")
        assert explained["Allowed"] == (status == 200), explained["Reason"]
    refused = mesh.operator.request("DELETE", "/v1/config/jwt-provider/staff")
    assert "service-intentions/" in refused.text


def test_a_valid_token_passes_while_its_requirement_comes_and_goes(mesh):
    issuer = Issuer()
    provider = issuer.entry()
    mesh.write(provider.pop("Kind"), provider.pop("Name"), **provider)
    allow = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
    # Envoy gets the change in steps, which can race with a request; one column repeats it often
    rounds = 10 if SOAK or (mesh.caller, mesh.callee) == (BUILT_IN, ENVOY) else 2
    with mesh.load(f"/?access_token={issuer.token()}"):
        for permission, anonymous in [(allow | {"JWT": STAFF}, 403), (allow, 200)] * rounds:
            mesh.write("service-intentions", Sources=[{"Name": "web", "Permissions": [permission]}])
            mesh.until_always("it applies", lambda s=anonymous: mesh.ask().status == s)


def test_a_jwt_of_the_whole_entry_follows_a_remote_key_set(mesh):
    issuers = [Issuer()]

    class Keys(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(issuers[-1].jwks.encode())

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Keys) as server, ExitStack() as stack:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(server.shutdown)
        remote = {"URI": f"http://127.0.0.1:{server.server_port}/keys", "CacheDuration": "1s"}
        mesh.write("jwt-provider", "staff", Issuer="bakery", JSONWebKeySet={"Remote": remote})
        mesh.write("service-intentions", JWT=STAFF, Sources=[{"Name": "*", "Action": "allow"}])
        mesh.until("a token is required", lambda: mesh.ask().status == 403)
        old = issuers[0].token()
        mesh.until("the token passes", lambda: mesh.ask("/", bearer(old)).status == 200)
        uri = mesh.agent.get("/v1/agent/connect/ca/leaf/web")["ServiceURI"]
        asked = {"Target": "api", "ClientCertURI": uri}
        verdict = mesh.agent.request(
            "POST", "/v1/agent/connect/authorize", json.dumps(asked).encode()
        ).json()
        assert not verdict["Authorized"]
        mesh.agent.put(
            "/v1/connect/intentions/exact?source=web&destination=api", {"Action": "allow"}
        )
        issuers.append(Issuer(key_id="k2"))
        new = issuers[1].token()
        mesh.until("the new key passes", lambda: mesh.ask("/", bearer(new)).status == 200)
        mesh.until("the old key fails", lambda: mesh.ask("/", bearer(old)).status == 403)


def test_an_exposed_path_is_served_in_plaintext_and_nothing_else(mesh, proxy_fields):
    port, local = free_port(), mesh.registrations["v1"]["Port"]
    other = mesh.registrations["v2"]["Port"]
    paths = [
        {"Path": "/stats", "ListenerPort": port, "LocalPathPort": local},
        {"Path": "/ready?deep", "ListenerPort": port, "LocalPathPort": other},
    ]
    with mesh.load():
        proxy_fields("v1", Expose={"Paths": paths})
        mesh.until("it is exposed", lambda: mesh.ask("/stats", port=port).status == 200)
    forged = {"X-Forwarded-Client-Cert": "URI=mine", "SCRIPT_NAME": "/stats"}
    seen = mesh.ask("/stats?a=1", forged, port=port).seen
    assert (seen.instance, seen.target) == ("v1", "/stats?a=1")
    assert mesh.ask("/ready?deep", port=port).seen.instance == "v2"
    assert not {"x-forwarded-client-cert", "script_name"} & seen.headers.keys()
    for path in ("/", "/stats/more", "/stats/../admin"):
        assert mesh.ask(path, port=port).status == 404


@pytest.mark.parametrize("where", ["registration", "service-defaults"])
def test_the_agent_runs_an_exposed_check_through_the_proxy(mesh, proxy_fields, where):
    url = f"http://127.0.0.1:{mesh.registrations['v1']['Port']}/health?deep=1"
    check = {"ID": "exposed", "Name": "exposed", "ServiceID": "v1", "HTTP": url, "Interval": "1s"}
    if where == "registration":
        proxy_fields("v1", Expose={"Checks": True})
    else:
        mesh.write("service-defaults", Protocol="http", Expose={"Checks": True})
    mesh.agent.put("/v1/agent/check/register", check | {"Status": "passing"})

    def passes_through():
        found = mesh.agent.get("/v1/agent/checks")["exposed"]
        return f":{found.get('ExposedPort')}/health?deep=hidden: 200" in found["Output"]

    try:
        wait_for("the check passes through the proxy", passes_through)
    finally:
        mesh.agent.put("/v1/agent/check/deregister/exposed")


def test_a_permissive_service_accepts_plaintext_until_it_is_strict_again(mesh):
    port = public_port(mesh)
    assert mesh.ask(port=port).status == 0
    entry = {"Kind": "service-defaults", "Name": "api", "MutualTLSMode": "permissive"}
    refused = mesh.agent.request("PUT", "/v1/config", json.dumps(entry).encode())
    assert "AllowEnablingPermissiveMutualTLS" in refused.text
    with mesh.load(), closing(mesh.connect(port)) as open_connection:
        mesh.write("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True)
        mesh.write("service-defaults", Protocol="http", MutualTLSMode="permissive")
        mesh.until("plaintext passes", lambda: mesh.ask(port=port).status == 200)
        seen = mesh.ask(
            "/", {"X-Forwarded-Client-Cert": "URI=mine"}, connection=open_connection
        ).seen
        assert "x-forwarded-client-cert" not in seen.headers
        mesh.write("service-defaults", Protocol="http", MutualTLSMode="strict")
        mesh.until("plaintext fails", lambda: mesh.ask(port=port).status == 0)
        mesh.until_the_proxies_follow()  # Envoy applies the routes just after the listener
        assert mesh.ask(connection=open_connection).status in {0, 403}


@pytest.fixture
def handshake(mesh, tmp_path):
    """The cipher suite that ``v1`` agrees on with ``web``; empty if there is none."""
    leaf, port = mesh.agent.get("/v1/agent/connect/ca/leaf/web"), public_port(mesh)
    (tmp_path / "leaf").write_text(leaf["PrivateKeyPEM"] + leaf["CertPEM"])

    def agreed(version, ciphers="DEFAULT"):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.minimum_version = context.maximum_version = version
        context.set_ciphers(ciphers)
        context.load_cert_chain(tmp_path / "leaf")
        try:
            with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 5)) as tls:
                return tls.cipher()[0]
        except OSError:
            return ""

    return agreed


def test_the_mesh_entry_sets_tls_versions_and_cipher_suites(mesh, handshake):
    old, new = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
    assert handshake(old)
    newest = {"TLSMinVersion": "TLSv1_3"}
    with mesh.load():
        mesh.write("mesh", "mesh", TLS={"Incoming": newest, "Outgoing": newest})
        mesh.until("TLS 1.2 is refused", lambda: not handshake(old))
        assert handshake(new)
    suites = ["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"]
    mesh.write(
        "mesh", "mesh", TLS={"Incoming": {"TLSMaxVersion": "TLSv1_2", "CipherSuites": suites}}
    )
    mesh.until("the suite applies", lambda: handshake(old) == "ECDHE-ECDSA-CHACHA20-POLY1305")
    assert not handshake(new)
    assert not handshake(old, "ECDHE-ECDSA-AES128-GCM-SHA256")
    mesh.until("sidecars agree", lambda: mesh.ask(port=mesh.tcp_port).status == 200)
    mesh.write("mesh", "mesh", TLS={"Incoming": {"TLSMaxVersion": "TLSv1_2"}, "Outgoing": newest})
    mesh.until("sidecars disagree", lambda: mesh.ask(port=mesh.tcp_port).status == 0)


def test_access_logs_are_written_in_the_given_format(mesh, tmp_path):
    path = tmp_path / "access.log"
    logs = {"Enabled": True, "Type": "file", "Path": str(path)}

    def logged(target):
        mesh.ask(target, {"X-Who": "me", "X-Test-Reply": "x-answer: 42"})
        return path.read_text().splitlines() if path.exists() else []

    with mesh.load():
        mesh.write("proxy-defaults", "global", AccessLogs=logs)
        wait_for("a JSON line", lambda: any('"/logged"' in line for line in logged("/logged")))
    line = json.loads(next(line for line in logged("/") if '"/logged"' in line))
    assert (line["method"], line["response_code"], line["authority"]) == ("GET", 200, "api")
    text = "%REQ(:PATH)% %RESPONSE_CODE% %REQ(X-NONE?X-WHO)% %RESP(X-ANSWER):1% %REQ(X-NONE)%\n"
    mesh.write("proxy-defaults", "global", AccessLogs=logs | {"TextFormat": text})
    wait_for("a text line", lambda: "/text 200 me 4 -" in logged("/text"))


def test_spans_connect_the_caller_to_the_application(mesh):
    parents = []

    def is_connected():
        if (answer := mesh.ask("/")).status != 503:  # see the drain, below
            parents.extend(answer.seen.headers.get("traceparent", ()))
        spans = {each.span_id: each for each in collector.spans}
        for parent in parents:
            hops, span = [], spans.get(parent.split("-")[2])
            while span is not None:
                hops.append((span.service, span.kind))
                span = spans.get(span.parent_id)
            if ("web", "client") in hops[1:]:
                return True
        return False

    # Envoy gives an idle pooled connection no notice of a drain, whose end can cut its next request
    load = mesh.load() if SOAK or mesh.caller is mesh.callee is BUILT_IN else nullcontext()
    with collecting() as collector, load:
        tracing = {"Endpoint": collector.url, "SamplePercent": 100}
        mesh.write("proxy-defaults", "global", Tracing=tracing)
        wait_for("a connected trace", is_connected, seconds=60)
    mesh.reset()
    mesh.until("tracing is off", lambda: "traceparent" not in mesh.ask("/").seen.headers)


def test_unix_sockets_on_both_sides(mesh, tmp_path_factory):
    directory = tmp_path_factory.mktemp("s")
    app, upstream = str(directory / "app"), directory / "upstream"
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(upstream))

    def exchange():
        with socket.socket(socket.AF_UNIX) as connected:
            connected.settimeout(5)
            try:
                connected.connect(str(upstream))
                connected.sendall(b"ping")
                connected.shutdown(socket.SHUT_WR)
                return connected.recv(10)
            except ConnectionError, FileNotFoundError:  # the stale file is being replaced
                return b""

    bound = {"LocalBindSocketPath": str(upstream), "LocalBindSocketMode": "0640"}
    with application(echo, path=app), mesh.service("unix", SocketPath=app):
        with mesh.upstream(DestinationName="unix", **bound):
            mesh.until("it echoes", lambda: exchange() == b"ping")
            assert stat.S_IMODE(upstream.stat().st_mode) == 0o640
        if mesh.caller is BUILT_IN:  # Envoy leaves it
            wait_for("the file is removed", lambda: not upstream.exists())


@pytest.mark.needs_ipv6
def test_a_sidecar_without_an_address_of_its_own_is_reached_over_ipv6(mesh):
    port = free_port()
    with (
        mesh.service("six", Address="::1", Port=mesh.registrations["v1"]["Port"]),
        mesh.upstream(DestinationName="six", LocalBindPort=port),
    ):
        mesh.until("it answers", lambda: mesh.ask(port=port).status == 200)
        socket.create_connection(("127.0.0.1", public_port(mesh, "six")), 5).close()


def test_max_inbound_connections_holds_across_workers(mesh):
    port = free_port()
    mesh.write("service-defaults", "few", MaxInboundConnections=2)
    with (
        mesh.service("few", Port=mesh.registrations["v1"]["Port"]),
        mesh.upstream(DestinationName="few", LocalBindPort=port),
        ExitStack() as stack,
    ):
        for _ in range(2):
            open_connection = stack.enter_context(closing(mesh.connect(port)))
            wait_for(
                "a connection", lambda one=open_connection: mesh.ask(connection=one).status == 200
            )
        assert [mesh.ask(port=port).status for _ in range(6)] == [0] * 6


def test_a_call_that_was_given_up_fails_at_its_path(mesh):
    path = f"/slow{mesh.port}"
    with dial(mesh.port) as connected:
        headers = "Host: api\r\nX-Test-Id: left\r\nX-Test-Sleep: 12\r\n"
        connected.sendall(f"GET {path}/7?secret HTTP/1.1\r\n{headers}\r\n".encode())
        wait_for("the request", lambda: mesh.requests.pop("left", None))

    def failures():
        rows = mesh.agent.get("/v1/lictor/traffic/paths/api")["Rows"]
        return [row["LastFailure"] for row in rows if row["Path"] == f"{path}/:id"]

    assert wait_for("its row", failures) == ["no response"]


def test_traffic_and_denials_are_reported(mesh):
    source = f"counter-{mesh.port}"  # the leader may still have the counts of another column
    ports = {"http": free_port(), "tcp": free_port()}
    app = mesh.registrations["v1"]["Port"]
    sources = [{"Name": "*", "Permissions": [{"Action": "allow", "HTTP": {"PathExact": "/"}}]}]
    mesh.write("service-defaults", "http", Protocol="http")
    mesh.write("service-intentions", "http", Sources=sources)
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in ports.items()]
    sidecar = {"SidecarService": {"Port": free_port(), "Proxy": {"Upstreams": upstreams}}}
    sent = dict.fromkeys(ports, 0)

    def status(name, path="/"):
        sent[name] += 1
        return mesh.ask(path, port=ports[name]).status

    def edges():
        found = mesh.agent.get(f"/v1/lictor/traffic?service={source}")["Edges"]
        return [(each["Protocol"], each["Total"], each["Denied"]) for each in found]

    with (
        mesh.service("http", Port=app),
        mesh.service("tcp", Port=app),
        mesh.service(source, Connect=sidecar),
    ):
        wait_for("both answer", lambda: status("http") == status("tcp") == 200)
        assert status("http", "/denied") == 403
        assert "web" in {each["Service"] for each in mesh.agent.get("/v1/lictor/proxies")}
        if not mesh.caller is mesh.callee is BUILT_IN:
            # Envoy reports nothing as it stops, and was not waited for: some calls were refused
            expected = [("http", 1), ("tcp", 0)]
            wait_for("the figures", lambda: [(one[0], one[2]) for one in edges()] == expected)
            assert all(0 < total <= sent[protocol] for protocol, total, _ in edges())
            return
    assert edges() == [("http", sent["http"], 1), ("tcp", sent["tcp"], 0)]  # stopping reports


def test_traffic_counts_are_within_one_percent_of_what_was_sent(mesh):
    source = f"generator-{mesh.port}"
    port, app, sent = free_port(), mesh.registrations["v1"]["Port"], 2000
    mesh.write("service-defaults", "counted", Protocol="http")
    mesh.write("service-intentions", "counted", Sources=[{"Name": "*", "Action": "allow"}])
    upstreams = [{"DestinationName": "counted", "LocalBindPort": port}]
    sidecar = {"SidecarService": {"Port": free_port(), "Proxy": {"Upstreams": upstreams}}}

    def total():
        found = mesh.agent.get(f"/v1/lictor/traffic?service={source}")["Edges"]
        return sum(each["Total"] for each in found)

    with mesh.service("counted", Port=app), mesh.service(source, Connect=sidecar):
        wait_for("an answer", lambda: mesh.ask("/", port=port).status == 200, interval=0.5)
        for _ in range(sent // 20):  # a connection costs more than a request
            with closing(mesh.connect(port)) as connection:
                assert {mesh.ask(connection=connection).status for _ in range(20)} == {200}
        wait_for("the reports", lambda: total() > sent, seconds=30)
        assert total() <= 1.01 * sent
