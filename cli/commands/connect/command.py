"""``lictor connect``: sidecar proxies, the certificate authority, and ingress gateways."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor import phrases
from lictor.cli.api.entry_review import check_entry
from lictor.cli.api.intentions import all_intentions, between, find, refuse_duplicate, write
from lictor.cli.api.settings import Http
from lictor.cli.api.write_warnings import echo_warnings
from lictor.cli.commands.base import Group
from lictor.cli.commands.not_built import NotBuilt
from lictor.cli.console.documents import as_json, parse_either
from lictor.cli.console.flags import BOOL, INT, TEXT, flag
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.errors import Refused, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.compat.unsupported import Feature

from .envoy import envoy
from .grpc_bootstrap import grpc_bootstrap
from .node_proxy import node_proxy
from .proxy import proxy
from .proxy_status import proxy_status
from .redirect import redirect_traffic
from .set_protocol import set_protocol
from .tap import tap
from .traffic import edges, stat, top

CONFIGURATION: Final = "/v1/connect/ca/configuration"
GATEWAY: Final = "ingress-gateway"
MAX_PORT: Final = 65535
INJECTION: Final = Feature(
    "the Helm chart's webhook now puts pods into the mesh. Run `helm upgrade`, and then apply"
    " your manifests without this command"
)

connect = Group(
    "connect",
    help="""
    Manages the service mesh: runs sidecar proxies, configures the certificate
    authority, and exposes services through ingress gateways.

    $ lictor connect ca get-config
    $ lictor connect expose -service=web -ingress-gateway=front -port=8080
    """,
)

connect.add_command(proxy)
connect.add_command(node_proxy)
connect.add_command(envoy)
connect.add_command(proxy_status)
connect.add_command(grpc_bootstrap)
connect.add_command(redirect_traffic)
connect.add_command(NotBuilt("inject", INJECTION))
connect.add_command(set_protocol)
connect.add_command(edges)
connect.add_command(stat)
connect.add_command(top)
connect.add_command(tap)

ca = Group(
    "ca",
    parent=connect,
    summary="Manage the certificate authority",
    help="""
    Reads and updates the configuration of the mesh's certificate authority (CA):
    its provider, root and certificate lifetimes.

    $ lictor connect ca get-config
    $ lictor connect ca set-config -config-file=ca.json
    """,
)


@ca.command("get-config", http=Http.SERVER, summary="Print the CA configuration")
@format_flag
def get_config(agent: HTTPClient, format: str) -> None:
    """Prints the certificate authority's configuration, as JSON.

    $ lictor connect ca get-config > ca.json
    """
    wants_json(format)  # JSON in either format
    with error_prefix("Error reading the CA's configuration"):
        config = agent.get(CONFIGURATION).decode(dict[str, Any])
    shown = {"Provider": config.get("Provider"), "Config": config.get("Config")}
    shown |= {"State": None} | config
    if not shown.get("ForceWithoutCrossSigning"):
        shown.pop("ForceWithoutCrossSigning", None)
    echo_data(to_json(shown, indent="\t"))


class _ProviderSettings(msgspec.Struct):
    """The servers read these keys in any spelling, so two spellings are one key."""


class _ConfigurationFile(msgspec.Struct):
    config: _ProviderSettings


@ca.command("set-config", http=Http.SERVER, summary="Update the CA configuration")
@flag("-config-file", TEXT, "A file with the new configuration, in JSON or HCL.", default="")
@flag("-force-without-cross-signing", BOOL, "Rotate even if the old root cannot cross-sign.")
def set_config(
    agent: HTTPClient,
    config_file: str,
    force_without_cross_signing: bool,
) -> None:
    """Updates the certificate authority's configuration.

    The file replaces all settings, except those of the key that it omits. Another
    key rotates the root, and the command says so. Sidecars keep trusting each other.

    $ lictor connect ca set-config -config-file=ca.json
    """
    if not config_file:
        raise Failure("Error: give the new configuration with -config-file")
    text = read_text_file(config_file, failing="Error reading -config-file")
    try:
        config = as_json(parse_either(text), _ConfigurationFile)
    except ValueError as error:
        raise Failure(f"Error in {config_file}: {error}") from error
    if not isinstance(config, dict):
        raise Failure(f"Error in {config_file}: it must be an object")
    if force_without_cross_signing:
        config["ForceWithoutCrossSigning"] = True
    with error_prefix("Error updating the CA's configuration"):
        response = agent.put(CONFIGURATION, body=config)
    echo("Configuration updated!")
    echo_warnings("CA", response)


@connect.command("expose", http=Http.SERVER, summary="Expose a service through an ingress gateway")
@flag("-ingress-gateway", TEXT, "The ingress gateway's name.", default="")
@flag("-service", TEXT, "The service to expose.", default="")
@flag("-port", INT, "The gateway's listener port.", default=0)
@flag("-protocol", TEXT, "The listener's protocol: tcp, http, http2 or grpc.", default="tcp")
@flag("-host", TEXT, "Route only requests for this host. May be repeated.", multiple=True)
def expose(
    agent: HTTPClient,
    ingress_gateway: str,
    service: str,
    port: int,
    protocol: str,
    host: tuple[str, ...],
) -> None:
    """Exposes a mesh service through an ingress gateway.

    Adds a listener to the gateway's configuration entry, and an intention that
    allows the connection.

    $ lictor connect expose -service=web -ingress-gateway=front -port=8080
    """
    if not service:
        raise Failure("Error: -service is required")
    if not ingress_gateway:
        raise Failure("Error: -ingress-gateway is required")
    if not 0 < port <= MAX_PORT:
        raise Failure("Error: -port is required")
    entry, index = _gateway(agent, ingress_gateway)
    exposed = {"Name": service, "Hosts": list(host) or None}
    with parsing_response():
        _add(entry.setdefault("Listeners", []), exposed, port=port, protocol=protocol)
    review = check_entry(agent, GATEWAY, ingress_gateway, entry, has_consent=True)
    with error_prefix("Error writing the gateway's entry"):
        response = agent.put("/v1/config", {"cas": str(index)}, body=entry)
        done = response.decode(bool)
    if not done:
        raise Failure(
            "Error: another writer changed the gateway's entry meanwhile; run the command again"
        )
    echo(f'{phrases.INGRESS_UPDATED} "{ingress_gateway}"')
    review.finish(f"{GATEWAY}/{ingress_gateway}", response)
    _allow(agent, ingress_gateway, service)


def _gateway(agent: HTTPClient, name: str) -> tuple[dict[str, Any], int]:
    """The gateway's config entry, or a new one, and the index for check-and-set."""
    try:
        with error_prefix("Error reading the gateway's entry"):
            entry = agent.get(f"/v1/config/{GATEWAY}/{name}", {"durations": "text"}).decode(
                dict[str, Any]
            )
    except Failure as failure:
        if isinstance(refused := failure.__cause__, Refused) and refused.status == 404:
            return {"Kind": GATEWAY, "Name": name}, 0
        raise
    with parsing_response():
        return entry, entry["ModifyIndex"]


