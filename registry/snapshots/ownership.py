"""Which cluster a snapshot belongs to, and so what may be restored, replaced or pruned. Sans-IO."""

from __future__ import annotations

from collections.abc import Mapping

from .archive import Meta


def is_same_cluster(meta: Meta | None, cluster: Meta) -> bool:
    """Whether ``meta``, which is ``None`` if unreadable, belongs to the saver of ``cluster``.

    A snapshot under a former ID counts only if it is from before the cluster took over. A later one
    shows that the former cluster lives on, and that this one is a copy.

    Consul and older releases name no cluster; such a snapshot must have a server in common.
    """
    if meta is None or meta.datacenter not in {"", cluster.datacenter}:
        return False
    if not meta.cluster_id:
        theirs, ours = _servers(meta), _servers(cluster)
        return bool(theirs & ours) or not (theirs or ours or cluster.cluster_id)
    if meta.cluster_id == cluster.cluster_id:
        return True
    until_ms = cluster.former_cluster_ids.get(meta.cluster_id)
    return until_ms is not None and saved_at_ms(meta) <= until_ms


def saved_at_ms(meta: Meta) -> int:
    """The Unix time at which a snapshot was saved, which ends its ID; 0 if the ID has none."""
    digits = meta.id.rpartition("-")[2]
    return int(digits) if digits.isdecimal() and len(digits) < 19 else 0


def _servers(meta: Meta) -> set[str]:
    return {peer.id for peer in meta.configuration.servers} if meta.configuration else set()


def _is_pruned_by(meta: Meta | None, cluster: Meta) -> bool:
    """A cluster that has an ID leaves the files without one to its operator."""
    is_unnamed = meta is not None and cluster.cluster_id and not meta.cluster_id
    return is_same_cluster(meta, cluster) and not is_unnamed


def expired(files: Mapping[str, Meta | None], own: Meta, retain: int) -> list[str]:
    """The names to delete among ``files``, which are oldest first. ``retain`` 0 keeps all."""
    names = [name for name, meta in files.items() if _is_pruned_by(meta, own)]
    return names[:-retain] if retain > 0 else []


def newest_of_others(files: Mapping[str, Meta | None], own: Meta) -> set[str]:
    """The last of ``files`` for each other cluster. Those that name none count as one cluster."""
    newest = {
        meta and (meta.datacenter, meta.cluster_id): name
        for name, meta in files.items()
        if not _is_pruned_by(meta, own)
    }
    return set(newest.values())
