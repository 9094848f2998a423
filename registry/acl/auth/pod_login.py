"""Decides whether a Kubernetes node may log in for a pod, and as which account. Pure.

Invariants
    I1  A node gets only the identity of a pod that the API server places on that node.
    I2  A pod that does not exist and a pod of another node cause the same denial.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

import msgspec

from lictor.connect.records import POD_INIT_CONTAINER
from lictor.registry.errors import PermissionDenied

NODE_CLAIM: Final = "authentication.kubernetes.io/node-name"
"""The key in a TokenReview's ``user.extra`` that names the node of the token's pod."""

MIRROR_ANNOTATION: Final = "kubernetes.io/config.mirror"
"""Marks the record of a static pod, which a node writes by itself, in any namespace."""

DEFAULT_ACCOUNT: Final = "default"

DELETION_LEEWAY: Final = 60.0
"""Seconds after its ``deletionTimestamp`` from which a pod counts as ended.

Source: Kubernetes rejects the pod's own tokens from then on.
"""

LABEL: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
"""The name of a namespace, or of a pod's service. Source: RFC 1123."""

SUBDOMAIN: Final = re.compile(
    r"(?=.{1,253}\Z)[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*"
)
"""The name of a pod or of a service account."""

_META: Final = {"pod": SUBDOMAIN, "namespace": LABEL, "pod-uid": re.compile(r"[A-Za-z0-9-]{1,64}")}
"""The keys of a node's login, in the order of :class:`ClaimedPod`."""


class ClaimedPod(NamedTuple):
    """The pod for which a node logs in. Each field is safe as a segment of a URL."""

    name: str
    namespace: str
    uid: str

    @property
    def meta(self) -> dict[str, str]:
        """The ``Meta`` of a login that names this pod and nothing else."""
        return dict(zip(_META, self, strict=True))


class PodAccount(NamedTuple):
    """The service account of a confirmed pod."""

    name: str
    service: str
    """The service that a pod of the account ``default`` is; empty for any other account."""


def member(value: Any, name: str) -> Mapping[str, Any]:
    """A nested object of ``value``; empty if it is absent."""
    found = value.get(name) if isinstance(value, Mapping) else None
    return found if isinstance(found, Mapping) else {}


def claimed_pod(meta: Mapping[str, str]) -> ClaimedPod:
    """The pod that the ``Meta`` of a login names. Raises PermissionDenied if it names none."""
    for key, pattern in _META.items():
        if not pattern.fullmatch(meta.get(key, "")):
            raise PermissionDenied(
                "the account of Config.NodeServiceAccount logs in only for a pod: "
                f'"{key}" in Meta is missing or invalid'
            )
    return ClaimedPod(*(meta[key] for key in _META))


def node_of(user: Mapping[str, Any]) -> str:
    """The node of a TokenReview's ``user``. Raises PermissionDenied if the token names none."""
    match member(user, "extra").get(NODE_CLAIM):
        case [str(node)] if node:
            return node
        case _:
            raise PermissionDenied(
                "the token names no node: use a pod's projected token, on Kubernetes 1.30 or later"
            )


def confirmed_account(claimed: ClaimedPod, pod: Any, *, node: str, now: float) -> PodAccount:
    """The account of ``pod``, the API server's record of ``claimed`` or ``None`` if it has none.

    Raises:
        PermissionDenied: ``node`` may not have that pod's identity at the Unix time ``now``.
    """
    metadata, spec = member(pod, "metadata"), member(pod, "spec")
    subject = f"pod {claimed.namespace}/{claimed.name}"
    if spec.get("nodeName") != node or metadata.get("uid") != claimed.uid:  # I1, I2
        raise PermissionDenied(f"the node {node} has no {subject} with the UID {claimed.uid}")
    has_finished = member(pod, "status").get("phase") in ("Succeeded", "Failed")
    if has_finished or _is_overdue(metadata.get("deletionTimestamp"), now):
        raise PermissionDenied(f"the {subject} has ended")
    if spec.get("hostNetwork"):
        raise PermissionDenied(f"the {subject} has hostNetwork, so it cannot be in the mesh")
    if MIRROR_ANNOTATION in member(metadata, "annotations"):
        raise PermissionDenied(f"the {subject} is a static pod, so it cannot be in the mesh")
    container = _init_container(spec)
    if container is None:
        raise PermissionDenied(f"the {subject} has no init container {POD_INIT_CONTAINER}")
    account = spec.get("serviceAccountName")
    if not isinstance(account, str) or not SUBDOMAIN.fullmatch(account):
        raise PermissionDenied(f"the {subject} has no service account")
    if account != DEFAULT_ACCOUNT:
        return PodAccount(account, "")
    if not (service := _service_name(container)):
        raise PermissionDenied(
            f"the {subject} has the account {DEFAULT_ACCOUNT}, "
            f"and no valid name in the last argument of {POD_INIT_CONTAINER}"
        )
    return PodAccount(account, service)


def _is_overdue(deletion: Any, now: float) -> bool:
    if deletion is None:
        return False
    try:
        return datetime.fromisoformat(deletion).timestamp() + DELETION_LEEWAY < now
    except TypeError, ValueError:
        return True  # the pod was deleted at an unknown time


def _init_container(spec: Mapping[str, Any]) -> Mapping[str, Any] | None:
    containers = spec.get("initContainers")
    for container in containers if isinstance(containers, list) else ():
        if isinstance(container, Mapping) and container.get("name") == POD_INIT_CONTAINER:
            return container
    return None


class _Settings(msgspec.Struct):
    """What a login reads of the settings that the webhook wrote."""

    name: str


def _service_name(container: Mapping[str, Any]) -> str:
    """The name in the settings of the init container; empty if it is missing or invalid."""
    match container.get("args"):
        case [*_, str(settings)]:
            try:
                name = msgspec.json.decode(settings, type=_Settings).name
            except msgspec.DecodeError, RecursionError:
                return ""
            return name if LABEL.fullmatch(name) else ""
        case _:
            return ""
