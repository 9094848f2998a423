"""Which pod answers: a canary, a rollout, a maintenance, and a port where nothing listens."""

from __future__ import annotations

import json
from functools import partial
from itertools import product

from containers.comparison import Call
from containers.story import expect

from kube import manifests, policy
from kube.manifests import HTTP, Manifest, deployment, template
from kube.mesh import shop
from kube.namespace import Namespace, expect_no_failure
from kube.node import FIRST, SECOND, Node
from kube.story import Story


def canary(story: Story) -> None:
    pods, names = shop.of(story), {"stable", "canary"}
    objects = [
        manifests.service("cart"),
        *(deployment(name, template("cart", manifests.server(), HTTP)) for name in names),
    ]
    with story.steps("a Service with two Deployments of different names leads to both"):
        pods.start(*objects)
        for caller in shop.CALLERS:
            for call in (Call("cart", 80, "http"), Call("cart", 91, "tcp")):
                story.until(
                    f"both, for {caller} at {call.port}",
                    lambda caller=caller, call=call: _answerers(pods, caller, call),
                    lambda it: it == names,
                    seconds=15,
                )
    pods.remove(*objects)


def rollout(story: Story) -> None:
    """The old version is on the caller's node, and the new one on another."""
    pods, call = shop.of(story), Call("web", 80, "http")
    service, old = manifests.service("web"), _web("blue", "v1", FIRST)
    with story.steps("lictor rollout, while a NetworkPolicy admits only the application's port"):
        pods.start(service, old, _web("green", "v2", SECOND))
        versions = [pods.pod("blue"), pods.pod("green")]
        with policy.admitting(versions, pods.pod("client"), 8000):
            pods.until_answered("client", [call] * 4)
            with pods.calling("client", [call]) as results:
                story.lictor("rollout", "web--shop", "-to=v2", "-steps=100")
                answerers = _answerers(pods, "client", call)
    expect_no_failure(story, results)
    expect(answerers == {"green"}, f"only the new version answers: {answerers}")
    pods.remove(old)
    pods.wait(until_gone=True)
    with (
        story.steps("a rolling update to a version that no rollout has chosen"),
        pods.calling("client", [call]) as results,
        pods.calling("client-envoy", [call]) as by_envoy,
    ):
        pods.apply(updated := _web("green", "v3", SECOND))
        pods.wait(until_gone=True)
    expect_no_failure(story, results + by_envoy)
    pods.remove(service, updated)


def maintenance(story: Story) -> None:
    pods = shop.of(story)
    everyone = {pod.name for pod in pods.pods("api")}
    entry, *_ = json.loads(story.lictor("watch", "-type=service", "-service=api--shop"))
    (name,) = (pod.name for pod in pods.pods("api") if pod.address == entry["Service"]["Address"])
    target = f"-node={entry['Node']['Node']}", f"-service={entry['Service']['ID']}"

    def answerers(caller: str, call: Call) -> set[str]:
        return {it["host"] if isinstance(it, dict) else it for it in pods.ask(caller, [call] * 40)}

    for flag, expected in (("-enable", everyone - {name}), ("-disable", everyone)):
        with story.steps(f"a Service follows lictor maint {flag} of one pod"):
            story.lictor("maint", flag, *target)
            for caller, call in product(shop.CALLERS, shop.TO_API):
                story.until(
                    f"{expected}, for {caller} at {call.port}",
                    partial(answerers, caller, call),
                    expected.__eq__,
                    seconds=15,
                )


def misdial(story: Story) -> None:
    """Both proxies report a port of their pod where nothing listens."""
    pods = shop.of(story)
    callees = pods.pod("nginx"), pods.pod("envoy")

    def report() -> str:
        pods.ask("client", [Call(it.address, 8555, "tcp") for it in callees])
        return story.doctor()

    with story.steps("the doctor names the pod and the port of a failed call"):
        places = [f"port 8555 of the pod {it.name} " for it in callees]
        story.until("findings", report, lambda it: all(each in it for each in places), seconds=60)


def _web(name: str, version: str, node: Node) -> Manifest:
    annotations, labels = HTTP | {"lictor.service": "web"}, {"version": version}
    pods = template("web", manifests.server(), annotations, on=node, labels=labels)
    return deployment(name, pods)


def _answerers(pods: Namespace, caller: str, call: Call) -> set[str]:
    """The Deployments that answer twenty calls, and the ways in which calls fail."""
    answers = pods.ask(caller, [call] * 20)
    return {it["host"].partition("-")[0] if isinstance(it, dict) else it for it in answers}
