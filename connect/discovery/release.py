"""What ``lictor rollout`` records of a service's releases, in the ``Meta`` of its entries. Pure.

The current version is the resolver's ``DefaultSubset``. The keys below say which parts of an entry
the command wrote, so that a file with the other parts can be written again without undoing them.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import Final

import msgspec
from msgspec.structs import replace

from .rollout_state import META_KEY, SETTINGS_KEY
from .traffic_entries import ServiceResolver, ServiceSplitter

VERSION_PREFIX: Final = "lictor-version-"
"""Followed by the name of a generated subset. The value is its version."""
PREVIOUS_KEY: Final = "lictor-previous"
"""The subset from which the last rollout took the traffic."""
REPLACED_KEY: Final = "lictor-replaced"
"""What the user wrote and rollouts have replaced: a ``DefaultSubset``, or a digest of splits."""
NOTHING: Final = "-"
"""The value of that key if the user wrote no ``DefaultSubset``, or no splitter."""


def records(entry: ServiceResolver | ServiceSplitter | None) -> dict[str, str]:
    """The part of the entry's ``Meta`` that rollouts wrote."""
    own = {META_KEY, SETTINGS_KEY, PREVIOUS_KEY, REPLACED_KEY}
    meta = (entry.meta if entry else None) or {}
    return {key: text for key, text in meta.items() if key in own or key.startswith(VERSION_PREFIX)}


def with_meta[EntryT: (ServiceResolver, ServiceSplitter)](
    entry: EntryT, changes: Mapping[str, str | None]
) -> EntryT:
    """``entry`` with these keys in its ``Meta``. ``None`` removes a key."""
    merged = {**(entry.meta or {}), **changes}
    return replace(entry, meta={key: it for key, it in merged.items() if it is not None} or None)


def generated(resolver: ServiceResolver) -> dict[str, str]:
    """The version of each subset that a rollout made, by the subset's name."""
    meta = resolver.meta or {}
    return {it: meta[VERSION_PREFIX + it] for it in resolver.subsets if VERSION_PREFIX + it in meta}


def label(resolver: ServiceResolver | None, subset: str) -> str:
    """The name by which users know ``subset``: its version, unless it is handwritten."""
    return records(resolver).get(VERSION_PREFIX + subset) or subset


def previous(resolver: ServiceResolver) -> str:
    """The subset to which ``-undo`` goes; empty if there is none."""
    name = records(resolver).get(PREVIOUS_KEY, "")
    return name if name in resolver.subsets else ""


def is_erased(live: ServiceResolver, written: ServiceResolver) -> bool:
    """Whether ``written`` lacks the current version of ``live``, or stops choosing one."""
    if live.default_subset not in generated(live) or written.redirect is not None:
        return False
    return not written.default_subset or live.default_subset not in written.subsets


def with_default(resolver: ServiceResolver, subset: str) -> ServiceResolver:
    """``resolver`` with this default subset, and a record of the one that the user wrote."""
    written = records(resolver).get(REPLACED_KEY, resolver.default_subset or NOTHING)
    record = {REPLACED_KEY: None if written == subset else written}
    return with_meta(replace(resolver, default_subset=subset), record)


def without_subset(resolver: ServiceResolver, subset: str) -> ServiceResolver:
    """``resolver`` without this generated subset."""
    subsets = {name: each for name, each in resolver.subsets.items() if name != subset}
    return with_meta(replace(resolver, subsets=subsets), {VERSION_PREFIX + subset: None})


def splits_digest(splitter: ServiceSplitter | None) -> str:
    """Identifies the splits, for :data:`REPLACED_KEY`."""
    if splitter is None:
        return NOTHING
    splits = [
        (float(it.weight), it.service, it.service_subset, it.request_headers, it.response_headers)
        for it in splitter.splits or ()
    ]
    return sha256(msgspec.json.encode(splits, order="sorted")).hexdigest()[:16]


def is_generated(splitter: ServiceSplitter | None) -> bool:
    """Whether a rollout created ``splitter``."""
    return records(splitter).get(REPLACED_KEY) == NOTHING


def is_canary(splitter: ServiceSplitter) -> bool:
    """Whether the weights are those of a rollout's step."""
    return META_KEY in records(splitter) or is_generated(splitter)
