"""The straight way of bytes through relays: all are read, all secured or opened, all sent.

Every send wakes somebody, who may take the processor and its caches. One who goes from the kernel
to OpenSSL and back for each message finds nothing of either there: so what several relays have to
move at the same time goes through each step together. Whatever is not as usual is left to the
relay, after the last step.

Invariants
    S1  Nothing but the three steps happens between the first read and the last send.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from .door import READ, Door
from .streams import (
    CIPHER,
    OFFSET,
    PLAIN,
    RECORD_BYTES,
    PlainStream,
    SecureStream,
    room,
)

TOGETHER: Final = 64
"""Directions that are moved together, at most."""

_STRIDE: Final = RECORD_BYTES + 5 * OFFSET  # no power of two: they would share a set of the cache
_MEMORY: Final = room(TOGETHER * _STRIDE)
_SLOTS: Final = [_MEMORY[at * _STRIDE :][:RECORD_BYTES] for at in range(TOGETHER)]
"""Where their bytes lie meanwhile; shared, as nothing of it outlives a call."""


class Direction(Protocol):
    """One way through a relay. Of ``stream`` and ``target`` one is secured."""

    stream: PlainStream | SecureStream
    target: PlainStream | SecureStream
    mask: int
    """Has ``READ`` while nothing is pending at the target, nor ``more`` at the stream."""
    carried: int
    """Bytes in the clear."""
    is_bulky: bool
    """Whether more came last time than one record holds."""

    def go_on(self, error: Exception | None = None) -> None:
        """Something is left to do, or has gone wrong."""


class Convoy:
    """The directions of one worker that have bytes to be read in this turn."""

    def __init__(self, door: Door) -> None:
        self.door = door
        self._waiting: list[Direction] = []

    def join(self, one: Direction) -> None:
        """Move what ``one`` has: at once if that may be much, else with others."""
        if one.is_bulky:
            self._move((one,), (CIPHER if type(one.stream) is SecureStream else PLAIN,))
            return
        if not self._waiting:
            self.door.last(self._leave)
        self._waiting.append(one)

    def _leave(self) -> None:
        waiting, self._waiting = self._waiting, []
        for at in range(0, len(waiting), TOGETHER):
            self._move(waiting[at : at + TOGETHER], _SLOTS)

    def _move(self, directions: Sequence[Direction], rooms: Sequence[memoryview]) -> None:
        left: list[Callable[[], None]] = []
        _send(_turn(_read(directions, rooms, left), left), left)  # S1
        if left:
            self._hand_back(left)

    def _hand_back(self, left: list[Callable[[], None]]) -> None:
        while left:
            action = left.pop(0)  # an error's traceback leads to the list: no circle must stay
            try:
                action()
            except Exception as error:  # noqa: BLE001 - it ends its own connection
                self.door.caught(action, error)


def _read(
    directions: Sequence[Direction], rooms: Sequence[memoryview], left: list[Callable[[], None]]
) -> list[tuple[Direction, memoryview, int]]:
    """Read each into its room; with how many bytes that were, 0 at the end of a stream."""
    came = []
    for one, space in zip(directions, rooms):  # noqa: B905 - there are rooms to spare
        if one.mask & READ:  # what happened since it joined may have ended it
            try:
                came.append((one, space, one.stream.receive(space)))
            except BlockingIOError:
                continue
            except Exception as error:  # noqa: BLE001 - handed to whose it is
                left.append(partial(one.go_on, error))
    return came


def _turn(
    came: list[tuple[Direction, memoryview, int]], left: list[Callable[[], None]]
) -> list[tuple[Direction, bytes | memoryview]]:
    """Secure what came in the clear, and open the rest."""
    turned: list[tuple[Direction, bytes | memoryview]] = []
    for one, space, count in came:
        stream, target = one.stream, one.target
        one.is_bulky = count >= RECORD_BYTES
        try:
            if type(stream) is SecureStream:
                if opened := stream.open(space, count):
                    turned.append((one, space[:opened]))
                    one.carried += opened
            elif count and type(target) is SecureStream:
                target.encrypt(space[:count])
                turned.append((one, target.outgoing.read()))
                one.carried += count
            else:
                stream.ended = True
        except Exception as error:  # noqa: BLE001 - likewise
            left.append(partial(one.go_on, error))
        if stream.more or stream.ended:
            left.append(one.go_on)
    return turned


def _send(
    turned: list[tuple[Direction, bytes | memoryview]], left: list[Callable[[], None]]
) -> None:
    """Send each, and have its target keep what does not fit."""
    for one, content in turned:
        try:
            try:
                sent = one.target.send(content)
            except BlockingIOError:
                sent = 0
            if sent < len(content):
                one.target.keep(content, sent)
                left.append(one.go_on)
        except Exception as error:  # noqa: BLE001 - likewise
            left.insert(0, partial(one.go_on, error))  # before its end could be passed on
