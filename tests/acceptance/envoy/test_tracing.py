"""``Tracing`` through an API gateway, ``web`` with the built-in proxy, and ``api`` with Envoy."""

import json
import secrets
import socket
import ssl
import threading
from contextlib import ExitStack, contextmanager
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest
import trustme
from support.envoy import Envoy, Reflect, get, load, wait_for_status, xds_agent
from support.otlp import collecting
from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import Sidecar, register

from lictor.connect.xds.resources.tracing import MAX_CONNECTION_AGE

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

CALLER = "b7ad6b7169203331"
DRAIN = 600
"""Each test changes the setting, and no drain ends during one. ``test_envoy_drain`` covers that."""
HOPS = [
    ("edge", "server"),
    ("edge", "client"),
    ("web", "server"),
    ("web", "client"),
    ("api", "server"),
]


class Forward(Reflect):
    """Calls its upstream with the trace context of its request."""

    def do_GET(self):  # noqa: N802
        context = {k: v for k, v in self.headers.items() if k.lower().startswith("trace")}
        response = get(self.server.upstream, self.path, context)
        self.send_response(response.status)
        self.send_header("Content-Length", str(len(response.body)))
        self.end_headers()
        self.wfile.write(response.body)

    do_POST = do_GET  # noqa: N815


def configure(agent, kind, name, **fields):
    agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})


def set_tracing(agent, **settings):
    configure(
        agent, "proxy-defaults", "global", Config={"protocol": "http"}, Tracing=settings or None
    )


@contextmanager
def running_mesh(directory, endpoint):
    with ExitStack() as stack:
        agent = xds_agent(directory)
        stack.callback(agent.kill)
        set_tracing(agent, Endpoint=endpoint, SamplePercent=100)
        edge, upstream = free_port(), free_port()
        for name, handler, upstreams in (("web", Forward, {"api": upstream}), ("api", Reflect, {})):
            app = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), handler))
            app.upstream = upstream
            threading.Thread(target=app.serve_forever, daemon=True).start()
            stack.callback(app.shutdown)
            register(agent, name, app.server_port, upstreams=upstreams)
        listener = {"Name": "http", "Port": edge, "Protocol": "http"}
        configure(agent, "api-gateway", "edge", Listeners=[listener])
        rules = [{"Services": [{"Name": "web"}]}]
        configure(agent, "http-route", "web", Parents=[{"Name": "edge"}], Rules=rules)
        configure(
            agent, "service-router", "api", Routes=[{"Match": {"HTTP": {"PathPrefix": "/orders"}}}]
        )
        gateway = {"Kind": "api-gateway", "Name": "edge", "Address": "127.0.0.1"}
        agent.put("/v1/agent/service/register", gateway | {"Port": free_port()})
        proxies = {
            "edge": Envoy(agent, ["-gateway=api", "-proxy-id=edge"], directory, drain_time=DRAIN),
            "web": Sidecar(agent, ["-sidecar-for=web"], directory),
            "api": Envoy(agent, ["-sidecar-for=api"], directory, drain_time=DRAIN),
        }
        for each in proxies.values():
            stack.callback(each.kill if isinstance(each, Envoy) else each.stop)
            each.launch()
        for each in proxies.values():
            each.start()
        wait_for_status(edge, 200)
        yield SimpleNamespace(agent=agent, edge=edge, upstream=upstream, proxies=proxies)


@pytest.fixture(scope="module")
def collector():
    with collecting() as running:
        yield running


@pytest.fixture(scope="module")
def mesh(tmp_path_factory, collector):
    with running_mesh(tmp_path_factory.mktemp("tracing"), collector.url) as running:
        yield running


@pytest.fixture(autouse=True)
def settled_proxies(mesh):
    settled(*mesh.proxies.values(), drained=False)  # a drain outlasts these tests


def arrived(port, path="/", **headers):
    """The headers with which a request reaches ``api``."""
    response = get(port, path, headers)
    assert response.status == 200
    return json.loads(response.body)["headers"]


def wait_for_spans(mesh, collector):
    """Send sampled requests until every proxy has exported one of them."""
    trace_id = secrets.token_hex(16)

    def all_export():
        arrived(mesh.edge, traceparent=f"00-{trace_id}-{CALLER}-01")
        return {(it.service, it.kind) for it in collector.spans if it.trace_id == trace_id} == {
            *HOPS
        }

    wait_for("spans of every proxy", all_export, seconds=60)


def test_one_trace_connects_a_gateway_and_two_services(mesh, collector):
    sent = {"authorization": "SECRET", "user-agent": "caf\xe9", "content-type": "application/grpc"}
    headers = arrived(mesh.edge, "/orders;jsessionid=SECRET?key=SECRET", **sent)
    _, trace_id, parent_id, _ = headers["traceparent"].split("-")
    spans = collector.trace(trace_id, len(HOPS))
    assert [(each.service, each.kind) for each in spans] == HOPS
    assert (spans[0].parent_id, spans[-1].span_id) == ("", parent_id)
    assert "SECRET" not in repr(spans)
    assert spans[0].attributes["grpc.content_type"] == "application/grpc"
    assert "grpc.timeout" not in spans[0].attributes
    expected = {
        "http.request.method": "GET",
        "url.path": "/orders",
        "http.response.status_code": "200",
    }
    for span in spans:
        assert span.attributes.items() >= expected.items()
        assert (span.name, span.is_error) == ("GET", False)


