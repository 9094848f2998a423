"""Adds a sidecar to each pod of a manifest that has the annotation ``lictor.mesh``. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from copy import deepcopy
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.connect.intentions.flows import PROTOCOLS
from lictor.connect.units import labels, mesh_labels
from lictor.connect.units import model as shared
from lictor.connect.units.labels import BALANCE, MESH, PUBLIC, Port, Unusable
from lictor.connect.units.model import PROBE_PORT, PodSettings, Probe, Unit

from . import manifests, names

Object = dict[str, Any]

TAKEN: Final = (15001, shared.OTHER_PORTS, PROBE_PORT, shared.SIDECAR_PORT)
STOP_DELAY: Final = 3
"""Seconds from a pod's deletion until its programs get the stop signal, for callers to leave."""
ACCOUNT_SUFFIX: Final = "-lictor"
_PROBES: Final = ("startupProbe", "readinessProbe", "livenessProbe")


class Injection:
    """Adds sidecars to Kubernetes manifests, and collects ``notes`` to show to the user."""

    def __init__(self, image: str) -> None:
        self._image = image
        self._services: dict[tuple[str, str], str] = {}
        """The latest workload of each service, by the service's name and namespace."""
        self.notes: list[str] = []
        self.count = 0
        """The number of workloads that have been given a sidecar."""

    def run(self, text: str) -> str:
        """Return the YAML manifests ``text`` with the sidecars added. Raises ValueError."""
        return manifests.rewrite(text, self._document)

    def _document(self, document: Any) -> list[Any]:
        if not isinstance(document, dict):
            return []
        items = document.get("items")
        count, added = self.count, []
        for each in items if isinstance(items, list) else [document]:
            try:
                added += self._workload(each)
            except Unusable as error:
                raise ValueError(f"{_title(each)}: {error}") from error
            except (AttributeError, LookupError, TypeError, ValueError) as error:
                raise ValueError(f"{_title(each)} is not a valid manifest: {error!r}") from error
        return [*added, document] if self.count > count else []

    def _workload(self, workload: Object) -> list[Object]:
        """Add a sidecar to ``workload`` if it asks for one; return any new service account."""
        path = [workload]
        for key in ("jobTemplate", "template"):
            spec = path[-1].get("spec")
            path += (
                [spec[key]] if isinstance(spec, dict) and isinstance(spec.get(key), dict) else []
            )
        annotations = {key: value for level in path for key, value in _annotations(level)}
        if not annotations or labels.boolean(annotations, "lictor.ignore"):
            return []
        pod, metadata = path[-1], workload.get("metadata") or {}
        if "containers" not in (pod.get("spec") or ()):
            raise Unusable(f"only a pod or a workload can have the annotation {min(annotations)}")
        if MESH not in annotations:
            raise Unusable(f"it has the annotation {min(annotations)}, but not {MESH}")
        spec = pod["spec"]
        account = spec.get("serviceAccountName") or spec.get("serviceAccount") or "default"
        name = _service_name(metadata, annotations, account)
        settings = _inject(pod, annotations, name, self._image)
        if settings.is_undeclared and settings.protocol != "tcp":
            self.notes.append(
                f"{name} has several ports or none, so all are plain TCP. For routes and HTTP"
                f" intentions, name its {settings.protocol} port in the annotation lictor.port."
            )
        self.count += 1
        service = name, metadata.get("namespace") or ""
        if service in self._services:
            self.notes.append(
                f"{self._services[service]} and {_title(workload)} share an account, so both"
                f" are the service {name}, and intentions cannot tell them apart."
            )
        is_first = service not in self._services
        self._services[service] = _title(workload)
        if account != "default":
            return []
        # Kubernetes would fill in the older field itself, and `apply` would then never remove it
        spec["serviceAccountName"] = spec["serviceAccount"] = name + ACCOUNT_SUFFIX
        return [self._account(*service)] if is_first else []

    def _account(self, name: str, namespace: str) -> Object:
        """Build the service account for the service ``name``. A suffix avoids existing accounts."""
        self.notes.append(
            f"{name} gets the service account {name}{ACCOUNT_SUFFIX}, without the rights and the"
            " image pull secrets of the account default."
        )
        metadata = {
            "name": name + ACCOUNT_SUFFIX,
            **({"namespace": namespace} if namespace else {}),
            "annotations": {"consul.hashicorp.com/service-name": str(name)},
        }
        return {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}


def _service_name(metadata: Object, annotations: dict[str, str], account: str) -> str:
    """The name of the workload's service, without its namespace."""
    if names.LABEL in (metadata.get("labels") or ()):  # a pod that was exported from its cluster
        return account.removesuffix(ACCOUNT_SUFFIX)
    name = (
        annotations.get("lictor.service")
        or metadata.get("name")
        or metadata.get("generateName", "")
    )
    name = name.rstrip("-")
    if account not in {"default", name + ACCOUNT_SUFFIX}:
        if annotations.get("lictor.service", account) != account:
            raise Unusable(f"its service account {account} names it: remove lictor.service")
        name = account
    if not re.fullmatch(names.NAME, name):
        raise Unusable(
            f"the name {name!r} may have only lower-case letters, digits and dashes:"
            " choose another with lictor.service, or another service account"
        )
    if names.SEPARATOR in (metadata.get("namespace") or ""):
        raise Unusable("a namespace with two dashes in a row cannot be in the mesh")
    return str(name)


