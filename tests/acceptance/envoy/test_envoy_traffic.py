"""What the agent makes of real Envoys' access logs: counts by route and subset, and taps.

The agent runs in this process, so that it can report often and show what it reports.
"""

import asyncio
import http.client
import json
import socket
import threading
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import grpc
import pytest
from support.envoy import Envoy, Reflect, get, wait_for_status
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import application, register
from support.soak import sample

from lictor.connect.discovery.route_header import ROUTE_HEADER
from lictor.connect.traffic.tap import CALLER_LEFT, Tap, TapBuffer, TapFilter, redacted
from lictor.connect.traffic.telemetry import report_error
from lictor.connect.xds import node
from lictor.connect.xds.traffic import observer, reports
from lictor.registry.errors import NoLeader
from lictor.registry.model.operator.mesh import ReportProxy
from lictor.testing import running_agent

pytestmark = pytest.mark.needs_envoy

PORTS = ("api", "cart", "db", "gone", "billing", "front", "door")


class Api(Reflect):
    def do_GET(self):  # noqa: N802
        last = self.path.rpartition("/")[2]
        if last.isdigit():
            self.send_error(int(last))
        elif last in {"cut", "stream", "hang"}:
            if last != "hang":
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nx")
                self.wfile.flush()
            if last != "cut":
                self.rfile.read(1)
            self.close_connection = True
        else:
            super().do_GET()


class Cart(grpc.GenericRpcHandler):
    """A method is named after its status. With a request, that comes in the trailers."""

    def service(self, call):
        def respond(request, context):
            if request:
                yield request
            if (name := call.method.rpartition("/")[2]) == "Watch":
                ended = threading.Event()
                if context.add_callback(ended.set):
                    ended.wait(30)
            else:
                context.set_code(grpc.StatusCode[name])

        return grpc.unary_stream_rpc_method_handler(respond)


@contextmanager
def threaded_agent():
    started, done = Future(), threading.Event()

    async def run():
        async with running_agent({"ports.grpc": free_port()}) as agent:
            started.set_result(agent.http_url.removeprefix("http://"))
            await asyncio.to_thread(done.wait)

    def put(path, body):
        with closing(http.client.HTTPConnection(started.result())) as connection:
            connection.request("PUT", path, json.dumps(body))
            with connection.getresponse() as response:
                assert response.status == 200, response.read()

    with ThreadPoolExecutor() as threads:
        running = threads.submit(asyncio.run, run())
        try:
            yield SimpleNamespace(address=started.result(30), put=put)
        finally:
            done.set()
            running.result()


def configure(agent, kind, name, **fields):
    agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})


def split(agent, weight):
    legs = [{"ServiceSubset": name, "Weight": share, "ResponseHeaders": {"Set": {"leg": name}}}
            for name, share in (("v1", 100 - weight), ("v2", weight))]  # fmt: skip
    configure(agent, "service-splitter", "api", Splits=legs)


