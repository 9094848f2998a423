"""The records of ``lictor apply``: its inventories, and the results of its dry runs.

An inventory is a key below :data:`INVENTORY_PREFIX`. Its value maps the ID of each item that a
folder manages, ``kind/name`` or ``kv/key``, to the create index at which apply created it, to
:data:`ADOPTED`, or to :data:`PENDING` or more. Every release reads and writes this format.
A record is negated while the item may be another folder's, so that no release prunes it.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from .commands.mesh import DeleteConfigEntry, SetConfigEntry, SetServiceIntentions
from .records import AnyConfigEntry, Record, ServiceIntentions

KV: Final = "kv"
"""The kind of a key."""
POLICY: Final = "acl-policy"
ROLE: Final = "acl-role"
ACL_KINDS: Final = (POLICY, ROLE)
INVENTORY_PREFIX: Final = "lictor/apply/"
ADOPTED: Final = 0
"""The item existed before a folder had it, so it is never pruned."""
PENDING: Final = 2**53
"""The item was about to be created. No index has more digits."""

EntryWrite: TypeAlias = SetConfigEntry | DeleteConfigEntry | SetServiceIntentions


def entry_write(entry: AnyConfigEntry) -> EntryWrite:
    """The command that writes ``entry``."""
    if isinstance(entry, ServiceIntentions):
        return SetServiceIntentions(entry)
    return SetConfigEntry(entry)


def decode_inventory(value: bytes | None) -> dict[str, int]:
    """The items of an inventory. Raises ValueError if ``value`` is not one."""
    return msgspec.json.decode(value or b"{}", type=dict[str, int])


def is_claimed(recorded: int, create_index: int) -> bool:
    """Whether an inventory's record is about the item that exists, and not about a former one."""
    return abs(recorded) in {ADOPTED, create_index} or abs(recorded) >= PENDING


class ItemClaim(Record, frozen=True, kw_only=True):
    """An inventory lists an item."""

    id: str
    """The item, as ``kind/name`` or ``kv/key``."""
    inventory: str
    """The inventory that lists the item; empty if the token may not read it."""
    created: bool
    """Whether an apply created the item, so that it may be pruned."""


class ItemClaims(Record, frozen=True, kw_only=True):
    """What the inventories of one datacenter say about some items."""

    claims: tuple[ItemClaim, ...] = ()
    """Which inventory lists which item. An inventory records what one applied folder manages."""
    hidden: tuple[str, ...] = ()
    """The items that the token may not read, whether or not they exist."""
    federation: str = ""
    """Equal in datacenters that share their config entries."""
    is_secondary: bool = False
    """Whether config entries are written in the primary datacenter."""


class WriteStep(Record, frozen=True, kw_only=True):
    """One write of a config entry."""

    id: str
    """The entry, as ``kind/name``."""
    interim: ServiceIntentions | None = None
    """Write this in place of the desired entry, which a later step writes."""


class WriteProblem(Record, frozen=True, kw_only=True):
    """Why the write of an item would fail."""

    id: str
    """The item, as ``kind/name`` or ``kv/key``."""
    error: str
    """Why the write would fail."""
    denied: bool = False
    """Whether the token may read the item, but not write it."""


class NewDeadEnd(Record, frozen=True, kw_only=True):
    """A share of a route's traffic that would find no healthy instance."""

    subject: str
    """The service that callers ask for, or a gateway's entry as ``kind/name``."""
    route: str
    """The route's label; empty for the route that takes all other requests."""
    percent: float
    """The share of the route's traffic."""
    cause: str
    """Why it would find no healthy instance."""
    served: bool
    """Whether traffic that succeeded within the last minute would fail."""

    @property
    def summary(self) -> str:
        """The dead end as a sentence."""
        route = f" on the route {self.route}" if self.route else ""
        served = ", which is served now," if self.served else ""
        traffic = f"{self.percent:g}% of the traffic to {self.subject}{route}{served}"
        return f"{traffic} would fail: {self.cause}"


class DryRun(Record, frozen=True, kw_only=True):
    """The order in which to write config entries, and the writes that would fail."""

    steps: tuple[WriteStep, ...] = ()
    problems: tuple[WriteProblem, ...] = ()
