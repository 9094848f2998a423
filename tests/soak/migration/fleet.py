"""Three servers of Consul, three of Lictor and three hosts, each in a network namespace.

All use the default ports, verified TLS, a gossip key, and ACLs that deny by default.
"""

from __future__ import annotations

import http.client
import json
import os
import shutil
import signal
import subprocess
import uuid
from contextlib import closing, suppress
from pathlib import Path

from support.machines import NET, run
from support.namespaces import Namespace
from support.polling import wait_for
from support.processes import Response, consul_binary, lictor_command

from soak import programs

MANAGEMENT = "5f0c2a9e-81d4-4b37-a6c5-0e9d7b3f1a28"
GOSSIP_KEY = "bGljdG9yIHNvYWs6IHRoZSBrZXkgb2YgY29uc3VsISE="
NEW_GOSSIP_KEY = "bGljdG9yIHNvYWs6IHRoZSBrZXkgb2YgbGljdG9yISE="
COMMANDS = {"consul": [str(consul_binary())], "lictor": lictor_command()}
APP_PORT, FIRST_UPSTREAM = 8080, 9000
SECONDS = 180.0
READ = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'


def request(method, path, body=None, *, token, host="127.0.0.1", port=8500, timeout=30.0):
    """One request in the calling thread's namespace. The status is 0 if there is no response."""
    content = None if body is None else json.dumps(body)
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    with closing(http.client.HTTPConnection(host, port, timeout=timeout)) as connection:
        try:
            connection.request(method, path, content, headers)
            answer = connection.getresponse()
            names = {name.lower(): value for name, value in answer.getheaders()}
            return Response(answer.status, names, answer.read())
        except (OSError, http.client.HTTPException) as error:
            return Response(0, {}, repr(error).encode())


def until(what, condition):
    return wait_for(what, condition, seconds=SECONDS, interval=0.2)


