"""Decides whether a new pod joins the mesh, and how it must change for that. Pure.

A second admission of the result changes nothing: Kubernetes repeats a webhook after others have
run, and a backup may create a pod again.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from lictor.connect.intentions.flows import PROTOCOLS
from lictor.connect.units import labels, mesh_labels
from lictor.connect.units.labels import ALLOW, BALANCE, MESH, PUBLIC, Port, Unusable
from lictor.connect.units.model import PROBE_PORT, PROXY_PORTS, PodSettings, Unit

from . import init_container, names, probes
from .json_patch import Object, difference, without_nulls

IGNORE: Final = "lictor.ignore"
SERVICE: Final = "lictor.service"
DEFAULT_ACCOUNT: Final = "default"
TAKEN: Final = PROXY_PORTS | {PROBE_PORT}
STOP_DELAY: Final = 3
"""Seconds from a pod's deletion until its programs get the stop signal, for callers to leave."""
VERSION_LABELS: Final = ("app.kubernetes.io/version", "version")
_POD_WORDS: Final = {"label": "annotation", "HEALTHCHECK": "readinessProbe"}
"""A pod's words for those in the messages about a Docker container."""


class Context(Struct, frozen=True, kw_only=True):
    """What the cluster knows about a pod, beyond the pod itself."""

    namespace: str
    image: str
    protocol: str | None = None
    """The namespace's label ``lictor.mesh``; ``None`` without the label."""
    owner: str = ""
    """The name of the pod's top owner."""
    account_alias: str = ""
    """The name that an annotation gives the pod's service account at a login."""


class Admission(NamedTuple):
    """The JSON Patch for an admitted pod, and the warnings for its author."""

    patch: list[Object]
    warnings: list[str]


def account_of(pod: Object) -> str:
    """Return the name of the pod's service account."""
    spec = pod.get("spec") or {}
    return spec.get("serviceAccountName") or spec.get("serviceAccount") or DEFAULT_ACCOUNT


def admit(given: Object, context: Context) -> Admission:
    """Admit the pod ``given``. Raises Unusable, with advice, to refuse it."""
    before, pod = without_nulls(given), without_nulls(given)
    metadata, spec = pod.setdefault("metadata", {}), pod.get("spec", {})
    first = spec.get("initContainers", [])
    has_sidecar = any(each.get("name") == names.SIDECAR for each in first)
    if has_sidecar or not (annotations := _annotations(metadata, context)):
        return Admission([], [])
    _check(spec, annotations, context.namespace)
    former = next((each for each in first if each.get("name") == names.INIT), None)
    first = [each for each in first if each is not former]
    earlier = Unit(container="") if former is None else init_container.settings_of(former)
    annotations[SERVICE] = _service_name(pod, annotations, context, earlier.name)
    settings = _settings([*first, *spec["containers"]], annotations, context, earlier)
    if not settings.is_job and spec.get("restartPolicy", "Always") == "Always":
        _delay_stop(spec)
    spec["initContainers"] = [init_container.build(spec, settings, context.image, former), *first]
    metadata.setdefault("labels", {})[names.LABEL] = "true"
    return Admission(list(difference(before, pod)), list(_warnings(metadata, settings)))


def _annotations(metadata: Object, context: Context) -> dict[str, str]:
    """Return the pod's ``lictor.*`` annotations with their defaults; none outside the mesh."""
    given, own_labels = metadata.get("annotations", {}), metadata.get("labels", {})
    found = {key: value for key, value in given.items() if key.startswith("lictor.")}
    if labels.boolean(found, IGNORE):
        return {}
    if MESH in own_labels:
        raise Unusable(f"{MESH} is a label only on a namespace: make it an annotation of the pod")
    for key, value in given.items():
        if key != MESH and value.lower() in PROTOCOLS and mesh_labels.resembles_mesh(key):
            raise Unusable(f"its annotation {key!r} is not {MESH}")
    if MESH not in found and context.protocol is not None:
        if context.protocol.lower() not in PROTOCOLS:
            raise Unusable(
                f"the label {MESH} of the namespace {context.namespace} must be one of"
                f" {', '.join(sorted(PROTOCOLS))}"
            )
        found[MESH] = context.protocol
    if found and MESH not in found:
        raise Unusable(
            f"it has the annotation {min(found)}, but is not in the mesh:"
            f" add the annotation {MESH}, or give its namespace that label"
        )
    if found and (version := next(filter(None, map(own_labels.get, VERSION_LABELS)), "")):
        found.setdefault("lictor.meta.version", version)
    return found


