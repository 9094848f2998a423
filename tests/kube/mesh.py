"""Pods in the mesh, beside the same manifests without it."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from containers import differences
from containers.comparison import FIXED_ADDRESSES, PROBE, Call
from containers.differences import Fact, Observations, Question
from containers.shell import CommandFailed, run
from containers.story import expect
from support.polling import wait_for

from kube.host import LICTOR, enrolled_host
from kube.story import SECONDS, Story

MANIFESTS = Path(__file__).with_name("mesh.yaml")
DENY_SECONDS = 2.0
STEADY = """
import json, os, sys, time
sys.path.insert(0, "/probe")
import probe
results, until = [], time.monotonic() + 400
while not os.path.exists("/tmp/stop") and time.monotonic() < until:
    results += [(time.time(), probe.ask(call)) for call in json.loads(sys.argv[1])]
    open("/tmp/calling", "w").close()
    time.sleep(0.05)
os.remove("/tmp/stop"), os.remove("/tmp/calling")
print(json.dumps(results))
"""
"""Repeats calls until it is stopped, and prints the time and the result of each."""
LOG_IN = """
import http.client, json, socket, sys
link = http.client.HTTPConnection("agent")
link.sock = socket.socket(socket.AF_UNIX)
link.sock.connect("/run/agent/socket.http")
link.request("POST", "/v1/acl/login", json.dumps({"AuthMethod": "pods", "BearerToken": input()}))
print(link.getresponse().status)
"""


class Namespace:
    """A namespace with the manifests."""

    def __init__(self, story: Story, name: str, manifests: str) -> None:
        self.kubectl = partial(story.kubectl, namespace=name)
        self.kubectl("create", "namespace", name)
        self.kubectl("apply", "--filename=-", stdin=manifests)

    def wait(self) -> None:
        """Until the programs are ready, and the Job has finished."""
        timeout = f"--timeout={SECONDS}s"
        self.kubectl("wait", timeout, "--for=condition=Complete", "job/job")
        self.kubectl("wait", timeout, "--for=condition=Ready", "pod", "--selector=!job-name")
        # CoreDNS caches for 30 s that a member's name did not exist
        members = ",".join(f"etcd-{number}.etcd:2379" for number in range(3))
        health = f"etcdctl --endpoints={members} endpoint health"
        self.execute("client", "sh", "-c", f"for _ in $(seq 20); do {health} && exit; done; false")

    def pods(self, app: str = "") -> dict[str, str]:
        """The address of each pod that is not stopping, by its name."""
        listed = json.loads(self.kubectl("get", "pods", "--output=json"))["items"]
        return {
            it["metadata"]["name"]: it["status"]["podIP"]
            for it in listed
            if it["metadata"]["name"].startswith(app) and "deletionTimestamp" not in it["metadata"]
        }

    def execute(self, pod: str, *words: str, stdin: str = "") -> str:
        return self.kubectl("exec", "-i", "--quiet", pod, "--", *words, stdin=stdin)

    def ask(self, pod: str, calls: list[Call]) -> list[Any]:
        return json.loads(self.execute(pod, *PROBE, "ask", stdin=json.dumps(calls)))

    @contextmanager
    def calling(self, pod: str, calls: list[Call]) -> Iterator[list[tuple[float, Any]]]:
        """Repeat ``calls`` during the block. The list has the results afterwards."""
        results: list[tuple[float, Any]] = []
        started = "for _ in $(seq 600); do test -e /tmp/calling && exit; sleep 0.1; done; false"
        with ThreadPoolExecutor(1) as pool:
            output = pool.submit(self.execute, pod, "python3", "-c", STEADY, json.dumps(calls))
            try:
                self.execute(pod, "sh", "-c", started)
                yield results
            finally:
                self.execute(pod, "touch", "/tmp/stop")
        results += json.loads(output.result())

    def observe(self) -> Observations:
        """What the programs see of each other."""
        seen, pods = {}, self.pods()
        names = {
            name: f"{name.partition('-')[0]} {number}" for number, name in enumerate(sorted(pods))
        }
        owners = {pods[it]: names[it] for it in pods} | dict.fromkeys(
            FIXED_ADDRESSES, "the fixed address"
        )
        (envoy,), api = self.pods("envoy"), min(self.pods("api"))
        for caller in ("client", envoy, api):
            calls = {"nginx": [Call("nginx", 80, "status")]}
            for app, protocol in (("api", "http"), ("envoy", "http2")):
                calls[f"{app}:80"] = [Call(app, 80, protocol)] * 20
                if caller != api or app != "api":  # a pod calls its siblings at another port
                    calls[f"{app}:91"] = [Call(app, 91, "tcp")] * 20
                for name, host in self.pods(app).items():
                    for port, kind in ((8000, protocol), (9100, "tcp"), (9200, "tcp")):
                        if name != caller:
                            calls[f"{names[name]}:{port}"] = [Call(host, port, kind)] * 3
            answers = iter(self.ask(caller, [it for each in calls.values() for it in each]))
            for what, each in calls.items():
                results = [next(answers) for _ in each]
                good = [it for it in results if isinstance(it, dict)]
                facts = frozenset({Fact.WITHIN_MESH, *[Fact.ENVOY_OR_IPV6] * ("envoy" in what)})
                outcomes = {
                    it if it not in good else f"{names[it['host']]} at {it['port']}"
                    for it in results
                }
                seen[Question(f"{names[caller]} => {what}", facts)] = " or ".join(sorted(outcomes))
                peers = {owners.get(it["peer"], "the node") for it in good if it["host"] != caller}
                peer = " or ".join(sorted(peers)).replace(names[caller], "the caller")
                seen[Question(f"address seen by {names[caller]} => {what}", facts)] = peer
        seen[Question("Redis")] = self.execute("client", "redis-cli", "-h", "redis", "get", "job")
        for number in range(3):
            at = f"--endpoints=etcd-{number}.etcd:2379"
            self.execute("client", "etcdctl", at, "put", f"key{number}", "value")
            status = json.loads(
                self.execute("client", "etcdctl", at, "endpoint", "status", "-w=json")
            )
            members = json.loads(self.execute("client", "etcdctl", at, "member", "list", "-w=json"))
            own = status[0]["Status"]["header"]["member_id"]
            seen[Question(at)] = next(it["name"] for it in members["members"] if it["ID"] == own)
        seen[Question("etcd")] = self.execute(
            "client", "etcdctl", "--endpoints=etcd:2379", "get", "--prefix", "key"
        )
        return seen


class MeshStory(Story):
    """Of the namespace ``plain``, only the client stays, as a pod outside the mesh."""

    IMAGES = ("stock",)

    def play(self) -> None:
        """Compare, and then change or break each part."""
        self.install()
        self.compare()
        self.deny()
        self.stay_outside()
        self.replace()
        self.call_host()
        self.keep_identities()
        self.misdial()
        self.rename_and_leave()

    def compare(self) -> None:
        """Run one set of manifests without the mesh and with it, and compare the results."""
        with self.steps("the manifests without the mesh"):
            self.plain = Namespace(self, "plain", MANIFESTS.read_text())
            self.plain.wait()
            self.without = self.plain.observe()
            self.plain.kubectl("delete", "--wait=false", "--all", "deployments,statefulsets")
        with self.steps("the manifests through inject, with a Job that finishes"):
            self.shop = Namespace(self, "shop", inject(MANIFESTS.read_text()))
            self.shop.wait()
        with self.steps("the programs observe the same"):
            faults = differences.faults(self.without, self.shop.observe())
            expect(not faults, "\n".join(faults))
        self.steps.note(f"{len(self.without)} observations")

    def deny(self) -> None:
        """A deny covers both ports, by a Service's name and by a pod's address."""
        host = min(self.shop.pods("api").values())
        calls = [
            Call("api", 80, "http"),
            Call("api", 91, "tcp"),
            Call(host, 8000, "http"),
            Call(host, 9100, "tcp"),
        ]
        with self.steps("a deny applies"), self.shop.calling("client", calls) as results:
            self.lictor("intention", "create", "-deny", "client--shop", "api--shop")
            written = time.time()
            time.sleep(2 * DENY_SECONDS)
        last = max(at for at, result in results if isinstance(result, dict))
        self.steps.note(f"the last call began {last - written:.1f} s after the command's end")
        expect(last < written + DENY_SECONDS < results[-1][0], "a deny within the limit")
        self.lictor("intention", "delete", "client--shop", "api--shop")

    def stay_outside(self) -> None:
        """A pod outside the mesh reaches no program, and only the status of the probes."""
        (name, host), *_ = self.shop.pods("api").items()
        ((_, envoy),) = self.shop.pods("envoy").items()
        calls = [
            Call(it, port, "http") for it in (host, envoy) for port in (8000, 15001, 15006, 21000)
        ]
        calls += [Call(it, 9100, "tcp") for it in (host, envoy)] + [Call("api.shop", 80, "http")]
        with self.steps("an unmeshed pod reaches nothing, also while a sidecar is killed"):
            with self.plain.calling("client", calls) as results:
                accessors = self.tokens(name)
                kill_sidecar(self.shop, name)
                wait_for("a new token", lambda: self.tokens(name) - accessors, seconds=SECONDS)
            expect(not any(isinstance(it, dict) for _, it in results), f"no answer: {results}")
            expect(not self.tokens(name) & accessors, "the end of the killed sidecar's token")
            curl = "curl", "-s", "-w%{http_code}", f"{host}:15020/probes/0", f"{host}:15020/metrics"
            expect(self.plain.execute("client", *curl) == "200404: Not Found404", "only a status")
        self.shop.wait()

    def replace(self) -> None:
        """No call fails while the called pods, or the node's agent, are replaced."""
        calls = [Call("api", 80, "http"), Call("api", 91, "tcp"), Call("nginx", 80, "http")]
        before = {it for name in self.shop.pods("api") for it in self.tokens(name)}
        for what, namespace, workload in (
            ("a Deployment rolls", "shop", "deployment/api"),
            ("the node's agent is replaced", "lictor", "daemonset/lictor-agent"),
        ):
            (envoy,) = self.shop.pods("envoy")
            with (
                self.steps(what),
                self.shop.calling("client", calls) as results,
                self.shop.calling(envoy, calls[:2]) as by_envoy,
            ):
                self.kubectl("rollout", "restart", workload, namespace=namespace)
                self.kubectl("rollout", "status", workload, namespace=namespace)
                time.sleep(8)  # the last of the former pods ends
            failed = [it for it in results + by_envoy if not isinstance(it[1], dict)]
            self.steps.note(f"{len(results + by_envoy)} calls, {len(failed)} failed")
            expect(not failed, f"no failed call: {failed[:20]}")
        with self.steps("the tokens of the former pods have ended"):
            expect(len(before) == 2 and not before & self.tokens(""), "no such token")
        with self.steps("the token of a pod that cannot log out ends too"):
            name, *_ = self.shop.pods("api")
            others = self.tokens("") - (own := self.tokens(name))
            kill_sidecar(self.shop, name, "SIGSTOP")
            self.shop.kubectl("delete", "pod", name, "--force")
            wait_for("the token's end", lambda: not own & self.tokens(name), seconds=SECONDS)
            expect(bool(own) and others <= self.tokens(""), "the tokens of the other pods")
            self.shop.kubectl("rollout", "status", "deployment/api")

    def call_host(self) -> None:
        """A program on a host calls a pod, and a pod calls that program."""
        flags = "-name=billing", "-mesh", "-upstream=api--shop:9000", "-port=9001"
        server = sys.executable, "-m", "http.server", "--bind=127.0.0.1", "9001"
        to_host = [Call("billing.service.consul", 80, "status")]
        secret = self.lictor("acl", "token", "create", "-service-identity=billing", "-format=json")
        token = f"CONSUL_HTTP_TOKEN={json.loads(secret)['SecretID']}"

        pairs = ("billing", "api--shop"), ("*", "billing")
        for pair in pairs:  # the host's agent denies by default
            self.lictor("intention", "create", "-allow", *pair)

        def statuses() -> list[str]:
            curl = "curl", "-s", "-o/dev/null", "-w%{http_code}", "http://127.0.0.1:9000/"
            answers = (self.shop.ask(it, to_host)[0] for it in ("client", *self.shop.pods("envoy")))
            return [host.run(*curl), *answers]

        with (
            self.steps("calls pass both ways between a host and pods, until a deny"),
            enrolled_host(self, "db-1") as host,
            host.running("run", "env", token, LICTOR, "run", *flags, "--", *server),
        ):
            self.until("calls", statuses, lambda it: set(it) == {"200"})
            for pair in pairs:
                self.lictor("intention", "create", "-replace", "-deny", *pair)
            self.until("denied calls", statuses, lambda it: "200" not in it, seconds=15)

    def keep_identities(self) -> None:
        """Neither another namespace nor the application gets a service's identity."""
        with self.steps("the application has no token of the sidecar, and cannot log in"):
            mounts = self.shop.execute("client", "cat", "/proc/mounts")
            expect(not any(it in mounts for it in ("/run/login", "/run/agent")), "no such mount")
            own = self.shop.execute(
                "client", "cat", "/var/run/secrets/kubernetes.io/serviceaccount/token"
            )
            status = self.sidecar("client", "python3", "-c", LOG_IN, stdin=own)
            expect(status.strip() == "403", f"a refusal, and not {status}")
        with self.steps("a pod of another namespace with the same name is another service"):
            self.lictor("intention", "create", "-deny", "*", "redis--shop")
            self.lictor("intention", "create", "-allow", "client--shop", "redis--shop")
            (client,) = (it for it in MANIFESTS.read_text().split("---\n") if "kind: Pod" in it)
            other = Namespace(self, "other", inject(client))
            other.kubectl("wait", f"--timeout={SECONDS}s", "--for=condition=Ready", "pod/client")
            call = [Call("redis.shop", 6379, "any")]
            expect(
                self.shop.ask("client", call) + other.ask("client", call) == ["open", "reset"],
                "a deny",
            )
        with self.steps("the doctor names the pod that did not pass through inject"):
            wait_for("a finding", lambda: "plain/client" in self.doctor(), seconds=30)

    def misdial(self) -> None:
        """Both proxies report a port of their pod where nothing listens."""
        pods = self.shop.pods("nginx") | self.shop.pods("envoy")
        calls = [Call(it, 8555, "tcp") for it in pods.values()]

        def report() -> str:
            self.shop.ask("client", calls)
            return " ".join(self.doctor().split())

        with self.steps("the doctor names the pod and the port of a failed call"):
            places = [f"port 8555 of the pod {it} " for it in pods]
            self.until("findings", report, lambda it: all(each in it for each in places))

    def rename_and_leave(self) -> None:
        """Running pods follow a new name, and no call fails while a workload leaves the mesh."""
        call = [Call("nginx", 80, "http")]
        with self.steps("running pods take the name that the chart gives them"):
            self.upgrade("--set=names.nginx=shop")
            self.until("the name", lambda: "nginx" in self.lictor("catalog", "services").split())
            self.until("calls", lambda: isinstance(self.shop.ask("client", call)[0], dict))
        (api,) = (it for it in MANIFESTS.read_text().split("---\n") if "replicas: 2" in it)
        with (
            self.steps("a Deployment leaves the mesh"),
            self.shop.calling("client", call) as results,
        ):
            plain = api.replace(", annotations: {lictor.mesh: http}", "")
            self.shop.kubectl("apply", "--filename=-", stdin=plain)
            self.shop.kubectl("rollout", "status", "deployment/api")
            time.sleep(8)  # the last of the former pods ends
        expect(all(isinstance(it, dict) for _, it in results), f"no failed call: {results}")
        account = self.get("deployment", "api", namespace="shop")["spec"]["template"]["spec"]
        expect("serviceAccountName" not in account, "the account default")

    def doctor(self) -> str:
        """The doctor's report, whatever its exit code."""
        try:
            return self.lictor("doctor")
        except CommandFailed as failure:
            return str(failure)

    def sidecar(self, pod: str, *words: str, stdin: str = "") -> str:
        """The output of a command in the sidecar of ``pod``."""
        return self.shop.kubectl("exec", "-i", pod, "-c=lictor-sidecar", "--", *words, stdin=stdin)

    def tokens(self, pod: str) -> set[str]:
        """The accessor IDs of the tokens of the pods whose names begin with ``pod``."""
        listed = json.loads(self.lictor("acl", "token", "list", "-format=json"))
        return {
            it["AccessorID"]
            for it in listed
            if f'"pod":"{pod}' in it["Description"].replace(" ", "")
        }


def inject(manifests: str) -> str:
    """The command takes the image from the chart."""
    return run(LICTOR, "connect", "inject", "-", stdin=manifests, seconds=60)


def kill_sidecar(namespace: Namespace, pod: str, signal: str = "SIGKILL") -> None:
    """A container's first process takes SIGKILL and SIGSTOP only from outside."""
    path = "{.status.initContainerStatuses[1].containerID}"
    id_ = namespace.kubectl("get", "pod", pod, f"--output=jsonpath={path}").rpartition("/")[2]
    run("ctr", "task", "kill", f"--signal={signal}", id_, seconds=60)
