"""What a release survives: an interrupted set-up, and the loss or replacement of each secret."""

from __future__ import annotations

import json
import shutil
from functools import partial

from containers.story import expect

from kube import manifests
from kube.host import LICTOR, Host, enrolled_host
from kube.namespace import MESHED, RESTRICTED, Namespace
from kube.node import FIRST
from kube.story import Story

GUIDE, REFERENCE = "docs/guides/kubernetes.md", "docs/reference/helm.md"
AGENT, ADMIN = (f"--selector=app.kubernetes.io/component={it}" for it in ("agent", "admin"))


def _web_server() -> manifests.Manifest:
    command = ["sh", "-c", "trap exit TERM; httpd -f -p 8000 -h /etc & wait"]
    ports = [{"containerPort": 8000}]
    return manifests.container("app", command=command, image="local/busybox:1", ports=ports)


def _reached(pods: Namespace) -> set[str]:
    """The names of the two pods that answer the other one."""
    first, second = pods.pods()
    get = "timeout 4 wget -qO- http://{}:8000/hostname || :"
    pairs = (first, second), (second, first)
    answers = (
        pods.execute(one.name, "sh", "-c", get.format(other.address)) for one, other in pairs
    )
    return {answer.strip() for answer in answers} - {""}


class RecoveryStory(Story):
    def play(self) -> None:
        self.interrupt_the_setup()
        self.lictor("kv", "put", "kept", "yes")
        self.lictor("intention", "create", "-deny", "*", "denied--shop")
        with enrolled_host(self, "db-1") as host:
            self.manual(GUIDE, "snapshot save")
        self.lictor("host", "remove", host.name)  # a rotation would wait for it
        self.lose_the_secret()
        self.rebuild_the_node()
        self.rotate()
        self.start_anew(host)

    def interrupt_the_setup(self) -> None:
        with self.steps("the set-up, killed once it has stored the secrets"):
            self.helm("install", "--wait=false")
            first = self.until("the secrets", lambda: self.secret("lictor-management"))
            expect("init.tgz" in first, "the set-up has not ended")
            self.kubectl("delete", "pod", ADMIN, "--grace-period=0", "--force")
            self.until_ready()
            del first["init.tgz"]
            expect(self.secret("lictor-management") == first, "the same secrets")

    def lose_the_secret(self) -> None:
        hosts, token = self.hosts(), self.secret("lictor-management")["token"]
        with self.steps("uninstalled, all Secrets deleted, and installed: no new secret"):
            self.helm("uninstall")
            self.kubectl("delete", "secrets", "--all")
            self.helm("install", "--wait=false")
            self.until("the refusal", self.admin_log, lambda it: "is missing" in it)
            self.kubectl("rollout", "status", "statefulset/lictor-server")
            expect("lictor-management" not in self.kubectl("get", "secrets"), "no new Secret")
        with self.steps("the Secret made from a server's volume: the same cluster"):
            self.manual(REFERENCE, "initial_management")
            self.until_ready()
            expect(self.secret("lictor-management")["token"].strip() == token, "the same token")
            self.until("the same hosts", self.hosts, lambda it: it == hosts)
            self.check_key()

    def rebuild_the_node(self) -> None:
        with self.steps("the invitation withdrawn, and the node's data deleted: a new agent"):
            old, held = self.node_agents(), self.secret("lictor-agent")
            self.lictor("host", "withdraw", held["invitation-id"].split()[0].decode())
            self.until("an invitation", lambda: self.secret("lictor-agent") != held)
            shutil.rmtree(FIRST.path("/var/lib/lictor-agent/state"))
            self.kubectl("delete", "pod", AGENT)
            (new,) = self.until("a new agent", lambda: self.node_agents() - old)
        with self.steps("that agent removed: another one"):
            self.lictor("host", "remove", *old)
            self.lictor("host", "remove", new)
            self.until("another agent", lambda: self.node_agents() - old - {new})
            self.until_ready()

    def rotate(self) -> None:
        with self.steps("the management token, the sync's token and the agent CA replaced"):
            before = [*map(self.secret, ("lictor-management", "lictor-pod-mesh"))]
            read = "acl", "token", "read", "-self", "-format=json", "-token-file="
            token = json.loads(self.lictor(*read, f"-token={before[1]['token'].decode()}"))
            self.lictor("acl", "token", "delete", f"-id={token['AccessorID']}")
            self.lictor("operator", "rotate", "agent-ca")
            self.manual(REFERENCE, "rotate management-token")
            for name, old in zip(("lictor-management", "lictor-pod-mesh"), before, strict=True):
                self.until(
                    f"a new token and CA in {name}",
                    lambda name=name: self.secret(name),
                    lambda new, old=old: all(it not in old.values() for it in new.values()),
                )
        with self.steps("a server's volume deleted after that"):
            self.kubectl("delete", "--wait=false", "pvc/data-lictor-server-0")
            self.kubectl("delete", "pod/lictor-server-0")
            self.until_ready()
            self.check_key()

    def start_anew(self, host: Host) -> None:
        pods = Namespace(self, "shop")
        with self.steps("pods in the mesh, with a deny"):
            pods.create(RESTRICTED | MESHED)
            pods.start(*(manifests.pod(name, _web_server()) for name in ("allowed", "denied")))
            self.until("the deny", partial(_reached, pods), lambda it: it == {"allowed"})
        with self.steps("the namespace deleted"):
            self.helm("uninstall", "--no-hooks")
            self.kubectl("delete", "namespace", "lictor")
        self.install()  # the node still has the data of the old cluster's agent
        with self.steps("the empty cluster admits no pod"):
            self.until("the wait", self.admin_log, lambda it: "awaits-restore" in it)
            expect(not _reached(pods), "no call")
        with self.steps("the snapshot restored in the new cluster, and its host back"):
            agents, cluster = self.node_agents(), self.secret("lictor-agent")["cluster"]
            self.manual(REFERENCE, "snapshot restore")
            self.check_key()
            address = self.get("service", "lictor")["spec"]["clusterIP"]
            flags = f"-data-dir={host.name}", f"-retry-join={address}"
            with host.running("agent", LICTOR, "agent", *flags):
                host.until_ready()
            self.until_ready()
            expect(self.node_agents() == agents, "the node has the same agent")
            expect(self.secret("lictor-agent")["cluster"] == cluster, "the same cluster")
        with self.steps("the pods call each other again, and the deny holds"):
            expect(self.until("calls", partial(_reached, pods)) == {"allowed"}, "the deny")

    def admin_log(self) -> str:
        return self.kubectl("logs", "deploy/lictor-admin")

    def node_agents(self) -> set[str]:
        live = (name for name, status in self.hosts().items() if status == "alive")
        return {name for name in live if name.startswith("k8s-")}

    def check_key(self) -> None:
        self.until("the key", lambda: self.lictor("kv", "get", "kept"), lambda it: it == "yes\n")
