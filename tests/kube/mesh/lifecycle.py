"""Planned changes fail no call: a drain, a rolling update, an upgrade, and leaving the mesh."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime

from containers.comparison import Call
from containers.shell import CommandFailed
from containers.story import StoryFailed, expect

from kube import in_pods
from kube.images import LICTOR
from kube.mesh import shop
from kube.namespace import Namespace, expect_no_failure
from kube.node import FIRST, NODES
from kube.story import Story

TO_NGINX = (Call("nginx", 80, "http"),)


def replace(story: Story) -> None:
    pods = shop.of(story)
    node = max(pod.node.name for pod in pods.pods("envoy"))  # never the callers' node
    with _without_failure(story, "a node is drained"):
        try:
            story.kubectl("drain", node, "--ignore-daemonsets", "--timeout=180s")
        finally:
            story.kubectl("uncordon", node)
        pods.wait()
    with _without_failure(story, "two Deployments roll"):
        pods.kubectl("rollout", "restart", "deployment/api", "deployment/envoy")
        pods.wait(until_gone=True)
    story.until_ready()


def upgrade(story: Story) -> None:
    """Another tag of the same image replaces all of Lictor's pods."""
    pods, lictor = shop.of(story), Namespace(story, "lictor")
    image = "local/lictor:2" if _image(story) == LICTOR else LICTOR
    for node in NODES:
        node.run(
            "ctr", "images", "tag", "--force", f"docker.io/{LICTOR}", "docker.io/local/lictor:2"
        )
    before, holders_proxy = lictor.pods("lictor-proxy"), lictor.pod("lictor-proxy", FIRST)
    with (
        ThreadPoolExecutor(1) as pool,
        _without_failure(story, "helm upgrade, to the old pods' end"),
    ):
        held = pool.submit(pods.execute, "client", *in_pods.command("hold", "redis"), seconds=660)
        try:
            story.upgrade(f"--set=image={image}")
            story.until_ready()
            time.sleep(1)
        finally:
            pods.execute("client", "touch", "/tmp/release")
    remaining = {it.name for it in before} & {it.name for it in lictor.pods()}
    expect(not remaining, f"new proxies in place of {remaining}")
    answered, has_broken = json.loads(held.result())
    seconds = answered - _stopped_at(story, holders_proxy.name)
    outcome = "ended" if has_broken else "still worked"
    story.steps.note(f"an open connection {outcome} {seconds:.0f} s after its proxy's deletion")


def rename(story: Story) -> None:
    with story.steps("running pods take the name that the chart gives them"):
        story.upgrade(f"--set=image={_image(story)}", "--set=names.nginx=shop")
        story.until("the name", lambda: "nginx" in story.lictor("catalog", "services").split())
        shop.of(story).until_answered("client", TO_NGINX)


def leave(story: Story) -> None:
    pods, leaving = shop.of(story), shop.api()
    leaving["spec"]["template"]["metadata"]["annotations"] = {"lictor.ignore": "true"}
    with _without_failure(story, "a Deployment leaves the mesh"):
        pods.apply(leaving)
        pods.wait(until_gone=True)
    expect(not any(it.init_containers for it in pods.pods("api")), "pods outside the mesh")
    with _without_failure(story, "the Deployment joins the mesh again, after its callers"):
        pods.apply(shop.api())
        pods.wait(until_gone=True)


def uninstall(story: Story) -> None:
    with story.steps("helm uninstall is refused while meshed pods run"):
        try:
            story.helm("uninstall")
        except CommandFailed as failure:
            expect(bool(re.search("(?i)hook|job", str(failure))), f"a hook's refusal: {failure}")
        else:
            raise StoryFailed("helm uninstall has succeeded")
        story.until_ready()
        shop.of(story).until_answered("client", shop.TO_ALL)


@contextmanager
def _without_failure(story: Story, what: str) -> Iterator[None]:
    """A step during which both kinds of proxy call all Services."""
    pods = shop.of(story)
    with (
        story.steps(what),
        pods.calling("client", shop.TO_ALL) as results,
        pods.calling("client-envoy", shop.TO_ALL) as by_envoy,
    ):
        yield
    expect_no_failure(story, results + by_envoy)


def _image(story: Story) -> str:
    return story.get("daemonset", "lictor-proxy")["spec"]["template"]["spec"]["containers"][0][
        "image"
    ]


def _stopped_at(story: Story, pod: str) -> float:
    """When the kubelet began to stop ``pod``, to the second."""
    events = story.get("events", f"--field-selector=involvedObject.name={pod},reason=Killing")
    return max(datetime.fromisoformat(it["lastTimestamp"]).timestamp() for it in events["items"])
