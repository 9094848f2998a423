"""Pods as the webhook leaves them, and their plan for the node ``here``."""

import msgspec

from lictor.connect.units.model import PodSettings, Unit
from lictor.sync.objects import EndpointSlice, Pod, Service
from lictor.sync.pods.names import INIT, LABEL
from lictor.sync.pods.table import Plan


def pod(
    number,
    name="web",
    namespace="shop",
    *,
    phase="Running",
    args=None,
    init=INIT,
    node="here",
    **settings,
):
    """The pod at ``10.0.0.NUMBER``. ``init`` names the container that has its ``settings``."""
    unit = Unit(container="", name=name, **({"port": 80, "pod": PodSettings((80, 81))} | settings))
    container = {"name": init, "args": args or ["wait", msgspec.json.encode(unit).decode()]}
    metadata = {"uid": str(number), "name": f"pod-{number}", "namespace": namespace}
    metadata["labels"] = {"app": "web", "number": str(number), LABEL: "true"}
    found = {
        "metadata": metadata | {"annotations": {"lictor.mesh": "tcp"}},
        "spec": {"nodeName": node, "initContainers": [container]},
        "status": {"phase": phase, "podIPs": [{"ip": f"10.0.0.{number}"}]},
    }
    return msgspec.convert(found, Pod)


def service(name, host, ready=(), unready=(), *, target=80, protocol="TCP", **spec):
    """A Service at port 8000 of ``host`` and its slice, with the pods of these numbers."""
    metadata = {"name": name, "namespace": "shop", "labels": {"kubernetes.io/service-name": name}}
    spec |= {"clusterIPs": [host], "ports": [{"port": 8000, "protocol": protocol}]}
    endpoints = [
        {"addresses": [f"10.0.0.{it}"], "conditions": {"ready": it in ready}}
        for it in (*ready, *unready)
    ]
    listed = {"metadata": metadata, "endpoints": endpoints, "ports": [{"port": target, "name": ""}]}
    found = msgspec.convert({"metadata": metadata, "spec": spec}, Service)
    return found, msgspec.convert(listed, EndpointSlice)


def plan(pods, ready=(), unready=(), *, owners=(), further=(), **spec):
    """With a Service at 10.96.0.1:8000, and ``further`` results of :func:`service`."""
    first = service("web", "10.96.0.1", ready, unready, **spec)
    services, slices = zip(first, *further, strict=True)
    return Plan(pods, services, slices, node="here", owners=dict(owners))
