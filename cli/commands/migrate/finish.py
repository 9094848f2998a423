"""``lictor migrate finish``."""

from __future__ import annotations

from typing import Unpack

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DURATION, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo
from lictor.registry.model.migration.cutover import DEFAULT_HOLD, MAX_HOLD, CutoverOptions

from .client import ConsulFlags, MigrationClient, access_of, consul_flags, timeout_flag


@command("finish", http=Http.SERVER, summary="Take over Consul's keys and sessions, for good")
@consul_flags
@flag("-force", BOOL, "Finish although records or failed hosts are left behind.")
@flag("-max-hold", DURATION, "How long writes may be held; at most 1m.", default=DEFAULT_HOLD)
@timeout_flag
def finish(
    agent: HTTPClient,
    force: bool,
    max_hold: float,
    timeout: float,
    **consul: Unpack[ConsulFlags],
) -> None:
    """Makes Lictor the owner of all data. Move every client agent first.

    The servers copy Consul's keys and sessions, hold writes while they copy the
    last changes, and switch. Locks stay held. If a step fails, Consul remains
    the owner. After the switch there is no way back.

    $ lictor migrate finish
    """
    if not 0 < max_hold <= MAX_HOLD:
        raise Failure(f"Error: -max-hold must be above 0s and at most {MAX_HOLD:g}s")
    client = MigrationClient(agent, access_of(consul), timeout=timeout)
    with error_prefix("Error finishing the migration"):
        if (before := client.reach()).phase == "finished":
            echo("The migration is finished already.")
            return
        for line in before.incomplete_swaps:
            echo(f"Warning: {line}", err=True)
        client.request(
            "PUT", "/finish", body=CutoverOptions(force=force, max_hold_seconds=max_hold)
        )
        status = client.wait_while("finishing")
    if status.phase != "finished":
        raise Failure(
            f"Error: the migration is {status.phase}, and Consul still owns keys and sessions.",
            *status.finish_failure,
        )
    echo(
        "The migration is finished: Lictor owns keys, sessions, ACLs and the mesh.",
        "Save a snapshot now, because Lictor's earlier ones have no keys.",
        "For an hour, `lictor migrate status` lists writes that still reach Consul.",
        "When it lists none, stop Consul's servers: run `lictor install -from-consul -live` on",
        "each host that this command has moved.",
    )
