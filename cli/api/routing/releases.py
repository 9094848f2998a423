"""Merges an entry from a file with what ``lictor rollout`` has written to it since.

It is a three-way merge. A rollout records the value that it replaced. A file that still has that
value asks for no change, and a file with another value wins.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from lictor.connect.discovery import release
from lictor.connect.discovery.release import PREVIOUS_KEY, REPLACED_KEY, VERSION_PREFIX
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter
from lictor.process.terminal import echo

from .entries import document_of, parsed


def merged_resolver(
    written: ServiceResolver, live: ServiceResolver, *, sets_default: bool = False
) -> ServiceResolver:
    """``written`` with the versions of ``live``. With ``sets_default``, its default wins."""
    if written.redirect is not None:
        return written
    entry = _handwritten(written)
    for name, version in release.generated(live).items():
        if name not in entry.subsets:
            entry = replace(entry, subsets=entry.subsets | {name: live.subsets[name]})
            entry = release.with_meta(entry, {VERSION_PREFIX + name: version})
    current, replaced = live.default_subset, release.records(live).get(REPLACED_KEY)
    is_unchanged = replaced is not None and entry.default_subset in {"", replaced}
    if is_unchanged and not sets_default and current in entry.subsets:
        entry = release.with_default(entry, current)
    previous = release.previous(live) if entry.default_subset == current else current
    return release.with_meta(entry, {PREVIOUS_KEY: previous if previous in entry.subsets else None})


def merged_splitter(written: ServiceSplitter, live: ServiceSplitter) -> ServiceSplitter:
    """``written``, with the splits of ``live`` if its own are those that a rollout replaced."""
    records = release.records(live)
    if records.get(REPLACED_KEY) != release.splits_digest(written):
        return written
    return release.with_meta(replace(written, splits=live.splits), records)


def kept_default(written: ServiceResolver, merged: ServiceResolver) -> str:
    """The warning that the file's ``DefaultSubset`` is not written; empty if it is."""
    if written.default_subset in {"", merged.default_subset}:
        return ""
    return (
        f"service-resolver/{merged.name} stays at {release.label(merged, merged.default_subset)}, "
        f"which lictor rollout released after {written.default_subset}; "
        "remove DefaultSubset from the file"
    )


def keeping_release(
    document: dict[str, Any], stored: dict[str, Any], index: int | None
) -> tuple[dict[str, Any], int | None]:
    """What ``config write`` sends for a resolver, and the index for its check-and-set."""
    written, live = parsed(document), parsed(stored)
    if not isinstance(written, ServiceResolver) or release.records(written):  # an edited copy
        return document, index
    if not isinstance(live, ServiceResolver) or not release.records(live):
        return document, index
    merged = merged_resolver(written, live)
    if merged == live and kept_default(written, merged):  # nothing else can be meant
        merged = merged_resolver(written, live, sets_default=True)
        version = release.label(live, live.default_subset)
        echo(f"Warning: DefaultSubset takes the traffic back from {version}", err=True)
    if note := kept_default(written, merged):
        echo(f"Warning: {note}", err=True)
    return document_of(merged), stored.get("ModifyIndex") if index is None else index


def _handwritten(resolver: ServiceResolver) -> ServiceResolver:
    """``resolver`` without the releases of the cluster from which it may have been exported."""
    versions = release.generated(resolver)
    for name in versions.keys() - resolver.failover.keys():
        resolver = release.without_subset(resolver, name)
    if resolver.default_subset in versions:
        resolver = replace(resolver, default_subset="")
    return release.with_meta(resolver, dict.fromkeys(release.records(resolver)))
