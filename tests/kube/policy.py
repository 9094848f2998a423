"""The rules that a network plugin makes of a NetworkPolicy. The nodes have no such plugin."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from kube.namespace import Pod


@contextmanager
def admitting(pods: Sequence[Pod], caller: Pod, port: int) -> Iterator[None]:
    """Admit to ``pods`` only new connections from ``caller`` to ``port``.

    As with kube-router and Calico, open connections go on, and a node reaches its own pods.
    """
    rules = (
        "--match conntrack --ctstate ESTABLISHED,RELATED --jump ACCEPT",
        f"--source {caller.address} --protocol tcp --dport {port} --jump ACCEPT",
        "--jump DROP",
    )
    with ExitStack() as stack:
        for pod in pods:
            for rule in rules:
                # kube-proxy keeps its own rules first in the table filter.
                words = "FORWARD", "--table", "mangle", "--destination", pod.address, *rule.split()
                pod.node.run("iptables", "--append", *words)
                stack.callback(pod.node.run, "iptables", "--delete", *words)
        yield
