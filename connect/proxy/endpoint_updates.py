"""Passes a snapshot to the workers as the changes of its endpoints, if nothing else changed."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from lictor.connect.proxycfg.snapshot import Endpoint, Snapshot
from lictor.runtime.projection import edit_between

from .ipc import EndpointEdit, UpdateEndpoints


def update_between(old: Snapshot, new: Snapshot) -> UpdateEndpoints | None:
    """The message that turns ``old`` into ``new``; ``None`` if more than endpoints differ."""
    if _settings(old) != _settings(new):
        return None
    before = dict(_lists(old))
    edits = [
        EndpointEdit(*where, edit_between(before[where], endpoints))
        for where, endpoints in _lists(new)
        if endpoints != before[where]
    ]
    return UpdateEndpoints(new.version, edits)


def updated(old: Snapshot, update: UpdateEndpoints) -> Snapshot:
    """``old`` after ``update``. Unchanged upstreams and endpoints are the same objects."""
    upstreams = list(old.upstreams)
    for each in update.edits:
        upstream = upstreams[each.upstream]
        if each.cluster is None:
            direct = tuple(each.edit.applied(upstream.dialed_directly))
            upstreams[each.upstream] = replace(upstream, dialed_directly=direct)
        else:
            cluster = upstream.clusters[each.cluster]
            cluster = replace(cluster, endpoints=tuple(each.edit.applied(cluster.endpoints)))
            clusters = upstream.clusters | {each.cluster: cluster}
            upstreams[each.upstream] = replace(upstream, clusters=clusters)
    return replace(old, version=update.version, upstreams=tuple(upstreams))


def _settings(snapshot: Snapshot) -> Snapshot:
    upstreams = tuple(each.without_endpoints() for each in snapshot.upstreams)
    return replace(snapshot, version=0, upstreams=upstreams)


def _lists(snapshot: Snapshot) -> Iterator[tuple[tuple[int, str | None], tuple[Endpoint, ...]]]:
    for number, upstream in enumerate(snapshot.upstreams):
        yield (number, None), upstream.dialed_directly
        for name, cluster in upstream.clusters.items():
            yield (number, name), cluster.endpoints