def configure_mesh(agent, ports):
    for name, protocol in (("api", "http"), ("billing", "http"), ("cart", "grpc")):
        configure(agent, "service-defaults", name, Protocol=protocol)
    nobody = {"Filter": "Service.Port == 1"}
    subsets = {"v1": {}, "v2": {}, "old": nobody, "none": nobody}
    failover = {"old": {"ServiceSubset": "v2"}}
    configure(agent, "service-resolver", "api", Subsets=subsets, Failover=failover)
    configure(
        agent, "service-resolver", "db", Subsets=subsets, Failover=failover, DefaultSubset="old"
    )
    split(agent, 50)
    v1 = {"ServiceSubset": "v1"}
    destinations = {
        "/a%20b": v1,
        "/results": v1,
        "/long": v1,
        "/retry": v1 | {"NumRetries": 2, "RetryOnStatusCodes": [500]},
        "/failover": {"ServiceSubset": "old"},
        "/none": {"ServiceSubset": "none"},
        "/fault": {"Fault": {"Abort": {"Status": 503}}},
        "/billing": {"Service": "billing"},
    }
    routes = [
        {"Match": {"HTTP": {"PathPrefix": path}}, "Destination": destination}
        for path, destination in destinations.items()
    ]
    configure(agent, "service-router", "api", Routes=routes)
    odd = {"RequestHeaders": {"Set": {ROUTE_HEADER: "x" + "é" * 300}}}  # cut within a character
    configure(agent, "service-router", "cart", Routes=[{"Destination": odd}])
    deny = {"Action": "deny", "HTTP": {"PathExact": "/a%20b/admin"}}
    configure(agent, "service-intentions", "api", Sources=[{"Name": "web", "Permissions": [deny]}])
    configure(agent, "terminating-gateway", "exit", Services=[{"Name": "billing"}, {"Name": "db"}])
    services = [{"Name": "api", "Hosts": ["*"]}]
    listener = {"Port": ports.door, "Protocol": "http", "Services": services}
    configure(agent, "ingress-gateway", "door", Listeners=[listener])
    listener = {"Name": "http", "Port": ports.front, "Protocol": "http"}
    configure(agent, "api-gateway", "front", Listeners=[listener])
    rules = [
        {"Matches": [{"Path": {"Match": "prefix", "Value": path}}], **rule}
        for path, rule in (
            ("/pay", {"Services": [{"Name": "billing"}]}),
            ("/moved", {"Filters": {"RequestRedirect": {"Hostname": "a.test"}}}),
        )
    ]
    configure(agent, "http-route", "shop", Parents=[{"Name": "front"}], Rules=rules)


