"""Asks the API server for what the admission of a pod depends on."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.connect.units.labels import MESH
from lictor.sync.pods.admission import DEFAULT_ACCOUNT, SERVICE, Context, account_of
from lictor.sync.pods.json_patch import Object

from .api import ApiServer, path_of

ALIAS: Final = "consul.hashicorp.com/service-name"
"""The annotation that replaces a service account's name at a login."""
WORKLOADS: Final = {
    "apps/v1": {"ReplicaSet", "Deployment", "StatefulSet", "DaemonSet"},
    "batch/v1": {"Job", "CronJob"},
    "v1": {"ReplicationController"},
}
"""The kinds of owner that the webhook may read, by API version."""
MAX_OWNERS: Final = 8
"""Owners may form a cycle."""


async def complete(context: Context, pod: Object, api: ApiServer) -> Context:
    """Return ``context`` with what ``pod`` needs from the cluster. Raises KubernetesError."""
    metadata, account = pod.get("metadata") or {}, account_of(pod)
    annotations = metadata.get("annotations") or {}
    home = ("api", "v1", "namespaces", context.namespace)
    if annotations.get(MESH) is None:
        namespace = await api.metadata(path_of(*home))
        context = replace(context, protocol=namespace.get("labels", {}).get(MESH))
    if account != DEFAULT_ACCOUNT:
        found = await api.metadata(path_of(*home, "serviceaccounts", account))
        return replace(context, account_alias=found.get("annotations", {}).get(ALIAS, ""))
    if annotations.get(SERVICE):
        return context
    return replace(context, owner=await _top_owner(metadata, context.namespace, api))


async def _top_owner(metadata: Object, namespace: str, api: ApiServer) -> str:
    """Follow the controllers upwards. One of an unknown kind counts as the top."""
    name = ""
    for _ in range(MAX_OWNERS):
        owners = metadata.get("ownerReferences") or ()
        if (owner := next((each for each in owners if each.get("controller")), None)) is None:
            break
        name, version, kind = (owner.get(key) or "" for key in ("name", "apiVersion", "kind"))
        if kind not in WORKLOADS.get(version, ()):
            break
        root = ("apis", *version.split("/")) if "/" in version else ("api", version)
        path = path_of(*root, "namespaces", namespace, f"{kind.lower()}s", name)
        metadata = await api.metadata(path)
    return name
