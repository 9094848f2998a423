"""The same manifests run without the mesh and with it, and their programs must see the same."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor

from containers import differences
from containers.comparison import FIXED_ADDRESSES, Call
from containers.differences import Fact, Observations, Question
from containers.story import expect

from kube import manifests
from kube.manifests import Manifest, container, named, template
from kube.mesh import shop
from kube.namespace import RESTRICTED, Namespace, Pod
from kube.story import Story

SAMPLES = 30
"""Calls to a Service. So many random choices miss one of three pods once in 60,000 times."""


def compare(story: Story) -> None:
    plain, meshed = Namespace(story, "plain"), shop.of(story)
    with story.steps("the copy without the mesh"):
        plain.create(RESTRICTED)
        plain.start(*map(_without_annotations, shop.application()))
    with story.steps("both get a StatefulSet and a Job, whose init containers call the database"):
        for namespace in (plain, meshed):
            namespace.apply(*_additions(namespace.name))
        for namespace in (plain, meshed):
            _wait_for_additions(namespace)
    with story.steps("the programs observe the same"), ThreadPoolExecutor(2) as pool:
        without, within = pool.map(observe, (plain, meshed))
        faults = differences.faults(without, within)
        expect(not faults, "\n".join([f"no difference, but {len(faults)}:", *faults[:15]]))
        left_out = [it.name for it in meshed.pods() if it.init_containers[:1] != ["lictor-init"]]
        expect(not left_out, f"every pod in the mesh: {left_out}")
    story.steps.note(f"{len(without)} observations")
    plain.kubectl("delete", "--wait=false", "namespace", plain.name)
    meshed.remove(*_additions(meshed.name))


def observe(namespace: Namespace) -> Observations:
    """What the programs see of each other, and what Kubernetes has made of their pods."""
    pods = sorted(namespace.pods(), key=lambda pod: (_app(pod), pod.node.name))
    names = {pod.name: f"{_app(pod)} {number}" for number, pod in enumerate(pods)}
    seen = _observe_databases(namespace)
    for pod in pods:
        seen[Question(f"the pod {names[pod.name]}")] = _describe(pod)
    for caller in (*shop.CALLERS, next(pod.name for pod in pods if _app(pod) == "api")):
        seen |= _observe_calls(namespace, caller, pods, names)
    return seen


def _observe_calls(
    namespace: Namespace, caller: str, pods: list[Pod], names: dict[str, str]
) -> Observations:
    calls = {"nginx": [Call("nginx", 80, "status")]}
    for app, protocol in (("api", "http"), ("envoy", "http2")):
        calls[f"{app}:80"] = [Call(app, 80, protocol)] * SAMPLES
        if not caller.startswith(app):  # a pod calls its siblings at another port
            calls[f"{app}:91"] = [Call(app, 91, "tcp")] * SAMPLES
        for pod in pods:
            for port, kind in ((8000, protocol), (9100, "tcp"), (9200, "tcp")):
                if _app(pod) == app and pod.name != caller:
                    calls[f"{names[pod.name]}:{port}"] = [Call(pod.address, port, kind)] * 2
    owners = {pod.address: "the caller" if pod.name == caller else names[pod.name] for pod in pods}
    owners |= dict.fromkeys(FIXED_ADDRESSES, "the fixed address")
    answers, seen = iter(namespace.ask(caller, [it for each in calls.values() for it in each])), {}
    for what, each in calls.items():
        results = [next(answers) for _ in each]
        good = [it for it in results if isinstance(it, dict)]
        facts = frozenset({Fact.WITHIN_MESH, *[Fact.ENVOY_OR_IPV6] * ("envoy" in what)})
        outcomes = {f"{names[it['host']]} at {it['port']}" if it in good else it for it in results}
        peers = {owners.get(it["peer"], "the node") for it in good if it["host"] != caller}
        question = f"{names[caller]} => {what}"
        seen[Question(question, facts)] = " or ".join(sorted(outcomes))
        seen[Question(f"address seen by {question}", facts)] = " or ".join(sorted(peers))
    return seen


def _observe_databases(namespace: Namespace) -> Observations:
    def execute(*words: str) -> str:
        return namespace.execute("client", *words)

    keys = "job", "init-job", *(f"init-etcd-{number}" for number in range(3))
    seen = {Question("Redis"): execute("redis-cli", "-h", "redis", "mget", *keys)}
    members = json.loads(execute("etcdctl", "--endpoints=etcd:2379", "member", "list", "-w=json"))
    names = {it["ID"]: it["name"] for it in members["members"]}
    for number in range(3):
        at = f"--endpoints=etcd-{number}.etcd:2379"
        written = json.loads(execute("etcdctl", at, "put", f"key{number}", "value", "-w=json"))
        seen[Question(at)] = names[written["header"]["member_id"]]
    seen[Question("etcd")] = execute("etcdctl", "--endpoints=etcd:2379", "get", "--prefix", "key")
    return seen


def _describe(pod: Pod) -> str:
    """The class of service, the volumes, and how often an init container has failed."""
    spec, status = pod.manifest["spec"], pod.manifest["status"]
    volumes = [re.sub(r"(kube-api-access)-.*", r"\1", it["name"]) for it in spec["volumes"]]
    failures = sum(it["restartCount"] for it in status.get("initContainerStatuses", ()))
    variables = [it["name"] for each in spec["containers"] for it in each.get("env", ())]
    account, count = spec["serviceAccountName"], len(spec["containers"])
    return f"{status['qosClass']}, {account=}, {count=}, {volumes=}, {variables=}, {failures=}"


def _additions(namespace: str) -> list[Manifest]:
    """A cluster of etcd, and a Job. No call to Redis is repeated, so the first must succeed."""
    name = [{"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]
    domain = f"etcd.{namespace}.svc.cluster.local"
    members = ",".join(f"etcd-{it}=http://etcd-{it}.{domain}:2380" for it in range(3))
    etcd = container(
        *("app", "etcd", "--name=$(NAME)", "--data-dir=/tmp/etcd", "--unsafe-no-fsync"),
        *("--listen-client-urls=http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380"),
        f"--advertise-client-urls=http://$(NAME).{domain}:2379",
        f"--initial-advertise-peer-urls=http://$(NAME).{domain}:2380",
        f"--initial-cluster={members}",
        env=name,
        ports=[{"containerPort": 2379}, {"containerPort": 2380}],
        readinessProbe={
            "httpGet": {"path": "/health", "port": 2379},
            "periodSeconds": 2,
            "timeoutSeconds": 5,
        },
    )
    stateful = {
        "replicas": 3,
        "serviceName": "etcd",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"app": "etcd"}},
        "template": template(
            "etcd", etcd, initContainers=[_writer("init", "init-$(NAME)", env=name)]
        ),
    }
    job = template(
        "job",
        _writer("app", "job"),
        restartPolicy="Never",
        initContainers=[_writer("init", "init-job")],
    )
    return [
        manifests.service("etcd", {2379: 2379}, clusterIP="None", publishNotReadyAddresses=True),
        named("apps/v1", "StatefulSet", "etcd", spec=stateful),
        named("batch/v1", "Job", "job", spec={"backoffLimit": 0, "template": job}),
    ]


def _writer(name: str, key: str, **fields: object) -> Manifest:
    return container(name, "redis-cli", "-e", "-h", "redis", "set", key, "done", **fields)


def _wait_for_additions(namespace: Namespace) -> None:
    namespace.wait()
    namespace.kubectl("wait", "--for=condition=Complete", "job/job")
    # CoreDNS caches for 30 s that a member's name did not exist
    members = ",".join(f"etcd-{number}.etcd:2379" for number in range(3))
    health = f"etcdctl --endpoints={members} endpoint health"
    namespace.execute("client", "sh", "-c", f"for _ in $(seq 20); do {health} && exit; done; false")


def _without_annotations(manifest: Manifest) -> Manifest:
    pods = manifest.get("spec", {}).get("template", manifest)
    pods["metadata"].pop("annotations", None)
    return manifest


def _app(pod: Pod) -> str:
    return pod.manifest["metadata"]["labels"]["app"]
