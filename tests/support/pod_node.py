"""A Kubernetes node with pods and their proxy, but no kubelet, in namespaces made for it.

The agent has ACLs, and asks a stand-in for the API server about each login.
"""

import json
import os
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import msgspec
import trustme

from lictor import __version__
from lictor.connect.units import control
from lictor.connect.units.pod_parent import RELAY_USER
from lictor.registry.acl.auth.pod_login import NODE_CLAIM
from lictor.sync.pods.names import AUTH_METHOD

from . import processes
from .cases.acl_login_cases import whole
from .container_host import RENEWAL, Container, with_readable_files
from .namespaces import Namespace
from .polling import wait_for
from .tls_contexts import server_context

MANAGEMENT = "00000000-1111-2222-3333-444444444444"
AS_MANAGER = {"X-Consul-Token": MANAGEMENT}
NODE_RULES = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'
PARENT = """
import sys
from pathlib import Path
from lictor.connect.units import control, pod_parent, sandboxes

def processes_of(containers):
    files = (Path(sys.argv[1], container) for container in containers)
    return [control.Process(it.name, int(it.read_text()), "") for it in files if it.exists()]

sandboxes.processes_of = processes_of
pod_parent.main(*sys.argv[2:])
"""
"""The parent, which finds a pod's process in a file: control groups would be the machine's."""
SANDBOX = """
import os, sys, time
os.chroot(sys.argv[1])
print(os.getpid(), flush=True)
time.sleep(600)
"""


def _start_beside(pid, command, **options):
    """Start a process in the PID namespace of ``pid``, or with ``None`` in a new one."""
    with Path("/proc/self/ns/pid").open("rb") as home:
        if pid is None:
            os.unshare(os.CLONE_NEWPID)
        else:
            with Path(f"/proc/{pid}/ns/pid").open("rb") as namespace:
                os.setns(namespace, os.CLONE_NEWPID)
        try:
            return subprocess.Popen(command, **options)
        finally:
            os.setns(home, os.CLONE_NEWPID)


class ApiServer(BaseHTTPRequestHandler):
    """Answers with the server's ``documents``, by the path's last segment."""

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        found = self.server.documents.get(self.path.rpartition("/")[2])
        content = json.dumps(found).encode()
        self.send_response(404 if found is None else 200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_):
        """Keeps the tests' output clean."""


class ProxyPod:
    """One pod of the DaemonSet: the parent, the relay, and a thread in place of the sync."""

    def __init__(self, node, name):
        self._node, self._folder, self.status = node, node.folder / name, control.Status()
        self._folder.mkdir()
        self.start_parent()
        as_user = ["setpriv", f"--reuid={RELAY_USER}", f"--regid={RELAY_USER}", "--clear-groups"]
        self.relay = self._start(as_user, "-m", "lictor.run.pod.relay", self._folder)
        stop = threading.Event()
        thread = threading.Thread(target=self._keep_syncing, args=[stop])
        thread.start()
        node.stack.callback(thread.join)
        node.stack.callback(stop.set)

    def start_parent(self):
        shared = self._node.folder
        self.parent = self._start([], "-c", PARENT, shared / "pids", self._folder, shared / "node")

    def _start(self, prefix, *arguments):
        node = self._node
        command = ["unshare", "--mount-proc", *with_readable_files(node.folder), *prefix]
        command += [sys.executable, "-P", *arguments]
        with (node.folder / "proxy.log").open("ab") as log:
            return node.run(node.outside, command, stdout=log, stderr=log, cwd="/")

    def _keep_syncing(self, stop):
        node = self._node
        desired = control.Desired(
            version=__version__,
            owner="",
            agent_socket=f"{node.folder}/socket.http",
            token=node.token,
            bearer_token=whole(),
            pods=tuple(node.plan.units),
            table=node.plan.table,
        )
        while not stop.wait(RENEWAL):
            try:
                self.status = control.exchange_at(str(self._folder / control.SYNC_SOCKET), desired)
            except OSError as error:
                self.status = control.Status(problems=(str(error),))


