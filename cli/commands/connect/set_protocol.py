"""``lictor connect set-protocol``: declares the protocol of a service."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from lictor.cli.api.entry_review import check_entry
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.client.errors import NotFound
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

KIND: Final = "service-defaults"
PROTOCOLS: Final = ("tcp", "http", "http2", "grpc")


@command(
    "set-protocol",
    usage="[options] SERVICE PROTOCOL",
    max_args=2,
    http=Http.SERVER,
    summary="Declare the protocol of a service",
)
def set_protocol(agent: HTTPClient, args: tuple[str, ...]) -> None:
    """Declares that SERVICE speaks tcp, http, http2 or grpc.

    It sets Protocol in the service's service-defaults, and keeps the other fields.
    It needs service:write. If lictor apply manages the entry, change its file too.

    $ lictor connect set-protocol web http
    """
    if len(args) != 2 or args[0] in {"", "*"} or args[1] not in PROTOCOLS:
        raise Failure(f"Error: expected a service, and one of {', '.join(PROTOCOLS)}")
    service, protocol = args
    label = f"{KIND}/{service}"
    entry: dict[str, Any] = {"Kind": KIND, "Name": service}
    with error_prefix(f"Error reading config entry {label}"), suppress(NotFound):
        entry = agent.get(f"/v1/config/{label}", {"durations": "text"}).decode(dict[str, Any])
    with error_prefix("Error listing the services"):
        registered = agent.get("/v1/catalog/services").decode(dict[str, Any])
    entry["Protocol"] = protocol
    review = check_entry(agent, KIND, service, entry, has_consent=False)
    with error_prefix(f"Error writing config entry {label}"):
        response = agent.put("/v1/config", {"cas": str(entry.get("ModifyIndex", 0))}, body=entry)
        is_written = response.decode(bool)
    if not is_written:
        raise Failure(f"Error: {label} was not written, because it has just changed; try again")
    echo(f"New connections to {service} use the protocol {protocol}.")
    review.finish(label, response)
    if service.lower() not in map(str.lower, registered):
        echo(f"Warning: no service named {service} is registered in this datacenter.", err=True)