def end(process):
    """Kill a process of :meth:`Machine.spawn`, with its children."""
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Machine:
    """A namespace on the bridge, and the programs that run in it."""

    def __init__(self, root: Path, name: str, number: int):
        self.name, self.address, self.directory = name, f"{NET}.{number}", root / name
        (self.directory / "conf").mkdir(parents=True)
        self.token = MANAGEMENT
        """That of its programs."""
        self.inside = Namespace()
        self.processes: dict[str, subprocess.Popen] = {}
        self.side = ""
        self.agent_command: list[str] = []
        link = f"v{self.inside.task}"
        run(*f"ip link add {link} type veth peer name eth0 netns {self.inside.task}".split())
        run("ip", "link", "set", link, "master", "bridge0", "up")
        self.inside.run(f"ip addr add {self.address}/24 dev eth0")
        self.inside.run("ip link set eth0 up")

    def spawn(self, label, *command):
        variables = {"CONSUL_HTTP_TOKEN": self.token, "PYTHONSAFEPATH": "1"}
        with (self.directory / f"{label}.log").open("ab") as log:
            process = self.processes[label] = subprocess.Popen(
                ["nsenter", f"--net={self.inside.path}", *map(str, command)],
                cwd=self.directory, env=programs.environment(self.directory) | variables,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip
        return process

    def run(self, *command):
        assert self.spawn("command", *command).wait(SECONDS) == 0, (command, self.log("command"))

    def log(self, label, lines=5):
        text = (self.directory / f"{label}.log").read_text(errors="replace")
        return "\n".join(text.splitlines()[-lines:])

    def start_agent(self, side, *flags):
        self.side = side
        self.agent_command = [*COMMANDS[side], "agent", "-config-dir=conf", *flags]
        self.spawn("agent", *self.agent_command)

    def leave(self, side):
        self.run(*COMMANDS[side], "leave", f"-token={MANAGEMENT}")
        self.processes["agent"].wait(SECONDS)

    def get(self, path):
        """The JSON of the agent's response; ``None`` unless it succeeds."""
        answer = self.inside(request, "GET", path, token=MANAGEMENT)
        return answer.json() if answer.status == 200 else None

    def put(self, path, body=None, token=MANAGEMENT):
        answer = self.inside(request, "PUT", path, body, token=token)
        assert answer.status == 200, (self.name, path, answer.status, answer.text)
        return answer.json() if answer.body else None

    def close(self):
        for process in list(self.processes.values()):
            end(process)
        self.inside.close()


class Fleet:
    """Each host ``hN`` has the service ``app-hN`` with a sidecar, and ``closed`` in maintenance.

    ``h0`` defines its service in a file, the others over HTTP. ``h1`` uses ``auto_encrypt``.
    """

    def __init__(self, root: Path):
        self.root = root
        self.servers = {
            side: [Machine(root, f"{side}{n}", first + n) for n in range(3)]
            for side, first in (("consul", 10), ("lictor", 20))
        }
        self.hosts = [Machine(root, f"h{n}", 30 + n) for n in range(3)]
        self.operator = Machine(root, "operator", 40)

    def close(self):
        for each in (self.operator, *self.hosts, *self.servers["consul"], *self.servers["lictor"]):
            each.close()

    def _pem(self, name):
        return str(self.operator.directory / f"{name}.pem")

    def _configure(self, machine, side, tokens, certificate, **more):
        acl = {"enabled": True, "default_policy": "deny", "enable_token_persistence": True}
        config = {
            "node_name": machine.name,
            "bind_addr": machine.address,
            "data_dir": "data",
            "primary_datacenter": "dc1",
            "disable_update_check": True,
            "encrypt": GOSSIP_KEY if side == "consul" else NEW_GOSSIP_KEY,
            "retry_join": [each.address for each in self.servers[side]],
            "retry_interval": "1s",
            "performance": {"raft_multiplier": 2 if side == "consul" else 5},
            "connect": {"enabled": True},
            "acl": acl | {"tokens": tokens},
            "ca_file": self._pem("consul-agent-ca"),
            "verify_outgoing": True,
            "verify_server_hostname": True,
        }
        if certificate:
            config["cert_file"] = self._pem(f"dc1-{certificate}-consul-0")
            config["key_file"] = self._pem(f"dc1-{certificate}-consul-0-key")
        (machine.directory / "conf/agent.json").write_text(json.dumps(config | more))

    def start_servers(self):
        for words in ("ca create", "cert create -server", "cert create -client"):
            self.operator.run(*COMMANDS["consul"], "tls", *words.split())
        (self.operator.directory / "consul.token").write_text(MANAGEMENT)
        self._start_side("consul")
        self._start_lictor()

    def _start_lictor(self):
        self._start_side("lictor")

    def _start_side(self, side):
        for server in self.servers[side]:
            self._configure(
                server, side, {"master": MANAGEMENT, "agent": MANAGEMENT}, "server",
                server=True, bootstrap_expect=3, verify_incoming=True,
                auto_encrypt={"allow_tls": True},
                ports={"https": 8501}, addresses={"https": server.address},
            )  # fmt: skip
            server.start_agent(side)
        self.wait_for_servers(side)

    def wait_for_servers(self, side):
        def is_ready(server):
            peers = server.get("/v1/operator/raft/configuration") or {"Servers": []}
            voters = [each["Voter"] for each in peers["Servers"]]
            return voters == [True] * 3 and server.get("/v1/acl/token/self")

        until(f"three voters of {side}", lambda: all(map(is_ready, self.servers[side])))

    def leader(self, side):
        def leads(server):
            return server.get("/v1/status/leader") == f"{server.address}:8300"

        return until(f"a leader of {side}", lambda: next(filter(leads, self.servers[side]), None))

    def _token(self, rules):
        server, name = self.leader("consul"), uuid.uuid4().hex
        server.put("/v1/acl/policy", {"Name": name, "Rules": rules})
        return server.put("/v1/acl/token", {"Policies": [{"Name": name}]})["SecretID"]

    def _app(self, host):
        upstreams = [
            {"destination_name": f"app-{other.name}", "local_bind_port": FIRST_UPSTREAM + number}
            for number, other in enumerate(self.hosts)
            if other is not host
        ]
        return {
            "name": f"app-{host.name}",
            "port": APP_PORT,
            "check": {"tcp": f"127.0.0.1:{APP_PORT}", "interval": "5s"},
            "connect": {"sidecar_service": {"proxy": {"upstreams": upstreams}}},
        }

    def start_host(self, host):
        name, app = host.name, self._app(host)
        writable = (
            *(f'service_prefix "app-{name}"', 'service "closed"', 'service "vault"'),
            *(f'session "{name}"', 'key_prefix ""'),
        )
        rules = " ".join(f'{each} {{ policy = "write" }}' for each in writable)
        host.token = self._token(f'{READ} {rules} agent "{name}" {{ policy = "read" }}')
        tokens = {"agent": self._token(f'{READ} node "{name}" {{ policy = "write" }}')}
        own = {
            "h0": {"service": app | {"token": host.token}},
            "h1": {"auto_encrypt": {"tls": True}},
        }
        self._configure(host, "consul", tokens, name != "h1" and "client", **own.get(name, {}))
        host.start_agent("consul")
        until(f"{name} in Consul", lambda: host.get(f"/v1/catalog/node/{name}"))
        host.put("/v1/agent/token/default", {"Token": self._token(READ)})  # DNS needs it
        if name != "h0":
            host.put("/v1/agent/service/register", app, host.token)
        host.put("/v1/agent/service/register", {"Name": "closed"}, host.token)
        host.put("/v1/agent/service/maintenance/closed?enable=true", None, host.token)
        host.run(
            *COMMANDS["consul"], "intention", "create", f"-token={MANAGEMENT}", "*", app["name"]
        )
        self.start_sidecar(host, "consul")

    def start_sidecar(self, host, side):
        if "sidecar" in host.processes:
            end(host.processes["sidecar"])
        host.spawn("sidecar", *COMMANDS[side], "connect", "proxy", f"-sidecar-for=app-{host.name}")

    def swap(self, host):
        host.leave("consul")
        self._start_successor(host, f"-encrypt={NEW_GOSSIP_KEY}")

    def _start_successor(self, host, *flags):
        joins = (f"-retry-join={each.address}" for each in self.servers["lictor"])
        host.start_agent("lictor", "-consul-data-dir=data", "-data-dir=lictor-data", *flags, *joins)

    def _tls_flags(self):
        return [
            f"-ca-file={self._pem('consul-agent-ca')}",
            f"-client-cert={self._pem('dc1-client-consul-0')}",
            f"-client-key={self._pem('dc1-client-consul-0-key')}",
            "-tls-server-name=server.dc1.consul",
        ]

    def migrate(self, step):
        """The process of ``lictor migrate STEP``."""
        flags = []
        if step in ("plan", "start"):
            flags += [f"-consul-addr=https://{it.address}:8501" for it in self.servers["consul"]]
            flags += [f"-consul{it}" for it in ("-token-file=consul.token", *self._tls_flags())]
        return self._operate(step, "migrate", step, *flags)

    def _operate(self, label, *words):
        """Start a command that talks to a follower over HTTPS."""
        leader = self.leader("lictor")
        server = next(each for each in self.servers["lictor"] if each is not leader)
        flags = [f"-http-addr=https://{server.address}:8501", *self._tls_flags()]
        return self.operator.spawn(label, *COMMANDS["lictor"], *words, *flags)


class EnrolledFleet(Fleet):
    """Lictor's servers come from ``lictor init``. Each host enrolls, after Consul was killed."""

    def _start_lictor(self):
        servers, init = self.servers["lictor"], [*COMMANDS["lictor"], "init", "cluster"]
        self.operator.run(*init, *(f"-server={each.name}={each.address}" for each in servers))
        for server in servers:
            folder = self.operator.directory / "cluster" / server.name
            shutil.copytree(folder, server.directory / "conf", dirs_exist_ok=True)
            server.start_agent("lictor")
        self.operator.run(*init, "-finish", f"-timeout={SECONDS}s")

    def _operate(self, label, *words):
        token = [] if label in ("plan", "start") else [f"-token={MANAGEMENT}"]
        shell = ("bash", "-c", '. cluster/operator.env && exec "$@"', "bash")
        return self.operator.spawn(label, *shell, *COMMANDS["lictor"], *words, *token)

    def swap(self, host):
        invite = self._operate(host.name, "host", "invite", f"-name={host.name}")
        assert invite.wait(SECONDS) == 0, self.operator.log(host.name)
        invitation = max(self.operator.log(host.name, 20).split(), key=len)
        (host.directory / "invitation").write_text(invitation)
        file = host.directory / "conf/agent.json"
        config = json.loads(file.read_text())
        del config["acl"]["tokens"]["agent"]
        issued = ("auto_encrypt", "ca_file", "cert_file", "key_file", "verify_")
        file.write_text(json.dumps({k: v for k, v in config.items() if not k.startswith(issued)}))
        end(host.processes["agent"])
        self._start_successor(host, "-enroll-file=invitation")