class PodNode:
    """The node ``here`` of ``plan``, with an agent and a bridge. ``stack`` ends all of it."""

    def __init__(self, stack: ExitStack, plan):
        self.stack, self.plan = stack, plan
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))
        self.folder.chmod(0o755)  # the proxy's user must reach the agent's socket
        for name in ("pids", "image/etc"):
            (self.folder / name).mkdir(parents=True)
        self.resolv_conf = self.folder / "image/etc/resolv.conf"
        self.resolv_conf.write_text("nameserver 10.96.0.10\n")
        self.outside = stack.enter_context(closing(Namespace()))
        self.outside.run("ip link add br0 up type bridge")
        self.outside.run("ip address add 10.0.0.254/24 dev br0")
        self._first_pid = None
        self._first_pid = self.run(self.outside, ["sleep", "600"]).pid
        self._start_agent()
        self._add_auth_method()
        policy = self._put("policy", {"Name": "node", "Rules": NODE_RULES})
        self.token = self._put("token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]

    def _start_agent(self):
        tokens = f'tokens {{ initial_management = "{MANAGEMENT}", agent = "{MANAGEMENT}" }}'
        acl = f'enabled = true, default_policy = "deny", {tokens}'
        flags = ["-hcl=connect { enabled = true }", '-hcl=default_intention_policy = "allow"']
        command = ["env", f"LICTOR_CONTROL_SOCKET={self.folder}/socket"]
        self._agent = processes.Agent(
            "here",
            [*command, *processes.lictor_command()],
            self.folder / "agent",
            [*flags, f"-hcl=acl {{ {acl} }}"],
        )
        self._agent.launch()
        self.stack.callback(self._agent.kill)
        wait_for("the agent", self._has_root)

    def _has_root(self):
        self._agent.check_running()
        with suppress(OSError):
            roots = self._agent.request("GET", "/v1/connect/ca/roots", headers=AS_MANAGER)
            own = self._agent.request("GET", "/v1/acl/token/self", headers=AS_MANAGER)
            return (roots.status, own.status) == (200, 200) and roots.json()["ActiveRootID"]
        return False

    def _add_auth_method(self):
        authority = trustme.CA()
        server = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), ApiServer))
        server.socket = server_context(authority, "127.0.0.1").wrap_socket(server.socket, True)
        user = {"username": "system:serviceaccount:lictor:proxy", "extra": {NODE_CLAIM: ["here"]}}
        review = {"status": {"authenticated": True, "user": user}}
        self._documents = server.documents = {"tokenreviews": review, "default": {}}
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        self.stack.callback(server.shutdown)
        config = {
            "Host": f"https://127.0.0.1:{server.server_port}",
            "CACert": authority.cert_pem.bytes().decode(),
            "ServiceAccountJWT": "of-the-servers",
            "NodeServiceAccount": "lictor/proxy",
        }
        self._put("auth-method", {"Name": AUTH_METHOD, "Type": "kubernetes", "Config": config})
        name = "${serviceaccount.name}--${serviceaccount.namespace}"
        self._put(
            "binding-rule", {"AuthMethod": AUTH_METHOD, "BindType": "service", "BindName": name}
        )

    def _put(self, kind, body):
        answer = self._agent.request("PUT", f"/v1/acl/{kind}", json.dumps(body), AS_MANAGER)
        assert answer.status == 200, answer.text
        return answer.json()

    def confirm(self, pod):
        """Let the API server know ``pod``, so that the node can log in for it."""
        document = msgspec.to_builtins(pod)
        document["spec"]["serviceAccountName"] = "default"
        self._documents[pod.metadata.name] = document

    def sandbox(self, number):
        """The network at ``10.0.0.NUMBER``, and a process in it that has files of its own."""
        made = self.stack.enter_context(closing(Container(self, str(number), {}, ())))
        veth = f"veth{number}"
        self.outside.run(f"ip link add {veth} type veth peer eth0 netns {made.process.pid}")
        self.outside.run(f"ip link set {veth} master br0 up")
        made.addresses[0] = f"10.0.0.{number}"
        made.inside.run(f"ip address add {made.address}/24 dev eth0")
        made.inside.run("ip link set eth0 up")
        made.inside.run("ip route add default via 10.0.0.254")
        command = [sys.executable, "-c", SANDBOX, self.folder / "image"]
        process = self.run(made.inside, command, stdout=subprocess.PIPE)
        (self.folder / "pids" / str(number)).write_bytes(process.stdout.readline())
        return made

    def run(self, namespace, command, **options):
        """Start a process of the node in the network ``namespace``. It ends with the node."""
        started = namespace(_start_beside, self._first_pid, command, **options)
        process = self.stack.enter_context(started)
        self.stack.callback(process.kill)
        return process

    def log(self):
        return (self.folder / "proxy.log").read_text()
