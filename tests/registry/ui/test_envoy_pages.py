"""Every tab of services and gateways that real proxies serve, while calls flow."""

from __future__ import annotations

import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect
from support.browser import new_tab
from support.envoy import Envoy, Reflect, get, grpc_application, grpc_client, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import Sidecar, register
from support.ui_site import look_at

pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.slow,
    pytest.mark.needs_browser,
    pytest.mark.needs_envoy,
]

GATEWAYS = {"door": "ingress", "exit": "terminating", "front": "api"}
TABS = ("Traffic", "Instances", "Topology", "Tap", "Routing", "Intentions", "DNS", "Timeline")
BACKENDS = {
    ("door", "Routing"): r"^apihttp port \d+",
    ("front", "Routing"): "^billinghttp-route/shop",
    **{("exit", name): r"^billing[\d.]+/s[5-7]\d" for name in ("Traffic", "Topology", "Routing")},
}
"""The tabs that list the services behind a gateway."""
MAX_ROUNDS = 5000


class Application(Reflect):
    def do_GET(self):  # noqa: N802
        if self.path.endswith("/broken"):
            self.send_error(500)
        else:
            super().do_GET()


def configure(agent, ports):
    def write(kind, name, **fields):
        agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})

    for name in ("api", "canary", "billing", "cart"):
        write("service-defaults", name, Protocol="grpc" if name == "cart" else "http")
    splits = [
        {"Service": name, "Weight": 50, "ResponseHeaders": {"Set": {"target": name}}}
        for name in ("api", "canary")
    ]
    write("service-splitter", "api", Splits=splits)
    write("terminating-gateway", "exit", Services=[{"Name": "billing"}])
    listener = {"Port": ports.door, "Protocol": "http"}
    services = [{"Name": "api", "Hosts": ["*"]}]
    write("ingress-gateway", "door", Listeners=[listener | {"Services": services}])
    write("api-gateway", "front", Listeners=[listener | {"Name": "http", "Port": ports.front}])
    rules = [{"Services": [{"Name": "billing"}]}]
    write("http-route", "shop", Parents=[{"Name": "front"}], Rules=rules)


def start_mesh(stack, agent, ports, directory):
    """``web`` calls ``api``, ``cart`` and ``billing``. ``job`` has a built-in proxy."""
    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Application))
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.shutdown)
    for name in ("api", "canary"):
        register(agent, name, server.server_port)
    register(agent, "cart", stack.enter_context(grpc_application("cart")))
    billing = {"Service": "billing", "Port": server.server_port}
    agent.put("/v1/catalog/register", {"Node": "out", "Address": "127.0.0.1", "Service": billing})
    upstreams = {"api": ports.api, "cart": ports.cart, "billing": ports.billing}
    register(agent, "web", free_port(), upstreams=upstreams)
    register(agent, "job", free_port(), upstreams={"api": ports.job})
    proxies = [Sidecar(agent, ["-sidecar-for=job"], directory)]
    with_envoy = ("web", "api", "canary", "cart")
    proxies += (Envoy(agent, [f"-sidecar-for={name}"], directory) for name in with_envoy)
    for name, kind in GATEWAYS.items():
        flags = [f"-gateway={kind}", f"-service={name}", f"-address=127.0.0.1:{free_port()}"]
        proxies.append(Envoy(agent, [*flags, "-register"], directory))
    for proxy in proxies:
        proxy.launch()
        stack.callback(proxy.kill if isinstance(proxy, Envoy) else proxy.stop)
    for proxy in proxies:
        proxy.start()


