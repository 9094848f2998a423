"""The life of a release, with the commands of the guide, under a writer and with a host."""

from __future__ import annotations

import gzip
import json
import os
import re
from base64 import b64decode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from containers.shell import run, works
from containers.story import expect
from support import programs

from kube.host import LICTOR, PODS, SERVICES, Host
from kube.images import LICTOR as IMAGE
from kube.node import FIRST
from kube.story import CHART, Story
from kube.writer import Writer
from lictor.client.http.settings import ConnectionSettings

GUIDE = "docs/guides/kubernetes.md"
SOCKET = "/run/lictor-mesh/agent/socket.http"
SERVERS = [f"lictor-server-{number}" for number in range(3)]
SECRETS = ("lictor-management", "lictor-agent", "lictor-pod-mesh")

WEB = [
    {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "web"}},
    {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "web"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
    },
    {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {
            "serviceAccountName": "web",
            "containers": [
                {
                    "name": "web",
                    "image": IMAGE,
                    "command": ["sleep", "3600"],
                    "env": [{"name": "LICTOR_HTTP_ADDR", "value": "unix:///agent/socket.http"}],
                    "volumeMounts": [
                        {"name": "login", "mountPath": "/login"},
                        {"name": "agent", "mountPath": "/agent", "readOnly": True},
                    ],
                }
            ],
            "volumes": [
                {"name": "agent", "hostPath": {"path": "/run/lictor-mesh/agent"}},
                {
                    "name": "login",
                    "projected": {
                        "sources": [{"serviceAccountToken": {"audience": "lictor", "path": "jwt"}}]
                    },
                },
            ],
        },
    },
]


