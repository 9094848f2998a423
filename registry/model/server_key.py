"""The server key, which the servers of a cluster with ACLs prove to each other on Raft streams.

The leader changes it in two steps, so that any two members always share a secret. It first adds a
new secret, and drops the earlier ones when every member has stored the new one. The empty secret
stands for "no proof is needed", so the first key is introduced in the same way.

The key is in a file of each server, and not in the log: a member needs it to get the log, and
neither a restore nor a recovery changes it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from hashlib import sha256
from typing import Annotated, Final, override

import msgspec

NO_SECRET: Final = ""

MAX_SECRETS: Final = 8
"""Secrets in one key. A member that stays down keeps the earlier ones from being dropped."""


class ServerKey(msgspec.Struct, frozen=True):
    """The secrets of which a Raft peer must prove one."""

    secrets: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)] = (NO_SECRET,)
    """Oldest first."""
    holders: tuple[int, ...] = ()
    """The Raft ids of the members that get the newest secret."""
    generation: int = 0
    """Grows with each change."""

    @property
    def digest(self) -> str:
        """Tells keys apart without revealing them."""
        return sha256(msgspec.msgpack.encode(self)).hexdigest()

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"ServerKey(generation={self.generation})"


def next_key(
    key: ServerKey,
    members: tuple[int, ...],
    *,
    confirmed: Collection[int],
    new_secret: Callable[[], str],
) -> ServerKey:
    """The key that the leader distributes next. ``confirmed`` are the members that store ``key``.

    A new secret follows each removal, so that a former member is left with none.
    """
    secrets = key.secrets
    if secrets[-1] == NO_SECRET or not set(key.holders) <= set(members):
        oldest, *later = (*secrets, new_secret())  # every member has the oldest
        secrets = (oldest, *later[1 - MAX_SECRETS :])
    elif key.holders == members:
        if len(secrets) == 1 or not set(members) <= set(confirmed):
            return key
        secrets = secrets[-1:]
    return ServerKey(secrets, members, key.generation + 1)
