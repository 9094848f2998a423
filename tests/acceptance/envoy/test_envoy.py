"""Real Envoy sidecars, configured by a real agent."""

import http.client
import json
import re
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from support.envoy import Envoy, Reflect, get, streams, wait_for_status, xds_agent
from support.jwt_issuer import Issuer
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.settling import settled
from support.sidecars import BANNER, Application, dial, intend, outcome, register, send_banner
from support.soak import LOAD_PAUSE

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]


def configure(agent, kind, name, **fields):
    agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """``web`` calls ``api`` (HTTP) and ``db`` (TCP, speaks first)."""
    directory = tmp_path_factory.mktemp("envoy")
    agent = xds_agent(directory)
    app, db = ThreadingHTTPServer(("127.0.0.1", 0), Reflect), Application(send_banner)
    threading.Thread(target=app.serve_forever, daemon=True).start()
    ports = {"api": free_port(), "db": free_port()}
    configure(agent, "service-defaults", "api", Protocol="http")
    register(agent, "api", app.server_port)
    register(agent, "db", db.port)
    prometheus = free_port()
    config = {"envoy_prometheus_bind_addr": f"127.0.0.1:{prometheus}"}
    register(agent, "web", free_port(), upstreams=ports, config=config)
    envoys = {
        name: Envoy(agent, [f"-sidecar-for={name}"], directory).launch()
        for name in ("web", "api", "db")
    }
    try:
        for each in envoys.values():
            each.start()
        for name in ("api", "db"):  # from now on with a sidecar's usual checks
            sidecar = agent.get(f"/v1/agent/service/{name}-sidecar-proxy")
            check = {"Name": "up", "ID": f"service:{sidecar['ID']}", "ServiceID": sidecar["ID"]}
            check |= {"TCP": f"127.0.0.1:{sidecar['Port']}", "Interval": "10s", "Status": "passing"}
            agent.put("/v1/agent/check/register", check)
        yield SimpleNamespace(
            agent=agent, envoys=envoys, app=app, database=db, prometheus=prometheus, **ports
        )
    finally:
        for each in envoys.values():
            each.kill()
        agent.kill()
        app.shutdown()
        app.server_close()
        db.close()


@pytest.fixture(autouse=True)
def reset(mesh):
    for name in ("api", "db"):
        mesh.agent.request("DELETE", f"/v1/config/service-intentions/{name}")
    configure(mesh.agent, "service-defaults", "api", Protocol="http")
    settled(*mesh.envoys.values())
    wait_for_status(mesh.api, 200)
    wait_for("db", lambda: outcome(mesh.db, b"") == BANNER)


def test_envoy_accepts_all_resources_and_forwards_the_caller_identity(mesh):
    forged = {"x-forwarded-client-cert": "URI=x", "x_forwarded_client_cert": "URI=x"}
    seen = get(mesh.api, "/a/./b//%41%7b?q=%41", forged).json()
    assert seen["path"] == "/a/./b//%41%7b?q=%41"
    assert seen["headers"]["x-forwarded-client-cert"].endswith("/ns/default/dc/dc1/svc/web")
    assert "URI=x" not in str(seen)
    wait_for("all synced", lambda: {s["State"] for s in streams(mesh.agent).values()} == {"synced"})
    for each in streams(mesh.agent).values():
        assert (each["Unsupported"], each["Errors"], each["Protocol"]) == ([], [], "delta")
        assert [each["Version"]] == mesh.agent.get("/v1/agent/self")["xDS"]["SupportedProxies"][
            "envoy"
        ]


def test_troubleshoot_reads_the_admin_api(mesh):
    """Early in this file: later tests cause errors for which Envoy ejects the endpoint."""

    def troubleshoot(*words):
        flag = f"-envoy-admin-endpoint=127.0.0.1:{mesh.envoys['web'].admin}"
        command = [*lictor_command(), "troubleshoot", *words, flag]
        return subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)

    assert {"api", "db"} <= set(troubleshoot("upstreams").stdout.splitlines())
    for name in ("api", "db"):
        output = troubleshoot("proxy", f"-upstream-envoy-id={name}").stdout
        assert " ✓ Certificates are valid" in output
        assert " ✓ Envoy is connected" in output
        assert re.search(rf' ✓ Cluster "{name}.*" has 1 healthy', output), output
    assert troubleshoot("proxy", "-upstream-envoy-id=other").returncode == 1


