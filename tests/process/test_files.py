import os

import pytest

from lictor.process.files import saving


def test_the_file_is_synced_before_it_is_named_and_the_directory_after(tmp_path, monkeypatch):
    path, synced = tmp_path / "backup", []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append((os.fstat(fd).st_ino, path.exists())))
    with saving(path) as file:
        file.write(b"whole")
    assert synced == [(path.stat().st_ino, False), (tmp_path.stat().st_ino, True)]
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"whole", 0o600)


@pytest.mark.parametrize("replace", [True, False])
def test_a_save_that_fails_leaves_the_older_file_and_nothing_else(tmp_path, monkeypatch, replace):
    path = tmp_path / "backup"
    path.write_bytes(b"older")
    if replace:
        monkeypatch.setattr(os, "fsync", lambda _: os.close(-1))
    failure = pytest.raises(OSError, match=r"Bad file descriptor|File exists")
    with failure, saving(path, replace=replace) as file:
        file.write(b"newer")
    assert [(one, one.read_bytes()) for one in tmp_path.iterdir()] == [(path, b"older")]
