"""Buffers for recvmmsg(2) and sendmmsg(2): the headers, addresses and payloads of one call.

The structures follow the 64-bit Linux ABI. Nothing is allocated once a socket is open.
"""

from __future__ import annotations

import ctypes
import mmap
import sys
import threading
from typing import Any, Final

BATCH: Final = 64
"""Packets in one system call."""

PACKET_SIZE: Final = 65535
SEND_SIZE: Final = 256 * 1024
"""Bytes of replies to one batch; what exceeds it goes in a second call."""

CONTROL_SIZE: Final = 64
"""Bytes for one control message, which holds the local address of a packet."""

NAME_SIZE: Final = 32  # struct sockaddr_in6, the larger of the two, has 28
HEADER_SIZE: Final = 64  # struct mmsghdr
HEADER_WORDS: Final = HEADER_SIZE // 8
LENGTH_AT: Final = 14  # mmsghdr.msg_len, in 32-bit units
CONTROL_AT: Final = 4  # msghdr.msg_control and behind it msg_controllen, in 64-bit units
NAME_LENGTH_AT: Final = 2  # msghdr.msg_namelen, in 32-bit units

TAG_SIZE: Final = 2
STARTS: Final = tuple(range(TAG_SIZE, BATCH * PACKET_SIZE, PACKET_SIZE))
"""The offset of each packet of a batch, after its tag."""


def _functions() -> tuple[Any, Any] | None:
    """``recvmmsg`` and ``sendmmsg``; ``None`` where they or their ABI are unknown."""
    if sys.platform != "linux" or ctypes.sizeof(ctypes.c_void_p) != 8 or sys.byteorder != "little":
        return None
    # the GIL is released during each call: otherwise a flood of packets would starve the
    # thread that writes the Raft log
    library = ctypes.CDLL(None, use_errno=True)
    try:
        receive, send = library.recvmmsg, library.sendmmsg
    except AttributeError:
        return None
    pointer, number = ctypes.c_void_p, ctypes.c_int
    receive.argtypes = (number, pointer, ctypes.c_uint, number, pointer)
    send.argtypes = (number, pointer, ctypes.c_uint, number)
    receive.restype = send.restype = number
    return receive, send


MMSG: Final = _functions()


def address_of(buffer: bytearray | mmap.mmap) -> int:
    """The memory address of the content of ``buffer``."""
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


class Batch:
    """Memory for the headers, addresses and payloads of one system call."""

    def __init__(self, payload: mmap.mmap) -> None:
        self.payload = payload
        self.names = bytearray(BATCH * NAME_SIZE)
        self._vectors = bytearray(BATCH * 16)
        self._headers = bytearray(BATCH * HEADER_SIZE)
        self.words = memoryview(self._headers).cast("Q")
        self.halves = memoryview(self._headers).cast("I")
        self.vectors = memoryview(self._vectors).cast("Q")
        self.address = address_of(self._headers)
        self.payload_address = address_of(self.payload)
        self.names_address = address_of(self.names)
        self.control = bytearray(BATCH * CONTROL_SIZE)
        self.control_address = address_of(self.control)
        self.control_sizes = self.words[CONTROL_AT + 1 :: HEADER_WORDS]
        self.interfaces = memoryview(self.control).cast("I")[4 :: CONTROL_SIZE // 4]
        """The interface index in each IPv4 control message."""
        vectors_address = address_of(self._vectors)
        for slot in range(BATCH):
            at = slot * HEADER_WORDS
            self.words[at] = self.names_address + slot * NAME_SIZE
            self.words[at + 2] = vectors_address + slot * 16
            self.words[at + 3] = 1


class CachedReplyHeaders:
    """Headers that send cached replies without copying, each after the tag of its request.

    The reply in a slot goes to the sender of the packet in the same slot of ``batch``.
    """

    def __init__(self, batch: Batch, name_length: int, *, arrivals: bool) -> None:
        self._vectors = bytearray(BATCH * 32)  # two struct iovec: tag, reply
        self._headers = bytearray(BATCH * HEADER_SIZE)
        self.words = memoryview(self._headers).cast("Q")
        self.vectors = memoryview(self._vectors).cast("Q")
        self.pointers = (ctypes.c_char_p * (BATCH * 4)).from_buffer(self._vectors)
        """``vectors`` as pointers: assigning ``bytes`` stores their address and a reference."""
        self.address = address_of(self._headers)
        self.control_sizes = self.words[CONTROL_AT + 1 :: HEADER_WORDS]
        halves = memoryview(self._headers).cast("I")
        vectors_address = address_of(self._vectors)
        for slot in range(BATCH):
            at = slot * HEADER_WORDS
            self.words[at] = batch.names_address + slot * NAME_SIZE
            halves[slot * 16 + NAME_LENGTH_AT] = name_length
            self.words[at + 2] = vectors_address + slot * 32
            self.words[at + 3] = 2
            self.vectors[slot * 4] = batch.payload_address + slot * PACKET_SIZE
            self.vectors[slot * 4 + 1] = TAG_SIZE
            if arrivals:
                control = batch.control_address + slot * CONTROL_SIZE
                self.words[at + CONTROL_AT] = control


class PayloadBuffers(threading.local):
    """Payload buffers that one thread's sockets share.

    They are mapped, so only the pages that packets have touched are resident.
    """

    def __init__(self) -> None:
        self.received = mmap.mmap(-1, BATCH * PACKET_SIZE, access=mmap.ACCESS_COPY)
        self.sent = mmap.mmap(-1, SEND_SIZE, access=mmap.ACCESS_COPY)


buffers: Final = PayloadBuffers()