def _title(document: Any) -> str:
    metadata = document.get("metadata") if isinstance(document, dict) else None
    return (
        f"{document.get('kind')} {metadata.get('name')}"
        if isinstance(metadata, dict)
        else "an item"
    )


def _annotations(document: Object) -> Iterator[tuple[str, str]]:
    """Yield the ``lictor.*`` annotations of ``document``, and make their values strings there."""
    metadata = document.get("metadata") or {}
    if MESH in (metadata.get("labels") or ()):
        raise Unusable(f"{MESH} must be an annotation, and not a label")
    given = metadata.get("annotations") or {}
    for key, value in given.items():
        if key.startswith("lictor."):
            given[key] = str(value or "")
            yield key, given[key]
        elif str(value).lower() in PROTOCOLS and mesh_labels.resembles_mesh(key):
            raise Unusable(f"its annotation {key!r} is not {MESH}")


def _inject(pod: Object, annotations: dict[str, str], name: str, image: str) -> Unit:
    spec = pod["spec"]
    for key in ("hostNetwork", "hostPID", "shareProcessNamespace"):
        if str(spec.get(key)).lower() in {"true", "yes", "on", "y"}:
            raise Unusable(f"with {key} it cannot be kept apart from its sidecar or its node")
    if labels.boolean(annotations, BALANCE):
        raise Unusable(f"a pod's address is never balanced: remove {BALANCE}, and call its Service")
    first = {container["name"]: container for container in spec.get("initContainers") or ()}
    first.pop(names.RULES, None)
    former = first.pop(names.SIDECAR, None)
    containers = [*first.values(), *spec["containers"]]
    settings = _settings(containers, annotations | {"lictor.service": name}, former)
    if settings.pod and not settings.is_job and spec.get("restartPolicy", "Always") == "Always":
        _delay_stop(spec)
    encoded = msgspec.json.encode(settings, enc_hook=str, order="sorted")
    text = encoded.decode().replace("$", "\\u0024")  # Kubernetes would replace $(NAME)
    volumes = _volumes()
    added = _containers(image, text, settings)
    for container in added:
        container["resources"] = deepcopy((former or {}).get("resources")) or _resources(
            spec["containers"]
        )
    spec["initContainers"] = [*added, *first.values()]
    others = [volume for volume in spec.get("volumes") or () if volume["name"] not in volumes]
    for container in containers:
        mounted = {mount["name"] for mount in container.get("volumeMounts") or ()}
        if taken := volumes.keys() & mounted:
            raise Unusable(f"the volume {min(taken)} belongs to the sidecar")
    spec["volumes"] = others + [{"name": key} | source for key, (_, source) in volumes.items()]
    metadata = pod["metadata"] = pod.get("metadata") or {}
    metadata["labels"] = (metadata.get("labels") or {}) | {names.LABEL: "true"}
    return settings


def _resources(containers: list[Object]) -> Object:
    """The resource requests and limits of the containers that are added to a pod.

    A limit is set only if all the pod's ``containers`` have it, as a ResourceQuota may then need
    it.
    """
    limits = {
        key: limit
        for key, limit in (("cpu", "1"), ("memory", "512Mi"))
        if all(
            key in ((container.get("resources") or {}).get("limits") or ())
            for container in containers
        )
    }
    return {"requests": {"cpu": "10m", "memory": "48Mi"}} | ({"limits": limits} if limits else {})


def _settings(containers: list[Object], annotations: dict[str, str], former: Object | None) -> Unit:
    """Build the sidecar's settings from ``annotations``, and redirect the pod's probes.

    The network probes of ``containers`` are changed to call the sidecar, which runs them.
    ``former`` is the sidecar container from an earlier injection, if the pod has one.
    """
    listed = [entry for container in containers for entry in container.get("ports") or ()]
    ports = [
        Port(int(entry["containerPort"]), entry.get("protocol", "tcp").lower()) for entry in listed
    ]
    published = tuple(
        port for port, entry in zip(ports, listed, strict=True) if entry.get("hostPort")
    )
    exposed = sorted({port for port in ports if port.protocol == "tcp"})
    if taken := [port.number for port in exposed if port.number in TAKEN]:
        raise Unusable(f"its port {taken[0]} is one that the sidecar needs")
    public = mesh_labels.public_ports(published, annotations)
    if not public and annotations.get(PUBLIC, "false").lower() != "false":
        raise Unusable(f"it has no hostPort, so {PUBLIC} must list its ports")
    settings = mesh_labels.requested(annotations, exposed, public, published=public)
    before = msgspec.json.decode(former["args"][-1], type=Unit).pod if former else None
    probes: list[Probe] = []
    for container in containers:
        for hook in (container.get("lifecycle") or {}).values():
            action = (hook or {}).get("httpGet")
            if action and not action.get("host") and Port(_number(container, action)) not in public:
                raise Unusable("the kubelet cannot call its httpGet hook: make it an exec hook")
        for probe in filter(None, map(container.get, _PROBES)):
            if found := _take_probe(container, probe, before.probes if before else ()):
                probe["httpGet"] = {"path": f"/probes/{len(probes)}", "port": PROBE_PORT}
                probes.append(found)
    pod = PodSettings(tuple(port.number for port in exposed), tuple(probes))
    meta = settings.meta | {"external-source": "kubernetes"}
    return replace(settings, pod=pod, meta=meta, agent_socket="socket.http")


