"""Outage recovery after a permanent loss of quorum: ``raft/peers.json``, as in Consul.

At its first start a server writes ``peers.info``, which explains the file, and deletes any
``peers.json``. At later starts a ``peers.json`` becomes the Raft configuration and is deleted.

Source: Consul's outage recovery; errors as observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, override

import msgspec
import structlog

from lictor.raft.machine import StateMachine
from lictor.raft.membership import Configuration
from lictor.raft.node.recovery import reconfigure
from lictor.raft.storage.interfaces import Storage
from lictor.raft.storage.thread import StorageThread
from lictor.registry.compat.json_decode import Shape, declare, decode_value
from lictor.registry.compat.json_syntax import InvalidJson, parse
from lictor.registry.errors import InvalidConfig
from lictor.registry.model.records import Record
from lictor.runtime.interfaces import Disk, Runtime

log = structlog.get_logger("recovery")

PEERS: Final = "peers.json"
INFO: Final = "peers.info"
FORMER_IDS: Final = "former-clusters.json"
"""The cluster IDs that recoveries have replaced, each with the Unix time in milliseconds."""
MAX_SIZE: Final = 64 * 1024
"""Maximum size of peers.json, in bytes."""

EXPLANATION: Final = """\
Create peers.json only if most servers are lost for good, so that the others
can no longer elect a leader. A healthy cluster has no such file.

It lists the servers that are left, as a JSON array:

[
  {
    "id": "11111111-1111-4111-8111-111111111111",
    "address": "192.0.2.1:8300",
    "non_voter": false
  },
  {
    "id": "22222222-2222-4222-8222-222222222222",
    "address": "192.0.2.2:8300",
    "non_voter": false
  }
]

Each server keeps its "id" in a file named node-id, one level above this one.
"lictor operator raft list-peers -stale" shows them all.

"address" is where the server takes calls: its address and its server port.

"non_voter" makes the server one without a vote. It may be left out.

An array of addresses will do too, if they are those that the servers had:

["192.0.2.1:8300", "192.0.2.2:8300"]

How to recover: stop every server that is left, put the same peers.json in the
directory raft/ of each one's data directory, beside this file, and start them
again. Each takes it in, removes it, and goes on with all that is in its log.

The servers that are not listed must never come back with their old data: wipe
their data directories, and they can join as new ones.

When a server starts for the first time it writes this file and removes a
peers.json that is already there.
"""


class PeerBody(Record, frozen=True, kw_only=True):
    """A server in peers.json."""

    id: str = ""
    address: str = ""
    non_voter: bool = False

    @override
    def __str__(self) -> str:
        return f"{self.id} at {self.address}" if self.id else self.address


declare(PeerBody, Shape(strict=False, snake=True))


class Unusable(InvalidConfig):
    """The file is invalid and the operator must fix it. Nothing was changed."""

    def __init__(self, reason: object) -> None:
        super().__init__(f"cannot recover from {PEERS}: {reason}")


def read_peers(content: bytes) -> tuple[PeerBody, ...]:
    """Parse a peers.json. Servers in the older format have no ID.

    Raises:
        Unusable: it is malformed, has a duplicate, or has no voter.
    """
    try:
        value = parse(content)
        if isinstance(value, list) and value and all(type(each) is str for each in value):
            peers = tuple(PeerBody(address=str(each)) for each in value)
            _check(peers, named=False)
        else:
            peers = decode_value(value, tuple[PeerBody, ...], strict=False)
            _check(peers, named=True)
    except InvalidJson as error:
        raise Unusable(error) from error
    return peers


def _check(peers: Sequence[PeerBody], *, named: bool) -> None:
    ids: set[str] = set()
    addresses: set[str] = set()
    for peer in peers:
        if named and not peer.id:
            raise Unusable(f'the server at "{peer.address}" has no "id"')
        if not peer.address:
            raise Unusable(f'the server "{peer.id}" has no "address"')
        if named and peer.id in ids:
            raise Unusable(f'two servers have the id "{peer.id}"')
        ids.add(peer.id)
        if peer.address in addresses:
            raise Unusable(f'two servers have the address "{peer.address}"')
        addresses.add(peer.address)
    if all(peer.non_voter for peer in peers):
        raise Unusable("it lists no voter; a cluster needs one to elect a leader")


def configuration_of(
    peers: Sequence[PeerBody], known: Configuration, *, me: int, node_id: str, address: str
) -> Configuration:
    """The Raft configuration for ``peers``, with their Raft ids from ``known``.

    Raises:
        Unusable: this server does not know one of them as a member.
    """
    by_name = {name: member for member, name in known.names} | {node_id: me}
    by_address = {at: member for member, at in known.addresses} | {address: me}
    members: dict[int, PeerBody] = {}
    for peer in peers:
        member = by_name.get(peer.id) if peer.id else by_address.get(peer.address)
        if member is None:
            raise Unusable(f"{peer} is not a known server; let it join later")
        members[member] = peer
    names = dict(known.names) | {me: node_id}
    return Configuration(
        voters=tuple(sorted(each for each, peer in members.items() if not peer.non_voter)),
        learners=tuple(sorted(each for each, peer in members.items() if peer.non_voter)),
        addresses=tuple(sorted((each, peer.address) for each, peer in members.items())),
        names=tuple(sorted((each, names[each]) for each in members if each in names)),
    )


def read_former_ids(data_dir: Path, disk: Disk) -> dict[str, int]:
    """The cluster IDs that this server had before its recoveries. A damaged file has none."""
    path = data_dir / "raft" / FORMER_IDS
    try:
        return msgspec.json.decode(disk.read(path), type=dict[str, int])
    except FileNotFoundError:
        return {}
    except (ValueError, RecursionError) as error:
        log.warning("ignored a damaged file", path=str(path), error=str(error))
        return {}


async def recover_from_peers(
    data_dir: Path,
    runtime: Runtime,
    *,
    storage: Storage,
    machine: StateMachine,
    node_id: str,
    address: str,
) -> None:
    """Apply a ``peers.json``, if there is one. Call it before the server starts.

    Raises:
        Unusable: the file is invalid.
        StorageError: there is nothing to recover, or the disk fails.
    """
    disk = runtime.disk
    directory = data_dir / "raft"
    names = disk.names(directory)
    path = directory / PEERS
    if INFO not in names:
        disk.write_atomic(directory / INFO, EXPLANATION.encode())
        if PEERS in names:
            disk.remove(path)
            log.info("deleted peers.json", reason="this is the first start; see peers.info")
        return
    if PEERS not in names:
        return
    log.info("found peers.json, recovering the configuration of Raft")
    content = disk.read(path)
    if len(content) > MAX_SIZE:
        raise Unusable(f"it has {len(content)} bytes, more than {MAX_SIZE}")
    peers = read_peers(content)

    def decide(me: int, known: Configuration) -> Configuration:
        configuration = configuration_of(peers, known, me=me, node_id=node_id, address=address)
        if known.cluster_id:  # first, because the recovery erases that ID
            replaced = {f"{known.cluster_id:016x}": int(runtime.clock.wall() * 1000)}
            former = read_former_ids(data_dir, disk) | replaced
            disk.write_atomic(directory / FORMER_IDS, msgspec.json.encode(former))
        return configuration

    thread = StorageThread(storage, disk)
    forced = await reconfigure(storage, thread, runtime.rng, machine, decide)
    disk.remove(path)
    log.info("deleted peers.json after the recovery", voters=len(forced.voters))