class ChartStory(Story):
    def play(self) -> None:
        self.install()
        self.check_installation()
        self.check_confinement()
        self.log_in()
        self.writers, self.failures = self.make_writers(), []
        host = Host(self, "db-1")
        host.route(SERVICES)
        with host.enrolling():
            self.join(host)
            self.upgrade_under_writes()
            self.check_sync(host)
            with self.writing("a rolling restart of the servers"):
                self.kubectl("rollout", "restart", "statefulset/lictor-server")
                self.kubectl("rollout", "status", "statefulset/lictor-server")
            self.delete_all_pods(host)
        self.lose_a_volume()
        expect(not self.failures, f"no failed write: {self.failures}")

    def check_installation(self) -> None:
        with self.steps("three voters, the node's agent, the UI, and the doctor's one warning"):
            expect(self.voters() == SERVERS, "three voters")
            expect(list(self.hosts().values()) == ["alive"] * 4, "four live hosts")
            expected = "[servers-share-node]", "ok, 1 warning"  # the cluster has one node
            self.until("the doctor", self.doctor, lambda it: all(map(it.__contains__, expected)))
            url = f"https://{self.get('service', 'lictor')['spec']['clusterIP']}:8501"
            curl = "curl", "--insecure", "--silent", "--fail"
            expect("<html" in run(*curl, f"{url}/ui/", seconds=10), "the UI")
            expect(not works(*curl, "-XPUT", f"{url}/v1/kv/a", seconds=10), "ACLs deny")

    def check_confinement(self) -> None:
        with self.steps("the profile restricted admits the servers' pods"):
            self.kubectl("create", "namespace", "strict")
            self.kubectl(
                "label", "namespace/strict", "pod-security.kubernetes.io/enforce=restricted"
            )
            spec = self.get("pod", SERVERS[0])["spec"]
            pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec}
            create = "create", "--dry-run=server", "-f", "-"
            self.until(  # the namespace's account comes a moment later
                "admission",
                lambda: self.kubectl(*create, stdin=json.dumps(pod), namespace="strict"),
            )
        with self.steps("Helm's record has no secret, and the node's agent no management token"):
            token = self.secret("lictor-management")["token"]
            record = self.secret("sh.helm.release.v1.lictor.v1")["release"]
            release = gzip.decompress(b64decode(record))
            for secret in (token, self.secret("lictor-agent")["invitation"], b"PRIVATE KEY"):
                expect(secret not in release, "no secret in the release")
            (agent,) = self.get("pods", "-l", "app.kubernetes.io/component=agent")["items"]
            volumes = FIRST.path(f"/var/lib/kubelet/pods/{agent['metadata']['uid']}/volumes")
            files = [*volumes.rglob("*"), *FIRST.path("/var/lib/lictor-agent").rglob("*")]
            expect(not any(token in it.read_bytes() for it in files if it.is_file()), "no token")
            account = "--as=system:serviceaccount:lictor:lictor-agent"
            can_read = "kubectl", "-nlictor", "auth", "can-i", "get", "secret/lictor-management"
            expect(not works(*can_read, account, seconds=30), "no access to the Secret")

    def log_in(self) -> None:
        with self.steps("a pod logs in as ACCOUNT--NAMESPACE"):
            self.kubectl("create", "namespace", "shop")
            self.apply(*WEB, namespace="shop")
            self.kubectl("wait", "--for=condition=Ready", "pod/web", namespace="shop")
            expect(self.identities() == ["web--shop"], "the identity web--shop")

    def identities(self) -> list[str]:
        """The services of the token for which the pod ``web`` logs in."""
        script = (
            "lictor login -method=pods -bearer-token-file=/login/jwt -token-sink-file=/tmp/t >&2 "
            "&& lictor acl token read -self -token-file=/tmp/t -format=json"
        )
        token = json.loads(self.kubectl("exec", "web", "--", "sh", "-c", script, namespace="shop"))
        return sorted(each["ServiceName"] for each in token["ServiceIdentities"])

    def join(self, host: Host) -> None:
        with self.steps("a host without a route to the pods says so, and joins once it has one"):
            cause = re.compile(r"10\.244\.\S+ .*etwork is unreachable")
            self.until("the cause", host.log().read_text, cause.search)
            host.route(PODS)
            host.until_ready()
            expect(self.hosts()[host.name] == "alive", "the host is a member")

    def upgrade_under_writes(self) -> None:
        secrets, addresses = [*map(self.secret, SECRETS)], self.addresses()
        with self.writing("helm upgrade, with the sync, which replaces the servers' pods"):
            self.upgrade("--set=sync.enabled=true")
        lower = "helm", "upgrade", "lictor", str(CHART), "-nlictor", "--reuse-values"
        expect(not works(*lower, "--set=servers.count=1", seconds=60), "the quorum is kept")
        expect(addresses.isdisjoint(self.addresses()), "new pods")
        with self.steps("helm upgrade, with a plain name: the secrets are still the same"):
            self.upgrade("--set=names.web=shop")
            expect([*map(self.secret, SECRETS)] == secrets, "the same secrets")
            expect(self.identities() == ["web", "web--shop"], "the identity web")

    def check_sync(self, host: Host) -> None:
        with self.steps("the host resolves a Service, and the catalog's services have Services"):
            address = self.get("pod", "web", namespace="shop")["status"]["podIP"]
            program = str(programs.find("dig"))
            libraries = programs.environment(program).get("LD_LIBRARY_PATH", "")
            dig = (
                "env",
                f"LD_LIBRARY_PATH={libraries}",
                program,
                "+short",
                "web-shop.service.consul",
            )
            local = "@127.0.0.1", "-p8600"
            self.until("the name", lambda: host.run(*dig, *local), lambda it: address in it)
            dns = self.get("service", "lictor-dns")["spec"]["clusterIP"]
            expect(address in run(*dig, f"@{dns}", seconds=30), "an answer of lictor-dns")
            self.until("the Service", lambda: self.get("service", "consul"))
        with self.steps("a pod resolves such a Service, once CoreDNS forwards the domain"):
            corefile = self.get("configmap", "coredns", namespace="kube-system")["data"]["Corefile"]
            corefile += f"consul:53 {{\n    errors\n    forward . {dns}\n}}\n"
            patch = json.dumps({"data": {"Corefile": corefile}})
            self.kubectl("patch", "configmap/coredns", "-p", patch, namespace="kube-system")
            self.kubectl("rollout", "restart", "daemonset/coredns", namespace="kube-system")
            lookup = "exec", "web", "--", "getent", "hosts", "consul.lictor.svc.cluster.local"
            found = self.until("the alias", lambda: self.kubectl(*lookup, namespace="shop"))
            expect(found.split()[0] in self.addresses(), f"a server's address: {found}")

    def delete_all_pods(self, host: Host) -> None:
        hosts, writer = self.hosts(), self.writers[0]
        with self.steps("all pods deleted, until all are ready"), writer.running():
            self.kubectl("delete", "pods", "--all", "--wait=false")
            self.until_ready()
        with self.steps("the host has found the servers, and every agent is the same"):
            host.until_ready()
            self.until("the hosts", self.hosts, lambda it: it == hosts)
            host.run(LICTOR, "catalog", "datacenters")
        self.check_keys()

    def lose_a_volume(self) -> None:
        with self.writing("a server's volume deleted, until it votes again"):
            self.kubectl("delete", "--wait=false", f"pvc/data-{SERVERS[1]}")
            self.kubectl("delete", f"pod/{SERVERS[1]}")
            self.until_ready()
            self.until("three voters", self.voters, lambda it: it == SERVERS)

    def make_writers(self) -> list[Writer]:
        """One writer at the Service, and one at the node's agent."""
        secret, ca_file = self.secret("lictor-management"), self.folder / "ca.pem"
        ca_file.write_bytes(secret["ca.pem"])
        service = ConnectionSettings(
            address=f"https://{self.get('service', 'lictor')['spec']['clusterIP']}:8501",
            ca_file=str(ca_file),
            server_name="server.dc1.consul",
            token=secret["token"].decode(),
        )
        agent = ConnectionSettings(address=f"unix://{FIRST.path(SOCKET)}", token=service.token)
        return [Writer("service", service), Writer("agent", agent)]

    @contextmanager
    def writing(self, what: str) -> Iterator[None]:
        """A step in which no write may fail or be lost."""
        with self.steps(what), ExitStack() as stack:
            for writer in self.writers:
                stack.enter_context(writer.running())
            yield
        for writer in self.writers:
            self.failures += [
                f"{it}, at a load of {os.getloadavg()[0]:.0f}" for it in writer.failures
            ]
            figures = f"{len(writer.failures)} failed, the slowest took {writer.slowest:.2f} s"
            self.steps.note(f"writes at the {writer.prefix}: {figures}")
        self.check_keys()

    def check_keys(self) -> None:
        for writer in self.writers:
            expect(bool(writer.acknowledged), "acknowledged writes")
            expect(not (lost := writer.lost()), f"no lost write: {lost}")
        self.steps.note(f"none of {sum(len(it.acknowledged) for it in self.writers)} keys is lost")

    def addresses(self) -> set[str]:
        return {self.get("pod", name)["status"]["podIP"] for name in SERVERS}

    def voters(self) -> list[str]:
        rows = self.lictor("operator", "raft", "list-peers").splitlines()[1:]
        return sorted(row.split()[0] for row in rows if "true" in row.split())
