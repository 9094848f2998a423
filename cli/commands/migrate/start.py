"""``lictor migrate plan`` and ``lictor migrate start``."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Unpack

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DURATION, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.core.response import Response
from lictor.client.errors import PermissionDenied, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.compat import durations
from lictor.registry.model.migration.api import MigrationPlan
from lictor.registry.model.migration.record import ConsulAccess

from .client import ConsulFlags, MigrationClient, access_of, consul_flags, timeout_flag
from .output import echo_clients, echo_section, echo_staleness

_ACCEPT_LOSS: Final = "Go on although losses could widen access."
_RESYNC: Final = "End a halt, and replace Lictor's copies with what Consul has now."


@command("plan", http=Http.SERVER, summary="Show what a migration would lose, change or refuse")
@consul_flags
@flag("-accept-loss", BOOL, _ACCEPT_LOSS)
@flag("-resync", BOOL, _RESYNC)
@format_flag
def plan(
    agent: HTTPClient,
    accept_loss: bool,
    resync: bool,
    format: str,
    **consul: Unpack[ConsulFlags],
) -> None:
    """Checks both clusters, and changes nothing.

    It lists the hosts to move, and Consul's records that would be lost or would
    behave differently. It exits with 1 if the start would be refused.

    $ lictor migrate plan -consul-addr=10.0.0.1:8500 -consul-token-file=token
    """
    as_json, access = wants_json(format), _required_access(consul)
    with error_prefix("Error planning the migration"):
        client = MigrationClient(agent, access, timeout=0)
        found = _send(client, "/plan", access, accept_loss=accept_loss, resync=resync)
    if as_json:
        echo_data(to_json(msgspec.to_builtins(found)))
    else:
        _echo_plan(found)
    _require_no_refusals(found)
    if not as_json:
        verdict = "is running already" if found.resumed else "can start"
        echo(f"The migration {verdict}. Nothing was changed.")


@command("start", http=Http.SERVER, summary="Import Consul's state, and mirror both catalogs")
@consul_flags
@flag("-accept-loss", BOOL, _ACCEPT_LOSS)
@flag("-resync", BOOL, _RESYNC)
@flag("-max-stale", DURATION, "Fail closed after this time without replication. At first 1h.")
@timeout_flag
def start(
    agent: HTTPClient,
    accept_loss: bool,
    resync: bool,
    max_stale: float | None,
    timeout: float,
    **consul: Unpack[ConsulFlags],
) -> None:
    """Imports Consul's state into a new Lictor cluster, and keeps both in sync.

    Consul's tokens replace Lictor's. The command ends when hosts can move.
    Repeat it to replace the addresses, the token, the certificates or -max-stale.
    With -accept-loss, that also accepts the losses that have arisen since.

    $ lictor migrate start -consul-addr=10.0.0.1:8500 -consul-token-file=token
    """
    access = _required_access(consul)
    client = MigrationClient(agent, access, timeout=timeout)
    with error_prefix("Error starting the migration"):
        with suppress(PermissionDenied):  # Consul may yet vouch for its token
            client.reach()
        found = _send(
            client, "/start", access, accept_loss=accept_loss, resync=resync, max_stale=max_stale
        )
        _echo_plan(found)
        _require_no_refusals(found)
        status = client.wait_while("starting")
    if client.has_changed_token:
        echo("Lictor now accepts Consul's tokens, and no longer the one that you gave it.")
    phase = status.phase
    if found.resumed and (status.closes_at or status.halted):
        echo("The settings are stored. `lictor migrate status` shows when replication works again.")
        echo_staleness(status)
    elif phase == "mirroring":
        echo("The migration is running. Swap the agents of the hosts, one at a time.")
    elif found.resumed:
        echo(f"The migration is {phase}.")
    else:
        raise Failure(f"Error: the migration has started, but is now {phase}.")


def _required_access(flags: ConsulFlags) -> ConsulAccess:
    if not flags["consul_addr"]:
        raise Failure("Error: -consul-addr is required")
    return access_of(flags)


def _send(
    client: MigrationClient,
    path: str,
    access: ConsulAccess,
    *,
    accept_loss: bool,
    resync: bool,
    max_stale: float | None = None,
) -> MigrationPlan:
    flags = ("accept-loss" if accept_loss else "", "resync" if resync else "")
    values = None if max_stale is None else {"max-stale": durations.format(max_stale)}
    try:
        return client.request("PUT", path, *flags, body=access, values=values).decode(MigrationPlan)
    except Refused as error:
        if error.status != 409:
            raise
        return Response(error.body.encode(), error.headers).decode(MigrationPlan)


def _echo_plan(found: MigrationPlan) -> None:
    if not (found.consul_version or found.losses or found.warnings):
        return
    if found.consul_version:
        servers = ", ".join(host.name for host in found.hosts if host.server)
        echo(f"Consul {found.consul_version}, with the servers {servers}")
        echo_section("Records", [f"{table}: {count}" for table, count in found.records.items()])
        echo_clients("Hosts to move", found.hosts)
    echo_section("New losses" if found.resumed else "Not imported whole", found.losses)
    echo_section("Behaves differently", found.differences)
    echo_section("Warnings", found.warnings)
    echo("")


def _require_no_refusals(found: MigrationPlan) -> None:
    if found.refusals:
        reasons = (f"  {reason}" for reason in found.refusals)
        raise Failure("Error: the start is refused. Nothing was changed.", *reasons)