def test_headers_that_are_not_utf8_spoil_no_batch(mesh, collector):
    names = (
        "grpc-timeout",
        "x-request-id",
        "x-client-trace-id",
        "x-envoy-downstream-service-cluster",
    )
    sent = dict.fromkeys(names, "\xe9") | {"content-type": "application/grpc\xe9"}
    for content_type in ({}, {"content-type": "application/grpc"}):
        trace_id = arrived(mesh.edge, **sent | content_type)["traceparent"].split("-")[1]
        assert len(collector.trace(trace_id, len(HOPS))) == len(HOPS)


def test_a_password_in_a_path_stays_out_of_the_spans(mesh, collector):
    trace_id = arrived(mesh.edge, "//user:SECRET@host/a")["traceparent"].split("-")[1]
    assert "SECRET" not in repr(collector.trace(trace_id, len(HOPS)))


def test_the_callers_trace_and_decision_are_continued(mesh, collector):
    set_tracing(mesh.agent, Endpoint=collector.url, SamplePercent=0)
    for port in (mesh.edge, mesh.upstream):
        wait_for("no sampling", lambda it=port: arrived(it)["traceparent"].endswith("-00"))
    sampled, unsampled = secrets.token_hex(16), secrets.token_hex(16)
    for trace_id, flags in ((unsampled, "00"), (sampled, "01")):
        headers = arrived(
            mesh.edge, traceparent=f"00-{trace_id}-{CALLER}-{flags}", tracestate="a=1"
        )
        assert headers["traceparent"].split("-")[1::2] == [trace_id, flags]
        assert headers["tracestate"] == "a=1"
    spans = collector.trace(sampled, len(HOPS))
    assert spans[0].parent_id == CALLER
    assert not [each for each in collector.spans if each.trace_id == unsampled]


def test_a_dead_or_silent_collector_costs_no_request(mesh):
    edge, web = mesh.proxies["edge"], mesh.proxies["web"]
    with socket.create_server(("127.0.0.1", 0)) as silent, load(mesh.edge) as statuses:
        set_tracing(mesh.agent, Endpoint=f"http://127.0.0.1:{free_port()}", SamplePercent=100)
        edge.until(lambda: edge.stat("otlp_collector.upstream_cx_connect_fail"), "a refusal")
        web.until(lambda: web.counted("lictor_proxy_spans_total", "failed"), "a failed export")
        set_tracing(
            mesh.agent, Endpoint=f"http://127.0.0.1:{silent.getsockname()[1]}", SamplePercent=100
        )
        edge.until(lambda: edge.stat("otlp_collector.upstream_rq_timeout"), "a timeout")
    assert statuses.keys() == {200}


def test_an_https_collector_is_verified(mesh, tmp_path):
    trusted, other = trustme.CA(), trustme.CA()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trusted.issue_cert("127.0.0.1").configure_cert(tls)
    ca_file, edge = tmp_path / "ca.pem", mesh.proxies["edge"]
    other.cert_pem.write_to_path(ca_file)
    with collecting(tls) as secure:
        set_tracing(mesh.agent, Endpoint=secure.url, CAFile=str(ca_file), SamplePercent=100)
        with load(mesh.edge):
            edge.until(lambda: edge.stat("otlp_collector.ssl.fail_verify"), "a failed handshake")
        assert not secure.spans
        trusted.cert_pem.write_to_path(tmp_path / "new.pem")
        (tmp_path / "new.pem").rename(ca_file)
        wait_for_spans(mesh, secure)
        failures = edge.stat("otlp_collector.ssl.fail_verify")
        other.cert_pem.write_to_path(tmp_path / "new.pem")
        (tmp_path / "new.pem").rename(ca_file)

        def is_refused_again():
            arrived(mesh.edge)
            return edge.stat("otlp_collector.ssl.fail_verify") > failures

        wait_for("a handshake with the new CA", is_refused_again, seconds=MAX_CONNECTION_AGE + 20)


def test_without_the_setting_the_context_passes_unchanged(mesh):
    set_tracing(mesh.agent)
    parent = f"00-{secrets.token_hex(16)}-{CALLER}-01"
    wait_for("no spans", lambda: arrived(mesh.edge, traceparent=parent)["traceparent"] == parent)
    assert "traceparent" not in arrived(mesh.edge)


def test_an_envoy_that_stops_exports_its_last_spans(mesh, collector, tmp_path):
    set_tracing(mesh.agent, Endpoint=collector.url)
    port, trace_id = free_port(), secrets.token_hex(16)
    register(mesh.agent, "job", free_port(), upstreams={"api": port})
    envoy = Envoy(mesh.agent, ["-sidecar-for=job"], tmp_path)
    try:
        envoy.start()
        wait_for_status(port, 200)
        arrived(port, traceparent=f"00-{trace_id}-{CALLER}-01")
        envoy.stop()
    finally:
        envoy.kill()
    wait_for(
        "the job's span",
        lambda: ("job", trace_id) in {(it.service, it.trace_id) for it in collector.spans},
    )
