"""Trims a snapshot that exceeds the frame size limit. Pure.

Upstreams with tens of thousands of endpoints are reduced to a subset. If the intentions alone are
too large, the proxy fails closed.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.proxy.ipc import BadFrame, Configure, frame
from lictor.connect.proxycfg.snapshot import MAX_BYTES, Cluster, Endpoint, Policy, Snapshot

PARTS: Final = (2, 4, 8, 16, 32, 64, 128)
"""The subsetting divisors, tried until the snapshot fits."""


class TrimmedSnapshot(NamedTuple):
    """The frame to send to the workers."""

    frame: bytes
    omitted: str = ""
    """What was dropped and why; empty if nothing."""


def fit(snapshot: Snapshot) -> TrimmedSnapshot:
    """``snapshot`` as a frame, trimmed if necessary."""
    # workers do not read the opaque settings, which may hold numbers that MessagePack cannot
    upstreams = tuple(
        replace(each, config={}, chain=each.chain and replace(each.chain, envoy_extensions=()))
        for each in snapshot.upstreams
    )
    snapshot = replace(snapshot, config={}, extensions=(), upstreams=upstreams)
    try:
        return TrimmedSnapshot(frame(Configure(snapshot)))
    except BadFrame as error:
        why = str(error)
    for parts in PARTS:
        try:
            whole = frame(Configure(_part(snapshot, parts)))
        except BadFrame:
            continue
        return TrimmedSnapshot(whole, f"using 1 in {parts} upstream endpoints: {why}")
    closed = Policy(
        index=snapshot.policy.index,
        closed=f"the intentions exceed {MAX_BYTES} bytes",
    )
    bare = replace(snapshot, policy=closed, upstreams=())
    return TrimmedSnapshot(frame(Configure(bare)), f"failing closed, without upstreams: {why}")


def _part(snapshot: Snapshot, parts: int) -> Snapshot:
    """``snapshot`` with one in ``parts`` of each upstream's endpoints."""
    upstreams = []
    for upstream in snapshot.upstreams:
        clusters = {
            name: _chosen(cluster, snapshot.proxy_id, parts)
            for name, cluster in upstream.clusters.items()
        }
        upstreams.append(replace(upstream, clusters=clusters))
    return replace(snapshot, upstreams=tuple(upstreams))


def _chosen(cluster: Cluster, proxy_id: str, parts: int) -> Cluster:
    """A subset that differs per proxy and is mostly stable as endpoints come and go."""

    def lot(one: Endpoint) -> bytes:
        return blake2b(f"{proxy_id} {one.key}".encode(), digest_size=8).digest()

    drawn = sorted(cluster.endpoints, key=lot)
    minimum = -(-len(drawn) // parts)  # rounded up, so that no cluster becomes empty
    return replace(cluster, endpoints=tuple(drawn[:minimum]))
