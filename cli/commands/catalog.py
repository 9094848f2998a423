"""``lictor catalog``."""

from __future__ import annotations

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, PAIR, TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.runtime.escaping import escape

from .base import Group
from .history.health import timeline

SHORT_ID = 8
"""Characters of a node's ID that the short listing shows."""
TAGS_GAP = 6
"""Spaces between the longest name and the tags in ``catalog services -tags``."""

catalog = Group(
    "catalog",
    help="""
    Lists the datacenters, nodes and services in the cluster-wide catalog.

    $ lictor catalog datacenters
    $ lictor catalog nodes -service=redis
    $ lictor catalog services -tags
    """,
)
catalog.add_command(timeline)


class NodeRow(msgspec.Struct, frozen=True, rename="pascal"):
    """A node, or a service instance with its node's fields, as the catalog lists it."""

    node: str
    address: str = ""
    id: str = msgspec.field(name="ID", default="")
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    meta: dict[str, str] | None = None
    node_meta: dict[str, str] | None = None


class ServiceTags(msgspec.Struct, frozen=True, rename="pascal"):
    """One instance on a node."""

    service: str
    tags: list[str] | None = None


class NodeServices(msgspec.Struct, frozen=True, rename="pascal"):
    """A node's instances by ID."""

    services: dict[str, ServiceTags]


@catalog.command("datacenters", http=Http.CLIENT, summary="List the known datacenters")
@format_flag
def datacenters(agent: HTTPClient, format: str) -> None:
    """Lists the known datacenters, one per line.

    $ lictor catalog datacenters
    """
    as_json = wants_json(format)
    with error_prefix("Error listing datacenters"):
        names = agent.get("/v1/catalog/datacenters").decode(list[str])
    if as_json:
        echo_data(to_json(names))
        return
    for name in names:
        echo(name)


@catalog.command("nodes", http=Http.SERVER, summary="List the nodes")
@flag("-detailed", BOOL, "Add each node's whole ID, its metadata and its tagged addresses.")
@flag("-filter", TEXT, "Only nodes that match this filter expression.", default="")
@flag("-near", TEXT, "Sort by round trip time from this node, or _agent.", default="")
@flag("-node-meta", PAIR, "Only nodes with this key=value. May be repeated.", multiple=True)
@flag("-service", TEXT, "Only nodes with an instance of this service.", default="")
@format_flag
def nodes(
    agent: HTTPClient,
    detailed: bool,
    filter: str,
    near: str,
    node_meta: tuple[tuple[str, str], ...],
    service: str,
    format: str,
) -> None:
    """Lists the nodes of the datacenter.

    $ lictor catalog nodes

    Nodes that run redis, nearest first; nodes in one rack:

    $ lictor catalog nodes -service=redis -near=_agent
    $ lictor catalog nodes -node-meta=rack=a7
    """
    as_json = wants_json(format)
    query = {
        "filter": filter or None,
        "near": near or None,
        "node-meta": [f"{key}:{value}" for key, value in node_meta] or None,
    }
    path = f"/v1/catalog/service/{service}" if service else "/v1/catalog/nodes"
    with error_prefix("Error listing the service's nodes" if service else "Error listing nodes"):
        answer = agent.get(path, query)
        found = answer.decode(list[NodeRow])
    if as_json:
        echo_data(to_json(answer.value()))
        return
    if not found:
        echo("Found no nodes. Check the filters, and that the token has node:read.", err=True)
        return
    if service:
        # A node with several instances is listed once.
        found = list({(one.id, one.node): one for one in found}.values())
    head = ["Node", "ID", "Address", "DC"]
    if not detailed:
        rows = [[one.node, one.id[:SHORT_ID], one.address, one.datacenter] for one in found]
        echo_block(columns([head, *rows]))
        return
    rows = [
        [
            one.node,
            one.id,
            one.address,
            one.datacenter,
            _pairs(one.tagged_addresses),
            _pairs(one.node_meta if service else one.meta),
        ]
        for one in found
    ]
    echo_block(columns([[*head, "TaggedAddresses", "Meta"], *rows]))


@catalog.command("services", http=Http.SERVER, summary="List the services")
@flag("-node", TEXT, "Only services on the node with this name or ID.", default="")
@flag("-node-meta", PAIR, "Only on nodes with this key=value. May be repeated.", multiple=True)
@flag("-tags", BOOL, "Also show the tags of each service.")
@format_flag
def services(
    agent: HTTPClient,
    node: str,
    node_meta: tuple[tuple[str, str], ...],
    tags: bool,
    format: str,
) -> None:
    """Lists the names of the services in the datacenter.

    $ lictor catalog services

    With their tags; only those on one node:

    $ lictor catalog services -tags
    $ lictor catalog services -node=web-1
    """
    as_json = wants_json(format)
    if node:
        with error_prefix("Error listing the node's services"):
            answer = agent.get(f"/v1/catalog/node/{node}")
            on_node = answer.decode(NodeServices | None)  # type: ignore[arg-type]  # a union is a shape
        found = _tags_by_name(on_node)
    else:
        query = {"node-meta": [f"{key}:{value}" for key, value in node_meta] or None}
        with error_prefix("Error listing services"):
            answer = agent.get("/v1/catalog/services", query)
            found = answer.decode(dict[str, list[str]])
    if as_json:
        echo_data(to_json(answer.value()))
        return
    if not found:
        echo(
            "Found no services. Check the filters, and the token's service:read and node:read.",
            err=True,
        )
        return
    names = sorted(found)
    if not tags:
        echo(*names)
        return
    width = max(len(escape(name)) for name in names) + TAGS_GAP
    lines = [f"{escape(name):<{width}}{','.join(sorted(found[name]))}" for name in names]
    # Like Consul, keep the padding after a name without tags, except on the last line.
    echo(*lines[:-1], lines[-1].rstrip(" "))


def _tags_by_name(on_node: NodeServices | None) -> dict[str, list[str]]:
    found: dict[str, set[str]] = {}
    for instance in on_node.services.values() if on_node else ():
        found.setdefault(instance.service, set()).update(instance.tags or ())
    return {name: sorted(tags) for name, tags in found.items()}


def _pairs(pairs: dict[str, str] | None) -> str:
    return ", ".join(f"{key}={value}" for key, value in sorted((pairs or {}).items()))
