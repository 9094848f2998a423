"""Starts a cluster with ``lictor init``, and then makes its server a host like any enrolled one.

Invariants
    I1  Afterwards no file has a bootstrap setting or the server's first key. So this server
        cannot start a second cluster, whatever becomes of its data.
    I2  The inventory is removed last. While it exists, the same command continues.
    I3  A snapshot is copied before the inventory is written, and restored before the adoption.
        Until then the server has a gossip key of its own and renews nobody, so no host returns to
        an empty cluster.
"""

from __future__ import annotations

from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from random import SystemRandom
from time import monotonic  # noqa: TID251 - a command has no Runtime
from typing import Any, Final

from msgspec.structs import replace

from lictor.cli.commands.init.access import Access, retry
from lictor.cli.commands.init.adoption import listed_hosts
from lictor.cli.commands.init.directory import Directory
from lictor.cli.commands.init.finish import finish
from lictor.cli.commands.init.inventory import Host, HostSpec, Inventory, new_inventory, with_hosts
from lictor.cli.commands.init.plan import (
    CA,
    CA_KEY,
    HOST_FILES,
    INVENTORY,
    SECRET,
    File,
    encode,
    plan,
)
from lictor.cli.commands.keyring import new_key
from lictor.cli.commands.snapshot.command import TRANSFER_TIMEOUT
from lictor.client.errors import AgentError
from lictor.daemon.hosts.store import save
from lictor.process.errors import error_prefix
from lictor.process.terminal import echo
from lictor.registry.hosts.credentials import FILE, Credentials, Enrollment, read_credentials
from lictor.runtime.system import SystemDisk

from . import system
from .backup import Backup
from .layout import (
    AGENT_UNIT,
    CONFIG,
    FIRST_START,
    INIT_DIRECTORY,
    MANAGEMENT_TOKEN,
    METRICS_TOKEN,
    RESTORED,
    USER,
)

FORMAT: Final = "/v1/lictor/operator/format"
FIRST_SETTINGS: Final = b'enroll_file = ""\nsnapshot_agent { local_storage { path = "" } }\n'
"""The first start has a folder from init. A snapshot of it could lack the tokens and the host."""
FORMER_FIRST_START: Final = CONFIG / "install_bootstrap.hcl"
"""Where an interrupted run of 0.4.0 has left them."""
PENDING: Final = "restore.snap"
"""In the directory of init, until it is restored."""


def create_secrets(server: HostSpec, backup: Backup | None = None) -> None:
    """Write or complete the directory of ``lictor init``. Raises OSError."""
    directory, rng = Directory(INIT_DIRECTORY), SystemRandom()
    if (inventory := directory.inventory()) is None:
        empty = new_inventory(server.datacenter, gossip_key=new_key(), rng=rng)
        inventory = with_hosts(empty, [server], rng)
        if backup is None:
            system.remove(RESTORED)
        else:
            system.write(RESTORED, backup.digest, SECRET)
            files = {
                PENDING: backup.content,
                CA_KEY: backup.authority.key,
                CA: backup.authority.certificate,
                INVENTORY: encode(inventory),  # I3
            }
            directory.write(File(name, it, SECRET, replaces=False) for name, it in files.items())
    planned = plan(
        inventory,
        directory=directory.path,
        read=directory.read,
        named={server.name},
        renew=False,
        now=datetime.now(UTC),
    )
    directory.write(planned.files)


def bootstrap(data_dir: Path, timeout: float) -> None:
    """Start the cluster of that directory, and stop its agent. Raises Failure or OSError."""
    directory = Directory(INIT_DIRECTORY)
    inventory = directory.inventory()
    assert inventory is not None
    held = read_credentials(str(data_dir), Path.read_bytes)
    if held is None or held.enrollment is None:
        _first_start(directory, inventory, data_dir, timeout)
        system.run("systemctl", "stop", AGENT_UNIT)
        with system.as_owner_of(data_dir), closing(SystemDisk()) as disk:
            held = read_credentials(str(data_dir), disk.read)
            assert held is not None
            save(disk, str(data_dir), as_enrolled(held, inventory.hosts[0]))
    for path in (*(CONFIG / name for name in HOST_FILES), FIRST_START, FORMER_FIRST_START):  # I1
        system.remove(path)
    if not any((CONFIG / "tls").glob("*")):
        system.remove(CONFIG / "tls")
    for path, token in (
        (MANAGEMENT_TOKEN, inventory.management),
        (METRICS_TOKEN, inventory.metrics),
    ):
        echo(f"Write {path}")
        system.write(path, f"{token.secret}\n".encode(), 0o600)
    system.remove(INIT_DIRECTORY / INVENTORY)  # I2
    system.remove(INIT_DIRECTORY)


def as_enrolled(held: Credentials, host: Host) -> Credentials:
    """The credentials of an adopted ``host``, with all that it had only in its folder."""
    tokens = {"agent": host.agent.secret, "dns": host.dns.secret} | held.grant.tokens
    grant = replace(held.grant, tokens=tokens)
    return replace(held, grant=grant, enrollment=Enrollment(address=host.address))


def _first_start(
    directory: Directory, inventory: Inventory, data_dir: Path, timeout: float
) -> None:
    host = inventory.hosts[0]
    for name in HOST_FILES:
        system.write(CONFIG / name, (directory.path / host.name / name).read_bytes(), 0o640, USER)
    system.write(FIRST_START, FIRST_SETTINGS, 0o640, USER)
    system.start(AGENT_UNIT)
    if RESTORED.exists():
        with error_prefix("Error restoring the snapshot; run this command again"):
            _restore(directory, inventory, timeout)
    secrets = [inventory.management.secret]
    finish(directory, inventory, timeout=timeout, secrets=secrets, recreate=False, rotate=False)
    server = Access(directory, inventory).client(host, inventory.management)

    def complete(request_timeout: float) -> None:
        if not (data_dir / FILE).exists():
            raise AgentError("the agent has not stored its credentials")
        server.request("PUT", FORMAT, body={"Hold": True}, timeout=request_timeout)
        for each in listed_hosts(server):
            if each.server and each.datacenter == host.datacenter and each.status == "absent":
                server.delete(f"/v1/lictor/host/{each.name}")
                echo(f"Removed the lost server {each.name}")

    with error_prefix("Error completing the new cluster; run this command again"):
        retry(complete, monotonic() + timeout)


def _restore(directory: Directory, inventory: Inventory, timeout: float) -> None:
    """The server's ``initial_management`` token outlasts the restore."""
    access, host = Access(directory, inventory), inventory.hosts[0]
    server = access.client(host, inventory.management)
    if (content := directory.read(PENDING)) is not None:
        access.await_leader([inventory.management.secret], timeout)
        echo("Restoring the snapshot")
        server.request("PUT", "/v1/snapshot", body=content, timeout=TRANSFER_TIMEOUT)
        access.await_leader([inventory.management.secret], timeout)
        # The node of a lost server would hold this name for minutes. A new leader registers itself.
        server.put("/v1/catalog/deregister", body={"Node": host.name})
        system.remove(directory.path / PENDING)
        system.start(AGENT_UNIT)

    def require_registered(request_timeout: float) -> None:
        """Only then does the adoption replace the record of a lost server with this name."""
        listed = server.get("/v1/catalog/service/consul", timeout=request_timeout)
        if all(each["Node"] != host.name for each in listed.decode(list[dict[str, Any]])):
            raise AgentError("the server is not in the catalog")

    retry(require_registered, monotonic() + timeout)
