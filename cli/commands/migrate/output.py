"""The lists that the plan and the status print."""

from __future__ import annotations

from collections.abc import Sequence

from lictor.cli.console.columns import columns
from lictor.process.terminal import echo, echo_block
from lictor.registry.compat import durations
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.model.migration.api import MigratingHost, MigrationStatus


def echo_section(title: str, lines: Sequence[str]) -> None:
    """Print ``lines`` under ``title``, if there are any."""
    if lines:
        echo("", f"{title}:", *(f"  {line}" for line in lines))


def echo_clients(title: str, hosts: Sequence[MigratingHost]) -> None:
    """Print the client agents among ``hosts``."""
    clients = [host for host in hosts if not host.server]
    echo("", f"{title}: {len(clients)}")
    if clients:
        rows = [(it.name, it.address, "alive" if it.alive else "failed") for it in clients]
        echo_block("\n".join(f"  {row}" for row in columns(rows).splitlines()))


def echo_staleness(status: MigrationStatus) -> None:
    """Say when the bound on outdated copies runs out or ran out, if replication is behind."""
    if status.closes_at:
        bound, verb = durations.format(status.max_stale_seconds), "ran" if status.closed else "runs"
        echo(
            f"Replication is behind, and -max-stale={bound} {verb} out at "
            f"{rfc3339(status.closes_at)}.",
            "From then on, Lictor rejects Consul's tokens and denies calls in the mesh.",
        )
