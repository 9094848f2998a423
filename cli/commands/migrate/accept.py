"""``lictor migrate accept``."""

from __future__ import annotations

from typing import Unpack

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import MANY, TEXT, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

from .client import ConsulFlags, MigrationClient, access_of, consul_flags


@command(
    "accept",
    http=Http.SERVER,
    usage="[options] HOST...",
    max_args=MANY,
    summary="Accept that a host or an instance does not come back",
)
@consul_flags
@flag("-instance", TEXT, "The ID of the only instance to accept.")
def accept(
    agent: HTTPClient, args: tuple[str, ...], instance: str | None, **consul: Unpack[ConsulFlags]
) -> None:
    """Stops the status from waiting for what you have retired on purpose.

    Without -instance, it accepts each host as it is now. The catalog is not changed.

    $ lictor migrate accept web-3
    $ lictor migrate accept -instance=billing web-2
    """
    if not args:
        raise Failure("Error: name at least one host")
    if any(host.startswith("-") for host in args):
        raise Failure("Error: flags go before the hosts")
    if instance == "":
        raise Failure("Error: -instance must not be empty")
    client = MigrationClient(agent, access_of(consul), timeout=0)
    only = {"instance": instance} if instance else {}
    for host in args:
        with error_prefix(f"Error accepting {host}"):
            client.request("PUT", "/accept", values={"host": host, **only})
        echo(f"Accepted {instance} on {host}." if instance else f"Accepted {host}.")
