"""A real kube-apiserver and etcd on loopback, with the shipped manifests, and the sync's process.

There is no kubelet and no controller, so tests write EndpointSlices and statuses themselves.
"""

import http.client
import json
import os
import secrets
import signal
import ssl
import subprocess
from contextlib import ExitStack, closing, suppress

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from support.command_lines import last_wins
from support.processes import free_port, lictor_command, peers

from .kubernetes_objects import ROOT, write_kubeconfig
from .markdown import blocks
from .polling import wait_for

BIN = peers() / "kubernetes" / "bin"
GUIDE = ROOT / "docs/guides/kubernetes-sync.md"
ACCOUNT = "system:serviceaccount:lictor:lictor-sync"


def fetch():
    """Whether the programs are there, or could be fetched."""
    command = [ROOT / "tests/acceptance/get_peers.sh", "kubernetes"]
    return subprocess.run(command, check=False, timeout=1000).returncode == 0


class Process:
    def __init__(self, command, log, environment=None):
        self._log = log
        with log.open("ab") as file:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment
            )

    def log(self):
        return self._log.read_text(errors="replace")

    def logged(self, text):
        assert self.process.poll() is None, self.log()[-3000:]
        return text in self.log()

    def stop(self, number=signal.SIGKILL):
        self.process.send_signal(number)
        return self.process.wait(30)


