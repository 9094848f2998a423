"""What the doctor should say about the pods of one node. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Set

from lictor.connect.intentions.gaps import Gap
from lictor.connect.units.control import Status
from lictor.connect.units.labels import BOOLEANS, MESH, PUBLIC
from lictor.connect.units.model import Unit
from lictor.sync.errors import Problem
from lictor.sync.objects import Pod

from .names import INIT, LABEL
from .settings import title, unit_of


def of_pods(local: Iterable[Pod], meshed_namespaces: Set[str]) -> Iterator[Problem]:
    """The problems of the pods ``local``. The namespaces are those with the label."""
    for pod in (pod for pod in local if pod.status.phase in {"Pending", "Running"}):
        annotations, unit = pod.metadata.annotations, unit_of(pod, {})
        asks = MESH in annotations or pod.metadata.namespace in meshed_namespaces
        has_init = any(container.name == INIT for container in pod.spec.init_containers)
        if unit is not None and LABEL in pod.metadata.labels:
            yield from _closed_scrape(pod, unit)
        elif unit is not None:
            cause = f"it has lost the label {LABEL}, so the mesh carries no call of it"
            yield Problem(title(pod), f"{cause}: replace the pod")
        elif has_init:
            yield Problem(title(pod), f"the settings in its container {INIT} are invalid")
        elif asks and not BOOLEANS.get(annotations.get("lictor.ignore", "")):
            cause = "it was created without the webhook, as before the label: replace the pod"
            gap = Gap(title(pod), "this pod", cause)
            yield Problem(gap.subject, gap.reason)


def _closed_scrape(pod: Pod, unit: Unit) -> Iterator[Problem]:
    annotations = pod.metadata.annotations
    port = annotations.get("prometheus.io/port", "")
    is_open = port in {str(number) for number, protocol in unit.public if protocol == "tcp"}
    if port and not is_open and annotations.get("prometheus.io/scrape") != "false":
        cause = f"its port {port[:16]} is closed to a Prometheus outside the mesh"
        yield Problem(title(pod), f"{cause}: to open it, add it to {PUBLIC}")


def of_proxy(status: Status, units: Mapping[str, Unit]) -> Iterator[Problem]:
    """What the proxy's parent reports. ``units`` has the node's pods, by container ID."""
    yield from (Problem("the proxy", problem) for problem in status.problems)
    for container, error in status.errors.items():
        if container in units:
            yield Problem(units[container].title, error)
