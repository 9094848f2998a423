"""Shuffles the instances in cached replies.

Up to three instances get every permutation. With more, an address reply is a slice of a
:class:`Ring` from a random start; any other reply gets a sample of orders, rebuilt periodically.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, cycle, islice, permutations, repeat
from random import Random
from typing import Any, Final, override

from lictor.dns.codec.records import Record
from lictor.dns.codec.wire import answer_wire

ORDERS_BYTES: Final = 64 * 1024
"""Size limit of all orders of one reply together."""

MAX_ORDERS: Final = 64
MAX_PERMUTED: Final = 3
"""Up to this many instances, every permutation is cached."""

ORDER_USES: Final = 256
"""How often each order is served, on average, before all are rebuilt."""

PREDRAWN: Final = 96
"""Minimum number of random draws made in advance."""

TURNS_BYTES: Final = 16 * (PREDRAWN + MAX_ORDERS)
"""Upper bound on the memory of those draws, excluding the replies."""


def shuffled[T](items: Sequence[T], rng: Random) -> list[T]:
    """``items`` in a random order. Unlike ``Random.shuffle`` it runs no Python code per item."""
    draws = iter(memoryview(rng.randbytes(4 * len(items))).cast("I"))
    return sorted(items, key=partial(next, draws))


class _Permutation:
    """A random order of ``size`` positions, drawn only as far as it is read.

    Source: the Fisher-Yates shuffle, with the swaps kept in a map.
    """

    def __init__(self, size: int, rng: Random) -> None:
        self.size = size
        self._random = rng.random
        self._drawn: list[int] = []
        self._swapped: dict[int, int] = {}

    def at(self, place: int) -> int:
        drawn, swapped = self._drawn, self._swapped
        while (first := len(drawn)) <= place:
            chosen = first + int(self._random() * (self.size - first))
            drawn.append(swapped.get(chosen, chosen))
            swapped[chosen] = swapped.pop(first, first)
        return drawn[place]


class _Rotation[T](Sequence[T]):
    """``items`` in the order of ``permutation``, from its place ``start`` on and around."""

    def __init__(self, items: Sequence[T], permutation: _Permutation, start: int) -> None:
        self._items = items
        self._permutation = permutation
        self._start = start

    @override
    def __len__(self) -> int:
        return len(self._items)

    @override
    def __iter__(self) -> Iterator[T]:
        places = chain(range(self._start, len(self._items)), range(self._start))
        return map(self._items.__getitem__, map(self._permutation.at, places))

    @override
    def __getitem__(self, index: Any) -> Any:
        return list(self)[index]


class Shuffler:
    """Generates orders of the same instances in which each comes first equally often."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._all: list[tuple[int, ...]] = []
        self._base: _Permutation | None = None
        self.turn = 0
        """How many orders were drawn."""

    def order[T](self, items: Sequence[T]) -> Sequence[T]:
        """``items`` in the next order. A long one costs only as much as is iterated over."""
        size = len(items)
        if size < 2:
            return items
        if size <= MAX_PERMUTED:
            if not self._all or len(self._all[0]) != size:
                self._all = list(permutations(range(size)))
                self._rng.shuffle(self._all)
                self.turn = 0
            ordered: Sequence[T] = [items[at] for at in self._all[self.turn % len(self._all)]]
        else:
            if self.turn % size == 0 or self._base is None or self._base.size != size:
                self._base, self.turn = _Permutation(size, self._rng), 0
            ordered = _Rotation(items, self._base, self.turn)
        self.turn += 1
        return ordered


def orders_to_cache(instances: int, size: int) -> int:
    """How many orders to cache of a reply with ``instances`` and ``size`` bytes."""
    if instances < 2:
        return 1
    if instances <= MAX_PERMUTED:
        return 2 if instances == 2 else 6
    rounds = -(-16 // instances)
    return max(1, min(instances * rounds, MAX_ORDERS, ORDERS_BYTES // size))


def turns(wires: Sequence[bytes], instances: int, rng: Random) -> Iterator[bytes]:
    """Yield each of ``wires`` equally often, at random, until they should be rebuilt.

    Round robin would not do: two clients that alternate would each see only some orders.
    """
    if len(wires) == 1:
        return repeat(wires[0]) if instances < 2 else repeat(wires[0], ORDER_USES)
    drawn = list(wires) * -(-PREDRAWN // len(wires))
    rng.shuffle(drawn)
    return (
        cycle(drawn) if instances <= MAX_PERMUTED else islice(cycle(drawn), len(wires) * ORDER_USES)
    )


class Ring:
    """The records of an address answer in a circle; any slice of it is a valid answer.

    This requires records of equal size whose owner is a pointer to the question, so that nothing
    in the message depends on their position.
    """

    __slots__ = ("_all", "_head", "_positions", "_records", "_rest", "_shown", "_size", "_tail")

    def __init__(self, records: Sequence[bytes], *, shown: int, head: bytes, tail: bytes) -> None:
        self._size = len(records[0])
        self._shown = shown * self._size
        self._records = b"".join([*records, *records[:shown]])
        self._head = head
        self._tail = tail
        self._rest = len(head) + len(tail)
        self._positions = len(records)
        self._all = self._positions * (self._rest + self._shown)
        """Bytes of all its replies, which are prebuilt if that is small."""

    @property
    def size_bytes(self) -> int:
        """Its memory use while serving."""
        return self._all if self._all <= ORDERS_BYTES else len(self._records) + self._rest

    def turns(self, rng: Random) -> Iterator[bytes]:
        """Yield replies from random starts, until the ring should be rebuilt."""
        if self._all <= ORDERS_BYTES:
            return turns(
                [self._reply(position) for position in range(self._positions)], self._positions, rng
            )
        draws = (rng.random() for _ in range(self._positions * ORDER_USES))
        return (self._reply(int(draw * self._positions)) for draw in draws)

    def _reply(self, position: int) -> bytes:
        start = position * self._size
        return self._head + self._records[start : start + self._shown] + self._tail


def ring_of(
    records: Sequence[bytes], answers: Sequence[Record], wire: bytes, *, at: int
) -> Ring | None:
    """The ring of ``records``, or ``None``. They replace ``answers``, at ``at`` in ``wire``."""
    if not 0 < len(answers) <= len(records) or len(set(map(len, records))) > 1:
        return None
    body = b"".join(map(answer_wire, answers))
    end = at + len(body)
    if wire[at:end] != body:
        return None
    return Ring(records, shown=len(answers), head=wire[:at], tail=wire[end:])
