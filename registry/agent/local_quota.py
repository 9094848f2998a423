"""The limit on the services and checks that one agent takes through its API. Pure.

The quota on the state does not bound them: an agent keeps what the catalog has no room for.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final, Literal, TypeAlias

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.quota import mebibytes
from lictor.registry.model.records import HealthCheck, NodeService
from lictor.registry.state.sizes import size_of_record

Name: TypeAlias = tuple[Literal["service", "check"], str]

MIN_BYTES: Final = 32 << 20
MEMORY_SHARE: Final = 1 / 16
"""The limit, as a share of the agent's memory."""
RESERVE_SHARE: Final = 1 / 4
SMALL_SHARE: Final = 1 / 16
"""A token that has at most the second share of the limit may exceed the limit by the first."""


def size_of_service(record: NodeService, token: str) -> int:
    """The estimated bytes of a registered instance."""
    return size_of_record((record, token))


def size_of_check(record: HealthCheck, rules: CheckRules | None, token: str) -> int:
    """The same for a check, without its result, which has a limit of its own."""
    return size_of_record((replace(record, status="", output=""), rules, token))


class LocalQuota:
    """The sizes of an agent's registrations. ``memory_bytes`` is 0 if unknown, for no limit."""

    def __init__(self, memory_bytes: int = 0) -> None:
        self.max_bytes = memory_bytes and max(MIN_BYTES, int(memory_bytes * MEMORY_SHARE))
        self._size_bytes = 0
        self._entries: dict[Name, tuple[str, int]] = {}
        self._by_token: Counter[str] = Counter()

    def put(self, name: Name, token: str, size_bytes: int) -> None:
        """Count a registration, in place of an earlier one of that name."""
        self.discard(name)
        self._entries[name] = (token, size_bytes)
        self._by_token[token] += size_bytes
        self._size_bytes += size_bytes

    def discard(self, name: Name) -> None:
        """Stop counting a registration."""
        if name in self._entries:
            token, size_bytes = self._entries.pop(name)
            self._size_bytes -= size_bytes
            self._by_token[token] -= size_bytes
            if not self._by_token[token]:
                del self._by_token[token]

    def require_room(self, sizes: Mapping[Name, int], token: str) -> None:
        """Raise ``Refused`` unless ``token`` may add or replace registrations of these sizes."""
        added = sum(size - self._entries.get(name, ("", 0))[1] for name, size in sizes.items())
        is_small = self._by_token[token] + added <= self.max_bytes * SMALL_SHARE
        limit = self.max_bytes * (1 + RESERVE_SHARE) if is_small else self.max_bytes
        if added > 0 and 0 < limit < self._size_bytes + added:
            raise Refused(
                f"state quota exceeded: the services and checks of this agent take "
                f"{mebibytes(self._size_bytes)} of {mebibytes(self.max_bytes)}; deregister some, "
                "or give the agent more memory",
                code=ErrorCode.QUOTA_EXCEEDED,
            )
