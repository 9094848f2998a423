"""The operator request that precedes a snapshot restore."""

from __future__ import annotations

from lictor.registry.model.operator.cluster import CheckRestore
from lictor.registry.snapshots.archive import Meta, Peer, Peers
from lictor.registry.snapshots.service import Snapshots
from lictor.registry.state.permissions.check import management

from .declarations import Sender, operation


class SnapshotEndpoint:
    """Tells an agent what the leader would decide about a restore."""

    def __init__(self, snapshots: Snapshots) -> None:
        self._snapshots = snapshots

    @operation(acl=management, at="leader")
    async def check_restore(self, request: CheckRestore, _: Sender) -> str:
        """Why the snapshot would be refused as another cluster's; empty if it would not."""
        servers = Peers(tuple(Peer(0, server, "") for server in request.servers))
        meta = Meta(
            id=request.snapshot_id,
            configuration=servers,
            datacenter=request.datacenter,
            cluster_id=request.cluster_id,
        )
        return await self._snapshots.refusal(meta)
