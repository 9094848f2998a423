"""Real Envoys behind ``lictor connect envoy``, and agents that serve xDS."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from importlib.util import find_spec
from pathlib import Path

from lictor.connect.envoy.launch import packaged_binary
from support import processes
from support.command_lines import last_wins
from support.polling import wait_for
from support.processes import MESH, Agent, free_port
from support.sidecars import TIMEOUT, Sidecar
from support.soak import LOAD_PAUSE

# the tests fork only to exec, which gRPC need not prepare for
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

HAS_ENVOY = bool(packaged_binary() and find_spec("grpc") and find_spec("xds"))
OLDEST_ENVOY_VERSION = "1.36.2"


def oldest_envoy():
    """The oldest Envoy that can be installed, or ``None`` if ``get_peers.sh`` has not run."""
    path = processes.peers() / f"envoy-{OLDEST_ENVOY_VERSION}"
    return str(path) if path.exists() else None


def xds_arguments(port=None):
    """The arguments that make an agent serve xDS."""
    return [MESH, f"-grpc-port={port or free_port()}"]


def xds_agent(directory, *arguments, name="xds") -> Agent:
    """A started server with the mesh and a gRPC port."""
    agent = processes.lictor(directory, name=name)
    agent.arguments = [*xds_arguments(), processes.METRICS, *arguments]
    agent.start()
    return agent


def streams(agent, token=""):
    """The agent's xDS streams, by proxy ID."""
    found = agent.request("GET", "/v1/lictor/xds", headers={"X-Consul-Token": token})
    assert found.status == 200, found.text
    return {each["ProxyID"]: each for each in found.json()}


@dataclass
class Envoy(Sidecar):
    """``connect envoy``, with the interface of the built-in sidecar."""

    threads: int = 1
    drain_time: int | None = 1
    """``None`` leaves the command's default."""

    def launch(self):
        environment = {**os.environ, "PYTHONSAFEPATH": "1", "CONSUL_HTTP_TOKEN": self.token}
        words = [
            *("connect", "envoy", f"-http-addr={self.agent.address}"),
            *(f"-admin-bind=127.0.0.1:{self.admin}", f"-envoy-binary={packaged_binary()}"),
            *self.arguments,
            *("--", "--concurrency", str(self.threads), "-l", "warn"),
            *("--file-flush-interval-msec", "50"),
            *(("--drain-time-s", str(self.drain_time)) if self.drain_time else ()),
        ]
        command = [*self.command, *last_wins(words)]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment
            )
        return self

    def start(self, *, seconds=TIMEOUT):
        """Start it unless it was launched, and wait until it serves."""
        if self.process is None:
            self.launch()
        self.until(lambda: self.ask("/ready") == b"LIVE\n", "a ready Envoy", seconds=seconds)
        return self

    def stat(self, pattern):
        """The sum of the statistics whose names match."""
        found = json.loads(self.ask(f"/stats?format=json&filter={pattern}"))["stats"]
        return sum(each.get("value", 0) for each in found)

    def is_probing(self):
        """Whether the agent is still enforcing a deny, which ends in a drain if it is idle."""
        return "lictor.probe" in json.loads(self.ask("/runtime"))["entries"]

    def is_draining(self):
        """Whether it still has a listener or a filter chain that was replaced."""
        return self.stat("^listener_manager.total_.*_draining") > 0

    def kill(self):
        """Kill the parent, and wait until Envoy has died with it."""
        if self.process is None:
            return
        children = self.workers() if self.process.poll() is None else []
        process, self.process = self.process, None
        process.kill()
        process.wait()
        wait_for("the end of Envoy", lambda: not any(map(is_running, children)))


def is_running(pid):
    """Whether a process still has a thread that can hold its sockets."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
    return not ("State:\tZ" in status and "Threads:\t1\n" in status)


class Reflect(BaseHTTPRequestHandler):
    """Answers with the path and the headers that it got."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_GET(self):
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = json.dumps({"path": self.path, "headers": headers}).encode()
        self.send_response(403 if "x-refuse" in headers and self.path.startswith("/authz") else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_DELETE = do_GET  # noqa: N815

    def log_message(self, *_):
        pass


@contextmanager
def grpc_application(name):
    """A gRPC server whose every method answers with ``name``; yields its port."""
    import grpc

    class Any(grpc.GenericRpcHandler):
        def service(self, _):
            return grpc.unary_unary_rpc_method_handler(lambda *_: name.encode())

    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads, handlers=[Any()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield port
        finally:
            server.stop(None).wait()


GRPC_CLIENT = """
import sys, grpc
target, secure = sys.argv[1], len(sys.argv) > 2
credentials = grpc.xds_channel_credentials(grpc.ssl_channel_credentials())
channel = grpc.secure_channel(target, credentials) if secure else grpc.insecure_channel(target)
for method in sys.stdin:
    try:
        print(channel.unary_unary(method.strip())(b"", timeout=20).decode(), flush=True)
    except grpc.RpcError as error:
        print(error.code().name, flush=True)
"""
"""One channel in a process of its own: gRPC reads its bootstrap once."""


@contextmanager
def grpc_client(*arguments, bootstrap=""):
    """Yields a function that counts the answers to some calls of a method."""
    with subprocess.Popen(
        [sys.executable, "-c", GRPC_CLIENT, *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "GRPC_XDS_BOOTSTRAP": str(bootstrap)},
    ) as process:

        def answers(method="/shop.Cart/Get", count=12):
            print(*[method] * count, sep="\n", file=process.stdin, flush=True)
            return Counter(process.stdout.readline().strip() for _ in range(count))

        try:
            yield answers
        finally:
            process.kill()


def get(port, path="/", headers=None, method="GET"):
    """One HTTP request on a new connection: the status, the headers and the body."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)
    try:
        connection.request(method, path, headers=headers or {})
        response = connection.getresponse()
        names = {name.lower(): value for name, value in response.getheaders()}
        return processes.Response(response.status, names, response.read())
    finally:
        connection.close()


def wait_for_status(port, status, path="/", headers=None):
    """The first response with ``status``."""

    def has_status():
        try:
            response = get(port, path, headers)
        except OSError, http.client.HTTPException:
            return None
        return response.status == status and response

    return wait_for(f"status {status} for {path}", has_status, seconds=20)


@contextmanager
def load(port):
    """Continuous requests from three clients; yields the count of each status."""
    statuses, done = Counter(), threading.Event()

    def run():
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as client:
            for _ in range(100_000):
                client.request("POST", "/")
                response = client.getresponse()
                response.read()
                statuses[response.status] += 1
                if done.wait(LOAD_PAUSE):
                    return

    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(run) for _ in range(3)]
        try:
            yield statuses
        finally:
            done.set()
        for each in clients:
            each.result()
