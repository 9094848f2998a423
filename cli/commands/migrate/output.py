"""The lists that the plan and the status print."""

from __future__ import annotations

from collections.abc import Sequence

from lictor.cli.console.columns import columns
from lictor.cli.console.terminal import echo, echo_block
from lictor.registry.model.migration.api import MigratingHost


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
