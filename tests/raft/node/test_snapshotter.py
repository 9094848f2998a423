"""When a snapshot is due."""

from types import SimpleNamespace

import pytest

from lictor.raft.config import MIB, RaftConfig
from lictor.raft.node.snapshotter import Snapshotter


@pytest.mark.parametrize(("last", "log"), [(4, 1), (20, 5), (200, 50), (1000, 64)])
def test_the_log_grows_to_a_quarter_of_the_last_snapshot_within_its_limit(last, log):
    latest = SimpleNamespace(index=1, size=last * MIB)
    snapshotter = Snapshotter(
        RaftConfig(), None, None, None, None, latest=latest, disk_bytes=1 << 40
    )

    def is_due(log_bytes):
        log = SimpleNamespace(pending_snapshot=None, size_bytes=log_bytes, applied=20_000)
        members = SimpleNamespace(members=[1])
        core = SimpleNamespace(id=1, log=log, configuration=members, leadership=None)
        return snapshotter.is_due(core, log.applied)

    assert (is_due(log * MIB - 1), is_due(log * MIB + 1)) == (False, True)
