"""Keeps the pods of a lost cluster out of the empty one, and tidies up after the restore.

An empty cluster has no intentions, so a pod that logged in there would lose its denies.

Invariants
    I1  The write that stores a new cluster's secrets also decides whether it awaits a restore.
    I2  While it does, the auth method is not created. Only a restore can bring that method.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from lictor.client.errors import NotFound
from lictor.client.http.blocking import HTTPClient
from lictor.registry.model.host_api import HostInfo
from lictor.sync.pods.names import AUTH_METHOD

from .namespace import Secret

AWAITS_RESTORE: Final = "lictor/awaits-restore"
"""The annotation of the Secret ``lictor-management`` that withholds the auth method."""
NODE_AGENT: Final = re.compile(r"k8s-.+-[0-9a-f]{6}")
"""The names that the chart's ``agent.sh`` gives to the nodes' agents."""


def has_earlier_pods(unfinished: Sequence[Any], started: Sequence[Any], installed_at: str) -> bool:
    """Tell whether a new cluster finds pods that were in the mesh of an earlier cluster.

    The pods are given as metadata. No pod can have started in a cluster that has no login yet.
    ``installed_at`` is a timestamp of Kubernetes, and those sort as text.
    """
    return bool(started) or any(pod["creationTimestamp"] < installed_at for pod in unfinished)


def awaits_restore(cluster: HTTPClient, management: Secret) -> bool:
    """Tell whether the auth method must still be withheld, and record the end of that wait.

    Raises AgentError, Failure or OSError.
    """
    if AWAITS_RESTORE not in management.annotations:
        return False
    if all(method["Name"] != AUTH_METHOD for method in cluster.get("/v1/acl/auth-methods").value()):
        return True  # I2
    management.remove_annotation(AWAITS_RESTORE)
    return False


def remove_earlier_agents(cluster: HTTPClient, set_up_at: int) -> None:
    """Remove the nodes' agents that a snapshot has brought from before this cluster's set-up.

    They never return, because a node enrolls under a new name in a new cluster. ``set_up_at`` is in
    seconds since the Unix epoch. Raises AgentError.
    """
    for host in cluster.get("/v1/lictor/hosts").decode(list[HostInfo]):
        is_of_a_node = host.remove_after and NODE_AGENT.fullmatch(host.name)
        if is_of_a_node and host.status == "absent" and host.enrolled_at < set_up_at:
            with suppress(NotFound):  # somebody has removed it since the list
                cluster.delete(f"/v1/lictor/host/{host.name}")
