"""A real Envoy and the ports and files of its host, and the defaults that a caller can see."""

import http.client
import json
import shutil
import socket
import ssl
import threading
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
import trustme
from support.envoy import Envoy, Reflect, get, streams, wait_for_status, xds_agent
from support.jwt_issuer import Issuer
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

CA = trustme.CA()
WAYS = ("moved", "overwritten", "relinked", "swapped", "late")


def configure(agent, kind, name, **fields):
    agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})


def write(path, content, way, *, first=False):
    """Give ``path`` new content in one of the ``WAYS``."""
    path.parent.mkdir(exist_ok=True)
    version = path.parent / ("v1" if first else "v2") / path.name
    version.parent.mkdir(exist_ok=True)
    version.write_bytes(content)
    if way == "moved":
        version.replace(path)
    elif way == "relinked":
        path.unlink(missing_ok=True)
        path.symlink_to(version)
    elif way == "swapped":  # as Kubernetes does
        (path.parent / "..new").symlink_to(version.parent.name)
        (path.parent / "..new").replace(path.parent / "..data")
        if first:
            path.symlink_to(f"..data/{path.name}")
    elif way == "overwritten" or not first:
        shutil.copyfile(version, path)


def pem(certificate):
    return certificate.private_key_and_cert_chain_pem.bytes()


def serve(stack, handler=Reflect, context=None):
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.server_close)
    stack.callback(server.shutdown)
    return server


