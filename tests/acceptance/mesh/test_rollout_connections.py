"""After an undo, clients that keep one connection reach the old version, on both data planes."""

import socket
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

import pytest
from support import programs
from support.envoy import Envoy, Reflect, grpc_application, xds_agent
from support.node_proxy import NodeProxy
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.sidecars import ALWAYS_PASSING, register
from support.site.ordinary import SpeaksFirst, serving

grpc = pytest.importorskip("grpc")

pytestmark = [pytest.mark.needs_envoy, pytest.mark.needs_redis, pytest.mark.timeout(300)]

VERSIONS = ("v1", "v2")
UPGRADE = b"GET / HTTP/1.1\r\nHost: chat\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"


class Upgrades(Reflect):
    wbufsize = 0

    def do_GET(self):  # noqa: N802
        self.wfile.write(b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        SpeaksFirst.handle(self)
        self.close_connection = True


@contextmanager
def redis(directory, version):
    path, port = programs.find("redis-server"), free_port()
    command = [path, "--port", str(port), "--bind", "127.0.0.1", "--dbfilename", version]
    with subprocess.Popen(command, cwd=directory, env=programs.environment(path)) as process:
        try:
            yield port
        finally:
            process.kill()


class LineClient:
    """Keeps one connection, and replaces it only after it has failed."""

    def __init__(self, port, question=b"NOOP\r\n", opening=None):
        self._port, self._question, self._opening = port, question, opening
        self._file = None

    def version(self):
        with suppress(OSError):
            if self._file is None:
                with socket.create_connection(("127.0.0.1", self._port), 10) as connection:
                    self._file = connection.makefile("rwb", buffering=0)
                if self._opening is not None:
                    self._exchange(self._opening, ["220 ready"])
            return self._exchange(self._question, VERSIONS)
        return self.close()

    def _exchange(self, sent, expected):
        self._file.write(sent)
        while (line := self._file.readline()) and not line.startswith(b"HTTP/1.1 5"):
            if (text := line.decode().strip()) in expected:
                return text
        raise ConnectionError

    def close(self):
        if self._file is not None:
            self._file.close()
            self._file = None


class GRPCClient:
    def __init__(self, port):
        self._channel = grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])
        self.close = self._channel.close

    def version(self):
        with suppress(grpc.RpcError):
            return self._channel.unary_unary("/a.A/B")(b"", 10, wait_for_ready=True).decode()
        return None


CLIENTS = {
    "redis": partial(LineClient, question=b"CONFIG GET dbfilename\r\n"),
    "mail": partial(LineClient, opening=b""),
    "chat": partial(LineClient, opening=UPGRADE),
    "votes": GRPCClient,
}


def release_v2(agent, name, server, stack):
    for version in VERSIONS:
        sidecar = {"Port": free_port(), "Address": "127.0.0.1", "Checks": ALWAYS_PASSING}
        sidecar["Proxy"] = {"Config": {"bind_address": "127.0.0.1"}}
        body = {"Name": name, "ID": f"{name}-{version}", "Meta": {"version": version}}
        body["Port"] = stack.enter_context(server(version))
        agent.put("/v1/agent/service/register", body | {"Connect": {"SidecarService": sidecar}})
    subsets = {each: {"Filter": f"Service.Meta.version == {each}"} for each in VERSIONS}
    released = {"Subsets": subsets, "DefaultSubset": "v2", "Meta": {"lictor-previous": "v1"}}
    agent.put("/v1/config", {"Kind": "service-resolver", "Name": name} | released)


def test_no_call_reaches_the_bad_version_after_an_undo(tmp_path, tmp_path_factory):
    with ExitStack() as stack:
        agent = xds_agent(tmp_path)
        stack.callback(agent.kill)
        for name, protocol in (("chat", "http"), ("votes", "grpc")):
            agent.put(
                "/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": protocol}
            )
        release_v2(agent, "redis", partial(redis, tmp_path), stack)
        release_v2(agent, "mail", partial(serving, SpeaksFirst), stack)
        release_v2(agent, "chat", partial(serving, Upgrades), stack)
        release_v2(agent, "votes", grpc_application, stack)
        ports = {it: {name: free_port() for name in CLIENTS} for it in ("builtin", "envoy")}
        for caller, upstreams in ports.items():
            register(agent, caller, free_port(), upstreams=upstreams)
        ports["edge"] = {"chat": free_port()}
        listener = {"Port": ports["edge"]["chat"], "Protocol": "http"}
        listener["Services"] = [{"Name": "chat", "Hosts": ["chat"]}]
        agent.put(
            "/v1/config", {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]}
        )
        gateway = ["-gateway=ingress", "-register", "-service=edge"]
        folder = partial(tmp_path_factory.mktemp, "proxy")
        proxies = [
            NodeProxy(agent, ['-filter=ID != "envoy-sidecar-proxy"'], folder()),
            Envoy(agent, ["-sidecar-for=envoy"], folder(), drain_time=None),
            Envoy(agent, [*gateway, f"-address=127.0.0.1:{free_port()}"], folder()),
        ]
        for proxy in proxies:
            stack.callback(proxy.launch().kill if isinstance(proxy, Envoy) else proxy.launch().stop)
        for proxy in proxies:
            proxy.start(seconds=60)
        clients = {
            (caller, name): stack.enter_context(closing(CLIENTS[name](port)))
            for caller, upstreams in ports.items()
            for name, port in upstreams.items()
        }
        for key, client in clients.items():
            wait_for(f"{key} reaches v2", lambda it=client: it.version() == "v2", seconds=60)

        command = [*lictor_command(), "rollout", f"-http-addr={agent.address}", "-undo"]
        running = {it: stack.enter_context(subprocess.Popen([*command, it])) for it in CLIENTS}
        while running:  # each command has a timeout
            time.sleep(0.2)
            for name in [name for name, process in running.items() if process.poll() is not None]:
                assert running.pop(name).returncode == 0, name
                own = {key: each for key, each in clients.items() if key[1] == name}
                found = {key: each.version() or each.version() for key, each in own.items()}
                assert found == dict.fromkeys(own, "v1")
