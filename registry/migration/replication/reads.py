"""How the sources of replication read from Consul, and compute off the event loop."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from lictor.error_classifier import code_of_text, says_mesh_is_off
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered, offloaded
from lictor.registry.migration import archives
from lictor.registry.migration.consul import ConsulClient, ConsulRefused
from lictor.registry.migration.context import Context
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.snapshots.consul.fields import Fields, Raw
from lictor.registry.snapshots.consul.reader import Reader
from lictor.registry.state.store import State

_split: Final = msgspec.json.Decoder(list[msgspec.Raw] | None).decode


class RightsLost(Refused):
    """Consul says that the migration's token is deleted or restricted."""


def items(body: bytes, type_: Any = Fields) -> list[Any]:
    """The items of a JSON list, decoded one by one so that a thread can pause."""
    return list(map(msgspec.json.Decoder(type_).decode, metered(_split(body) or ())))


def is_mesh_disabled(error: ConsulRefused) -> bool:
    """Whether Consul has no such records, because it runs without the mesh."""
    return says_mesh_is_off(error.body)


async def require_management(consul: ConsulClient) -> tuple[str, int]:
    """The accessor ID and modify index of the migration's token.

    Raises:
        RightsLost: it may not see everything. Older releases shorten a list without saying so.
    """
    try:
        token = msgspec.json.decode((await consul.read("/v1/acl/token/self?consistent")).body)
    except ConsulRefused as error:
        if code_of_text(error.body, error.status) is ErrorCode.ACL_NOT_FOUND:
            raise RightsLost(str(error)) from error
        raise
    policies = [link["ID"] for link in token.get("Policies") or ()]
    if policies != [MANAGEMENT_ID] or token.get("Roles"):
        raise RightsLost(
            "the token for Consul needs global-management as its only policy, and no role"
        )
    return token["AccessorID"], token["ModifyIndex"]


async def computed[T](context: Context, function: Callable[[State], T]) -> T:
    """``function`` of the current state, from a thread."""
    fork = context.state.fork()
    try:
        return await aside(context, partial(function, fork))
    finally:
        fork.release()


async def aside[T](context: Context, action: Callable[[], T]) -> T:
    """The result of ``action``, from a thread. It does not queue behind callers' requests."""
    return await context.runtime.offload(partial(offloaded, action))


async def snapshot_records(context: Context, *types: int) -> dict[int, list[Raw]]:
    """The records of these types in a new snapshot of Consul, by type."""
    archive = await archives.fetch(context.consul)

    def extract(pause: Callable[[], None]) -> dict[int, list[Raw]]:
        found: dict[int, list[Raw]] = defaultdict(list)
        reader = Reader(State())
        reader.divert({number: found[number].append for number in types})
        archives.unpack(archive, reader, pause)
        return found

    with archives.refusing_damage():
        return await context.runtime.offload(extract)
