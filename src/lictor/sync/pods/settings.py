"""Reads the settings that the webhook has put into a pod. Pure.

Any user who may create a pod can write them. So they are checked here, and they can name only a
service of the pod's own namespace.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.connect.intentions import allow_label
from lictor.connect.intentions.flows import PROTOCOLS
from lictor.connect.records import POD_NAME
from lictor.connect.units.labels import MAX_NUMBER
from lictor.connect.units.model import MAX_PROBES, POD_NETWORK, Unit
from lictor.sync.objects import Pod, Service

from .names import INIT, NAME, SEPARATOR, SIDECAR

MAX_BYTES: Final = 32 * 1024
"""Of one pod's settings, since one message to the proxy has those of all pods of a node."""
MAX_SECONDS: Final = 1 << 31
_TRANSPORTS: Final = frozenset({"tcp", "udp", "sctp"})


def title(resource: Pod | Service) -> str:
    """The namespace and the name of ``resource``."""
    return f"{resource.metadata.namespace}/{resource.metadata.name}"


def has_sidecar(pod: Pod) -> bool:
    """Whether ``pod`` has a sidecar of 0.6.0, so that its node leaves it alone."""
    return any(container.name == SIDECAR for container in pod.spec.init_containers)


def unit_of(pod: Pod, owners: Mapping[str, str]) -> Unit | None:
    """``pod`` as a unit of the mesh; ``None`` if it has no valid settings.

    ``owners`` maps a service name to the namespace whose pods may use it without a suffix.
    """
    wanted, metadata = SIDECAR if has_sidecar(pod) else INIT, pod.metadata
    texts = (
        each.args[-1] for each in pod.spec.init_containers if each.name == wanted and each.args
    )
    text = next(texts, "")
    unit = _decode(text) if len(text.encode()) <= MAX_BYTES else None
    # the name could be another namespace's, and the address that of the node
    if unit is None or unit.pod is None or SEPARATOR in metadata.namespace or pod.spec.host_network:
        return None
    is_owner = owners.get(unit.name) == metadata.namespace
    unit = replace(
        unit,
        name=unit.name if is_owner else unit.name + SEPARATOR + metadata.namespace,
        container=metadata.uid.replace("-", ""),
        meta=unit.meta | {POD_NAME: metadata.name},
        pod=replace(unit.pod, namespace=metadata.namespace, uid=metadata.uid),
        allow=unit.allow and allow_label.as_text(_renamed(unit.allow, owners)),
    )
    addresses = [address.ip for address in pod.status.addresses]
    return unit.at(addresses) if addresses else unit


@lru_cache(maxsize=4096)
def _decode(text: str) -> Unit | None:
    """Without the fields that only a node sets. All that reaches the node's rules is checked."""
    try:
        given = msgspec.json.decode(text, type=Unit)
        allow_label.parse(given.allow or "")
    except ValueError, RecursionError:
        return None
    if given.pod is None or len(given.pod.probes) > MAX_PROBES:
        return None
    ports = [given.port or 1, *dict(given.public), *given.closed, *given.pod.exposed]
    ports += (probe.port for probe in given.pod.probes)
    is_valid = (
        re.fullmatch(NAME, given.name)
        and all(0 < number <= MAX_NUMBER for number in ports)
        and all(protocol in _TRANSPORTS for _, protocol in given.public)
        and given.protocol in {"", *PROTOCOLS}
        and all(0 < probe.timeout <= MAX_SECONDS for probe in given.pod.probes)
        and 1 <= given.check_interval <= MAX_SECONDS
    )
    unplaced = replace(given, for_host=(), gateways=(), interfaces=(), address="")
    return replace(unplaced, networks=(POD_NETWORK,), advertised=("", 0)) if is_valid else None


def _renamed(allow: str, owners: Mapping[str, str]) -> Iterator[allow_label.Entry]:
    """The entries of ``lictor.allow``, also for the services that have no suffix."""
    for entry in allow_label.parse(allow):
        yield entry
        name, _, namespace = entry.caller.rpartition(SEPARATOR)
        for plain, owner in owners.items():
            if owner == namespace and name in {plain, "*"}:
                yield entry._replace(caller=plain)
