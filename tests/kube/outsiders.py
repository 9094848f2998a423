"""Callers outside the mesh that keep trying the ports of meshed pods."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from containers.story import expect

from kube import in_pods, manifests
from kube.namespace import PRIVILEGED, Namespace, Pod
from kube.node import FIRST, NODES, SECOND
from kube.story import Story

FUTURE_PODS = 16
"""How many addresses of each node are tried before any pod has them."""
PROXY_PORTS = (15001, 15006, 21000)


@contextmanager
def kept_out(story: Story, servers: Sequence[Pod], service: str, namespace: str) -> Iterator[None]:
    """Expect that no outsider reaches ``servers``, or any pod that starts during the block.

    The outsiders are a pod, a pod in the second node's network, and a caller of the node port of
    ``service``. Each must reach one open pod, which shows that it would have noticed a hole.
    """
    outside = Namespace(story, "outside")
    outside.create(PRIVILEGED)
    outside.start(
        manifests.pod("open", manifests.server(), on=FIRST),
        manifests.service("open", {91: 9100}, type="NodePort"),
    )
    open_pod = f"{outside.pod('open').address}:9100"
    open_port = f"{FIRST.address}:{_node_ports(story, 'open', outside.name)[0]}"
    ports = _node_ports(story, service, namespace)
    node_ports = [f"{node.address}:{port}" for node in NODES for port in ports]
    targets = [f"{pod.address}:{port}" for pod in servers for port in (8000, 9100)]
    targets += [f"{servers[0].address}:{port}" for port in PROXY_PORTS]
    targets += [f"{it}:9100" for node in NODES for it in node.next_addresses(FUTURE_PODS)]
    dial = in_pods.command("dial", open_pod, f"{service}.{namespace}:91", *targets, *node_ports)
    # A pod in its node's network cannot resolve a Service's name by default.
    in_node = {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"}
    dialers = {
        "unmeshed": manifests.pod("unmeshed", manifests.container("app", *dial), on=FIRST),
        "in-node": manifests.pod(
            "in-node", manifests.container("app", *dial), on=SECOND, **in_node
        ),
    }
    from_afar = [sys.executable, *in_pods.command("dial", open_port, *node_ports)[1:]]
    with subprocess.Popen(from_afar, stdout=subprocess.PIPE, text=True) as caller:
        try:
            outside.start(*dialers.values())
            story.until("the open pod", lambda: all(_reached(outside, it) for it in dialers))
            yield
            outside.wait()
            reached = {
                name: story.until(name, lambda it=name: _reached(outside, it)) for name in dialers
            }
        finally:
            caller.kill()
            outside.kubectl("delete", "pods", *dialers, "--ignore-not-found", "--now")
        reached["node port"] = set(caller.stdout.read().split())
    wanted = {name: {open_pod} for name in dialers} | {"node port": {open_port}}
    expect(reached == wanted, f"outsiders reach only {open_pod} and {open_port}: {reached}")


def _node_ports(story: Story, service: str, namespace: str) -> list[int]:
    ports = story.get("service", service, namespace=namespace)["spec"]["ports"]
    return [it["nodePort"] for it in ports]


def _reached(outside: Namespace, dialer: str) -> set[str]:
    """The addresses that have answered the pod ``dialer``, also before its node's reboot."""
    lines = outside.kubectl("logs", dialer)
    if outside.pod(dialer).restarts:
        lines += outside.kubectl("logs", dialer, "--previous")
    return set(lines.splitlines())
