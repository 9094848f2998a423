"""Gossip keyring operations, applied to the WAN pool and to each datacenter's LAN pool.

Each datacenter's servers handle their own LAN. RPC between datacenters is authenticated with the
LAN keys, so all keyrings must change together.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from lictor.registry.compat.error_text import multierror
from lictor.registry.config.validation import base64_error
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.keyring_queries import KeyringReport
from lictor.registry.membership.pool import Pool
from lictor.registry.model.operator import ChangeRings, ListRings, Ring, Rings

if TYPE_CHECKING:
    from lictor.registry.backend.interface import Operator


class KeyringPool(msgspec.Struct, frozen=True):
    """A gossip pool whose keyring is listed or changed."""

    pool: Pool
    datacenter: str
    wan: bool

    @property
    def title(self) -> str:
        """The pool's name in error messages."""
        return "WAN" if self.wan else f"{self.datacenter} (LAN)"


Change = Callable[[Pool, bytes, int], Awaitable[KeyringReport]]

CHANGES: Final[dict[str, Change]] = {
    "install": lambda pool, key, relays: pool.install_key(key, relay_factor=relays),
    "use": lambda pool, key, relays: pool.use_key(key, relay_factor=relays),
    "remove": lambda pool, key, relays: pool.remove_key(key, relay_factor=relays),
}


async def operate_keyrings(rings: Sequence[KeyringPool], order: ListRings | ChangeRings) -> Rings:
    """List or change the keys of each pool; a failure in one does not stop the others."""
    if isinstance(order, ListRings):
        return await _list(rings, order)
    return await _change(rings, order)


async def _list(rings: Sequence[KeyringPool], order: ListRings) -> Rings:
    found: list[Ring] = []
    failures: list[str] = []
    for ring in rings:
        try:
            report = await ring.pool.list_keys(relay_factor=order.relay_factor)
        except MembershipError as error:
            failures.append(f"{ring.title} error: {error}")
            continue
        failures += _failures(ring, report)
        found.append(
            Ring(
                wan=ring.wan,
                datacenter=ring.datacenter,
                segment="",
                keys=report.keys,
                primary_keys=report.primary_keys,
                num_nodes=report.members,
            )
        )
    return Rings(rings=tuple(found), failures=tuple(failures))


async def _change(rings: Sequence[KeyringPool], order: ChangeRings) -> Rings:
    failures: list[str] = []
    text = order.key.replace("\r", "").replace("\n", "")
    at = base64_error(text)
    for ring in rings:
        if at is not None:
            failures.append(f"{ring.title} error: illegal base64 data at input byte {at}")
            continue
        try:
            key = base64.b64decode(text)
            report = await CHANGES[order.operation](ring.pool, key, order.relay_factor)
        except (MembershipError, binascii.Error) as error:
            failures.append(f"{ring.title} error: {error}")
            continue
        failures += _failures(ring, report)
    return Rings(failures=tuple(failures))


async def operate_remote_keyrings(
    datacenter: str, servers: Operator | None, order: ListRings | ChangeRings
) -> Rings:
    """The same in another datacenter, through its ``servers`` (``None`` if none is alive)."""
    try:
        if servers is None:
            raise Refused("No path to datacenter")
        found: Rings = await servers.operate(order)
    except RegistryError as error:
        return Rings(failures=(f"{datacenter} (LAN) error: {error}",))
    return found


def united(parts: Sequence[Rings]) -> list[Ring]:
    """The keyrings of all ``parts``.

    Raises:
        Refused: lists every member that failed or did not answer.
    """
    failures = [failure for part in parts for failure in part.failures]
    if failures:
        raise Refused(multierror(failures))
    return [ring for part in parts for ring in part.rings]


def _failures(ring: KeyringPool, report: KeyringReport) -> list[str]:
    failure = report.failure()
    if failure is None:
        return []
    messages = [f"{name}: {message}" for name, message in sorted(report.messages.items())]
    return [f"{ring.title} error: {failure}", *messages]
