"""UDP segmentation offload (GSO): sends equal-sized datagrams for one peer as one buffer.

The kernel splits such a *train* late, so it passes the network stack once. This helps with
forwarders that reuse their sockets, and with load generators. Source: udp(7), ``UDP_SEGMENT``.
"""

from __future__ import annotations

import ctypes
import socket
import struct
from collections import defaultdict
from collections.abc import Sequence
from operator import add
from typing import Final, cast

from .mmsg import (
    BATCH,
    CONTROL_AT,
    CONTROL_SIZE,
    HEADER_SIZE,
    HEADER_WORDS,
    NAME_SIZE,
    PACKET_SIZE,
    TAG_SIZE,
    Batch,
    address_of,
)

MAX_SIZE: Final = 65507 // BATCH
"""Maximum size of a datagram in a train, so that a whole batch fits in one."""

MAX_TRAIN_RATIO: Final = 0.5
"""Maximum trains per reply: building a short one costs about what it saves."""

_OPTION: Final = (socket.IPPROTO_UDP, 103)  # SOL_UDP, UDP_SEGMENT
_CONTROL_HEAD: Final = (18, _OPTION[0] | _OPTION[1] << 32)  # struct cmsghdr, with two octets
_CONTROL_SIZE: Final = 24

_TAGS: Final = tuple(
    struct.Struct(f"{TAG_SIZE}s{PACKET_SIZE - TAG_SIZE}x" * count) for count in range(BATCH + 1)
)
"""The structs that read the tags of a batch, by its length."""


def supports_gso(endpoint: socket.socket) -> bool:
    """Whether the kernel supports ``UDP_SEGMENT``."""
    try:
        endpoint.getsockopt(*_OPTION)
    except OSError:
        return False
    return True


class UDPSegmenter:
    """Headers that send the replies to one batch as trains, each reply after its tag."""

    def __init__(self, batch: Batch, name_length: int, *, arrivals: bool) -> None:
        self._batch = batch
        self._payload = memoryview(batch.payload)
        headers, vectors = bytearray(BATCH * HEADER_SIZE), bytearray(BATCH * 16)
        self._words = memoryview(headers).cast("Q")
        self._vectors = memoryview(vectors).cast("Q")
        self._pointers = (ctypes.c_char_p * (BATCH * 2)).from_buffer(vectors)
        self._controls = memoryview(batch.control).cast("Q")
        self.address = address_of(headers)
        for at in range(BATCH):
            self._words[at * HEADER_WORDS + 1] = name_length
            self._words[at * HEADER_WORDS + 2] = address_of(vectors) + at * 16
            self._words[at * HEADER_WORDS + 3] = 1
        names, step = memoryview(batch.names).cast("Q"), NAME_SIZE // 8
        self._peers = [names[word::step] for word in range(step if name_length > 16 else 1)]
        """Columns that identify a packet's sender (the port first) and its local address."""
        if arrivals:
            ends = 5 if name_length > 16 else 4  # the end of struct in6_pktinfo or in_pktinfo
            self._peers += [self._controls[word :: CONTROL_SIZE // 8] for word in range(2, ends)]
        self._trains: dict[object, bytes] = {}
        self._keys: list[object] = []

    def load(self, replies: Sequence[bytes | None]) -> int:
        """Prepare ``replies``, by slot; return the number of trains, or 0 if they would not pay."""
        count = len(replies)
        port_and_address = self._peers[0][:count].tolist()
        if len(set(port_and_address)) == count:
            return 0
        known = cast(
            "Sequence[bytes]",
            [reply or b"" for reply in replies] if None in replies else replies,
        )
        sizes = list(map(len, known))
        if max(sizes) > MAX_SIZE - TAG_SIZE:
            return 0
        keys: list[object]
        if len(self._peers) == 1:  # an integer whose lowest 16 bits are always 2, AF_INET
            keys = list(map(add, port_and_address, sizes))
        else:
            keys = list(
                zip(*(column[:count].tolist() for column in self._peers), sizes, strict=True)
            )
        if len(set(keys)) > count * MAX_TRAIN_RATIO:
            return 0
        trains: defaultdict[object, list[bytes]] = defaultdict(list)
        tags = _TAGS[count].unpack_from(self._payload)
        for key, wire in zip(keys, map(add, tags, known), strict=True):
            trains[key].append(wire)
        self._keys = keys
        self._trains = {}
        at = 0
        for key, wires in trains.items():
            slot = keys.index(key)
            if sizes[slot]:
                self._trains[key] = train = b"".join(wires)
                self._write(at, slot, train, TAG_SIZE + sizes[slot])
                at += 1
        return at

    def without(self, failed: Sequence[int], replies: Sequence[bytes | None]) -> list[bytes | None]:
        """Those of ``replies``, just loaded, that are in one of the ``failed`` trains."""
        trains = list(self._trains)
        left = {trains[at] for at in failed}
        return [
            reply if key in left else None for key, reply in zip(self._keys, replies, strict=True)
        ]

    def _write(self, at: int, slot: int, train: bytes, size: int) -> None:
        """Write the header of ``train``, of datagrams of ``size``, to the peer in ``slot``."""
        words, batch = self._words, self._batch
        word = at * HEADER_WORDS
        words[word] = batch.names_address + slot * NAME_SIZE
        self._pointers[at * 2] = train
        self._vectors[at * 2 + 1] = len(train)
        control = batch.words[slot * HEADER_WORDS + CONTROL_AT + 1]
        if len(train) > size:
            start = (slot * CONTROL_SIZE + control) // 8
            self._controls[start], self._controls[start + 1] = _CONTROL_HEAD
            self._controls[start + 2] = size
            control += _CONTROL_SIZE
        words[word + CONTROL_AT] = batch.control_address + slot * CONTROL_SIZE
        words[word + CONTROL_AT + 1] = control
