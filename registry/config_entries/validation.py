"""Decoding, normalization and validation of a single config entry, by the row of its kind.

The rules are those of Consul 1.8.7, or of a later version for newer fields. Checks that involve
other entries are in ``registry/state/commands/mesh/config_entries.py``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from lictor import phrases
from lictor.connect.discovery.config_entries import (
    INTENTIONS,
    WILDCARD,
    AnyEntry,
    Mesh,
    ProxyDefaults,
    ServiceDefaults,
)
from lictor.connect.discovery.extension_arguments import argument_problems
from lictor.connect.discovery.gateway_entries import AnyRoute, AnyWithStatus
from lictor.connect.discovery.traffic_entries import ServiceSplitter
from lictor.error_codes import ErrorCode
from lictor.registry.compat.error_text import problem_list
from lictor.registry.compat.mapstructure import decode
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions

from .bodies import IntentionsBody
from .empty_blocks import without_empty_blocks
from .exposure import exposure_problems
from .kinds import KINDS
from .problems import Misnamed, WildcardDefaults
from .verbatim import with_verbatim

INDEXES: Final = frozenset({"createindex", "modifyindex", "hash"})
"""Keys that come with an entry that was read, also from Consul, and are ignored in a write."""

MAX_DESTINATION: Final = 192
"""Bytes of a service's name; with the shortest suffix, that fills the 255 of an SNI."""

MAX_META: Final = 64
MAX_META_KEY: Final = 128
MAX_META_VALUE: Final = 512


def kind_of(document: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Split ``document`` into its kind and its other fields.

    Raises:
        InvalidRequest: it has no kind.
    """
    rest = dict(document)
    for key in ("Kind", "kind"):
        if key in rest:
            kind = rest.pop(key)
            if not isinstance(kind, str):
                raise InvalidRequest("Kind must be a string")
            return kind, rest
    raise InvalidRequest("the entry needs a Kind, such as service-defaults")


def decode_entry(
    kind: str, document: Mapping[str, Any], zeros: list[str] | None = None
) -> AnyEntry | IntentionsBody:
    """Decode ``document`` as an entry of ``kind``, without normalizing or validating it.

    The paths of the fields that are given as zero are appended to ``zeros``.

    Raises:
        InvalidRequest: the kind is unknown, or the document cannot be decoded.
    """
    if kind not in KINDS:
        raise InvalidRequest(
            f"{phrases.UNKNOWN_ENTRY_KIND}: {kind}", code=ErrorCode.UNKNOWN_ENTRY_KIND
        )
    type_ = KINDS[kind].body
    ignored = INDEXES | {"status"} if KINDS[kind].has_status else INDEXES
    empty: list[str] = []
    entry: AnyEntry | IntentionsBody = decode(
        document, type_, ignored=ignored, empty_lists=empty, zeros=zeros
    )
    if getattr(entry, "verbatim", None) is not None:
        raise InvalidRequest('unknown field "Verbatim"')
    if not isinstance(entry, AnyWithStatus):
        return entry
    if entry.empty_lists or "EmptyLists" in empty:
        raise InvalidRequest('unknown field "EmptyLists"')
    kept = (path for path in empty if not path.endswith("JWT.Providers"))  # that block is dropped
    return msgspec.structs.replace(entry, empty_lists=tuple(sorted(kept)))


def read_entry(kind: str, document: Mapping[str, Any]) -> AnyConfigEntry:
    """Decode, normalize and validate ``document`` as an entry of ``kind``.

    Raises:
        InvalidRequest: the kind is unknown, or the document cannot be decoded.
        Refused: the entry is invalid.
    """
    return _checked(kind, decode_entry(kind, document))


def _checked(kind: str, written: AnyEntry | IntentionsBody) -> AnyConfigEntry:
    entry = without_empty_blocks(written)
    if not isinstance(entry, ServiceSplitter) or entry.splits:  # missing splits are reported first
        check_meta(entry.meta)
    checked = KINDS[kind].check(msgspec.structs.replace(entry, meta=entry.meta or None))
    for name in _destinations(checked):
        if len(name.encode(errors="replace")) > MAX_DESTINATION or "\0" in name:
            raise Refused(f"the service {name[:40]!r} cannot be named in a TLS handshake")
    return checked


def read_new_entry(kind: str, document: Mapping[str, Any]) -> AnyConfigEntry:
    """:func:`read_entry` for a user's write, which must not deny everyone or admit too many.

    An entry that is imported, or that an agent starts with, keeps such an extension or setting, and
    has no ``verbatim``.
    """
    zeros: list[str] = []
    written = decode_entry(kind, document, zeros)
    entry = with_verbatim(_checked(kind, written), written, zeros)
    if isinstance(entry, ProxyDefaults | Mesh) and written.name.lower() not in {"", entry.name}:
        raise Misnamed(kind, entry.name)
    if isinstance(entry, ServiceDefaults) and entry.name == WILDCARD:
        raise WildcardDefaults
    if problems := [*argument_problems(entry, restricting=True), *exposure_problems(entry)]:
        raise Refused(problem_list(problems))
    return entry


def _destinations(entry: AnyConfigEntry) -> Iterable[str]:
    """The other services that ``entry`` sends traffic to."""
    if isinstance(entry, AnyRoute):
        return entry.service_names
    if isinstance(entry, ServiceIntentions):
        return ()
    return (each for each in entry.linked_services() if each != entry.name)


def read_intentions(document: Mapping[str, Any]) -> ServiceIntentions:
    """:func:`read_entry` for ``service-intentions``."""
    entry = read_entry(INTENTIONS, document)
    assert isinstance(entry, ServiceIntentions)
    return entry


def check_meta(meta: Mapping[str, str] | None) -> None:
    """Enforce the limits on metadata.

    Raises:
        Refused: it exceeds them.
    """
    if problems := list(meta_problems(meta or {})):
        raise Refused(problem_list(problems))


def meta_problems(meta: Mapping[str, str]) -> Iterator[str]:
    """The limits that ``meta`` exceeds."""
    if len(meta) > MAX_META:
        yield f"Meta has more than {MAX_META} keys"
    for key, value in meta.items():
        if len(key) > MAX_META_KEY:
            yield f'Meta: the key "{key}" has more than {MAX_META_KEY} characters'
        if len(value) > MAX_META_VALUE:
            yield f'Meta: the value of "{key}" has more than {MAX_META_VALUE} characters'