def test_prometheus_gets_metrics_and_nothing_else_of_the_admin_api(mesh):
    assert 'consul_destination_service="api"' in get(mesh.prometheus, "/metrics").text
    assert get(mesh.prometheus, "/config_dump").status == 404


def test_a_deny_applies_to_an_open_connection(mesh):
    connection = http.client.HTTPConnection("127.0.0.1", mesh.api, timeout=10)

    def status():
        connection.request("GET", "/orders/17")
        response = connection.getresponse()
        response.read()
        return response.status

    assert status() == 200
    intend(mesh.agent, "web", "api", "deny")
    wait_for("the denial", lambda: status() == 403)
    connection.close()
    assert get(mesh.api).text == "RBAC: access denied"


def test_a_denied_caller_gets_no_banner_and_the_application_is_not_dialed(mesh):
    with dial(mesh.db) as open_before:
        assert open_before.recv(100) == BANNER
        intend(mesh.agent, "web", "db", "deny")
        wait_for("the denial", lambda: outcome(mesh.db, b"") is None)
        accepted = mesh.database.accepted
        assert [outcome(mesh.db, b"") for _ in range(5)] == [None] * 5
        assert mesh.database.accepted == accepted
        assert open_before.recv(100) == b""  # drained


@pytest.mark.release
def test_a_flow_is_seen_while_its_connection_is_open(mesh):
    def last_seen():
        flows = mesh.agent.get("/v1/lictor/flows?source=web&destination=db")
        return max((each["LastSeen"] for each in flows if each["Allowed"]), default=0)

    with dial(mesh.db) as held:
        assert held.recv(100) == BANNER
        later = time.time() + 8
        wait_for("a renewed flow", lambda: last_seen() > later, seconds=45, interval=0.5)


def test_allowed_and_denied_traffic_reaches_the_flows(mesh):
    def flows(destination, path):
        found = mesh.agent.get(f"/v1/lictor/flows?source=web&destination={destination}")
        return {each["Allowed"] for each in found if each.get("Path", "") == path}

    assert get(mesh.api, "/orders/17").status == 200
    intend(mesh.agent, "web", "api", "deny")
    intend(mesh.agent, "web", "db", "deny")
    wait_for_status(mesh.api, 403, "/orders/17")
    wait_for("the denial", lambda: outcome(mesh.db, b"") is None)
    wait_for("requests", lambda: flows("api", "/orders/:id") == {True, False}, interval=0.2)
    wait_for("connections", lambda: flows("db", "") == {True, False}, interval=0.2)

    def counted():
        edges = mesh.agent.get("/v1/lictor/traffic")["Edges"]
        return {(e["Destination"], e["Protocol"]) for e in edges if e["Requests"] > e["Denied"] > 0}

    wait_for("the figures", lambda: counted() == {("api", "http"), ("db", "tcp")}, interval=0.2)
    proxies = mesh.agent.get("/v1/lictor/proxies")
    assert [each["DataPlane"] for each in proxies if each["CertificateExpiry"]] == ["envoy"] * 3


