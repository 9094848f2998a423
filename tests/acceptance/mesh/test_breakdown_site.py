"""On the reference site, a team's figures by subset and route equal its load generator's."""

import json
import os
import subprocess
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http.server import ThreadingHTTPServer

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.envoy import Reflect, get
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.site.layout import GATEWAY
from support.soak import SOAK

grpc = pytest.importorskip("grpc")

pytestmark = pytest.mark.timeout(400)

AGENT, TEAM = "c0", "shop"
HTTP, GRPC = "shop-stock", "shop-price"
BUILTIN, ENVOY = "shop-till", "shop-kiosk"
REQUESTS = 1000 if SOAK else 30
"""From each caller to each service."""
PATHS = {"/s.S/Get": "default", "/s.S/Order": "/s.S/Order*", "/s.S/Missing": "default"}
"""Each with its route's label. ``v2`` fails orders."""
COUNTS = ("Requests", "Failures", "ClientErrors")


def result_of(subset, path):
    if path == "/s.S/Missing":
        return "ClientErrors"
    return "Failures" if (subset, path) == ("v2", "/s.S/Order") else ""


@contextmanager
def http_server(subset):
    class Handler(Reflect):
        def do_GET(self):  # noqa: N802
            statuses = {"ClientErrors": 404, "Failures": 500, "": 200}
            self.send_response(statuses[result_of(subset, self.path)])
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(subset.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@contextmanager
def grpc_server(subset):
    def answer(path, _, context):
        if result_of(subset, path) == "ClientErrors":
            context.abort(grpc.StatusCode.NOT_FOUND, subset)
        if result_of(subset, path) == "Failures":
            context.send_initial_metadata(())  # so this status is in the trailers
            context.abort(grpc.StatusCode.INTERNAL, subset)
        return subset.encode()

    class Handler(grpc.GenericRpcHandler):
        def service(self, call):
            return grpc.unary_unary_rpc_method_handler(partial(answer, call.method))

    with ThreadPoolExecutor(4) as threads:
        server = grpc.server(threads, handlers=[Handler()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield port
        finally:
            server.stop(None).wait()


def call_http(port, path):
    return get(port, path, {"Host": f"{HTTP}.test"}).body.decode()


def call_grpc(port, path):
    options = [("grpc.default_authority", f"{GRPC}.test"), ("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(f"127.0.0.1:{port}", options) as channel:
        try:
            return channel.unary_unary(path)(b"", timeout=30).decode()
        except grpc.RpcError as error:
            return error.details()


class Team:
    """Adds services to the site, and removes them with ``cleanup``."""

    def __init__(self, site, directory, cleanup):
        self.site, self.directory, self.cleanup = site, directory, cleanup
        self.proxies = []

    def request(self, method, path, body=b"", holder=TEAM):
        response = self.site.run(self.site.api(AGENT, holder).request(method, path, body))
        assert response.status == 200, response.text
        return response

    def write(self, kind, name, holder=TEAM, **fields):
        self.request("PUT", "/v1/config", {"Kind": kind, "Name": name} | fields, holder)
        self.cleanup.callback(self.request, "DELETE", f"/v1/config/{kind}/{name}", holder=holder)

    def instance(self, name, subset, port, upstreams=(), *, is_envoy):
        id_ = f"{name}-{subset}"
        token = self.site.run(self.site.grant(name, ServiceIdentities=[{"ServiceName": name}]))
        listed = [{"DestinationName": to, "LocalBindPort": at} for to, at in upstreams]
        sidecar = {
            "Port": free_port(),
            "Checks": [{"Name": "up", "TTL": "1h", "Status": "passing"}],
            "Proxy": {"Config": {"bind_address": "127.0.0.1"}, "Upstreams": listed},
        }
        body = {"ID": id_, "Name": name, "Port": port, "Meta": {"version": subset}}
        body["Connect"] = {"SidecarService": sidecar}
        self.request("PUT", "/v1/agent/service/register", body, name)
        self.cleanup.callback(self.request, "PUT", f"/v1/agent/service/deregister/{id_}")
        (folder := self.directory / id_).mkdir()
        proxy = self.site.new_proxy(AGENT, token, folder, f"-sidecar-for={id_}", is_envoy=is_envoy)
        self.cleanup.callback(proxy.kill if is_envoy else proxy.stop)
        self.proxies.append(proxy.launch())

    def canary(self, name, protocol, server):
        subsets = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}
        splits = [{"Weight": 70, "ServiceSubset": "v1"}, {"Weight": 30, "ServiceSubset": "v2"}]
        callers = [{"Name": it, "Action": "allow"} for it in (BUILTIN, ENVOY, GATEWAY)]
        self.write("service-defaults", name, Protocol=protocol)
        self.write("service-intentions", name, Sources=callers)
        self.write("service-resolver", name, Subsets=subsets)
        self.write("service-splitter", name, Splits=splits)
        orders = {"Match": {"HTTP": {"PathPrefix": "/s.S/Order"}}}
        self.write("service-router", name, Routes=[orders])
        rule = {"Services": [{"Name": name}]}
        rules = [rule | {"Matches": [{"Path": {"Match": "prefix", "Value": "/s.S/Order"}}]}, rule]
        route = {"Parents": [{"Name": GATEWAY}], "Hostnames": [f"{name}.test"], "Rules": rules}
        self.write("http-route", name, "operator", **route)
        for subset in subsets:
            port = self.cleanup.enter_context(server(subset))
            self.instance(name, subset, port, is_envoy=protocol == "grpc" or subset == "v2")

    def totals(self):
        return totals_of(
            row
            for service in (HTTP, GRPC)
            for by in ("subsets", "routes")
            for row in self.request("GET", f"/v1/lictor/traffic/{by}?service={service}").json()[
                "Rows"
            ]
        )

    def stat(self, by):
        command = [*lictor_command(), "connect", "stat", f"-by={by}", "-format=json"]
        variables = os.environ | self.site.environment(TEAM)
        return json.loads(subprocess.check_output(command, env=variables, timeout=60))

    def scraped(self):
        text = self.request("GET", "/v1/agent/metrics?format=prometheus", holder="operator").text
        names = (f"lictor_mesh_route_{it}" for it in ("requests", "failures", "client_errors"))
        families = {each.name: each for each in text_string_to_metric_families(text)}
        found = Counter()
        for name, count in zip(names, COUNTS, strict=True):
            for _, labels, value, *_ in families[name].samples:
                if labels["destination"] in {HTTP, GRPC}:
                    found[labels["target"], labels["subset"], count] += value
                    found[labels["destination"], labels["route"], count] += value
        return found


def totals_of(rows):
    return Counter(
        {
            (row["Service"], row["Subset"] or row["Route"], count): row["Total"][count]
            for row in rows
            for count in COUNTS
            if row["Service"] in {HTTP, GRPC}
        }
    )


def test_counts_equal_those_of_the_load_generator(process_site, tmp_path):
    process_site.load.is_paused = not SOAK
    gateway, ports = process_site.port(GATEWAY), [free_port() for _ in range(3)]
    calls = [*zip((HTTP, HTTP, GRPC), ports, strict=True), (HTTP, gateway), (GRPC, gateway)]

    def send(number):
        (service, port), path = calls[number % len(calls)], list(PATHS)[number % len(PATHS)]
        subset = (call_http if service == HTTP else call_grpc)(port, path)
        assert subset in {"v1", "v2"}, (service, port == gateway)
        route = f"{service}: {PATHS[path]}" if port == gateway else PATHS[path]
        counts = filter(None, ("Requests", result_of(subset, path)))
        return Counter((service, name, count) for count in counts for name in (subset, route))

    with ExitStack() as cleanup:
        team = Team(process_site, tmp_path, cleanup)
        team.canary(HTTP, "http", http_server)
        team.canary(GRPC, "grpc", grpc_server)
        for proxy in team.proxies:
            proxy.start()
        team.instance(BUILTIN, "v1", free_port(), calls[:1], is_envoy=False)
        team.instance(ENVOY, "v1", free_port(), calls[1:3], is_envoy=True)
        for proxy in team.proxies[-2:]:
            proxy.start()
        with ThreadPoolExecutor(8) as threads:
            sent = sum(threads.map(send, range(REQUESTS * len(calls))), Counter())
        print(*sorted(sent.items()), sep="\n")
        with suppress(AssertionError, TimeoutError):  # the comparison below shows the difference
            wait_for("the reports", lambda: team.totals() == sent)
        rows = team.stat("subset") + team.stat("route")
        assert +totals_of(rows) == sent
        assert all(row["Service"].startswith(TEAM) for row in rows)
        assert +team.scraped() == sent
