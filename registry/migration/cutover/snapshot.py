"""The records of a snapshot of Consul, one at a time.

Only a snapshot has keys and sessions at one index, the names of deleted keys, and the exact bytes
of every name. ACLs never filter it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, TypeAlias

import msgpack

from lictor.registry.errors import Refused
from lictor.registry.limits.budget import spend
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.snapshots.archive import CHUNK_BYTES, Damaged, Unpacker
from lictor.registry.snapshots.consul.fields import Raw
from lictor.registry.snapshots.consul.reader import MAX_RECORD

KEY: Final = 2
SESSION: Final = 3
TOMBSTONE: Final = 5
QUERY: Final = 7
TABLE_INDEX: Final = 16
TOKEN: Final = 17

Visitors: TypeAlias = Mapping[int, Callable[[Raw], None]]


async def last_write(consul: ConsulClient, unused_name: str) -> int:
    """The index of Consul's last change to a key or a session."""
    sessions = await consul.read(f"/v1/session/node/{unused_name}?consistent")
    keys = await consul.request("GET", f"/v1/kv/{unused_name}?consistent")
    if keys.status != 404 or not keys.consul_index:  # a missing key has its table's index
        raise Refused(f"cannot read the index of Consul's keys: status {keys.status}")
    return max(keys.consul_index, sessions.consul_index)


def visit(archive: bytes, visitors: Visitors, skipped: Counter[int] | None = None) -> int:
    """Pass each record to the visitor of its type, if any, and return the snapshot's index.

    The other records are counted in ``skipped``, by type.

    Raises:
        Refused: the archive is damaged. The visitors may have seen a part of it.
    """
    stream = _Stream(visitors)
    unpacker = Unpacker(stream.feed)
    try:
        for start in range(0, len(archive), CHUNK_BYTES):
            unpacker.feed(archive[start : start + CHUNK_BYTES])
        unpacker.finish()
    except (Damaged, msgpack.UnpackException, ValueError, KeyError, TypeError) as error:
        raise Refused(f"cannot read the snapshot of Consul: {error}") from error
    if stream.index is None or stream.kind is not None:
        raise Refused("cannot read the snapshot of Consul: it ends early")
    if skipped is not None:
        skipped.update(stream.skipped)
    return stream.index


def is_lasting(raw: Raw) -> bool:
    """Whether a token or a prepared query stays until it is deleted."""
    return not raw.get(b"ExpirationTime") and not raw.get(b"Session")


class _Stream:
    def __init__(self, visitors: Visitors) -> None:
        self._visitors = visitors
        self._values = msgpack.Unpacker(raw=True, strict_map_key=False, max_buffer_size=MAX_RECORD)
        self.skipped = Counter[int]()
        self.index: int | None = None
        self.kind: int | None = None
        """The type of the record that comes next."""

    def feed(self, chunk: bytes) -> None:
        values = self._values
        values.feed(chunk)
        with suppress(msgpack.OutOfData):
            if self.index is None:
                self.index = int(values.unpack()[b"LastIndex"])
            while True:
                if self.kind is None:
                    self.kind = values.unpack() % 256
                if (visitor := self._visitors.get(self.kind)) is None:
                    values.skip()
                    self.skipped[self.kind] += 1
                else:
                    visitor(values.unpack())
                self.kind = None
                spend(1)