class KubernetesCluster:
    def __init__(self, directory):
        self.directory = directory
        directory.mkdir()
        self._port, self._etcd = free_port(), f"http://127.0.0.1:{free_port()}"
        self._token = secrets.token_hex()
        self._ca = directory / "certs" / "apiserver.crt"
        self._stack = ExitStack()
        self.syncs = []

    def __enter__(self):
        with ExitStack() as stack:
            stack.push(self)
            self._start()
            stack.pop_all()
        return self

    def __exit__(self, _, error, __):
        for sync in self.syncs if error else ():
            error.add_note(sync.log()[-3000:])
        self._stack.close()

    def _run(self, name, *command, environment=None):
        process = Process(command, self.directory / f"{name}.log", environment)
        self._stack.callback(process.stop)
        return process

    def _start(self):
        here, peer = self.directory, f"http://127.0.0.1:{free_port()}"
        key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.TraditionalOpenSSL,
            serialization.NoEncryption(),
        )
        (here / "accounts.key").write_bytes(key)
        (here / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        rules = [{"level": "Metadata", "users": [ACCOUNT], "omitStages": ["RequestReceived"]}]
        policy = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules}
        (here / "audit.json").write_text(json.dumps(policy))
        self._run(
            "etcd", BIN / "etcd", f"--data-dir={here}/etcd",
            f"--listen-client-urls={self._etcd}", f"--advertise-client-urls={self._etcd}",
            f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )  # fmt: skip
        self.start_api_server()
        server = f"https://127.0.0.1:{self._port}"
        write_kubeconfig(here / "admin", server, self._token, self._ca)
        self._follow_guide()
        write_kubeconfig(here / "sync", server, {"tokenFile": "account-token"}, self._ca)
        self.issue_token()

    def _follow_guide(self):
        """Apply the manifests and create the Secret. No pod runs that would read it."""
        here = self.directory
        (script,) = (text for _, text in blocks(GUIDE, "sh") if text.startswith("kubectl"))
        (here / "deploy").symlink_to(ROOT / "deploy")
        (here / "token").touch()
        (here / "ca.pem").symlink_to(self._ca)
        kubectl = f"{BIN}/kubectl --kubeconfig=admin --cache-dir=cache --warnings-as-errors"
        command = ["bash", "-ec", script.replace("kubectl", kubectl)]
        subprocess.run(command, cwd=here, check=True, timeout=120)

    def issue_token(self):
        token = self.kubectl("-n", "lictor", "create", "token", "lictor-sync")
        (self.directory / "account-token").write_text(f"{token}\n")

    def start_api_server(self):
        here = self.directory
        self.api_server = self._run(
            "apiserver", BIN / "kube-apiserver", f"--etcd-servers={self._etcd}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            f"--secure-port={self._port}", f"--cert-dir={here}/certs",
            "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16",
            "--authorization-mode=RBAC", f"--token-auth-file={here}/tokens.csv",
            f"--service-account-issuer=https://127.0.0.1:{self._port}",
            f"--service-account-key-file={here}/accounts.key",
            f"--service-account-signing-key-file={here}/accounts.key",
            f"--audit-policy-file={here}/audit.json", f"--audit-log-path={here}/audit.log",
        )  # fmt: skip
        wait_for("the API server", self._is_ready, seconds=120, interval=0.3)

    def _is_ready(self):
        assert self.api_server.process.poll() is None, self.api_server.log()[-3000:]
        with suppress(OSError):
            self._context = ssl.create_default_context(cafile=self._ca)
            with self._connect() as connection:
                return self._exchange(connection, "GET", "/readyz")[0] == 200

    def kubectl(self, *arguments, check=True):
        here = self.directory
        command = [BIN / "kubectl", f"--kubeconfig={here}/admin", f"--cache-dir={here}/cache"]
        done = subprocess.run(
            [*command, *arguments], capture_output=True, text=True, timeout=60, check=False
        )
        assert not (check and done.returncode), done.stderr
        return done.stdout

    def _connect(self):
        return closing(
            http.client.HTTPSConnection("127.0.0.1", self._port, context=self._context, timeout=60)
        )

    def _exchange(self, connection, method, path, body=None):
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()

    def request(self, method, path, body=None):
        with self._connect() as connection:
            status, content = self._exchange(connection, method, path, body)
        assert status < 300, (method, path, status, content)
        return json.loads(content)

    def create(self, *objects):
        with self._connect() as connection:
            for each in objects:
                status, content = self._exchange(connection, "POST", _collection(each), each)
                assert status == 201, content

    def replace(self, each, subresource=""):
        self.request("PUT", f"{_collection(each)}/{each['metadata']['name']}{subresource}", each)

    def delete(self, each):
        self.request("DELETE", f"{_collection(each)}/{each['metadata']['name']}")

    def external_names(self):
        items = self.request("GET", "/api/v1/namespaces/lictor/services")["items"]
        return {each["metadata"]["name"]: each["spec"].get("externalName") for each in items}

    def requests_of_sync(self):
        """The verb and status of each, from the audit log."""
        events = map(json.loads, (self.directory / "audit.log").read_text().split("\n")[:-1])
        return [(each["verb"], each.get("responseStatus", {}).get("code")) for each in events]

    def writes_of_sync(self):
        return sum(verb not in {"get", "list", "watch"} for verb, _ in self.requests_of_sync())

    def start_sync(self, address, token="", *flags):
        """Run the command and arguments of the shipped Deployment, as its service account."""
        path = "/apis/apps/v1/namespaces/lictor/deployments/lictor-sync"
        [container] = self.request("GET", path)["spec"]["template"]["spec"]["containers"]
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("CONSUL_", "LICTOR_", "KUBE"))
        }
        port = free_port()
        (self.directory / "acl-token").write_text(token)
        words = [
            *container["command"][1:],
            *container["args"],
            f"-kubeconfig={self.directory}/sync",
            f"-token-file={self.directory}/acl-token",
            f"-listen=127.0.0.1:{port}",
            *flags,
        ]
        sync = self._run(
            f"sync-{len(self.syncs)}",
            *lictor_command(),
            *last_wins(words),
            environment=environment | {"CONSUL_HTTP_ADDR": address},
        )
        sync.port = port
        self.syncs.append(sync)
        return sync


def _collection(each):
    group = "/api/v1" if each["apiVersion"] == "v1" else f"/apis/{each['apiVersion']}"
    namespace = each["metadata"].get("namespace")
    return group + (f"/namespaces/{namespace}" if namespace else "") + f"/{each['kind'].lower()}s"
