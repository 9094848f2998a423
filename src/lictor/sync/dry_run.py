"""What a sync would write and remove if it took over now. It takes no lock and writes nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import msgspec

from lictor.client import Client

from . import catalog_plan, external_names
from .api import Kubernetes, decode
from .errors import KubernetesError, Problem, report
from .instances import Translator, source_of
from .objects import EndpointSlice, Node, Service
from .options import Options
from .owners import Owners
from .status import differing_flags, read_status
from .to_catalog import read_node
from .to_kubernetes import HIDDEN, datacenter_of, is_gone, not_synced


def dry_run(
    client: Client, api: Kubernetes, options: Options, *, now: Callable[[], float]
) -> list[str]:
    """The lines of the report. Raises SyncError or AgentError."""
    options = msgspec.structs.replace(options, cluster_id=options.cluster_id or api.cluster_id())
    flags = differing_flags(read_status(client, options), options)
    found: list[str | Problem] = []
    if options.to_consul:
        found += _to_catalog(client, api, options, now)
    if options.to_k8s:
        found += _to_kubernetes(client, api, options)
    changes = [each for each in found if isinstance(each, str)]
    problems = [each for each in found if isinstance(each, Problem)]
    return [*(f"differing flag: {flag}" for flag in flags), *report(changes, problems)]


def _list[T: (Service, EndpointSlice, Node)](
    api: Kubernetes, kind: type[T], namespace: str
) -> list[T]:
    return [decode(item, kind) for page in api.pages(kind, namespace) for item in page.items or ()]


def _to_catalog(
    client: Client, api: Kubernetes, options: Options, now: Callable[[], float]
) -> Iterator[str | Problem]:
    namespace, node = options.k8s_source_namespace, options.consul_node_name
    sources, slices = _list(api, Service, namespace), _list(api, EndpointSlice, namespace)
    try:
        nodes = _list(api, Node, "")
    except KubernetesError as error:
        nodes = None
        yield Problem("Nodes", f"NodePort Services stay as they are: {error}")
    services = {each.id: each for each in read_node(client, node).services}
    checks = {each.id: each for each in client.health.node(node)}
    desired = Translator(options).translate(sources, slices, nodes)
    desired, contested = Owners(client, options, now).admit(desired, services.values())
    yield from (*desired.problems, *contested)
    for service, _, is_delete in catalog_plan.plan(desired, services, checks, options):
        verb = "remove" if is_delete else "update" if service.id in services else "add"
        host = f"[{service.address}]" if ":" in service.address else service.address
        yield f"catalog: {verb} {service.name} {host}:{service.port} ({source_of(service)})"


def _to_kubernetes(client: Client, api: Kubernetes, options: Options) -> Iterator[str | Problem]:
    namespace = options.k8s_write_namespace
    response = client.http.request("GET", "/v1/catalog/services", {"filter": not_synced(options)})
    catalog = dict.fromkeys(response.decode(dict[str, object]), ())
    services = _list(api, Service, namespace)
    writes, problems = external_names.plan(catalog, services, options, datacenter_of(client))
    yield from problems
    for verb, name, source, _ in writes:
        if verb == "delete" and source not in catalog and not is_gone(client, source, options):
            yield Problem(source, HIDDEN)
        else:
            action = {"create": "add", "patch": "update", "delete": "remove"}[verb]
            yield f"kubernetes: {action} {namespace}/{name}"
