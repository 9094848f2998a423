"""Intention responses: one flat object per intention, although they are stored by destination."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec

from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.intentions.match import WILDCARD, sort_key
from lictor.connect.intentions.permissions import Permission
from lictor.registry.compat.encoding import encode_json
from lictor.registry.http.api.lists import by, sortable
from lictor.registry.http.routing.pagination import Key
from lictor.registry.limits.budget import ordered, spend
from lictor.registry.model.records import Record, ServiceIntentions, SourceIntention

NEVER: Final = "0001-01-01T00:00:00Z"
"""Go's zero time."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Intention(Record, frozen=True, kw_only=True):
    """One intention. ``source``, ``destination`` and ``action`` make it a ``Rule``.

    Fields as in :class:`~lictor.registry.model.records.SourceIntention`.
    """

    id: str
    """A UUID that these routes assign; empty if only a config entry wrote the intention."""
    description: str
    source_ns: str
    """A namespace. Only ``default`` and ``*`` match any service. Default: ``default``."""
    source_name: str
    """The calling service, or ``*`` for all."""
    destination_ns: str
    """A namespace. Only ``default`` and ``*`` match any service. Default: ``default``."""
    destination_name: str
    """The service that is called, or ``*`` for all."""
    source_type: str
    """Only ``consul`` exists. Default: ``consul``."""
    action: str
    permissions: tuple[Permission, ...] | None = None
    jwt: JWTRequirement | None = msgspec.field(name="JWT", default=None)
    """The JSON Web Token that the destination's entry requires."""
    default_addr: str
    """Unused."""
    default_port: int
    """Unused."""
    meta: dict[str, str] = msgspec.field(default_factory=dict)
    """Your own keys and values: up to 64 pairs."""
    precedence: int
    created_at: str
    """When it was created, in RFC 3339. The zero time if that is not known."""
    updated_at: str
    """When it was last updated, in RFC 3339."""
    hash: str
    """Changes whenever the content changes."""
    create_index: int
    modify_index: int

    @property
    def source(self) -> str:
        """The source service."""
        return self.source_name

    @property
    def destination(self) -> str:
        """The destination service."""
        return self.destination_name


_ends: Final = by("SourceNS", "SourceName", "DestinationNS", "DestinationName")


def most_specific(rule: Any) -> Key:
    """The page order of intentions in JSON: highest precedence first."""
    return (sortable(2**64 - rule["Precedence"]), *_ends(rule))


def go_time(nanoseconds: int) -> str:
    """Format nanoseconds since the epoch as a Go time in UTC; 0 is the zero time."""
    if not nanoseconds:
        return NEVER
    seconds, fraction = divmod(nanoseconds, 1_000_000_000)
    text = (_EPOCH + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%S")
    digits = f".{fraction:09d}".rstrip("0") if fraction else ""
    return f"{text}{digits}Z"


def intentions(entries: Iterable[ServiceIntentions]) -> list[Intention]:
    """Every intention in ``entries``, in order of precedence."""
    shown = (_shown(entry, source) for entry in entries for source in entry.sources)
    return ordered(shown, key=sort_key)


def intentions_from(
    entries: Iterable[ServiceIntentions], *sources: str, for_decision: bool = False
) -> list[Intention]:
    """As :func:`intentions`, but only the few that can match one of ``sources``.

    With ``for_decision``, also one of each entry that requires a JWT, which covers all sources.
    """
    names = {WILDCARD, *map(str.lower, sources)}
    shown = (
        _shown(entry, source)
        for entry in entries
        for source in entry.sources
        if source.name.lower() in names
        or (for_decision and entry.jwt and source is entry.sources[0])
    )
    return ordered(shown, key=sort_key)


def _shown(entry: ServiceIntentions, source: SourceIntention) -> Intention:
    spend(4)
    return Intention(
        id=source.legacy_id,
        description=source.description,
        source_ns=source.ns,
        source_name=source.name,
        destination_ns=entry.ns,
        destination_name=entry.name,
        source_type=source.type or "consul",
        action=source.action,
        permissions=source.permissions,
        jwt=entry.jwt,
        default_addr="",
        default_port=0,
        meta=source.legacy_meta or {},
        precedence=source.precedence,
        created_at=go_time(source.legacy_create_time),
        updated_at=go_time(source.legacy_update_time),
        hash=_hash(entry, source),
        create_index=entry.create_index,
        modify_index=entry.modify_index,
    )


def _hash(entry: ServiceIntentions, source: SourceIntention) -> str:
    """An opaque hash of the intention's content, excluding its timestamps."""
    hashed = source
    if source.legacy_create_time or source.legacy_update_time:
        hashed = msgspec.structs.replace(source, legacy_create_time=0, legacy_update_time=0)
    jwt = [entry.jwt] if entry.jwt else []
    digest = hashlib.sha256(encode_json([entry.namespace, entry.name, hashed, *jwt])).digest()
    return base64.b64encode(digest).decode()
