"""The chart moves from the last release with sidecars to this checkout, under injected pods."""

from __future__ import annotations

from containers.comparison import Call
from containers.shell import run
from containers.story import expect
from containers.upgrade import WITH_SIDECARS
from support import releases

from kube import manifests
from kube.images import RELEASE
from kube.manifests import HTTP, HTTP2, TCP, Manifest, deployment, service, template
from kube.namespace import PRIVILEGED, Namespace, expect_no_failure
from kube.node import FIRST, SECOND
from kube.outsiders import kept_out
from kube.story import SECONDS, Story

SIDECAR, INIT = "lictor-sidecar", "lictor-init"
CALLS = (
    *(Call(app, 80, "http") for app in ("api", "kept")),
    *(Call(app, 91, "tcp") for app in ("api", "kept", "envoy")),
    Call("envoy", 80, "http2"),
)
DENIED = (Call("marked", 80, "http"), Call("marked", 91, "tcp"))
NAMES = {f"{app}--shop" for app in ("api", "kept", "envoy", "marked")}
CPU_SHARE = {"resources": {"requests": {"cpu": "200m"}}}
"""The nodes share one machine's cores. With only its own request of 10m, a sidecar would get too
little time for the outsiders' calls while all of Lictor's new pods start."""


def install_release(story: Story) -> None:
    source = story.folder / "release"
    with story.steps(f"the chart of {WITH_SIDECARS}"):
        releases.export(WITH_SIDECARS, source)
        run(
            *("helm", "install", "lictor", source / "deploy/helm/lictor", "--namespace=lictor"),
            *("--create-namespace", f"--set=image={RELEASE}", "--wait"),
            seconds=SECONDS,
        )


def inject(story: Story) -> None:
    pods = Namespace(story, "shop")
    objects = [
        service("api", type="NodePort"),
        *map(service, ("kept", "envoy", "marked")),
        *_replaced(),
        deployment("kept", template("kept", _server(), HTTP, on=SECOND)),
        _marked(),
        manifests.pod("old", manifests.idle() | CPU_SHARE, TCP, on=FIRST),
    ]
    with story.steps("pods with sidecars, and a deny"):
        pods.create(PRIVILEGED)
        command = "connect", "inject", f"-image={RELEASE}", "-"
        injected = story.lictor(*command, stdin=manifests.as_list(objects))
        pods.kubectl("apply", "--filename=-", stdin=injected)
        pods.wait()
        pods.until_answered("old", CALLS + DENIED)
        story.lictor("intention", "create", "-deny", "*", "marked--shop")
        _expect_names(story)


def upgrade(story: Story) -> None:
    """The changelog's steps, while outsiders try all ports."""
    pods = Namespace(story, "shop")
    servers = [pod for pod in pods.pods() if pod.name != "old"]
    with kept_out(story, servers, "api", pods.name):
        with story.steps("helm upgrade"), pods.calling("old", CALLS) as results:
            story.upgrade()
            story.until_ready()
        expect_no_failure(story, results)
        _apply_without_inject(story, pods)
        _replace_marked(story, pods)
        with story.steps("an old ReplicaSet still makes a pod that works"):
            pods.kubectl("delete", "pod", pods.pod("kept").name)
            pods.wait()
            added = pods.pod("kept").init_containers
            expect(SIDECAR in added and INIT not in added, f"only the sidecar: {added}")
            for caller in ("old", "new", pods.pod("kept").name):
                pods.until_answered(caller, CALLS)
    story.steps.note("no outsider has reached a program")


def _apply_without_inject(story: Story, pods: Namespace) -> None:
    with story.steps("manifests applied without inject"), pods.calling("old", CALLS) as results:
        pods.apply(*_replaced(), manifests.pod("new", manifests.idle(), TCP, on=SECOND))
        pods.wait(until_gone=True)
    expect_no_failure(story, results)
    for pod in (*pods.pods("api"), pods.pod("envoy"), pods.pod("new")):
        expect(pod.init_containers == [INIT], f"no sidecar in {pod.name}: {pod.init_containers}")
    with story.steps("old and new pods call each other"):
        for caller in ("new", pods.pod("envoy").name, pods.pod("kept").name):
            answers = pods.ask(caller, CALLS)
            expect(all(isinstance(it, dict) for it in answers), f"answers to {caller}: {answers}")


def _replace_marked(story: Story, pods: Namespace) -> None:
    with story.steps("a workload with the annotation only on itself is refused"):
        expect(pods.refuses(_marked()), "a refusal")
    with story.steps("with the annotation on its template, its name and its deny stay"):
        pods.apply(deployment("marked", template("marked", _server(), HTTP)))
        pods.wait(until_gone=True)
        _expect_names(story)
        for caller in ("old", "new"):
            expect(not any(pods.answered(caller, DENIED)), f"a deny for {caller}")
        story.lictor("intention", "delete", "*", "marked--shop")
        for caller in ("old", "new"):
            pods.until_answered(caller, DENIED)


def _expect_names(story: Story) -> None:
    def names() -> set[str]:
        return {it for it in story.lictor("catalog", "services").split() if it.endswith("--shop")}

    callers = {"old--shop", "new--shop"}
    story.until("the names", names, lambda it: it - callers == NAMES, seconds=30)


def _server(protocol: str = "http") -> Manifest:
    return manifests.server(protocol, **CPU_SHARE)


def _replaced() -> list[Manifest]:
    return [
        deployment("api", template("api", _server(), HTTP), 2),
        deployment("envoy", template("envoy", _server("http2"), HTTP2)),
    ]


def _marked() -> Manifest:
    """A Deployment with the annotation on itself, which Kubernetes does not copy to its pods."""
    marked = deployment("marked", template("marked", _server()))
    marked["metadata"]["annotations"] = HTTP
    return marked


class UpgradeStory(Story):
    IMAGES = ("stock", "release")
    NODES = 3
    STEPS = (install_release, inject, upgrade)
