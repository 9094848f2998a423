"""Sends the kubelet's probes of a pod's closed ports through the node's relay. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from lictor.connect.units import labels
from lictor.connect.units.labels import PUBLIC, Port, Unusable
from lictor.connect.units.model import MAX_PROBES, PROBE_PORT, Probe

from .json_patch import Object

_PROBES: Final = ("startupProbe", "readinessProbe", "livenessProbe")
_ACTIONS: Final = ("httpGet", "tcpSocket", "grpc")


def redirect(
    containers: Sequence[Object], public: Collection[Port], before: Sequence[Probe]
) -> tuple[Probe, ...]:
    """Point the probes in ``containers`` at the relay, and return them for the relay to run.

    A probe stays as it is if it runs a command, or calls another host or a ``public`` port.
    ``before`` is the result of an earlier admission of the pod. Raises Unusable.
    """
    earlier = {_path(number): probe for number, probe in enumerate(before)}
    relayed: list[Probe] = []
    for container in containers:
        for name in ("postStart", "preStop"):
            action = container.get("lifecycle", {}).get(name, {}).get("httpGet")
            if _closed_port(container, action, public):
                raise Unusable(
                    f"the kubelet cannot call the httpGet hook {name} at a closed port:"
                    f" make it an exec hook, or list the port in {PUBLIC}"
                )
        for probe in filter(None, map(container.get, _PROBES)):
            kind = next((key for key in _ACTIONS if probe.get(key)), "")
            if port := _closed_port(container, probe.get(kind), public):
                timeout = float(probe.get("timeoutSeconds") or 1)
                found = _original(kind, probe.pop(kind), port, earlier)
                path = _path(len(relayed))
                probe["httpGet"] = {"path": path, "port": PROBE_PORT, "scheme": "HTTP"}
                relayed.append(replace(found, timeout=timeout))
    if len(relayed) > MAX_PROBES:
        raise Unusable(f"it has more than {MAX_PROBES} probes of closed ports")
    return tuple(relayed)


def _path(number: int) -> str:
    return f"/probes/{number}"


def _closed_port(container: Object, action: Object | None, public: Collection[Port]) -> int:
    """Return the closed port of the pod that ``action`` calls, or 0 if it calls none."""
    if not action or action.get("host"):
        return 0
    named = {it["name"]: it["containerPort"] for it in container.get("ports", ()) if "name" in it}
    given = action.get("port", 0)
    port = labels.parse_port(str(named.get(given, given)))
    return 0 if port in public and port.number != PROBE_PORT else port.number


def _original(kind: str, action: Object, port: int, earlier: dict[str, Probe]) -> Probe:
    """Return the probe as its author wrote it, apart from its timeout."""
    path = "/" + action.get("path", "").removeprefix("/")
    if port == PROBE_PORT:
        if path not in earlier:
            raise Unusable(f"it has a probe of port {PROBE_PORT}, which the mesh needs")
        return earlier[path]
    if kind != "httpGet":
        return Probe(port, f"grpc:{action.get('service', '')}" if kind == "grpc" else "tcp", 0)
    headers = tuple(
        (header.get("name", "").title(), header.get("value", ""))
        for header in action.get("httpHeaders", ())
    )
    return Probe(port, path, 0, headers, has_tls=action.get("scheme") == "HTTPS")