def server_context(authority, clients=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    if clients:
        clients.configure_trust(context)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


class Keys(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.fetches += 1
        self.send_response(200)
        self.send_header("Content-Length", str(len(self.server.keys)))
        self.end_headers()
        self.wfile.write(self.server.keys.encode())

    def log_message(self, *_):
        pass


def key_server(stack, issuer, context=None):
    server = serve(stack, Keys, context)
    server.keys, server.fetches = issuer.jwks, 0
    return server


def presented(port):
    """The names in the certificate at ``port``; ``None`` if there is none."""
    context = ssl.create_default_context(cadata=CA.cert_pem.bytes().decode())
    context.check_hostname = False
    with (
        suppress(OSError),
        socket.create_connection(("127.0.0.1", port), timeout=10) as plain,
        context.wrap_socket(plain) as secured,
    ):
        return secured.getpeercert()["subjectAltName"][0][1]
    return None


def bearer(issuer):
    return {"Authorization": f"Bearer {issuer.token()}"}


def require_tokens(site, stack):
    """``api`` takes a token of any provider: one for each of the ``WAYS``, and two remote ones."""
    site.old, site.new = ({way: Issuer(way) for way in (*WAYS, "broken")} for _ in range(2))
    sources = {}
    for way, issuer in site.old.items():
        path = site.directory / f"keys-{way}" / "keys.json"
        write(path, issuer.jwks.encode(), way.replace("broken", "overwritten"), first=True)
        sources[way] = {"Local": {"Filename": str(path)}}
    site.remote, site.private = Issuer("remote"), Issuer("private")
    site.keys = key_server(stack, site.remote)
    uri = f"http://127.0.0.1:{site.keys.server_port}/keys?v=1"
    sources["remote"] = {"Remote": {"URI": uri, "CacheDuration": "1s"}}
    uri = f"https://127.0.0.1:{key_server(stack, site.private, server_context(CA)).server_port}"
    trusted = {"TLSCertificates": {"TrustedCA": {"Filename": str(site.directory / "issuer.pem")}}}
    trustme.CA().cert_pem.write_to_path(site.directory / "issuer.pem")
    sources["private"] = {"Remote": {"URI": uri, "JWKSCluster": trusted}}
    for name, source in sources.items():
        configure(site.agent, "jwt-provider", name, Issuer=name, JSONWebKeySet=source)
    required = {"Providers": [{"Name": name} for name in sources]}
    guarded = {"Action": "allow", "HTTP": {"PathPrefix": "/jwt"}, "JWT": required}
    permissions = [guarded, {"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    callers = [{"Name": "*", "Permissions": permissions}]
    configure(site.agent, "service-intentions", "api", Sources=callers)


def open_gateway(site):
    """``front`` has a plain listener, and one with a certificate for each of the ``WAYS``."""
    site.secure, site.plain = {way: free_port() for way in (*WAYS, "mismatched")}, free_port()
    listeners = [{"Name": "plain", "Port": site.plain, "Protocol": "http"}]
    for way, port in site.secure.items():
        path = site.directory / f"tls-{way}" / "pair.pem"
        first = way.replace("mismatched", "overwritten")
        write(path, pem(CA.issue_cert("old.test")), first, first=True)
        kind = "file-system-certificate"
        configure(site.agent, kind, way, Certificate=str(path), PrivateKey=str(path))
        tls = {"Certificates": [{"Kind": kind, "Name": way}]}
        listeners.append({"Name": way, "Port": port, "Protocol": "http", "TLS": tls})
    configure(site.agent, "api-gateway", "front", Listeners=listeners)
    rules = [{"Services": [{"Name": "api"}]}]
    configure(site.agent, "http-route", "all", Parents=[{"Name": "front"}], Rules=rules)


def link_services(site, stack):
    """``exit`` has the wrong files for ``billing``, and at first a CA that ``forged`` lacks."""
    other, links = trustme.CA(), []
    for name, context in (("billing", server_context(CA, CA)), ("forged", server_context(CA))):
        service = {"Service": name, "Port": serve(stack, context=context).server_port}
        body = {"Node": "out", "Address": "127.0.0.1", "Service": service}
        site.agent.put("/v1/catalog/register", body)
        other.cert_pem.write_to_path(site.directory / f"{name}-ca.pem")
        links.append({"Name": name, "CAFile": str(site.directory / f"{name}-ca.pem")})
    (site.directory / "client.pem").write_bytes(pem(other.issue_cert("client")))
    links[0] |= dict.fromkeys(("CertFile", "KeyFile"), str(site.directory / "client.pem"))
    configure(site.agent, "terminating-gateway", "exit", Services=links)
    gateway = {"Kind": "terminating-gateway", "Name": "exit", "Address": "127.0.0.1"}
    site.agent.put("/v1/agent/service/register", gateway | {"Port": free_port()})


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("host")
    with ExitStack() as stack:
        agent = xds_agent(directory)
        stack.callback(agent.kill)
        ports = {name: free_port() for name in ("api", "billing", "forged", "taken")}
        site = SimpleNamespace(agent=agent, directory=directory, log=directory / "log", **ports)
        logs = {"Enabled": True, "Type": "file", "Path": str(site.log)}
        configure(agent, "proxy-defaults", "global", Config={"protocol": "http"}, AccessLogs=logs)
        site.public = register(agent, "api", serve(stack).server_port, upstreams=ports)
        # as an Envoy that Consul has configured would hold it
        site.rival = stack.enter_context(
            socket.create_server(("127.0.0.1", site.taken), reuse_port=True)
        )
        require_tokens(site, stack)
        open_gateway(site)
        link_services(site, stack)
        front = ["-gateway=api", "-register", "-service=front", f"-address=127.0.0.1:{free_port()}"]
        commands = {"api": ["-sidecar-for=api"], "front": front, "exit": ["-proxy-id=exit"]}
        site.envoys = {name: Envoy(agent, each, directory) for name, each in commands.items()}
        for each in site.envoys.values():
            stack.callback(each.launch().kill)
        for each in site.envoys.values():
            each.start()
        wait_for_status(site.api, 200)
        wait_for_status(site.plain, 200)
        yield site


@pytest.fixture(scope="module")
def replaced(site):
    """The site after all of its files were replaced at once, since each takes up to 5 s."""
    for way in WAYS:
        expected = (403, None) if way == "late" else (200, "old.test")
        assert (
            get(site.api, "/jwt", bearer(site.old[way])).status,
            presented(site.secure[way]),
        ) == expected
    assert get(site.api, "/jwt", bearer(site.private)).status == 403
    assert get(site.billing).status == 503
    assert get(site.api, "/jwt", bearer(site.old["broken"])).status == 200
    (site.directory / "keys-broken" / "keys.json").write_text(site.new["broken"].jwks[:40])
    key, chain = CA.issue_cert("a.test").private_key_pem, CA.issue_cert("b.test").cert_chain_pems[0]
    (site.directory / "tls-mismatched" / "pair.pem").write_bytes(key.bytes() + chain.bytes())
    (site.directory / "forged-ca.pem").write_bytes(b"")
    for way in WAYS:
        write(site.directory / f"keys-{way}" / "keys.json", site.new[way].jwks.encode(), way)
        write(site.directory / f"tls-{way}" / "pair.pem", pem(CA.issue_cert("new.test")), way)
    for name in ("issuer.pem", "billing-ca.pem"):
        CA.cert_pem.write_to_path(site.directory / name)
    (site.directory / "client.pem").write_bytes(pem(CA.issue_cert("client")))
    return site


def rejected(site, proxy, service):
    found = streams(site.agent)[proxy]["Types"][service]["Rejected"]
    return {each["Name"]: each["Error"] for each in found}


def test_a_listener_whose_port_is_taken_is_reported_and_opens_when_it_is_free(site):
    name = f"taken:127.0.0.1:{site.taken}"
    errors = wait_for("a rejection", lambda: rejected(site, "api-sidecar-proxy", "LDS"))
    assert list(errors) == [name]
    assert "Address already in use" in errors[name]
    site.rival.close()
    wait_for_status(site.taken, 503)
    wait_for("no rejection", lambda: not rejected(site, "api-sidecar-proxy", "LDS"))


@pytest.mark.parametrize("way", WAYS)
def test_a_key_file_is_followed(replaced, way):
    wait_for_status(replaced.api, 200, "/jwt", bearer(replaced.new[way]))
    wait_for_status(replaced.api, 403, "/jwt", bearer(replaced.old[way]))


@pytest.mark.parametrize("way", WAYS)
def test_a_gateways_certificate_is_followed(replaced, way):
    wait_for("the new one", lambda: presented(replaced.secure[way]) == "new.test", seconds=20)


def test_a_half_written_key_file_leaves_the_last_good_keys(replaced):
    sidecar, reads = replaced.envoys["api"], "jwks_cluster_broken.lua.executions"
    wait_for("a second reading", lambda: sidecar.stat(reads) > 1, seconds=20)
    assert get(replaced.api, "/jwt", bearer(replaced.old["broken"])).status == 200


def test_a_mismatched_pair_is_reported_and_leaves_the_last_good_one(replaced):
    name = "file-system-certificate/mismatched"
    wait_for("a rejection", lambda: name in rejected(replaced, "front", "SDS"), seconds=20)
    assert presented(replaced.secure["mismatched"]) == "old.test"


def test_the_ca_of_an_issuer_is_followed(replaced):
    wait_for_status(replaced.api, 200, "/jwt", bearer(replaced.private))


def test_the_files_of_a_terminating_gateway_are_followed(replaced):
    wait_for_status(replaced.billing, 200)


def test_an_empty_ca_file_trusts_no_server(replaced):
    wait_for("a rejection", lambda: rejected(replaced, "exit", "SDS"), seconds=20)
    assert get(replaced.forged).status == 503


def test_remote_keys_outlast_an_outage_of_their_issuer(site):
    wait_for_status(site.api, 200, "/jwt", bearer(site.remote))
    site.keys.keys, before = "down for maintenance", site.keys.fetches
    wait_for("two failed fetches", lambda: site.keys.fetches > before + 1, seconds=20)
    assert get(site.api, "/jwt", bearer(site.remote)).status == 200


def test_a_session_with_a_gateway_resumes_after_its_files_were_read_again(site):
    context, gateway = ssl.create_default_context(), site.envoys["front"]
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    def connect(session=None):
        with (
            socket.create_connection(("127.0.0.1", site.secure["moved"]), timeout=10) as plain,
            context.wrap_socket(plain, session=session) as secured,
        ):
            secured.sendall(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            secured.recv(1)
            return secured.session, secured.session_reused

    session, updates = connect()[0], f"{site.secure['moved']}.*ssl_context_update_by_sds"
    before = gateway.stat(updates)
    wait_for("a reading", lambda: gateway.stat(updates) > before, seconds=20)
    assert connect(session)[1]


@pytest.mark.parametrize("entrance", ["api", "plain"])
def test_envoys_own_headers_are_neither_believed_nor_shown(site, entrance):
    names = (
        "original-path", "original-host", "decorator-operation", "downstream-service-cluster",
        "upstream-rq-timeout-ms", "expected-rq-timeout-ms", "max-retries", "retry-on", "internal",
    )  # fmt: skip
    forged = {f"x-envoy-{name}": "1" for name in names} | {"x-forwarded-for": "10.0.0.1"}
    response = get(getattr(site, entrance), f"/{entrance}-logged?access_token=secret", forged)
    seen = {*response.headers, *response.json()["headers"]} - {"x-envoy-external-address"}
    assert [name for name in seen if name.startswith("x-envoy")] == []

    def logged():
        paths = [json.loads(line)["path"] for line in site.log.read_text().splitlines()]
        return paths.count(f"/{entrance}-logged") == 2

    wait_for("the path in the logs of both hops", logged)
    assert "secret" not in site.log.read_text()


@pytest.mark.parametrize("entrance", ["api", "plain"])
@pytest.mark.parametrize("count", [100, 101])
def test_a_request_may_have_a_hundred_headers(site, entrance, count):
    with closing(
        http.client.HTTPConnection("127.0.0.1", getattr(site, entrance), timeout=10)
    ) as to:
        to.putrequest("GET", "/", skip_accept_encoding=True)
        for number in range(count - 1):
            to.putheader(f"h{number}", "1")
        to.endheaders()
        response = to.getresponse()
        # Python's server has a limit of its own, and names itself
        reached = "BaseHTTP" in response.getheader("server", "")
        assert reached == (count == 100)
        assert reached or response.status == 431


def dumped(envoy):
    """The filter chains of the listeners that came by xDS."""
    found = json.loads(envoy.ask("/config_dump?resource=dynamic_listeners"))["configs"]
    active = [each["active_state"]["listener"] for each in found if "active_state" in each]
    return [(listener, chain) for listener in active for chain in listener["filter_chains"]]


@pytest.mark.parametrize("name", ["api", "front", "exit"])
def test_every_listener_has_the_documented_timeouts(site, name):
    chains = dumped(site.envoys[name])
    assert chains
    for listener, chain in chains:
        assert listener["enable_reuse_port"] is False
        assert listener["listener_filters_timeout"] == "10s"
        manager = chain["filters"][-1]["typed_config"]
        assert manager["stream_idle_timeout"] == "0s"
        assert manager["request_headers_timeout"] == ("60s" if name == "front" else "10s")
        idle = manager["common_http_protocol_options"]["idle_timeout"]
        assert idle == ("3600s" if name == "front" else "300s")
        streams = manager["http2_protocol_options"]["max_concurrent_streams"]
        assert streams == (100 if name == "front" else 1024)
        if "transport_socket" in chain:
            assert chain["transport_socket_connect_timeout"] == "10s"
            context = chain["transport_socket"]["typed_config"]
            assert context.get("disable_stateless_session_resumption", False) == (name != "front")


def test_a_provider_with_another_file_has_only_that_files_keys(site):
    """Last in this file: Envoy's new filter has none of the last good keys."""
    issuer, path = Issuer("late"), site.directory / "other.json"
    path.write_text(issuer.jwks)
    source = {"Local": {"Filename": str(path)}}
    configure(site.agent, "jwt-provider", "late", Issuer="late", JSONWebKeySet=source)
    wait_for_status(site.api, 200, "/jwt", bearer(issuer))
    assert get(site.api, "/jwt", bearer(site.new["late"])).status == 403
