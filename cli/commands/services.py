"""``lictor services``."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

from lictor.cli.api.local_services import put_service
from lictor.cli.api.operator_access import for_service
from lictor.cli.api.service_changes import change_service
from lictor.cli.api.service_files import read_definitions
from lictor.cli.api.settings import Http
from lictor.cli.api.write_warnings import echo_warnings
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import INT, MANY, PAIR, TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.compat.unsupported import PEERING
from lictor.registry.compat.url import path_problem

from .base import Group
from .not_built import NotBuilt

services = Group(
    "services",
    help="""
    Registers, changes and deregisters services with the local agent. To list the
    services of the whole cluster, use "lictor catalog services".

    $ lictor services register -name=web -port=8080
    $ lictor services update -id=web -add-tag=canary
    $ lictor services deregister -id=web
    """,
)


@services.command(
    "register",
    usage="[options] [FILE...]",
    max_args=MANY,
    http=Http.CLIENT,
    summary="Register services",
)
@flag("-name", TEXT, "The service's name.", default="")
@flag("-id", TEXT, "The ID of this instance; by default the name.", default="")
@flag("-address", TEXT, "The service's address; by default the agent's.", default="")
@flag("-port", INT, "The service's port.", default=0)
@flag("-socket", TEXT, "The service's Unix socket path, instead of address and port.", default="")
@flag("-tag", TEXT, "A service tag. May be repeated.", multiple=True)
@flag("-meta", PAIR, "Service metadata, as key=value. May be repeated.", multiple=True)
@flag("-kind", TEXT, "The service kind, such as connect-proxy; empty for a plain one.", default="")
@flag("-tagged-address", PAIR, "An address, as tag=host:port. May be repeated.", multiple=True)
def register(
    agent: HTTPClient,
    args: tuple[str, ...],
    name: str,
    id: str,
    address: str,
    port: int,
    socket: str,
    tag: tuple[str, ...],
    meta: tuple[tuple[str, str], ...],
    kind: str,
    tagged_address: tuple[tuple[str, str], ...],
) -> None:
    """Registers services with the local agent.

    Define them in HCL or JSON files, as in an agent's configuration, or define
    one with flags.

    $ lictor services register web.hcl db.json
    $ lictor services register -name=web -port=8080 -tag=v2 -meta=team=shop

    The registration stays until "lictor services deregister".
    """
    if not args and not name:
        raise Failure("Error: give a FILE with services, or define one with -name")
    if args and (name or id):
        raise Failure("Error: FILE and the flags that define a service exclude each other")
    if args:
        definitions = read_definitions(args, refuses_repeats=True)
    else:
        described: dict[str, Any] = {
            "Kind": kind,
            "ID": id,
            "Name": name,
            "Address": address,
            "Port": port,
            "SocketPath": socket,
            "Tags": list(tag),
            "Meta": dict(meta),
            "TaggedAddresses": {key: _host_and_port(text) for key, text in tagged_address},
        }
        definitions = [{key: value for key, value in described.items() if value}]
    for one in definitions:
        _check_address(one.get("Address") or "")
        label = one.get("Name", "")
        with error_prefix(f'Error registering service "{label}"'):
            settings = for_service(agent.settings, label)
            client = agent if settings == agent.settings else HTTPClient(settings)
            response = client.put("/v1/agent/service/register", body=one)
        if not (args and path_problem(one.get("ID") or label)):  # reading the file has warned
            echo_warnings(label, response)
        echo(f"Registered service: {label}")


def _check_address(address: str) -> None:
    """Warn of an address with a port, or a mistyped IP address."""
    if ":" not in address and ".." not in address and not address.replace(".", "").isdecimal():
        return
    try:
        ip_address(address.strip("[]"))
    except ValueError:
        problem = f'"{address}" is neither an IP address nor a host name; give a port separately'
        echo(f"Warning: {problem}", err=True)


def _host_and_port(text: str) -> dict[str, Any]:
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        raise Failure(f'Error: the -tagged-address "{text}" has no port; write TAG=HOST:PORT')
    if not port.isdecimal():
        raise Failure(f'Error: the port "{port}" of -tagged-address is not a number')
    return {"Address": host.strip("[]"), "Port": int(port)}


@services.command("update", http=Http.CLIENT, summary="Change the tags or metadata of an instance")
@flag("-id", TEXT, "The ID of the instance to change.", default="")
@flag("-node", TEXT, "The node of an instance that has no agent.", default="")
@flag("-add-tag", TEXT, "A tag to add. May be repeated.", multiple=True)
@flag("-remove-tag", TEXT, "A tag to remove. May be repeated.", multiple=True)
@flag("-set-meta", PAIR, "Metadata to set, as key=value. May be repeated.", multiple=True)
@flag("-remove-meta", TEXT, "A metadata key to remove. May be repeated.", multiple=True)
@format_flag
def update(
    agent: HTTPClient,
    id: str,
    node: str,
    add_tag: tuple[str, ...],
    remove_tag: tuple[str, ...],
    set_meta: tuple[tuple[str, str], ...],
    remove_meta: tuple[str, ...],
    format: str,
) -> None:
    """Changes the tags or metadata of an instance, and leaves the rest of it alone.

    Its checks keep their state. The instance belongs to the local agent, or was
    registered in the catalog without an agent. If a file, a label or "lictor run"
    defines it, the command fails and says where to edit it.

    $ lictor services update -id=web -add-tag=canary -remove-tag=stable
    $ lictor services update -id=ledger -node=hosted -set-meta=version=17
    """
    if not id:
        raise Failure("Error: select an instance with -id")
    if not (add_tag or remove_tag or set_meta or remove_meta):
        raise Failure("Error: give -add-tag, -remove-tag, -set-meta or -remove-meta")
    as_json = wants_json(format)
    change = {
        "AddTags": add_tag,
        "RemoveTags": remove_tag,
        "SetMeta": dict(set_meta),
        "RemoveMeta": remove_meta,
    }
    with error_prefix(f'Error updating service "{id}"'):
        result, node = change_service(agent, id, change, node=node)
    if as_json:
        echo_data(to_json({"Tags": list(result.tags), "Meta": result.meta}))
        return
    pairs = (f"{key}={value}" for key, value in sorted(result.meta.items()))
    echo(f"Updated service: {id}" + (f" on node {node}" if node else ""))
    echo(f"Tags: {', '.join(result.tags) or '(none)'}", f"Meta: {', '.join(pairs) or '(none)'}")


@services.command(
    "deregister",
    usage="[options] [FILE...]",
    max_args=MANY,
    http=Http.CLIENT,
    summary="Deregister services",
)
@flag("-id", TEXT, "The ID of the instance to deregister.", default="")
def deregister(agent: HTTPClient, args: tuple[str, ...], id: str) -> None:
    """Deregisters services from the local agent: one by its ID, or those defined in files.

    $ lictor services deregister -id=web
    $ lictor services deregister web.hcl
    """
    if not args and not id:
        raise Failure("Error: give a FILE with services, or select one with -id")
    if args and id:
        raise Failure("Error: FILE and -id exclude each other")
    definitions = [{"ID": id}] if id else read_definitions(args)
    for one in definitions:
        name = one.get("ID") or one.get("Name") or ""
        with error_prefix(f'Error deregistering service "{name}"'):
            put_service(agent, "deregister", name)
        echo(f"Deregistered service: {name}")


@services.command("exported-services", http=Http.SERVER, summary="List the exported services")
@format_flag
def exported_services(agent: HTTPClient, format: str) -> None:
    """Lists the services in the exported-services entry.

    No peer receives them, because cluster peering is not built.

    $ lictor services exported-services
    """
    with error_prefix("Error reading exported services"):
        found = agent.get("/v1/exported-services").decode(list[dict[str, Any]])
    if wants_json(format):
        echo_data(to_json(found))
    elif not found:
        echo("No exported services found")
    else:
        with parsing_response():
            rows = [(one["Service"], ", ".join(one["Consumers"]["Peers"])) for one in found]
        echo_block(columns([("Service", "Consumer Peers"), *rows]))


services.add_command(NotBuilt("export", PEERING))
services.add_command(NotBuilt("imported-services", PEERING))
