"""``lictor migrate status``."""

from __future__ import annotations

from typing import Unpack

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.plurals import counted
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.model.migration.api import MigrationPart, MigrationStatus

from .client import ConsulFlags, MigrationClient, access_of, consul_flags
from .output import echo_clients, echo_section, echo_staleness


@command("status", http=Http.SERVER, summary="Compare both sides, and list the hosts that are left")
@consul_flags
@format_flag
def show_status(agent: HTTPClient, format: str, **consul: Unpack[ConsulFlags]) -> None:
    """Shows the phase of the migration, its problems, and the hosts on each side.

    It compares Lictor's records with Consul's, and lists those that differ.
    It also compares each host with what it had before its swap, and exits with 1
    until the host and its instances are back, and as healthy as before.

    $ lictor migrate status
    """
    as_json = wants_json(format)
    client = MigrationClient(agent, access_of(consul), timeout=0)
    with error_prefix("Error reading the migration"):
        answer = client.request("GET", "", "compare")
        status = answer.decode(MigrationStatus)
    if as_json:
        echo_data(to_json(answer.value()))
    elif status.phase == "none":
        echo("This cluster has no migration from Consul.")
    else:
        _echo_status(status)
    returned = [it.name for it in status.consul_hosts or () if it.alive and not it.server]
    if returned and status.phase == "finished":
        raise Failure(
            f"Error: Consul's agent runs again on {', '.join(returned)}.",
            "Stop it, because a lock can have a holder on each side.",
        )
    if status.phase == "mirroring" and status.lictor_hosts and status.consul_hosts is None:
        raise Failure(
            "Error: Lictor cannot read Consul, so it cannot check a swap. Do not move a host now.",
            "If the migration's token or addresses have changed, repeat `lictor migrate start`.",
        )
    if status.incomplete_swaps:
        raise Failure(
            "Error: a swap is incomplete. Do not move the next host yet.",
            "If a host or an instance was retired on purpose, use `lictor migrate accept`.",
        )


def _echo_status(status: MigrationStatus) -> None:
    echo(f"The migration is {status.phase}, since {rfc3339(status.phase_since)}.")
    if status.halted:
        echo(f"It is halted: {status.halted}.", "To go on, repeat the start with -resync.")
    echo_staleness(status)
    if status.in_sync is not None:
        echo("Both sides are in sync." if status.in_sync else "The two sides are not in sync.")
    echo_section("The last finish failed", status.finish_failure)
    if not status.parts:  # while Consul is watched, they are problems of a part
        echo_section("Uses of Consul after the switch", status.late_uses)
    echo_section("Parts", [f"{part.name}: {_summary(part)}" for part in status.parts])
    for part in status.parts:
        echo_section(f"Problems of {part.name}", part.problems)
        if part.name == "losses" and status.phase == "mirroring":
            echo("Change these records in Consul, or repeat the start with -accept-loss.")
        echo_section(f"Differences in {part.name}", part.differences)
    if status.lictor_hosts is not None:
        echo_clients("Hosts on Lictor", status.lictor_hosts)
        if status.consul_hosts is None:
            echo("", "Hosts left on Consul: unknown")
        else:
            echo_clients("Hosts left on Consul", status.consul_hosts)
    echo_section("Incomplete swaps", status.incomplete_swaps)


def _summary(part: MigrationPart) -> str:
    health = counted(len(part.problems), "problem") if part.problems else "working"
    if part.synced_seconds_ago is None:
        return health
    return f"{health}, last round {part.synced_seconds_ago:.0f}s ago"