def _take_probe(container: Object, probe: Object, before: tuple[Probe, ...]) -> Probe | None:
    """Remove the network action from a kubelet ``probe``, and return it for the sidecar to run.

    Returns ``None``, and changes nothing, if the probe runs a command or calls another host.
    """
    kind = next((key for key in ("httpGet", "tcpSocket", "grpc") if probe.get(key)), None)
    if kind is None or probe[kind].get("host"):
        return None
    action, timeout = probe.pop(kind), float(probe.get("timeoutSeconds") or 1) or 1.0
    port, path = _number(container, action), "/" + (action.get("path") or "").removeprefix("/")
    if port == PROBE_PORT:
        return replace(before[int(path.removeprefix("/probes/"))], timeout=timeout)
    if kind != "httpGet":
        return Probe(
            port, f"grpc:{action.get('service') or ''}" if kind == "grpc" else "tcp", timeout
        )
    headers = {
        header["name"].title(): str(header["value"]) for header in action.get("httpHeaders") or ()
    }
    return Probe(port, path, timeout, headers, has_tls=action.get("scheme") == "HTTPS")


def _number(container: Object, action: Object) -> int:
    named = {port.get("name"): port["containerPort"] for port in container.get("ports") or ()}
    return labels.parse_port(str(named.get(action["port"], action["port"]))).number


def _delay_stop(spec: Object) -> None:
    """Add a ``preStop`` sleep to the pod's containers, so that callers move away before the stop.

    Without the sleep, Kubernetes signals the pod just as it begins to remove the pod from Services.
    """
    if int(spec.get("terminationGracePeriodSeconds") or 30) > 2 * STOP_DELAY:
        for each in spec["containers"]:
            hooks = each["lifecycle"] = each.get("lifecycle") or {}
            hooks.setdefault("preStop", {"sleep": {"seconds": STOP_DELAY}})


def _volumes() -> dict[str, tuple[str, Object]]:
    """Map the name of each sidecar volume to its mount path and its Kubernetes definition."""
    token = {"path": "token", "audience": names.AUDIENCE, "expirationSeconds": 3600}
    folders = {"agent": shared.AGENT_FOLDER, "sync": shared.SYNC_FOLDER}
    return {
        f"lictor-{key}": (
            folder,
            {"hostPath": {"path": f"{names.NODE_FOLDER}/{key}", "type": "DirectoryOrCreate"}},
        )
        for key, folder in folders.items()
    } | {
        "lictor-login": (
            names.TOKEN_FOLDER,
            {"projected": {"sources": [{"serviceAccountToken": token}]}},
        ),
        "lictor-private": ("/tmp", {"emptyDir": {"medium": "Memory"}}),  # noqa: S108 - its own
    }


def _containers(image: str, text: str, settings: Unit) -> list[Object]:
    """Build the pod's two added containers: one installs the firewall rules, one is the sidecar."""
    fields = {"POD_NAME": "metadata.name", "POD_UID": "metadata.uid", "POD_IPS": "status.podIPs"}

    def container(name: str, user: int, capabilities: list[str]) -> Object:
        return {
            "name": name,
            "image": image,
            "command": ["python3", "-m", "lictor.run.pod"],
            "args": [name.removeprefix("lictor-"), text],
            "workingDir": "/",
            "env": [
                {"name": key, "valueFrom": {"fieldRef": {"fieldPath": field_path}}}
                for key, field_path in fields.items()
            ],
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": {
                "runAsUser": user,
                "runAsNonRoot": bool(user),
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"], "add": capabilities},
            },
        }

    # SYS_PTRACE makes seccomp allow pidfd_getfd, which ends Envoy's denied connections
    sidecar = container(names.SIDECAR, shared.USER, ["SYS_PTRACE"] if settings.needs_envoy else [])
    # SELinux keeps a container of the usual type from the agent's socket
    sidecar["securityContext"]["seLinuxOptions"] = {"type": "spc_t"}
    ready = {"httpGet": {"path": "/ready", "port": PROBE_PORT}}
    sidecar |= {
        "restartPolicy": "Always",
        "startupProbe": ready | {"periodSeconds": 1, "failureThreshold": 600},
        "volumeMounts": [
            {"name": key, "mountPath": folder, "readOnly": "emptyDir" not in source}
            for key, (folder, source) in _volumes().items()
        ],
    }
    return [container(names.RULES, 0, ["NET_ADMIN"]), sidecar]
