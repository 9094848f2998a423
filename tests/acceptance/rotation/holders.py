"""The rows of the table: each kind of process that holds credentials."""

import os
import subprocess
import sys
import threading
from abc import ABC, abstractmethod
from http.client import HTTPException
from http.server import ThreadingHTTPServer
from itertools import count
from pathlib import Path

from support import kubernetes_objects as k8s
from support.envoy import Envoy, Reflect, get
from support.fake_docker import FakeDocker, container
from support.fake_kubernetes import FakeKubernetes
from support.node_proxy import NodeProxy
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.sidecars import ALWAYS_PASSING, Sidecar

from lictor.client import Client, ClientError

from .hosts import AGENT, WORKLOADS, replace_file

GRACE = 3
"""Seconds, in place of the default of ``-credential-grace``."""
CALLER = "caller"
KEY_RULES = 'key_prefix "rotation/" { policy = "write" } session_prefix "" { policy = "write" }'


def within(seconds, condition):
    try:
        return bool(wait_for("the effect", condition, seconds=seconds, interval=0.25))
    except TimeoutError:
        return False


def succeeds(port, path="/", method="GET"):
    try:
        return get(port, path, method=method).status == 200
    except OSError, HTTPException:
        return False


def serve(stack, handler):
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
    stack.callback(server.server_close)
    stack.callback(server.shutdown)
    return server


class Holder(ABC):
    """A process with a token of its own. Its deny is the removal of its policy's rules."""

    name = ""
    rules = ""
    identities = ()
    interval = 0.5
    """Seconds between two pieces of work during a rotation."""

    def __init__(self, hosts):
        self.hosts, self.site, self.admin = hosts, hosts.site, hosts.admin
        self.token_file = self.site.directory / f"{self.name}.token"
        self.log_path = self.site.directory / f"{self.name}.log"
        self.numbers = count(1)
        policy = {"Name": self.name, "Rules": self.rules}
        self._policy = self.admin.http.put("/v1/acl/policy", body=policy).value()["ID"]
        self._accessor = ""
        self.rotate_token()

    @abstractmethod
    def start(self):
        """Start the process."""

    @abstractmethod
    def works(self, timeout):
        """Whether it does one piece of its work, within ``timeout`` seconds."""

    def is_ready(self):
        """Whether it has a readiness probe, and that passes."""
        return False

    def resume(self):  # noqa: B027 - most kinds recover by themselves
        """Do what a supervisor would, for a process that ends when it is denied."""

    def set_allowed(self, is_allowed):
        policy = {"Name": self.name, "Rules": self.rules if is_allowed else ""}
        self.admin.http.put(f"/v1/acl/policy/{self._policy}", body=policy)

    def rotate_token(self):
        grants = {
            "Policies": [{"ID": self._policy}],
            "ServiceIdentities": [{"ServiceName": name} for name in self.identities],
        }
        token = self.admin.http.put("/v1/acl/token", body=grants).value()
        self.install(token["SecretID"])
        self.revoke_token()
        self._accessor = token["AccessorID"]

    def install(self, secret):
        replace_file(self.token_file, f"{secret}\n")

    def revoke_token(self):
        if self._accessor:
            self.admin.http.delete(f"/v1/acl/token/{self._accessor}")
        self._accessor = ""

    def files(self):
        tls = self.hosts.tls
        return {
            "token_file": self.token_file,
            "ca_file": tls / "ca.pem",
            "client_cert": tls / "cert.pem",
            "client_key": tls / "key.pem",
        }

    def spawn(self, *command, **variables):
        names = ("HTTP_TOKEN_FILE", "CACERT", "CLIENT_CERT", "CLIENT_KEY")
        given = {f"CONSUL_{k}": str(v) for k, v in zip(names, self.files().values(), strict=True)}
        given |= {"CONSUL_HTTP_ADDR": self.site.https_url(WORKLOADS), **variables}
        with self.log_path.open("ab") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | given)
        self.hosts.stack.callback(process.wait)
        self.hosts.stack.callback(process.kill)
        return process


