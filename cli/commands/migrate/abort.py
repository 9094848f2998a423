"""``lictor migrate abort``."""

from __future__ import annotations

from typing import Unpack

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

from .client import ConsulFlags, MigrationClient, access_of, consul_flags, timeout_flag


@command("abort", http=Http.SERVER, summary="Stay with Consul, and remove Lictor's nodes from it")
@consul_flags
@flag("-force", BOOL, "Abort although Lictor has live client agents or external nodes.")
@flag("-abandon", BOOL, "End at once, and leave Lictor's nodes in a Consul that does not answer.")
@flag(
    "-consul-only", BOOL, "Clean up at -consul-addr, after Lictor's servers have stopped for good."
)
@timeout_flag
def abort(
    agent: HTTPClient,
    force: bool,
    abandon: bool,
    consul_only: bool,
    timeout: float,
    **consul: Unpack[ConsulFlags],
) -> None:
    """Ends a migration that has not finished. Swap the moved hosts back first.

    Consul keeps all its data. Lictor goes on refusing keys and sessions, so that
    a forgotten host cannot take a lock that is held in Consul.

    $ lictor migrate abort
    """
    if consul_only:
        if abandon or not consul["consul_addr"]:
            raise Failure("Error: -consul-only needs -consul-addr, and excludes -abandon")
        _abort_in_consul(consul, force=force)
        echo("Consul has no records of Lictor. Do not start Lictor's servers again.")
        return
    client = MigrationClient(agent, access_of(consul), timeout=timeout)
    with error_prefix("Error aborting the migration"):
        if client.reach().phase == "aborted":
            echo("The migration is aborted already.")
            return
        client.request("PUT", "/abort", "force" if force else "", "abandon" if abandon else "")
        client.wait_while("aborting")
    if abandon:
        echo("The migration is aborted. Deregister the nodes of Lictor that Consul still has.")
    else:
        echo("The migration is aborted, and Consul has no records of Lictor.")


def _abort_in_consul(flags: ConsulFlags, *, force: bool) -> None:
    import asyncio  # the other commands start without these

    from lictor.registry.errors import RegistryError
    from lictor.registry.migration.catalog.leftovers import abort_in_consul
    from lictor.runtime.system import system_runtime

    try:
        runtime = system_runtime(batched_udp=False)
        asyncio.run(abort_in_consul(runtime, access_of(flags), force=force))
    except RegistryError as error:
        raise Failure(f"Error aborting the migration: {error}") from error
