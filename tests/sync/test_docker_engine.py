"""The Docker sync's connection to the engine."""

import gc
import os
import socket

import pytest

from lictor.sync.docker.engine import Engine
from lictor.sync.errors import EngineError, SyncError


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # the SDK leaves a refused socket open
def test_a_mounted_socket_that_the_engine_has_deleted_is_not_retried(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("docker.sock")
    mount = os.open("docker.sock", os.O_PATH)  # like a bind mount, it keeps the file
    try:
        engine = Engine({"DOCKER_HOST": f"unix:///proc/self/fd/{mount}"})
        with pytest.raises(EngineError):
            engine.containers()
        (tmp_path / "docker.sock").unlink()
        with pytest.raises(SyncError, check=lambda error: not isinstance(error, EngineError)):
            engine.containers()
    finally:
        os.close(mount)
        gc.collect()
