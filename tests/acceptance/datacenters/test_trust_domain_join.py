"""Requests through real sidecars and gateways, while their datacenter changes its trust domain."""

import http.client
import subprocess
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.server import ThreadingHTTPServer
from itertools import product

import pytest
from support.envoy import Envoy, Reflect, xds_agent
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.sidecars import ALWAYS_PASSING, Sidecar, application, dial, intend, outcome, register
from support.soak import SOAK

pytestmark = pytest.mark.needs_envoy

ROOTS = "/v1/agent/connect/ca/roots"
SHORT_LEAVES = '-hcl=connect { ca_config { leaf_cert_ttl = "30s" skip_validate = true } }'
PAUSE = 0.2 if SOAK else 1.0
"""Seconds between the requests of each pair. Every phase of a join is several times as long."""
CALLERS = {"web": Sidecar, "shop": Envoy, "guest": Envoy}
"""``guest`` is denied."""
CALLEES = {
    "builtin-tcp": Sidecar,
    "builtin-http": Sidecar,
    "envoy-tcp": Envoy,
    "envoy-http": Envoy,
    "linked-tcp": None,
    "linked-http": None,
}


EDGES = {"ingress": "builtin", "api": "envoy"}
"""The kinds of gateway at the edge, each with the sidecars that it calls."""


def write_edges(agent, ports):
    for kind, callee in EDGES.items():
        listeners = []
        for protocol in ("tcp", "http"):
            services = [{"Name": f"{callee}-{protocol}"}]
            listener = {"Port": ports[kind, f"{callee}-{protocol}"], "Protocol": protocol}
            if kind == "ingress":
                hosts = {"Hosts": ["127.0.0.1"]} if protocol == "http" else {}
                listeners.append(listener | {"Services": [services[0] | hosts]})
            else:
                listeners.append(listener | {"Name": protocol})
                route = {"Services": services}
                route = {"Rules": [route]} if protocol == "http" else route
                route |= {"Name": protocol, "Parents": [{"Name": kind, "SectionName": protocol}]}
                agent.put("/v1/config", {"Kind": f"{protocol}-route", **route})
        agent.put("/v1/config", {"Kind": f"{kind}-gateway", "Name": kind, "Listeners": listeners})


def write_entries(agent):
    for name in CALLEES:
        protocol = name.partition("-")[2]
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": protocol})
        intend(agent, "guest", name, "deny")
    linked = [{"Name": name} for name, kind in CALLEES.items() if kind is None]
    agent.put("/v1/config", {"Kind": "terminating-gateway", "Name": "exit", "Services": linked})


def build_mesh(stack, agent, ports, directory):
    """Start the proxies of the secondary, with a local port for each caller and callee."""
    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Reflect))
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.shutdown)
    apps = {"tcp": stack.enter_context(application()).port, "http": server.server_port}
    for name, kind in CALLEES.items():
        port = apps[name.partition("-")[2]]
        if kind is None:
            service = {"Service": name, "Port": port}
            agent.put(
                "/v1/catalog/register", {"Node": "out", "Address": "127.0.0.1", "Service": service}
            )
        else:
            register(agent, name, port)
    for name in CALLERS:
        register(agent, name, free_port(), upstreams={to: ports[name, to] for to in CALLEES})
    proxies = [
        kind(agent, [f"-sidecar-for={name}"], directory)
        for name, kind in (CALLERS | CALLEES).items()
        if kind
    ]
    for kind, name in {"terminating": "exit", "mesh": "border", **{it: it for it in EDGES}}.items():
        flags = [f"-gateway={kind}", "-register", f"-service={name}"]
        proxies.append(Envoy(agent, [*flags, f"-address=127.0.0.1:{free_port()}"], directory))
    for each in proxies:
        stack.callback(each.kill if isinstance(each, Envoy) else each.stop)
        each.launch()
    for each in proxies:
        each.start()


def call_from_primary(stack, primary, directory):
    """The port at which the primary calls ``envoy-tcp`` through the secondary's mesh gateway."""
    port = free_port()
    upstream = {"DestinationName": "envoy-tcp", "Datacenter": "dc2", "LocalBindPort": port}
    proxy = {"Upstreams": [upstream | {"MeshGateway": {"Mode": "remote"}}]}
    sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING, "Proxy": proxy}
    body = {"Name": "web", "Port": free_port(), "Connect": {"SidecarService": sidecar}}
    primary.put("/v1/agent/service/register", body)
    web = Sidecar(primary, ["-sidecar-for=web"], directory)
    stack.callback(web.stop)
    web.start()
    return port


