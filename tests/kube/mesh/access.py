"""Who may call a pod: intentions, ``lictor.allow``, NetworkPolicies, and hosts."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from containers.comparison import Call
from containers.story import expect

from kube import manifests, policy
from kube.host import LICTOR, enrolled_host
from kube.manifests import HTTP
from kube.mesh import shop
from kube.node import FIRST, SECOND
from kube.story import Story

DENY_SECONDS = 2.0


def deny(story: Story) -> None:
    """A deny covers both ports, by a Service's name and by a pod's address, also within a node."""
    pods = shop.of(story)
    calls = [*shop.TO_API]
    for node in (FIRST, SECOND):
        host = pods.pod("api", node).address
        calls += [Call(host, 8000, "http"), Call(host, 9100, "tcp")]
    with story.steps("a deny applies"), pods.calling("client", calls) as results:
        story.lictor("intention", "create", "-deny", "client--shop", "api--shop")
        written = time.time()
        time.sleep(2 * DENY_SECONDS)
    story.lictor("intention", "delete", "client--shop", "api--shop")
    last = max(it.began for it in results if it.is_answered)
    story.steps.note(f"the last call began {last - written:.1f} s after the command's end")
    expect(last < written + DENY_SECONDS < results[-1].began, "a deny within the limit")
    pods.until_answered("client", calls)


def allow(story: Story) -> None:
    """The annotation admits one caller at all ports, and another at one port."""
    pods, annotations = shop.of(story), HTTP | {"lictor.allow": "client, client-envoy:9100"}
    listed = manifests.pod("listed", manifests.server(), annotations, on=FIRST)
    with story.steps("lictor.allow admits only its callers, each at its ports"):
        pods.start(listed)
        host = pods.pod("listed").address
        calls = [Call(host, 8000, "http"), Call(host, 9100, "tcp")]
        callers = *shop.CALLERS, pods.pod("api", FIRST).name, pods.pod("api", SECOND).name
        found = [pods.answered(caller, calls) for caller in callers]
        wanted = [[True, True], [False, True], [False, False], [False, False]]
        expect(found == wanted, f"{wanted} for {callers}, and not {found}")
    pods.remove(listed)


def network_policy(story: Story) -> None:
    """The callers and the called pod are all on the first node."""
    pods, guarded = shop.of(story), manifests.pod("guarded", manifests.server(), HTTP, on=FIRST)
    objects = manifests.service("guarded"), guarded
    with story.steps("a NetworkPolicy holds between pods of one node"):
        pods.start(*objects)
        callee, admitted = pods.pod("guarded"), pods.pod("api", FIRST)
        http = [Call("guarded", 80, "http"), Call(callee.address, 8000, "http")]
        tcp = [Call("guarded", 91, "tcp"), Call(callee.address, 9100, "tcp")]
        pods.until_answered("client", tcp)  # so that the node knows the pod before the policy
        with policy.admitting([callee], admitted, 8000):
            pods.until_answered(admitted.name, http, seconds=10)
            denied = dict.fromkeys(shop.CALLERS, http + tcp) | {admitted.name: tcp}
            with ThreadPoolExecutor() as pool:
                found = dict(
                    zip(denied, pool.map(pods.answered, denied, denied.values()), strict=True)
                )
            expect(not any(map(any, found.values())), f"no answer: {found}")
        for caller in shop.CALLERS:
            pods.until_answered(caller, http + tcp)
    pods.remove(*objects)


def policy_for_public_port(story: Story) -> None:
    """The called pod is on another node, and its declared port is public."""
    pods, annotations = shop.of(story), HTTP | {"lictor.public": "8000"}
    front = manifests.pod("front", manifests.server(), annotations, on=SECOND)
    objects, calls = (manifests.service("front"), front), [Call("front", 80, "http")]
    with story.steps("a NetworkPolicy for a public port decides on the calls of the mesh"):
        pods.start(*objects)
        for admitted in shop.CALLERS:
            with policy.admitting([pods.pod("front")], pods.pod(admitted), 8000):
                pods.until_answered(admitted, calls, seconds=10)
                outcome = pods.answered(pods.pod("api", FIRST).name, calls)
                expect(outcome == [False], "no answer for a caller that the policy denies")
    pods.remove(*objects)


def call_host(story: Story) -> None:
    """A program on a host calls a pod, and a pod calls that program."""
    flags = "-name=billing", "-mesh", "-upstream=api--shop:9000", "-port=9001"
    server = sys.executable, "-m", "http.server", "--bind=127.0.0.1", "9001"
    to_host = [Call("billing.service.consul", 80, "status")]
    secret = story.lictor("acl", "token", "create", "-service-identity=billing", "-format=json")
    token = f"CONSUL_HTTP_TOKEN={json.loads(secret)['SecretID']}"

    pairs = ("billing", "api--shop"), ("*", "billing")
    for pair in pairs:  # the host's agent denies by default
        story.lictor("intention", "create", "-replace", "-allow", *pair)

    def statuses() -> list[str]:
        curl = "curl", "-s", "-o/dev/null", "-w%{http_code}", "http://127.0.0.1:9000/"
        return [host.run(*curl), *(shop.of(story).ask(it, to_host)[0] for it in shop.CALLERS)]

    with (
        story.steps("calls pass both ways between a host and pods, until a deny"),
        enrolled_host(story, "db-1") as host,
        host.running("run", "env", token, LICTOR, "run", *flags, "--", *server),
    ):
        story.until("calls", statuses, lambda it: set(it) == {"200"}, seconds=60)
        for pair in pairs:
            story.lictor("intention", "create", "-replace", "-deny", *pair)
        story.until("denied calls", statuses, lambda it: "200" not in it, seconds=15)
    story.lictor("host", "remove", host.name)
    host.unplug()
