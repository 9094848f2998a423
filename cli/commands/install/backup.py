"""The snapshot of ``-restore``: whether this host can rebuild its cluster. It changes nothing."""

from __future__ import annotations

import socket
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import Final

from lictor.cli.commands.init.inventory import HostSpec
from lictor.process.errors import Failure
from lictor.registry.hosts.certificates import Pair
from lictor.registry.membership.addresses import parse_address
from lictor.registry.snapshots.archive import Damaged

PROBE_TIMEOUT: Final = 2.0
AFTER_MOVE: Final = "docs/guides/from-consul.md#add-replace-and-rebuild-hosts"
OTHER_STEPS: Final = (
    f"If the cluster has moved from Consul, see {AFTER_MOVE}.",
    "For any other, see docs/reference/snapshots.md#rebuild-a-cluster-without-lictor-install.",
)


@dataclass(frozen=True, repr=False)
class Backup:
    """A verified snapshot of a primary datacenter that manages its hosts."""

    content: bytes
    datacenter: str
    authority: Pair
    """The agent CA. The rebuilt cluster keeps it, so that the same file can rebuild it again."""
    clients: frozenset[str]
    servers: tuple[str, ...]
    """Their server ports, as ``host:port``."""
    secondaries: tuple[str, ...] = ()
    """The other datacenters that have hosts."""

    @property
    def digest(self) -> bytes:
        """Tells a repeated command from one with another file."""
        return sha256(self.content).hexdigest().encode()


def read_backup(path: Path) -> Backup:
    """Decode the whole file. Raises Failure or OSError."""
    from lictor.cli.commands.snapshot.contents import load  # these are slow to import
    from lictor.registry.state.commands.format_hold import recorded_format, require_supported
    from lictor.registry.state.store import ONLY

    content = path.read_bytes()
    try:
        meta, state, _ = load(BytesIO(content))
        require_supported(recorded_format(state))
    except (Damaged, ValueError) as error:
        raise Failure(f"Error: {path} cannot be restored: {error}") from error
    if "hosts" in state.cursors.rows:
        raise Failure(
            f"Error: {path} is of the secondary datacenter {meta.datacenter}",
            "Invite its new servers in the primary, and then run `lictor snapshot restore` there.",
        )
    trust = next(iter(state.host_trust.rows.values()), None)
    if trust is None or trust.signing_key_id not in state.host_secrets.rows[ONLY].root_keys:
        raise Failure(
            f"Error: {path} lacks the agent CA's key, so no host can return", *OTHER_STEPS
        )
    root = next(each for each in trust.roots if each.key_id == trust.signing_key_id)
    key = state.host_secrets.rows[ONLY].root_keys[root.key_id]
    hosts = (each for each in state.hosts.rows.values() if each.datacenter == meta.datacenter)
    others = {each.datacenter for each in state.hosts.rows.values()} - {meta.datacenter}
    peers = meta.configuration.servers if meta.configuration else ()
    return Backup(
        content,
        meta.datacenter,
        Pair(root.certificate.encode(), key.encode()),
        clients=frozenset(each.name.lower() for each in hosts if not each.server),
        servers=tuple(each.address for each in peers if each.address),
        secondaries=tuple(sorted(others)),
    )


def check_successor(backup: Backup, server: HostSpec) -> None:
    """Raise Failure unless ``server`` can take over from the servers of ``backup``."""
    if server.datacenter != backup.datacenter:
        raise Failure(f"Error: the snapshot is of {backup.datacenter}, not of {server.datacenter}")
    if server.name in backup.clients:
        raise Failure(f"Error: {server.name} is a client in the snapshot; choose a name with -node")
    for address in backup.servers:
        with suppress(OSError), socket.create_connection(parse_address(address, 0), PROBE_TIMEOUT):
            raise Failure(
                f"Error: {address}, a server of the snapshot, still accepts connections",
                "A second cluster would split the hosts. Invite this host there, or stop that "
                "server for good.",
            )
