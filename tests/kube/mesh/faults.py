"""What holds while a node's proxy, a whole node, or the webhook is down."""

from __future__ import annotations

import json
import re
import time

from containers.comparison import PROBE, Call
from containers.story import expect

from kube import manifests
from kube.manifests import TCP
from kube.mesh import shop
from kube.namespace import PRIVILEGED, Namespace
from kube.node import SECOND
from kube.outsiders import kept_out
from kube.story import Story

OUTAGE_SECONDS = 20


def break_node(story: Story) -> None:
    """Each fault hits the second node, while outsiders try all ports."""
    pods = shop.of(story)
    servers = [pods.pod("api", SECOND), *pods.pods("api"), *pods.pods("envoy")]
    with kept_out(story, servers, "api", pods.name):
        _break_proxy(story)
        _reboot(story)
    story.steps.note("no outsider has reached a program")


def _break_proxy(story: Story) -> None:
    pods = shop.of(story)
    restarts = pods.pod("api", SECOND).restarts
    with story.steps("the proxy's unprivileged processes killed"):
        SECOND.run("sh", "-c", 'kill -KILL "$@" || :', "sh", *_unprivileged_processes(story))
        _until_recovered(story)
    with story.steps(f"the proxy stopped for {OUTAGE_SECONDS} s, and then killed"):
        _signal(story, "SIGSTOP", "proxy")
        time.sleep(OUTAGE_SECONDS)
        _signal(story, "SIGKILL", "proxy")
        _until_recovered(story)
    # The kubelet waits ten seconds before it starts the proxy for the second time.
    with story.steps("the proxy and its sync killed"):
        _signal(story, "SIGKILL", "proxy", "sync")
        _until_recovered(story)
    with story.steps("the relay of probes killed"):
        _signal(story, "SIGKILL", "probes")
        _until_recovered(story)
    expect(pods.pod("api", SECOND).restarts == restarts, "no restart of an application")


def _reboot(story: Story) -> None:
    pods = shop.of(story)
    restarts = pods.pod("api", SECOND).restarts
    with story.steps("a node loses its power"):
        pods.until_answered("client", shop.TO_API)
        SECOND.power("off")
        try:
            watched = pods.execute("client", *PROBE, "watch", stdin=json.dumps(shop.TO_API))
        finally:
            SECOND.power("on")
    http, tcp = json.loads(watched)
    story.steps.note(f"calls to a Service failed for {http:.1f} s (HTTP) and {tcp:.1f} s (TCP)")
    with story.steps("the node boots, and its pods take calls again"):
        story.until("the restart", lambda: pods.pod("api", SECOND).restarts > restarts)
        _until_recovered(story)


def stop_webhook(story: Story) -> None:
    pods, outside, lictor = shop.of(story), Namespace(story, "outside"), Namespace(story, "lictor")
    unmarked = manifests.pod("tried", manifests.idle())
    asking = manifests.pod("tried", manifests.idle(), TCP)
    outside.create(PRIVILEGED)
    with story.steps("a pod in its node's network cannot join"):
        in_node = manifests.pod("tried", manifests.idle(), TCP, hostNetwork=True)
        expect(outside.refuses(in_node) and not outside.refuses(asking), "one refusal")
    with story.steps("without the webhook, only a pod that asks for the mesh is refused"):
        replicas = story.get("deployment", "lictor-webhook")["spec"]["replicas"]
        story.kubectl("scale", "deployment/lictor-webhook", "--replicas=0")
        try:
            story.until("a refusal", lambda: pods.refuses(unmarked), seconds=60)
            lictor.wait(until_gone=True)
            expect(outside.refuses(asking), "a refusal of a pod with the annotation")
            for namespace in (outside, lictor):
                namespace.try_out(unmarked)
        finally:
            story.kubectl("scale", "deployment/lictor-webhook", f"--replicas={replicas}")
        story.until("the webhook", lambda: not pods.refuses(unmarked))
        story.until_ready()


def _until_recovered(story: Story) -> None:
    """Wait until the second node's pod takes calls, and makes them."""
    pods = shop.of(story)

    def answers() -> list[bool]:
        pod = pods.pod("api", SECOND)
        calls = [Call(pod.address, 8000, "http"), Call(pod.address, 9100, "tcp")]
        return pods.answered("client", calls) + pods.answered(pod.name, shop.TO_ALL)

    story.until("calls", answers, all)
    story.until_ready()
    pods.wait()


def _container_ids(story: Story) -> dict[str, str]:
    proxy = Namespace(story, "lictor").pod("lictor-proxy", SECOND)
    statuses = proxy.manifest["status"]["containerStatuses"]
    return {it["name"]: it["containerID"].rpartition("/")[2] for it in statuses}


def _signal(story: Story, signal: str, *containers: str) -> None:
    ids = _container_ids(story)
    for name in containers:
        SECOND.run("ctr", "task", "kill", "--all", f"--signal={signal}", ids[name])


def _unprivileged_processes(story: Story) -> list[str]:
    """The processes of the container ``proxy`` that are not root's, by their IDs on the node."""
    rows = SECOND.run("ctr", "task", "ps", _container_ids(story)["proxy"]).splitlines()[1:]
    found = [
        pid
        for pid in (row.split()[0] for row in rows)
        if not re.search(r"(?m)^Uid:\s+0\s", SECOND.path(f"/proc/{pid}/status").read_text())
    ]
    expect(bool(found), "unprivileged processes in the proxy's container")
    return found