class Destination(Holder):
    """A service in the mesh, which gets POSTs from another host. Its deny is an intention."""

    proxy = None
    interval = 0.1

    def __init__(self, hosts):
        self.identities = (self.name, *self.identities)
        super().__init__(hosts)
        self.port = free_port()
        """Where the caller's sidecar leads to it."""
        self.write_entry("service-defaults", self.name, Protocol="http")
        self.set_allowed(True)

    def write_entry(self, kind, name, **fields):
        self.admin.http.put("/v1/config", body={"Kind": kind, "Name": name, **fields})

    def set_allowed(self, is_allowed):
        source = {"Name": CALLER, "Action": "allow" if is_allowed else "deny"}
        self.write_entry("service-intentions", self.name, Sources=[source])

    def works(self, timeout):
        return succeeds(self.port, method="POST")

    def is_ready(self):
        return self.proxy is not None and succeeds(self.proxy.admin, "/ready")

    def register(self, **service):
        with self.hosts.client_of(WORKLOADS) as agent:
            agent.http.put("/v1/agent/service/register", body=service)

    def register_with_sidecar(self):
        config = {"bind_address": "127.0.0.1"}
        sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING, "Proxy": {"Config": config}}
        port = serve(self.hosts.stack, Reflect).server_port
        self.register(Name=self.name, Port=port, Connect={"SidecarService": sidecar})
        with self.hosts.client_of(WORKLOADS) as agent:  # only a reported status survives a restart
            agent.http.put(f"/v1/agent/check/pass/service:{self.name}-sidecar-proxy")

    def launch(self, kind, *flags):
        site = self.site
        flags = [*flags, f"-http-addr={site.https_url(WORKLOADS)}", f"-credential-grace={GRACE}s"]
        flags += [f"-{name.replace('_', '-')}={path}" for name, path in self.files().items()]
        if kind is Envoy:
            flags.append(f"-grpc-addr=https://127.0.0.1:{site.port(f'{WORKLOADS} grpc')}")
            flags.append(f"-grpc-ca-file={self.files()['ca_file']}")
        self.proxy = kind(site.agents[WORKLOADS], flags, site.directory).launch()
        self.log_path = self.proxy.log_path
        self.hosts.stack.callback(self.proxy.kill if kind is Envoy else self.proxy.stop)


class BuiltInSidecar(Destination):
    name = "sidecar"

    def start(self):
        self.register_with_sidecar()
        self.launch(Sidecar, f"-sidecar-for={self.name}")


class NodeProxied(Destination):
    name = "node-proxy"

    def start(self):
        self.register_with_sidecar()
        self.launch(NodeProxy, f'-filter=Proxy.DestinationServiceName == "{self.name}"')


class EnvoySidecar(Destination):
    name = "envoy"

    def start(self):
        self.register_with_sidecar()
        self.launch(Envoy, f"-sidecar-for={self.name}")


class TerminatingGateway(Destination):
    name = "behind-gateway"
    identities = ("exit",)

    def start(self):
        self.register(Name=self.name, Port=serve(self.hosts.stack, Reflect).server_port)
        self.register(
            Kind="terminating-gateway", Name="exit", Address="127.0.0.1", Port=free_port()
        )
        self.write_entry("terminating-gateway", "exit", Services=[{"Name": self.name}])
        self.launch(Envoy, "-gateway=terminating", "-proxy-id=exit", "-service=exit")


class NativeService(Destination):
    name = "native"

    def start(self):
        script = Path(__file__).with_name("native_service.py")
        self.spawn(sys.executable, script, self.name, str(GRACE))
        wait_for("its registration", lambda: self.admin.instances(self.name), interval=0.2)


class LockCommand(Holder):
    name, rules = "lock", KEY_RULES

    def start(self):
        self._key = f"rotation/lock-{next(self.numbers)}"  # the last has a lock delay
        self._process = self.spawn(*lictor_command(), "lock", self._key, "sleep 1800")

    def resume(self):
        if self._process.poll() is not None:
            self.start()

    def works(self, timeout):
        entry = self.admin.kv.get(f"{self._key}/.lock")
        return bool(entry and entry.session) and self._process.poll() is None


class WatchCommand(Holder):
    name, rules = "watch", KEY_RULES

    def start(self):
        self._seen = self.site.directory / "watch.index"
        self._seen.touch()
        handler = f"echo $CONSUL_INDEX >> {self._seen}"
        self.spawn(*lictor_command(), "watch", "-type=key", "-key=rotation/watched", handler)

    def works(self, timeout):
        self.admin.kv.put("rotation/watched", str(next(self.numbers)))
        index = str(self.admin.kv.get("rotation/watched").modify_index)
        return within(timeout, lambda: index in self._seen.read_text().split())


class PythonClient(Holder):
    name, rules = "client", KEY_RULES

    def start(self):
        client = Client(self.site.https_url(WORKLOADS), **self.files())
        self._client, self._held = self.hosts.stack.enter_context(client), None

    def resume(self):
        if self._held is None or self._held.lost.is_set():
            try:
                self._held = self._client.lock(f"rotation/{next(self.numbers)}", timeout=5).start()
            except ClientError:
                self._held = None

    def works(self, timeout):
        try:
            self._client.kv.put("rotation/written", str(next(self.numbers)))
        except ClientError:
            return False
        return self._held is not None and not self._held.lost.is_set()


