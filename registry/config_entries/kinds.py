"""The table of config entry kinds, and the read permission that follows from it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from lictor.connect.discovery.config_entries import INTENTIONS, TYPE_OF
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.permissions import denial
from lictor.registry.model.records import AnyConfigEntry

from . import api_gateway, defaults, gateways, intentions, jwt, mesh, resolver, routing
from .kind import SERVICE_READ, Kind


def by_name(rows: Sequence[Kind[Any]]) -> dict[str, Kind[Any]]:
    """``rows`` as a table.

    Raises:
        TypeError: a kind that can be stored has no row or several, or a row has no such kind.
    """
    declared, stored = Counter(row.name for row in rows), Counter([*TYPE_OF, INTENTIONS])
    if wrong := sorted((declared - stored) + (stored - declared)):
        raise TypeError(f"{wrong} must be in AnyEntry, and have one row in the KINDS of a family")
    return {row.name: row for row in rows}


_FAMILIES: Final = (api_gateway, defaults, gateways, intentions, jwt, mesh, resolver, routing)
KINDS: Final = by_name([row for family in _FAMILIES for row in family.KINDS])


def may_read_entry(authorizer: Authorizer, entry: AnyConfigEntry) -> bool:
    """Whether a list shows ``entry``."""
    return KINDS[str(entry.__struct_config__.tag)].read.allows(authorizer, entry.name)


def require_entry_read(authorizer: Authorizer, kind: str, name: str) -> None:
    """Require read on an entry, whether or not it exists.

    Raises:
        PermissionDenied: ``authorizer`` does not allow it.
    """
    # a newer agent may ask for a kind that is unknown here, and so has no entries
    rule = KINDS[kind].read if kind in KINDS else SERVICE_READ
    if not rule.allows(authorizer, name):
        target = "" if rule.resource == "mesh" else name
        raise denial(authorizer, "read", rule.resource, name=target)