def _add(
    listeners: list[dict[str, Any]], exposed: dict[str, Any], *, port: int, protocol: str
) -> None:
    """Add ``exposed`` to the listener on ``port``, replacing a service of the same name."""
    for listener in listeners:
        if listener["Port"] != port:
            continue
        if listener["Protocol"].lower() != protocol.lower():
            message = f"Error: choose another -port or -protocol; the listener on port {port} uses"
            raise Failure(f'{message} "{listener["Protocol"]}"')
        services = listener.setdefault("Services", [])
        for position, one in enumerate(services):
            if one["Name"] == exposed["Name"]:
                message = f'Updating service definition for "{exposed["Name"]}"'
                echo(f"{message} on listener with port {port}")
                services[position] = exposed
                return
        services.append(exposed)
        return
    listeners.append({"Port": port, "Protocol": protocol, "Services": [exposed]})


def _allow(agent: HTTPClient, source: str, destination: str) -> None:
    intention = between(source, destination, action="allow", meta={}, description="")
    with error_prefix("Error creating intention"):
        there = all_intentions(agent)
        existing = find(there, intention)
        if existing is None or existing.source != intention.source:  # it is another caller's
            refuse_duplicate(there, intention)
        elif existing.decision == "allow":
            echo(f'Intention already exists for "{source}" -> "{destination}"')
            return
        write(agent, intention, existing)
    echo(f'Successfully set up intention for "{source}" -> "{destination}"')