def _check(spec: Object, annotations: Mapping[str, str], namespace: str) -> None:
    """Refuse a pod that the mesh cannot protect."""
    way_out = f'to run it outside the mesh, add the annotation {IGNORE}: "true"'
    if not spec.get("containers"):
        raise Unusable("it has no container")
    if spec.get("hostNetwork"):
        raise Unusable(f"with hostNetwork its ports are the node's, and stay open: {way_out}")
    if spec.get("os", {}).get("name", "linux") != "linux":
        raise Unusable(f"the mesh needs Linux: {way_out}")
    if names.SEPARATOR in namespace:
        raise Unusable("a namespace with two dashes in a row cannot be in the mesh")
    if labels.boolean(annotations, BALANCE):
        raise Unusable(f"a pod's address is never balanced: remove {BALANCE}, and call its Service")


def _service_name(
    pod: Object, annotations: Mapping[str, str], context: Context, earlier: str
) -> str:
    """Return the name of the pod's service, without its namespace.

    The name ``earlier``, from an earlier admission, serves a copy of a pod that has lost its owner.
    """
    account, metadata = account_of(pod), pod["metadata"]
    if account == DEFAULT_ACCOUNT:
        own = metadata.get("name") or metadata.get("generateName", "").rstrip("-")
        name = annotations.get(SERVICE) or context.owner or earlier or own
        advice = f"choose another with the annotation {SERVICE}"
    else:
        name = context.account_alias or account
        advice = "give the pod another service account"
        if annotations.get(SERVICE, name) != name:
            raise Unusable(f"its service account {account} names it {name}: remove {SERVICE}")
    if name == "consul":
        raise Unusable(f"the name consul is reserved for the servers: {advice}")
    if not re.fullmatch(names.NAME, name):
        raise Unusable(
            f"its service's name {name[:80]!r} must be 1 to 63 lower-case letters, digits or"
            f" dashes: {advice}"
        )
    return str(name)


def _settings(
    containers: list[Object], annotations: dict[str, str], context: Context, earlier: Unit
) -> Unit:
    """Build the pod's settings from ``annotations``, and redirect the probes in ``containers``."""
    listed = [entry for container in containers for entry in container.get("ports", ())]
    ports = [
        labels.parse_port(f"{it.get('containerPort', 0)}/{it.get('protocol', 'tcp').lower()}")
        for it in listed
    ]
    published = tuple(port for port, it in zip(ports, listed, strict=True) if it.get("hostPort"))
    exposed = sorted({port for port in ports if port.protocol == "tcp"})
    allow_text = annotations.pop(ALLOW, None)
    try:
        public = mesh_labels.public_ports(published, annotations)
        settings = mesh_labels.requested(annotations, exposed, public, published=public)
        allow = (
            None if allow_text is None else labels.allowed_callers(allow_text, context.namespace)
        )
    except Unusable as error:
        words = rf"\b({'|'.join(_POD_WORDS)})(?=s?\b)"
        raise Unusable(re.sub(words, lambda match: _POD_WORDS[match[1]], str(error))) from error
    if not public and annotations.get(PUBLIC, "false").strip().lower() != "false":
        raise Unusable(f"it has no hostPort, so {PUBLIC} must list its ports")
    used = {settings.port, *(port.number for port in (*exposed, *public) if port.protocol == "tcp")}
    if taken := used & TAKEN:
        raise Unusable(f"its port {min(taken)} is one that the mesh needs")
    relayed = probes.redirect(containers, public, earlier.pod.probes if earlier.pod else ())
    return replace(
        settings,
        pod=PodSettings(tuple(port.number for port in exposed), relayed),
        meta=settings.meta | {"external-source": "kubernetes"},
        allow=allow,
    )


def _delay_stop(spec: Object) -> None:
    """Add a ``preStop`` sleep to the pod's containers, so that callers move away before the stop.

    Without the sleep, Kubernetes signals the pod just as it begins to remove the pod from Services.
    """
    if spec.get("terminationGracePeriodSeconds", 30) > 2 * STOP_DELAY:
        for each in spec["containers"]:
            hooks = each.setdefault("lifecycle", {})
            hooks.setdefault("preStop", {"sleep": {"seconds": STOP_DELAY}})


def _warnings(metadata: Object, settings: Unit) -> Iterator[str]:
    if settings.is_undeclared and settings.port and settings.protocol != "tcp":
        yield (
            f"{settings.name} has several ports, so all are plain TCP. For routes and HTTP"
            f" intentions, name its {settings.protocol} port in the annotation lictor.port."
        )
    scraped = metadata.get("annotations", {}).get("prometheus.io/port", "")
    if re.fullmatch("[0-9]{1,5}", scraped) and Port(int(scraped)) not in settings.public:
        yield (
            f"Port {scraped} of {settings.name} is closed to a Prometheus outside the mesh."
            f" To open it, list it in the annotation {PUBLIC}."
        )
