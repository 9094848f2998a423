"""Everything that is stored or sent, by format name, with the functions that encode it.

The names are the keys of the fixtures. This is the only file of the wire tests that has to follow
when a module or a class is renamed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec

from lictor.raft import membership, messages
from lictor.raft.transport import frames
from lictor.raft.transport.handshake import Handshake
from lictor.registry.agent.acl.token_store import History
from lictor.registry.agent.mesh.listener_owners import OwnedListeners
from lictor.registry.agent.persistence import (
    CheckFile,
    LeasesFile,
    PortsFile,
    ServiceFile,
    StateFile,
)
from lictor.registry.cluster.affiliation import Affiliation
from lictor.registry.compat.encoding import encode_json
from lictor.registry.hosts import messages as host_messages
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.model.commands import log_entry
from lictor.registry.model.commands.log_entry import Entry
from lictor.registry.model.operator import union
from lictor.registry.model.records import Session
from lictor.registry.model.replication import ConsulChanges
from lictor.registry.model.responses import IssuedLeaf, Settled
from lictor.registry.model.server_key import ServerKey
from lictor.registry.queries.evaluate import RESULTS
from lictor.registry.rpc import codec as rpc_codec
from lictor.registry.rpc import protocol as rpc_protocol
from lictor.registry.rpc.secret_proofs import SecretProofs
from lictor.registry.snapshots.archive import Meta
from lictor.registry.snapshots.losses import LeftOut
from lictor.registry.state import snapshots
from lictor.registry.state.store import State

CALL_ID = 7


class Format(NamedTuple):
    """One kind of message or file."""

    type: Any
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    header_bytes: int = 0
    """Of the frame header, which begins with a length of four bytes."""
    parse: Callable[[bytes], Any] = msgspec.msgpack.decode
    """Reads what follows the header without knowing its type."""


def plain(kind) -> Format:
    return Format(kind, msgspec.msgpack.encode, partial(msgspec.msgpack.decode, type=kind))


def json_file(kind, encode=encode_json) -> Format:
    return Format(kind, encode, partial(msgspec.json.decode, type=kind), 0, msgspec.json.decode)


def result(kind) -> Format:
    return Format(
        kind,
        lambda value: bytes(rpc_codec.returned(value).value),
        lambda data: rpc_codec.result_of(rpc_protocol.Returned(msgspec.Raw(data)), kind),
    )


def rpc_frame(kind, decode) -> Format:
    def read(data):
        ((call_id, payload),) = rpc_codec.split(bytearray(data))
        assert call_id == CALL_ID
        return decode(payload)

    return Format(kind, partial(rpc_codec.frame, CALL_ID), read, rpc_codec.HEAD.size)


def read_rpc_handshake(data):
    (frame,) = rpc_codec.split(bytearray(data))
    return rpc_codec.decode_handshake(*frame)


def read_raft_frame(data):
    length, version, kind = frames.HEAD.unpack_from(data)
    assert (length, version) == (len(data) - 4, frames.VERSION)
    payload = data[frames.HEAD.size :]
    if kind == frames.MESSAGE:
        return messages.decode(payload)
    return frames.decode_control(kind, payload)


def read_snapshot_frame(data):
    return msgspec.msgpack.decode(data[5:], type=snapshots.KINDS[data[4]])


def tag(kind):
    return kind.__struct_config__.tag


FORMATS: dict[str, Format] = {
    "log-entry": Format(Entry, log_entry.encode, log_entry.decode),
    "rpc-call": rpc_frame(rpc_protocol.Call, rpc_codec.decode_call),
    "rpc-outcome": rpc_frame(rpc_protocol.Response, rpc_codec.decode_outcome),
    "raft-message": Format(
        messages.AnyMessage, frames.message_frame, read_raft_frame, frames.HEAD.size
    ),
    "raft-control": Format(frames.Control, frames.control_frame, read_raft_frame, frames.HEAD.size),
    "rpc-handshake": Format(
        frames.Hello, rpc_codec.handshake_frame, read_rpc_handshake, rpc_codec.HEAD.size
    ),
    "raft-change": Format(membership.ChangeSet, membership.encode, membership.decode_change_set),
    "raft-configuration": Format(
        membership.Configuration, membership.encode, membership.decode_configuration
    ),
    **{
        f"snapshot-frame/{number}": Format(kind, snapshots.framed, read_snapshot_frame, 5)
        for number, kind in enumerate(snapshots.KINDS)
    },
    **{f"table/{table.name}": plain(list[table.record]) for table in State().tables},
    **{f"answer/{tag(question)}": result(kind) for question, kind in RESULTS.items()},
    **{f"order-result/{tag(order)}": result(kind) for order, kind in union.RESULTS.items()},
    "consul-changes": plain(ConsulChanges),
    "result/status": result(rpc_protocol.ServerStatus),
    "result/prove-secrets": result(SecretProofs),
    "result/remote-servers": result(dict[int, str]),
    "result/read": result(rpc_protocol.Reading),
    "result/subscribe": result(rpc_protocol.Update),
    "result/subscribe/delta": result(rpc_protocol.Delta),
    "result/fence": result(rpc_protocol.FenceResult),
    "result/open-snapshot": result(rpc_protocol.TransferHandle),
    "result/relay-transfer": result(rpc_protocol.Relayed),
    "result/finish-restore": result(LeftOut),
    "result/areas": result(list[rpc_protocol.Area]),
    "result/renew": result(Session | None),
    "result/sign-leaf": result(IssuedLeaf),
    "result/txn": result(Settled),
    "hosts/challenge": plain(host_messages.Challenge),
    "hosts/proof": plain(host_messages.Proof),
    "hosts/request": plain(host_messages.CredentialRequest),
    "hosts/reply": plain(host_messages.Reply),
    "file/host-credentials": json_file(Credentials, msgspec.json.encode),
    "file/service": json_file(ServiceFile),
    "file/check": json_file(CheckFile),
    "file/check-state": json_file(StateFile),
    "file/leases": json_file(LeasesFile),
    "file/listeners": json_file(OwnedListeners),
    "file/ports": json_file(PortsFile),
    "file/token-history": json_file(History),
    "file/cluster": json_file(Affiliation, msgspec.json.encode),
    "file/server-key": json_file(ServerKey, msgspec.json.encode),
    "file/archive-meta": json_file(Meta, msgspec.json.encode),
}


def valid(value):
    """``value`` with what a decoder checks beyond types: the sequence and CRC of Raft entries."""
    if not isinstance(value, messages.AppendEntries):
        return value
    entries = tuple(
        messages.make_entry(index, entry.term, messages.EntryKind.CHANGE.value, entry.data)
        for index, entry in enumerate(value.entries, value.prev_index + 1)
    )
    return msgspec.structs.replace(value, entries=entries)


def handshake_peer(purpose: str, cluster: str, key: bytes) -> Handshake:
    """One side of a handshake that has the gossip key ``key``."""
    keys = SimpleNamespace(keys=[key])
    return Handshake(purpose=purpose, cluster=cluster, rng=Random(1), keys=keys)
