"""A server says at its start that it could not save snapshots, and not only once it leads."""

import os

from lictor.daemon.preflight import snapshot_warnings
from lictor.registry.config import AgentConfig
from lictor.registry.config.sections import LocalStorage, SnapshotAgent


def test_an_unwritable_snapshot_directory_is_reported(tmp_path, monkeypatch):
    storage = LocalStorage(path=str(tmp_path / "to/be/created"))
    config = AgentConfig(server=True, snapshot_agent=SnapshotAgent(local_storage=storage))
    assert list(snapshot_warnings(config)) == []
    access = os.access  # root may write anywhere but on a read-only file system
    monkeypatch.setattr(os, "access", lambda path, mode: not mode & os.W_OK and access(path, mode))
    (warning,) = snapshot_warnings(config)
    assert storage.path in warning
