"""Lists the pods of the mesh, in all namespaces."""

from __future__ import annotations

from typing import Any

from lictor.sync.pods.names import LABEL

from .namespace import request


def unfinished_pods() -> list[Any]:
    """List the metadata of the mesh's pods that have not ended. Raises Failure or OSError."""
    return _list("status.phase!%3DSucceeded,status.phase!%3DFailed")


def started_pods() -> list[Any]:
    """List the metadata of the mesh's pods whose programs run. Raises Failure or OSError."""
    return _list("status.phase%3DRunning")


def _list(fields: str) -> list[Any]:
    path = f"/api/v1/pods?labelSelector={LABEL}&fieldSelector={fields}"
    kind = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
    return [pod["metadata"] for pod in request("GET", path, accept=kind)["items"] or ()]
