"""The base class of operator requests."""

from __future__ import annotations

from typing import Any, ClassVar

import msgspec


class OperatorRequest(msgspec.Struct, frozen=True):
    """An operator's request. A subclass has an explicit tag, which never changes."""

    result: ClassVar[Any]
    """The type of its result."""
    since_rpc: ClassVar[int] = 0
    """The RPC protocol version that added it; 0 if the last release has it."""
