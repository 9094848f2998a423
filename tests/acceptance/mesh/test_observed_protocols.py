"""Redis, a server that speaks first and gRPC, under a wrong protocol and after its correction."""

import os
import shlex
import socket
import subprocess
from contextlib import ExitStack, suppress

import grpc
import pytest
from support import programs
from support.envoy import Envoy, grpc_application, xds_agent
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.sidecars import Sidecar, dial, register
from support.site.ordinary import SpeaksFirst, serving

pytestmark = [pytest.mark.needs_envoy, pytest.mark.needs_redis]

PING, PONG = b"*1\r\n$4\r\nPING\r\n", b"+PONG\r\n"
ALL_HTTP = 'Kind = "proxy-defaults"\nName = "global"\nConfig { protocol = "http" }'


class Mesh:
    """``web`` calls ``redis``, ``mail`` and ``cart``, all with one kind of proxy."""

    def __init__(self, stack, directory, proxy):
        self.agent = agent = xds_agent(directory)
        stack.callback(agent.stop)
        ports = {
            "redis": free_port(),
            "mail": stack.enter_context(serving(SpeaksFirst, "mail")),
            "cart": stack.enter_context(grpc_application("cart")),
        }
        path = programs.find("redis-server")
        words = [path, "--port", str(ports["redis"]), "--bind", "127.0.0.1", "--save", ""]
        redis = subprocess.Popen(words, env=programs.environment(path), cwd=directory)
        stack.callback(stack.enter_context(redis).kill)
        for name, port in ports.items():
            register(agent, name, port)
        self.local = {name: free_port() for name in ports}
        register(agent, "web", free_port(), upstreams=self.local)
        proxies = [proxy(agent, [f"-sidecar-for={it}"], directory) for it in (*ports, "web")]
        for each in proxies:
            stack.callback(each.launch().kill if proxy is Envoy else each.launch().stop)
        for each in proxies:
            each.start()

    def run(self, command):
        words = [*lictor_command(), *shlex.split(command)[1:]]
        variables = os.environ | {"CONSUL_HTTP_ADDR": self.agent.address}
        return subprocess.run(
            words, env=variables, capture_output=True, text=True, timeout=60, check=False
        )

    def channel(self):
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        return grpc.insecure_channel(f"127.0.0.1:{self.local['cart']}", options)

    def working(self):
        """The services that answer on a new connection."""
        found = set()
        for name, sent, expected in (("redis", PING, PONG), ("mail", b"", b"220")):
            address = ("127.0.0.1", self.local[name])
            with suppress(OSError), socket.create_connection(address, timeout=1.5) as connection:
                connection.sendall(sent)
                found |= {name} if connection.recv(100).startswith(expected) else set()
        with suppress(grpc.RpcError), self.channel() as channel:
            channel.unary_unary("/shop.Cart/Get")(b"", timeout=5)
            found.add("cart")
        return found

    def traffic(self, part):
        return self.agent.get("/v1/lictor/traffic").get(part, [])


@pytest.mark.parametrize("proxy", [Sidecar, Envoy])
def test_a_wrong_protocol_is_named_before_and_after_its_write(tmp_path, proxy):
    with ExitStack() as stack:
        mesh = Mesh(stack, tmp_path, proxy)
        wait_for("all services", lambda: len(mesh.working()) == 3, interval=0.5)
        with dial(mesh.local["redis"]) as redis, dial(mesh.local["mail"]), mesh.channel() as cart:
            redis.sendall(PING * 100)
            cart.unary_unary("/shop.Cart/Get")(b"", timeout=30)

            def are_open():
                edges = [it for it in mesh.traffic("Edges") if it.get("Open")]
                return len(edges) == 3 and edges[2].get("SentBytes", 0) >= len(PING) * 100

            wait_for("open connections and their bytes", are_open, interval=0.5)
            observed = [it.get("Observed") for it in mesh.traffic("Protocols")]
            assert observed == ([None] * 3 if proxy is Envoy else ["grpc", "server-first", "other"])
            stat = mesh.run("lictor connect stat")
            assert (stat.stdout.count("tcp"), "%" in stat.stdout) == (3, False)

        (folder := tmp_path / "site").mkdir()
        (folder / "all.hcl").write_text(ALL_HTTP)
        for command in ("plan", "apply"):
            warnings = mesh.run(f"lictor {command} {folder}").stderr
            assert all(f"set-protocol {name}" in warnings for name in mesh.local)
        wait_for("the outage", lambda: not mesh.working(), interval=0.5)
        expected = {"cart", "redis"} | (set() if proxy is Envoy else {"mail"})

        def corrections():
            mesh.working()
            edges = (it for it in mesh.traffic("Edges") if it["Protocol"] == "http")
            failing = {it["Destination"] for it in edges if it["SuccessRate"] == 0}
            found = [it for it in mesh.traffic("Protocols") if it.get("Problem") == "mismatch"]
            is_complete = failing == {it["Service"] for it in found} == expected
            return is_complete and [it["Command"] for it in found]

        commands = wait_for("the mismatches", corrections)
        doctor, stat = mesh.run("lictor doctor"), mesh.run("lictor connect stat")
        entry = {"Kind": "service-defaults", "Name": "redis", "MaxInboundConnections": 77}
        mesh.agent.put("/v1/config", entry)
        for command in commands:
            assert command in " ".join(doctor.stdout.split())
            assert command in stat.stderr
            done = mesh.run(command)
            assert (done.returncode, done.stderr) == (0, "")
        wait_for("the recovery", lambda: mesh.working() == expected, interval=0.5)
        assert mesh.agent.get("/v1/config/service-defaults/redis").items() >= entry.items()
        assert mesh.run("lictor connect stat cart").stdout.split("\n")[1].split()[1] == "grpc"
        deleted = mesh.run("lictor config delete -kind=service-defaults -name=redis")
        assert "set-protocol redis tcp" in deleted.stderr
