"""Finds the keys whose lock delay is running in Consul.

Consul keeps lock delays in memory, and no read shows them. But its leader checks every operation
of a transaction before it writes to its log, and lists all that fail. A transaction of locks that
ends with an invalid operation therefore names the delayed keys, and changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

import msgspec

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.model.migration.record import Migration
from lictor.registry.state.commands.sessions import MAX_LOCK_DELAY

KEYS_PER_PROBE: Final = 63
"""With the invalid operation, as many as Consul 1.8 allows in a transaction."""
MAX_PREFIXES: Final = 512
MAX_PREFIX_BYTES: Final = 128

_INVALID: Final = {"Node": {"Verb": "set", "Node": {"Node": ""}}}


class _Error(msgspec.Struct, rename="pascal"):
    op_index: int


class _Refusal(msgspec.Struct, rename="pascal"):
    errors: list[_Error]


def may_follow_full_delete(migration: Migration, oldest_key: float, *, now: float) -> bool:
    """Whether a delete of all keys, which leaves no tombstone, may hide a running delay.

    Only a key that is older than any delay rules that out. ``oldest_key`` is an index, and the
    only one whose time is known is that of the start, until a resync replaces it.
    """
    if migration.fingerprint is None or migration.accepted:
        return True
    is_recent = now * NANOSECONDS < migration.started_at + MAX_LOCK_DELAY
    return is_recent or oldest_key > migration.fingerprint.key_index


def covering_prefixes(tombstones: Iterable[bytes]) -> tuple[str, ...]:
    """The names of ``tombstones``, shortened until they are few enough to store."""
    length = MAX_PREFIX_BYTES
    prefixes: set[bytes] = set()
    for name in metered(tombstones):
        prefixes.add(name[:length])
        while len(prefixes) > MAX_PREFIXES:
            length -= 1
            prefixes = {each[:length] for each in prefixes}
    # a prefix may end inside a character
    return tuple(sorted({it.decode(errors="replace").partition("\ufffd")[0] for it in prefixes}))


async def running(consul: ConsulClient, keys: Iterable[str]) -> set[str]:
    """Those of ``keys`` that Consul would not let a session lock now. Raises ``RegistryError``."""
    delayed: set[str] = set()
    remaining = filter(None, keys)
    while batch := list(islice(remaining, KEYS_PER_PROBE)):
        delayed |= await _probe(consul, batch)
    return delayed


async def _probe(consul: ConsulClient, keys: list[str]) -> set[str]:
    locks = ({"KV": {"Verb": "lock", "Key": key}} for key in keys)
    body = msgspec.json.encode([*locks, _INVALID])
    response = await consul.request("PUT", "/v1/txn", body=body)
    if response.status in {400, 413}:  # a name that a later Consul refuses, or long names
        if len(keys) == 1:
            return set(keys)
        half = len(keys) // 2
        return await _probe(consul, keys[:half]) | await _probe(consul, keys[half:])
    problem = f"cannot ask Consul for its lock delays: {response.summary}"
    try:
        failed = {it.op_index for it in msgspec.json.decode(response.body, type=_Refusal).errors}
    except msgspec.DecodeError as error:
        raise Refused(problem) from error
    if len(keys) not in failed:  # Consul stopped before it had checked all
        raise Refused(problem)
    return {key for number, key in enumerate(keys) if number in failed}