def test_a_jwt_is_required_with_its_claims(mesh):
    issuer, untrusted_issuer = Issuer(), Issuer("other")
    mesh.agent.put("/v1/config", issuer.entry(Forwarding={"HeaderName": "x-claims"}))
    role = {"Name": "staff", "VerifyClaims": [{"Path": ["roles"], "Value": "admin"}]}
    permissions = [
        {"Action": "allow", "HTTP": {"PathPrefix": "/admin"}, "JWT": {"Providers": [role]}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    configure(
        mesh.agent,
        "service-intentions",
        "api",
        JWT={"Providers": [{"Name": "staff"}]},
        Sources=[{"Name": "web", "Permissions": permissions}],
    )

    def bearing(token):
        return {"Authorization": f"Bearer {token}", "x_claims": "forged"}

    wait_for_status(mesh.api, 403)
    seen = get(mesh.api, "/", bearing(issuer.token())).json()["headers"]
    assert [name for name in ("x-claims", "x_claims", "authorization") if name in seen] == [
        "x-claims"
    ]
    for path, token, status in (
        ("/", untrusted_issuer.token(), 403),
        ("/", issuer.token(exp=1), 403),
        ("/admin", issuer.token(roles=["clerk"]), 403),
        ("/admin", issuer.token(roles=["clerk", "admin"]), 200),
        ("/admin", issuer.token(roles="admin"), 200),
    ):
        assert get(mesh.api, path, bearing(token)).status == status


def extend(mesh, name, **arguments):
    extension = {"Name": name, "Required": True, "Arguments": arguments}
    configure(mesh.agent, "service-defaults", "api", Protocol="http", EnvoyExtensions=[extension])


def test_requests_use_nothing_that_envoy_has_deprecated(mesh):
    sources = [{"Name": "web", "Permissions": [{"Action": "deny", "HTTP": {"PathExact": "/no"}}]}]
    configure(mesh.agent, "service-intentions", "api", Sources=sources)
    wait_for_status(mesh.api, 403, "/no")
    for each in mesh.envoys.values():
        assert "deprecated" not in each.log_path.read_text().lower()


def test_lua_and_external_authorization_run_on_inbound_requests(mesh):
    script = 'function envoy_on_request(h) h:headers():add("x-lua", "ran") end'
    extend(mesh, "builtin/lua", ProxyType="connect-proxy", Listener="inbound", Script=script)
    wait_for("the script", lambda: '"x-lua": "ran"' in get(mesh.api).text)
    service = {
        "Target": {"URI": f"localhost:{mesh.app.server_port}"},
        "PathPrefix": "/authz",
        "AuthorizationRequest": {"AllowedHeaders": [{"Exact": "x-refuse"}]},
    }
    extend(mesh, "builtin/ext-authz", Config={"HttpService": service})
    wait_for_status(mesh.api, 403, headers={"x-refuse": "1"})
    overrides = {"script_name": "/a", "x-http-method-override": "DELETE"}
    allowed = get(mesh.api, headers=overrides)
    assert allowed.status == 200
    assert not overrides.keys() & allowed.json()["headers"].keys()


def test_a_required_extension_that_is_not_built_denies_everything(mesh):
    extend(mesh, "builtin/wasm")
    why, *_ = wait_for("why", lambda: streams(mesh.agent)["api-sidecar-proxy"]["Unsupported"])
    wait_for("the denial", lambda: get(mesh.api).text == "RBAC: access denied")
    assert "builtin/wasm" in why


def test_a_rejected_required_script_closes_the_listener_and_is_reported(mesh):
    extend(mesh, "builtin/lua", Listener="inbound", Script="not lua")
    wait_for_status(mesh.api, 503)
    shown = subprocess.run(
        [*lictor_command(), "connect", "proxy-status", f"-http-addr={mesh.agent.address}"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert shown.returncode == 2
    assert re.search("rejected LDS public_listener:.*script load error", shown.stdout)
    assert "proxy rejected its configuration" in mesh.agent.log()
    wait_for("the report", lambda: "script load" in str(mesh.agent.get("/v1/lictor/proxies")))


def register_again(mesh, **proxy):
    """Change the registration of ``api``'s sidecar; returns the function that undoes it."""
    found = mesh.agent.get("/v1/agent/service/api-sidecar-proxy")
    body = {name: found[name] for name in ("Kind", "ID", "Address", "Port", "Proxy")}
    body["Name"] = found["Service"]
    mesh.agent.put("/v1/agent/service/register", body | {"Proxy": body["Proxy"] | proxy})
    return lambda: mesh.agent.put("/v1/agent/service/register", body)


def test_an_operators_own_listener_still_gets_mutual_tls_and_intentions(mesh):
    types = "type.googleapis.com/envoy.extensions.filters."
    route = {"match": {"prefix": "/"}, "directResponse": {"status": 202}}
    manager = {
        "@type": types + "network.http_connection_manager.v3.HttpConnectionManager",
        "statPrefix": "own",
        "routeConfig": {"virtualHosts": [{"name": "all", "domains": ["*"], "routes": [route]}]},
        "httpFilters": [{"name": "r", "typedConfig": {"@type": types + "http.router.v3.Router"}}],
    }
    port = mesh.agent.get("/v1/agent/service/api-sidecar-proxy")["Port"]
    own = {
        "@type": "type.googleapis.com/envoy.config.listener.v3.Listener",
        "address": {"socketAddress": {"address": "127.0.0.1", "portValue": port}},
        "filterChains": [{"filters": [{"name": "http", "typedConfig": manager}]}],
    }

    def override(listener):
        config = {"bind_address": "127.0.0.1", "envoy_public_listener_json": json.dumps(listener)}
        return register_again(mesh, Config=config)

    undo = override(own)
    try:
        wait_for_status(mesh.api, 202)
        intend(mesh.agent, "web", "api", "deny")
        wait_for_status(mesh.api, 403)
        override(own | {"noSuchField": 1})
        wait_for_status(mesh.api, 503)
        assert "noSuchField" in str(streams(mesh.agent)["api-sidecar-proxy"]["Unsupported"])
    finally:
        undo()


def test_an_upstream_on_a_unix_socket_with_a_limit_and_outlier_detection(mesh, tmp_path):
    path = str(tmp_path / "db")
    config = {"limits": {"max_connections": 1}, "passive_health_check": {"max_failures": 1}}
    upstream = {"DestinationName": "db", "LocalBindSocketPath": path, "Config": config}
    dead = {"Kind": "connect-proxy", "Service": "db-proxy", "Port": free_port()}
    dead["Proxy"] = {"DestinationServiceName": "db"}

    def gets_banner(stack):
        connected = stack.enter_context(socket.socket(socket.AF_UNIX))
        connected.settimeout(10)
        return connected.connect_ex(path) == 0 and connected.recv(100) == BANNER

    def gets_banner_alone():
        with ExitStack() as stack:
            return gets_banner(stack)

    with ExitStack() as stack:
        stack.callback(register_again(mesh, Upstreams=[upstream]))
        stack.callback(mesh.agent.put, "/v1/catalog/deregister", {"Node": "gone"})
        mesh.agent.put(
            "/v1/catalog/register", {"Node": "gone", "Address": "127.0.0.1", "Service": dead}
        )
        envoy = mesh.envoys["api"]
        wait_for("an ejection", lambda: gets_banner_alone() and envoy.stat("ejections_active"))
        wait_for("the one connection", lambda: gets_banner(stack))
        assert not gets_banner(stack)


def test_queries_host_names_and_the_other_escape_hatches_are_accepted(mesh):
    names = ("query", "named", "own", "raw")
    ports = {name: free_port() for name in names}
    query = json.dumps({"Name": "any-db", "Service": {"Service": "db"}}).encode()
    assert mesh.agent.request("POST", "/v1/query", query).status == 200
    db = mesh.agent.get("/v1/agent/service/db-sidecar-proxy")["Port"]
    named = {"Kind": "connect-proxy", "Service": "p", "Port": db, "Address": "localhost"}
    named["Proxy"] = {"DestinationServiceName": "named"}
    raw = {"address": {"socketAddress": {"address": "127.0.0.1", "portValue": ports["raw"]}}}
    configs = {
        "own": {"envoy_cluster_json": '{"name": "x", "connectTimeout": "7s"}'},
        "raw": {"envoy_listener_json": json.dumps(raw | {"filterChains": [{}]})},
    }
    upstreams = [
        {"DestinationName": name, "LocalBindPort": ports[name], "Config": configs.get(name)}
        for name in names
    ]
    upstreams[0] |= {"DestinationType": "prepared_query", "DestinationName": "any-db"}
    config = {
        "bind_address": "127.0.0.1",
        "balance_inbound_connections": "exact_balance",
        "envoy_listener_tracing_json": '{"randomSampling": {"value": 37}}',
    }
    target = {"Target": {"URI": f"127.0.0.1:{free_port()}", "Timeout": "2s"}}
    authz = {"Config": {"GrpcService": target, "StatusOnError": 402}}
    extensions = [{"Name": "builtin/ext-authz", "Arguments": authz}]
    with ExitStack() as stack:
        stack.callback(mesh.agent.put, "/v1/catalog/deregister", {"Node": "n"})
        mesh.agent.put("/v1/catalog/register", {"Node": "n", "Address": "::1", "Service": named})
        stack.callback(
            register_again(mesh, Upstreams=upstreams, Config=config, EnvoyExtensions=extensions)
        )
        wait_for("the query", lambda: outcome(ports["query"], b"") == BANNER)
        wait_for_status(mesh.api, 402)  # nothing listens at the authorizer's address
        for expected in ('"7s"', '"value": 37', "STRICT_DNS", "exact_balance"):
            wait_for(
                expected, lambda e=expected: e in mesh.envoys["api"].ask("/config_dump").decode()
            )
        wait_for(
            "acceptance", lambda: streams(mesh.agent)["api-sidecar-proxy"]["State"] == "synced"
        )
        assert streams(mesh.agent)["api-sidecar-proxy"]["Unsupported"] == []
        assert outcome(ports["named"], b"") is None  # db's sidecar is not "named"


def test_a_path_is_exposed_and_requests_are_logged(mesh, tmp_path):
    port, log = free_port(), tmp_path / "access.log"
    path = {"Path": "/health", "ListenerPort": port, "LocalPathPort": mesh.app.server_port}
    configure(mesh.agent, "service-defaults", "api", Protocol="http", Expose={"Paths": [path]})
    logs = {"Enabled": True, "Type": "file", "Path": str(log)}
    configure(mesh.agent, "proxy-defaults", "global", AccessLogs=logs)
    try:
        wait_for_status(port, 200, "/health")
        assert get(port, "/health/../admin").status == 404
        wait_for("a line", lambda: get(mesh.api) and log.exists() and "/svc/web" in log.read_text())
    finally:
        mesh.agent.request("DELETE", "/v1/config/proxy-defaults/global")
        configure(mesh.agent, "service-defaults", "api", Protocol="http")

    def is_undone():
        dumps = b"".join(each.ask("/config_dump") for each in mesh.envoys.values()).decode()
        return not any(each in dumps for each in ("exposed_path_", "exposed_cluster_", log.name))

    wait_for("the removal of the path and the log", is_undone, interval=0.1)


@contextmanager
def load(mesh):
    """Continuous HTTP requests and TCP connections; none may fail."""
    stop, done = threading.Event(), []

    def repeat(action):
        while not stop.wait(LOAD_PAUSE):
            action()
            done.append(None)

    def request():
        response = get(mesh.api)
        assert response.status == 200, response.text

    def connect():
        assert outcome(mesh.db, b"") == BANNER

    def more():
        expected = len(done) + 40
        wait_for("traffic", lambda: len(done) > expected or any(each.done() for each in running))

    with ThreadPoolExecutor() as pool:
        running = [pool.submit(repeat, action) for action in (request, connect)]
        try:
            more()
            yield
            more()
        finally:
            stop.set()
    for each in running:
        each.result()


def serials(mesh):
    found = (json.loads(each.ask("/certs"))["certificates"] for each in mesh.envoys.values())
    return {one["serial_number"] for certs in found for each in certs for one in each["cert_chain"]}


def rotate_root(mesh):
    def roots():
        secrets = {"web": "roots", "api": "lictor.members.api"}
        return min(mesh.envoys[at].stat(f"sds.{it}.update_success") for at, it in secrets.items())

    before, config = roots(), mesh.agent.get("/v1/connect/ca/configuration")
    bits = 256 if config["Config"].get("PrivateKeyBits") == 384 else 384
    config["Config"] |= {"PrivateKeyType": "ec", "PrivateKeyBits": bits}
    mesh.agent.put("/v1/connect/ca/configuration", config)
    wait_for("the new root", lambda: roots() > before, interval=0.1)


def test_root_rotation_and_an_agent_restart_with_new_leaves_cost_no_request(mesh):
    def changes():
        pattern = "listener_(added|modified|removed)$|cluster_(added|modified|removed)$"
        return [each.stat(pattern) for each in mesh.envoys.values()]

    before, leaves = changes(), serials(mesh)
    with load(mesh):
        rotate_root(mesh)
        mesh.agent.kill()
        mesh.agent.restart()
        wait_for("new leaves", lambda: not serials(mesh) & leaves, interval=0.2)
    assert changes() == before


@pytest.mark.release
def test_leaves_follow_a_new_root_one_by_one_and_cost_no_request(mesh):
    leaves = serials(mesh)
    with load(mesh):
        rotate_root(mesh)
        wait_for("new leaves", lambda: not serials(mesh) & leaves, seconds=90, interval=0.2)
