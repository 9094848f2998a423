"""The gossip tag in which an agent names failing checks that none of its tokens may write.

Gossip already decides whether a node is alive, so the leader believes this too. The tag can only
fail a check of its own node. All tags together have 512 bytes, so it holds digests.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Iterable
from hashlib import sha256
from typing import Final

MAX_CHECKS: Final = 8
BYTES_PER_CHECK: Final = 13
RESERVED_BYTES: Final = 64
"""For the tag's name, and for tags that the agent adds later."""


def capacity(free_bytes: int) -> int:
    """How many checks the tag may name, if the other tags leave ``free_bytes``."""
    return max(1, min(MAX_CHECKS, (free_bytes - RESERVED_BYTES) // BYTES_PER_CHECK))


def check_digest(check_id: str) -> str:
    """How the tag names a check."""
    return urlsafe_b64encode(sha256(check_id.encode()).digest()[:9]).decode()


def encode(check_ids: Iterable[str]) -> str:
    """The value of the tag."""
    return ",".join(sorted(map(check_digest, check_ids)))


def decode(tag: str) -> frozenset[str]:
    """The digests in the tag."""
    return frozenset(filter(None, tag.split(",")))
