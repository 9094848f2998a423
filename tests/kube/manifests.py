"""Objects of the stories. The Pod Security level ``restricted`` admits their pods.

The image ``stock`` has nginx, Redis, etcd and :mod:`containers.probe`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from containers.comparison import PROBE

from kube.node import Node

Manifest = dict[str, Any]

STOCK = "local/stock:1"
HTTP, HTTP2, TCP = ({"lictor.mesh": it} for it in ("http", "http2", "tcp"))


def container(name: str, *words: str, **fields: Any) -> Manifest:
    """A container that ends at SIGTERM, which a first process would ignore."""
    confined = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    command = ["timeout", "4h", *words]
    return {"name": name, "image": STOCK, "command": command, "securityContext": confined} | fields


def idle() -> Manifest:
    return container("app", "sleep", "4h")


def server(protocol: str = "http", **fields: Any) -> Manifest:
    """The probe, with ``protocol`` at 8000, and plain TCP at 9100 and on loopback at 9200."""
    ports = [["0.0.0.0", 8000, protocol], ["0.0.0.0", 9100, "tcp"], ["127.0.0.1", 9200, "tcp"]]
    defaults = {
        "ports": [{"name": "main", "containerPort": 8000}],
        "readinessProbe": ready_at(9100),
    }
    return container("app", *PROBE, "serve", json.dumps(ports), **defaults | fields)


def ready_at(port: int) -> Manifest:
    return {"tcpSocket": {"port": port}, "periodSeconds": 2, "timeoutSeconds": 5}


def template(
    app: str,
    program: Manifest,
    annotations: Mapping[str, str] | None = None,
    *,
    on: Node | None = None,
    labels: Mapping[str, str] | None = None,
    **spec: Any,
) -> Manifest:
    """A pod with the label ``app``. Unless it is bound to a node, each replica gets its own."""
    user = {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}}
    spread = {
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule",
        "nodeTaintsPolicy": "Honor",
        "labelSelector": {"matchLabels": {"app": app}},
        "matchLabelKeys": ["pod-template-hash"],
    }
    if on:
        spec["nodeSelector"] = {"kubernetes.io/hostname": on.name}
    else:
        spec["topologySpreadConstraints"] = [spread]
    return {
        "metadata": {"labels": {"app": app, **(labels or {})}, "annotations": annotations or {}},
        "spec": {"securityContext": user, "containers": [program], **spec},
    }


def named(api_version: str, kind: str, name: str, **fields: Any) -> Manifest:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def pod(name: str, *arguments: Any, **options: Any) -> Manifest:
    """A pod without an owner. The arguments are those of :func:`template`."""
    made = template(name, *arguments, **options)
    made["metadata"]["name"] = name
    return {"apiVersion": "v1", "kind": "Pod", **made}


def deployment(name: str, pods: Manifest, replicas: int = 1) -> Manifest:
    pods["metadata"]["labels"]["workload"] = name
    spec = {"replicas": replicas, "selector": {"matchLabels": {"workload": name}}, "template": pods}
    return named("apps/v1", "Deployment", name, spec=spec)


def service(app: str, ports: Mapping[int, int | str] | None = None, **spec: Any) -> Manifest:
    """The Service of the pods with the label ``app``; by default for the ports of a server."""
    pairs = (ports or {80: "main", 91: 9100}).items()
    listed = [{"name": f"p{port}", "port": port, "targetPort": target} for port, target in pairs]
    return named("v1", "Service", app, spec={"selector": {"app": app}, "ports": listed, **spec})


def as_list(manifests: Sequence[Manifest]) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests})