def status_of(connection):
    try:
        connection.request("POST", "/")
        response = connection.getresponse()
        response.read()
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
    return response.status


def result_of(callee, port):
    """The result of one request on a new connection."""
    if callee.endswith("tcp"):
        return outcome(port)
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        return status_of(connection)


def expected(caller, callee):
    if callee.endswith("tcp"):
        return None if caller == "guest" else b"ping"
    return 403 if caller == "guest" else 200


@contextmanager
def traffic(ports):
    """Requests on new connections and on one that stays open; yields the count of each result."""
    results, done = Counter(), threading.Event()

    def run(caller, callee, port):
        with ExitStack() as stack:
            if callee.endswith("http"):
                client = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
                stack.enter_context(closing(client))
            else:
                lasting = stack.enter_context(dial(port))
            for _ in range(10_000):
                results[caller, callee, result_of(callee, port)] += 1
                if callee.endswith("http"):
                    results[caller, callee, status_of(client)] += 1
                elif caller != "guest":
                    lasting.sendall(b"ping")
                    results[caller, callee, lasting.recv(4)] += 1
                if done.wait(PAUSE):
                    return

    with ThreadPoolExecutor(len(ports)) as threads:
        running = [threads.submit(run, *pair, port) for pair, port in ports.items()]
        try:
            yield results
        finally:
            done.set()
    for pair, each in zip(ports, running, strict=True):
        assert each.exception() is None, (pair, results)


def federation(agent, *words):
    command = [*lictor_command(), "operator", "federation", *words, f"-http-addr={agent.address}"]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=180, check=False, cwd=agent.directory
    )


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "until", ["joined", pytest.param("expired", marks=[pytest.mark.release, pytest.mark.alone])]
)
def test_no_request_fails_and_the_denied_stay_denied(tmp_path, until):
    """Leaves that expire during the test leave only three seconds for each renewal."""
    leaves = [SHORT_LEAVES] if until == "expired" else []
    with ExitStack() as stack:
        primary = xds_agent(tmp_path / "dc1", '-hcl=primary_datacenter = "dc1"')
        stack.callback(primary.kill)
        wan = f"-retry-join-wan=127.0.0.1:{primary.ports.serf_wan}"
        agent = xds_agent(tmp_path / "dc2", "-datacenter=dc2", wan, *leaves, name="b")
        stack.callback(agent.kill)
        pairs = [
            *product(CALLERS, CALLEES),
            *((kind, name) for kind in EDGES for name in CALLEES if name.startswith(EDGES[kind])),
        ]
        ports = {pair: free_port() for pair in pairs}
        for each in (primary, agent):
            write_entries(each)
            write_edges(each, ports)
        old = wait_for("a CA", lambda: agent.get(ROOTS)["TrustDomain"])
        agent.stop()
        agent.arguments.append('-hcl=primary_datacenter = "dc1"')
        agent.restart()
        build_mesh(stack, agent, ports, tmp_path)
        across = call_from_primary(stack, primary, tmp_path)
        for (caller, callee), port in ports.items():
            wanted = expected(caller, callee)
            wait_for(f"{caller} to {callee}", lambda: result_of(callee, port) == wanted)  # noqa: B023
        assert outcome(across) is None

        with traffic(ports) as results:
            joined = federation(agent, "join", "-yes")
            assert joined.returncode == 0, joined.stdout + joined.stderr
            wait_for(
                "the join",
                lambda: not federation(agent, "status").returncode,
                seconds=120,
                interval=3,
            )
            assert outcome(across) == b"ping"
            assert agent.get(ROOTS)["OtherTrustDomains"] == [old]

            def is_dropped():
                roots = agent.get(ROOTS)
                return len(roots["Roots"]) == 1 and "OtherTrustDomains" not in roots

            if until == "expired":
                wait_for("the end of the former trust domain", is_dropped, seconds=120, interval=1)
            count = results.total()
            wait_for("more requests", lambda: results.total() > count + 4 * len(ports), interval=1)
        assert set(results) == {(*pair, expected(*pair)) for pair in ports}, results
        assert outcome(across) == b"ping"
        print(f"{results.total()} requests")
