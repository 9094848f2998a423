"""Finds the origin of an instance: the place from which something registers it again. Pure.

The next registration would undo a change of such an instance, so its user must edit the origin.
An origin is a phrase that follows "defined in". The empty string means that there is none.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lictor.connect.records import (
    CONTAINER_NAME,
    DOCKER_MESH_SERVICE,
    POD_MESH_SERVICE,
    POD_NAME,
    READY_CHECK,
)
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.records import NodeService
from lictor.registry.model.sync_status import NAMESPACE_KEY

KUBERNETES_SERVICE: Final = "external-k8s-service"
"""The key in an instance's metadata that names the Service from which it is synced."""

_BY_CHECK: Final = {
    READY_CHECK: "the flags -tag and -meta of its `lictor run`, or the file of -definition",
    "Process is alive": "the call of register() in its Python program",
    "proxy heartbeat": "the flags of its `lictor connect proxy -register`",
}
"""By the name of a check, the programs that keep an instance registered."""


def origin_in_record(service: NodeService) -> str:
    """The origin of an instance that a sync or Nomad maintains."""
    meta = service.meta or {}
    source = meta.get("external-source")
    if source == "docker" and CONTAINER_NAME in meta:
        return f'the labels of the Docker container "{meta[CONTAINER_NAME]}"'
    if source == "kubernetes" and KUBERNETES_SERVICE in meta:
        name = f"{meta.get(NAMESPACE_KEY, '')}/{meta[KUBERNETES_SERVICE]}"
        return f'the annotations of the Kubernetes Service "{name}"'
    if source == "kubernetes" and POD_NAME in meta:
        return f'the annotations of the pod "{meta[POD_NAME]}", which come from its template'
    if source == "nomad":
        return "the service block of its Nomad job"
    if service.name in {DOCKER_MESH_SERVICE, POD_MESH_SERVICE}:
        return "the `lictor sync` that reports its problems through it"
    return ""


def origin_in_checks(check_names: Iterable[str]) -> str:
    """The origin of an instance with these checks, whose registration did not state one."""
    return next((_BY_CHECK[name] for name in check_names if name in _BY_CHECK), "")


def refuse_origin(service_id: str, origin: str) -> None:
    """Raise ``Refused``, as a conflict, if the instance has an ``origin``."""
    if origin:
        raise Refused(
            f'"{service_id}" is defined in {origin}. Change its tags and metadata there: its next '
            "registration would undo this change",
            code=ErrorCode.CONFLICT,
        )
