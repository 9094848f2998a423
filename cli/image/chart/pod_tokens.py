"""Deletes the tokens of pods that ended without logging out, as after the failure of a node."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime
from time import time  # noqa: TID251 - a command has no Runtime
from typing import Any, Final

from lictor.client.http.blocking import HTTPClient
from lictor.sync.pods.names import AUTH_METHOD, LABEL, UID_META

from .namespace import request

LEEWAY: Final = 60.0
"""Seconds past a pod's ``deletionTimestamp`` after which Kubernetes rejects its tokens too."""


def running_pods() -> list[Any]:
    """The metadata of the injected pods that have not finished. Raises Failure or OSError."""
    unfinished = "status.phase!%3DSucceeded,status.phase!%3DFailed"
    path = f"/api/v1/pods?labelSelector={LABEL}&fieldSelector={unfinished}"
    kind = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
    return [it["metadata"] for it in request("GET", path, accept=kind)["items"] or ()]


def delete_orphaned_tokens(cluster: HTTPClient, list_pods: Callable[[], list[Any]]) -> None:
    """Delete each token of a sidecar whose pod is gone. Raises AgentError, or as ``list_pods``."""
    # the tokens first: the later list then has the pod of each, unless that pod has ended
    tokens = cluster.get("/v1/acl/tokens", {"authmethod": AUTH_METHOD}).value()
    alive = {it["uid"] for it in list_pods() if not _is_overdue(it.get("deletionTimestamp"))}
    for token in tokens:
        if (uid := _pod_of(token["Description"])) and uid not in alive:
            cluster.delete(f"/v1/acl/token/{token['AccessorID']}")


def _is_overdue(deletion: str | None) -> bool:
    return deletion is not None and datetime.fromisoformat(deletion).timestamp() + LEEWAY < time()


def _pod_of(description: str) -> str:
    """The pod's UID in the description of a login; empty if the login was not a sidecar's."""
    try:
        return str(json.loads(description.partition(": ")[2])[UID_META])
    except (ValueError, LookupError, TypeError):
        return ""
