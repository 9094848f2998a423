"""The state machine of the node simulation: registers that are set and swapped."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256

import msgspec


class Command(msgspec.Struct, frozen=True, array_like=True):
    """Set ``key`` to ``value``; with ``swaps`` only if it holds ``expected``."""

    key: str
    value: str
    swaps: bool = False
    expected: str | None = None
    padding: bytes = b""


class RegisterState(msgspec.Struct, array_like=True):
    """What a snapshot holds."""

    values: dict[str, str]
    count: int
    digest: bytes


class Registers:
    """The values, and a hash of everything that led to them."""

    def __init__(self, on_apply: Callable[[int, bytes, bytes], None]) -> None:
        self.kept = RegisterState({}, 0, b"")
        self.restored = 0
        self._on_apply = on_apply

    def get(self, key: str) -> str | None:
        return self.kept.values.get(key)

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> Sequence[object]:
        return [self._apply(index, data) for index, data in entries]

    def _apply(self, index: int, data: bytes) -> bool:
        command = msgspec.msgpack.decode(data, type=Command)
        kept = self.kept
        kept.count += 1
        kept.digest = sha256(kept.digest + b"%d" % index + data).digest()
        self._on_apply(index, data, kept.digest)
        if command.swaps and kept.values.get(command.key) != command.expected:
            return False
        kept.values[command.key] = command.value
        return True

    def snapshot(self) -> Callable[[Callable[[bytes], None]], None]:
        content = msgspec.msgpack.encode(self.kept)
        return lambda write: write(content)

    def rebuild(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        kept = msgspec.msgpack.decode(b"".join(chunks), type=RegisterState)

        def swap() -> None:
            self.kept = kept
            self.restored += 1

        return swap