def start_applications(stack, agent):
    web = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Api))
    threading.Thread(target=web.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(web.shutdown)
    register(agent, "api", web.server_port)
    cart = grpc.server(stack.enter_context(ThreadPoolExecutor(2)), handlers=[Cart()])
    register(agent, "cart", cart.add_insecure_port("127.0.0.1:0"))
    cart.start()
    stack.callback(cart.stop, None)
    for name, port in (
        ("billing", web.server_port),
        ("db", stack.enter_context(application()).port),
    ):
        service = {"Service": name, "Port": port}
        agent.put(
            "/v1/catalog/register", {"Node": "out", "Address": "127.0.0.1", "Service": service}
        )


@pytest.fixture(scope="module", params=sample(["recent", "older"], 2))
def mesh(tmp_path_factory, request):
    """``web`` calls ``api`` and ``cart``, and ``billing`` and ``db`` behind a gateway."""
    directory = tmp_path_factory.mktemp("traffic")
    mesh = SimpleNamespace(reports=[], tapped=[], **{name: free_port() for name in PORTS})

    class Recording(TapBuffer):
        def __init__(self):
            super().__init__()
            outgoing = Tap(id="out", service="*", filter=TapFilter(outgoing=True))
            self.collect([Tap(id="all", service="*"), outgoing])

        def offer(self, request):
            mesh.tapped.append(redacted(request))

    attempts = Counter()

    def recorded(report, *more, **named):
        attempts[report.service] += 1
        if attempts[report.service] % 2:  # every other report fails, which must lose no count
            raise NoLeader
        mesh.reports.append(report)
        return ReportProxy(report, *more, **named)

    with ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(reports, "REPORT_INTERVAL", 0.15)
        patch.setattr(reports, "ReportProxy", recorded)
        patch.setattr(observer, "TapBuffer", Recording)
        mesh.is_older = request.param == "older"
        if mesh.is_older:  # the same program, with the configuration for an older one
            patch.setattr(node.Feature, "ALL", (99, 0))
        mesh.agent = agent = stack.enter_context(threaded_agent())
        configure_mesh(agent, mesh)
        start_applications(stack, agent)
        upstreams = {name: getattr(mesh, name) for name in ("api", "cart", "db", "gone", "billing")}
        register(agent, "web", free_port(), upstreams=upstreams)
        flags = {name: [f"-sidecar-for={name}"] for name in ("web", "api", "cart")}
        for name, kind in (("exit", "terminating"), ("front", "api"), ("door", "ingress")):
            address = f"-address=127.0.0.1:{free_port()}"
            flags[name] = [f"-gateway={kind}", "-register", f"-service={name}", address]
        mesh.envoys = {name: Envoy(agent, each, directory) for name, each in flags.items()}
        for envoy in mesh.envoys.values():
            stack.callback(envoy.launch().kill)
        for envoy in mesh.envoys.values():
            envoy.start()
        wait_for_status(mesh.billing, 200)
        yield mesh
    assert not any(map(report_error, mesh.reports))
    assert not any(each.routes_truncated for each in mesh.reports)


def rows(mesh, proxy, destination, route):
    found = (row for each in list(mesh.reports) if each.service == proxy for row in each.routes)
    return [row for row in found if (row.destination, row.route) == (destination, route)]


def counted(mesh, proxy, destination, route, total):
    """Requests, failures and client errors by ``service/subset``, once ``total`` have arrived."""
    where = (mesh, proxy, destination, route)
    wait_for(f"{destination} {route}", lambda: sum(it.requests for it in rows(*where)) >= total)
    sums = {}
    for row in rows(*where):
        a, b, c = sums.get(name := f"{row.service}/{row.subset}", (0, 0, 0))
        sums[name] = (a + row.requests, b + row.failures, c + row.client_errors)
    return sums


def tapped(mesh, **fields):
    fields.setdefault("outgoing", False)

    def matches(record):
        return all(getattr(record, name) == value for name, value in fields.items())

    return wait_for(f"a record with {fields}", lambda: next(filter(matches, mesh.tapped), None))


def test_requests_count_for_the_route_and_the_subset_that_answered(mesh):
    legs = Counter(get(mesh.api, f"/x{at}").headers["leg"] for at in range(40))
    for path in ("/failover", "/none", "/fault", "/retry/500", "/billing"):
        get(mesh.api, path)
    for path in ("/results", "/results/404", "/results/500"):
        get(mesh.api, path)
    with pytest.raises((http.client.HTTPException, ConnectionError)):
        get(mesh.api, "/results/cut")
    expected = {
        "default": {f"api/{name}": (count, 0, 0) for name, count in legs.items()},
        "/failover*": {"api/v2": (1, 0, 0)},
        "/none*": {"/" if mesh.is_older else "api/none": (1, 1, 0)},
        "/fault*": {"/": (1, 1, 0)},
        "/retry*": {"api/v1": (1, 1, 0)},
        "/billing*": {"billing/": (1, 0, 0)},
        "/results*": {"api/v1": (4, 2, 1)},
    }
    for route, sums in expected.items():
        assert counted(mesh, "web", "api", route, sum(it[0] for it in sums.values())) == sums
    dead_end = tapped(mesh, outgoing=True, source="web", path="/none")
    assert (dead_end.status, dead_end.reason) == (503, "no healthy upstream")
    assert tapped(mesh, outgoing=True, path="/failover").subset == "v2"
    assert not tapped(mesh, outgoing=True, path="/results/500").reason


def test_grpc_calls_are_judged_by_their_status(mesh):
    with grpc.insecure_channel(f"127.0.0.1:{mesh.cart}") as channel:
        for name in ("OK", "NOT_FOUND", "INTERNAL"):
            for request in (b"", b"x"):
                call = channel.unary_stream(f"/shop.Cart/{name}")(request, timeout=20)
                assert not request or next(call) == request
                assert call.code().name == name
        call = channel.unary_stream("/shop.Cart/Watch")(b"x")
        next(call)
        call.cancel()
        assert counted(mesh, "web", "cart", "default", 7) == {"cart/": (7, 2, 2)}
    assert sum(it.cancelled for it in rows(mesh, "web", "cart", "default")) == 1
    failed = tapped(mesh, path="/shop.Cart/INTERNAL")
    assert (failed.status, failed.grpc_status, failed.outcome) == (200, 13, "failed")
    assert failed.route == "x"
    assert tapped(mesh, path="/shop.Cart/Watch").outcome == "ok"

    def failures():
        paths = (each for report in mesh.reports for each in report.paths if each.failures)
        return {(each.path, each.last_failure) for each in paths if "shop" in each.path}

    wait_for("the method", lambda: failures() == {("/shop.Cart/INTERNAL", "INTERNAL")})


def test_the_callee_taps_the_route_and_the_intention(mesh):
    forged = {ROUTE_HEADER: "forged", "x-lictor-route": "forged"}
    for port, path in ((mesh.api, "/a%20b/x?key=secret"), (mesh.billing, "/plain")):
        assert not forged.keys() & get(port, path, forged).json()["headers"].keys()
    assert get(mesh.api, "/a%20b/admin").status == 403
    expected = {
        "/a%20b/x": ("api", "/a%20b*", "ok", "web => api (allow)"),
        "/a%20b/admin": ("api", "/a%20b*", "denied", "web => api (deny)"),
        "/plain": ("billing", "", "ok", "default (allow)"),
    }
    for path, fields in expected.items():
        found = tapped(mesh, source="web", path=path)
        assert (found.destination, found.route, found.outcome, found.intention) == fields


def test_both_sides_tap_a_valid_trace_id(mesh):
    get(mesh.api, "/a%20b/untraced", {"traceparent": "secret\xff"})
    get(mesh.api, "/a%20b/traced", {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"})
    for outgoing in (False, True):
        assert tapped(mesh, outgoing=outgoing, path="/a%20b/traced").trace_id == "a" * 32
        assert not tapped(mesh, outgoing=outgoing, path="/a%20b/untraced").trace_id


def test_gateways_count_and_tap_their_routes(mesh):
    wait_for_status(mesh.front, 200, "/pay", {ROUTE_HEADER: "forged"})
    wait_for_status(mesh.door, 200, "/failover")
    get(mesh.front, "/moved")
    get(mesh.front, "/unknown")
    assert counted(mesh, "front", "front", "shop: /moved*", 1) == {"/": (1, 0, 0)}
    assert "billing/" in counted(mesh, "front", "billing", "shop: /pay*", 1)
    assert "api/v2" in counted(mesh, "door", "api", "/failover*", 1)
    for source in ("", "front"):
        assert tapped(mesh, source=source, path="/pay", status=200).route == "shop: /pay*"
    assert tapped(mesh, source="door").route == "/failover*"
    assert tapped(mesh, path="/unknown").status == 404


def test_long_connections_count_while_they_are_open_and_outlast_new_weights(mesh):
    def now_open():
        last = next(each for each in reversed(mesh.reports) if each.service == "web")
        assert sum(it.open for it in last.edges) == sum(it.open for it in last.routes)
        return {(it.service, it.subset): it.open for it in last.routes if it.open}

    web = mesh.envoys["web"]
    with ExitStack() as stack:
        for port, last in (
            (mesh.api, "stream"),
            (mesh.api, "hang"),
            (mesh.db, ""),
            (mesh.gone, ""),
        ):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            client.sendall(
                f"GET /long/{last} HTTP/1.1\r\nHost: a\r\nX-Request-Id: 1\r\n\r\n".encode()
            )
        listeners, routes = web.stat("listener_modified"), web.stat("rds.api.config_reload$")
        split(mesh.agent, 60)
        wait_for("the new weights", lambda: web.stat("rds.api.config_reload$") > routes)
        wait_for("them", lambda: now_open() == {("api", "v1"): 2, ("db", "v2"): 1})
        assert web.stat("listener_modified") == listeners
    assert counted(mesh, "web", "api", "/long*", 2) == {"api/v1": (2, 1, 0)}
    assert sum(it.cancelled for it in rows(mesh, "web", "api", "/long*")) == 1
    wait_for("their end", lambda: not now_open())
    assert counted(mesh, "web", "db", "", 1) == {"db/v2": (1, 0, 0)}
    assert counted(mesh, "web", "gone", "", 1) == {"/" if mesh.is_older else "gone/": (1, 1, 0)}
    assert tapped(mesh, protocol="tcp", destination="db").intention == "default (allow)"
    assert "no healthy" in tapped(mesh, outgoing=True, destination="gone").reason
    for outgoing in (False, True):
        assert tapped(mesh, outgoing=outgoing, path="/long/hang").reason == CALLER_LEFT