class Load:
    """Calls everything in rounds, and counts the calls by source and by receiving service."""

    def __init__(self, ports, call_cart):
        self.ports, self.call_cart = ports, call_cart
        self.counts = Counter()
        self.stopped = threading.Event()

    def call(self, source, port, target, path="/"):
        response = get(port, path)
        self.counts[source, response.headers.get("target", target)] += 1
        return response.status

    def round(self):
        """Half of the calls through ``front`` fail. Return whether all had the expected result."""
        ports = self.ports
        results = [
            self.call("web", ports.api, "api"),
            self.call("job", ports.job, "api"),
            self.call("door", ports.door, "api"),
            self.call("web", ports.billing, "billing"),
            self.call("front", ports.front, "billing"),
            self.call("front", ports.front, "billing", "/broken"),
            *self.call_cart(count=1),
        ]
        self.counts["web", "cart"] += 1
        return results == [200, 200, 200, 200, 200, 500, "cart"]

    @contextmanager
    def running(self):
        def run():
            for _ in range(MAX_ROUNDS):
                if self.stopped.wait(0.2):
                    return
                assert self.round()

        with ThreadPoolExecutor(1) as threads:
            running = threads.submit(run)
            try:
                yield
            finally:
                self.stopped.set()
            running.result()


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    directory = tmp_path_factory.mktemp("envoy-pages")
    names = ("api", "cart", "billing", "job", "door", "front")
    ports = SimpleNamespace(**{name: free_port() for name in names})
    with ExitStack() as stack:
        agent = xds_agent(directory, "-ui")
        stack.callback(agent.kill)
        configure(agent, ports)
        start_mesh(stack, agent, ports, directory)
        load = Load(ports, stack.enter_context(grpc_client(f"127.0.0.1:{ports.cart}")))
        wait_for("working calls", load.round, interval=0.5)
        with load.running():
            yield SimpleNamespace(agent=agent, load=load)


@pytest.fixture(scope="module")
def tab(context, mesh):
    with new_tab(context, f"http://{mesh.agent.address}") as tab:
        tab.open("services")
        yield tab


def figure(tab, name):
    """A figure at the top of a service's page."""
    term = tab.page.get_by_role("term").get_by_text(name, exact=True)
    return tab.main.locator(".service-status .facts > div", has=term).locator("dd")


@pytest.mark.parametrize(
    ("service", "success", "neighbours", "request_"),
    [
        ("api", r"100%|9\d", ("web", "job", "door"), "GET /"),
        ("cart", r"100%|9\d", ("web",), "/shop.Cart/Get"),
        ("billing", r"[5-7]\d", ("web", "front"), "GET /broken"),
        ("door", r"100%|9\d", ("api", "canary"), "GET /"),
        ("front", r"[45]\d", ("billing",), "GET /broken"),
        ("exit", None, (), "GET /broken"),
    ],
    ids=["envoy", "grpc", "external", "ingress", "api-gateway", "terminating"],
)
def test_every_tab_shows_what_the_proxies_do(tab, service, success, neighbours, request_):
    """The success has a margin for the calls that failed while the proxies started."""
    tab.go(f"services/{service}/traffic")
    if success:
        expect(figure(tab, "Success")).to_have_text(re.compile(f"^({success})"))
    for name in TABS:
        tab.main.get_by_label("Sections").get_by_role("link", name=name).click()
        expect(tab.main.locator(".tabs [aria-current]")).to_have_text(name)
        if (service, name) in BACKENDS:
            expect(tab.main.locator("tbody tr")).to_have_text([re.compile(BACKENDS[service, name])])
        elif name == "Routing":
            expect(tab.main.locator(".node.good")).to_have_count(2 if service == "api" else 1)
        elif name in {"Traffic", "Topology"}:
            for neighbour in neighbours:
                expect(tab.main.locator(".diagram .node", has_text=neighbour)).to_have_count(1)
        elif name == "Instances":
            expect(tab.main.locator("tbody tr")).to_have_count(1)
        elif name == "Tap":
            tab.click("Start tap")
            expect(tab.main.locator("tbody")).to_contain_text(request_)
        expect(tab.page.locator("[aria-busy]")).to_have_count(0)
        tab.lacks(re.compile("undefined|NaN|null|The request failed|not available"))
        look_at(tab, f"envoy-{service}-{name.lower()}")
    assert tab.problems == []


def test_each_call_counts_once_for_the_service_that_got_it(mesh):
    def is_counted():
        edges = mesh.agent.get("/v1/lictor/traffic")["Edges"]
        counted.clear()
        counted.update({(it["Source"], it["Destination"]): it["Total"] for it in edges})
        return counted == mesh.load.counts

    counted = {}
    mesh.load.stopped.set()
    try:
        wait_for("the last reports", is_counted, interval=0.5, seconds=30)
    finally:
        assert counted == mesh.load.counts