class KubernetesSync(Holder):
    name, rules = "sync", k8s.documented_policy()

    def start(self):
        self._kubernetes, self._port = FakeKubernetes(), free_port()
        self.hosts.stack.callback(self._kubernetes.close)
        self._kubernetes.put(k8s.service("pods"))
        self._kubeconfig = self.site.directory / "kubeconfig"
        self.rotate_kubeconfig()
        flags = [f"-kubeconfig={self._kubeconfig}", f"-listen=127.0.0.1:{self._port}"]
        self.spawn(*lictor_command(), "sync", "kubernetes", "-to-k8s=false", *flags)

    def rotate_kubeconfig(self):
        kubernetes, token = self._kubernetes, f"token-{next(self.numbers)}"
        kubernetes.tokens = {token, *(kubernetes.tokens or ())}
        k8s.write_kubeconfig(self._kubeconfig, kubernetes.url, token)
        kubernetes.tokens = {token}
        kubernetes.expire_watches()

    def revoke_kubeconfig(self):
        self._kubernetes.tokens = set()
        self._kubernetes.expire_watches()

    def sessions(self):
        return {entry.session for entry in self.admin.kv.list("lictor/sync/") if entry.session}

    def works(self, timeout):
        port = 1000 + next(self.numbers)
        self._kubernetes.put(k8s.endpoint_slice("pods", "192.0.2.1", ports={"http": port}))
        return within(timeout, lambda: [it.port for it in self.admin.instances("pods")] == [port])

    def is_ready(self):
        return succeeds(self._port, "/ready")


class DockerSync(Holder):
    name, rules = "docker", k8s.documented_policy("docker")

    def start(self):
        self._engine, self._port = FakeDocker(), free_port()
        self.hosts.stack.callback(self._engine.close)
        listen = f"-listen=127.0.0.1:{self._port}"
        self.spawn(*lictor_command(), "sync", "docker", listen, DOCKER_HOST=self._engine.url)

    def works(self, timeout):
        port = 1000 + next(self.numbers)
        self._engine.put(container("box", {"service": "box"}, ports={80: port}))
        return within(timeout, lambda: [it.port for it in self.admin.instances("box")] == [port])

    def is_ready(self):
        return succeeds(self._port, "/ready")


class Status(Reflect):
    def do_GET(self):  # noqa: N802
        self.send_response(self.server.status)
        self.send_header("Content-Length", "0")
        self.end_headers()


class AgentSync(Holder):
    """The agent's own token, with which the result of a node's check reaches the catalog."""

    name, rules = "agent", f'node "{AGENT}" {{ policy = "write" }}'

    def start(self):
        self.log_path = self.site.agents[AGENT].log_path
        self._checked = serve(self.hosts.stack, Status)
        self._checked.status = 200
        url = f"http://127.0.0.1:{self._checked.server_port}"
        self.site.overrides[AGENT]["check"] = {"name": "disk", "http": url, "interval": "1s"}
        self.site.run(self.site.start(AGENT))

    def install(self, secret):
        self.hosts.set_agent_token("agent", secret)

    def works(self, timeout):
        def is_passing():
            checks = self.admin.http.get(f"/v1/health/node/{AGENT}").value()
            return any(it["CheckID"] == "disk" and it["Status"] == "passing" for it in checks)

        before = is_passing()
        self._checked.status = 429 if before else 200
        return within(timeout, lambda: is_passing() != before)


KINDS = (
    *(AgentSync, NativeService, BuiltInSidecar, NodeProxied, EnvoySidecar, TerminatingGateway),
    *(DockerSync, KubernetesSync, LockCommand, WatchCommand, PythonClient),
)


def start_caller(hosts, destinations):
    """A sidecar at one of the site's own agents, whose credentials stay as they are."""
    site, agent = hosts.site, hosts.site.clients[0]
    never_ejects = {"passive_health_check": {"max_failures": 1_000_000}}
    upstreams = [
        {"DestinationName": it.name, "LocalBindPort": it.port, "Config": never_ejects}
        for it in destinations
    ]
    proxy = {"Upstreams": upstreams, "Config": {"bind_address": "127.0.0.1"}}
    sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING, "Proxy": proxy}
    service = {"Name": CALLER, "Port": free_port(), "Connect": {"SidecarService": sidecar}}
    token = site.run(site.grant(CALLER, ServiceIdentities=[{"ServiceName": CALLER}]))
    site.run(site.api(agent, CALLER).put("/v1/agent/service/register", service))
    process = site.new_proxy(agent, token, site.directory, f"-sidecar-for={CALLER}", is_envoy=False)
    hosts.stack.callback(process.launch().stop)
