"""Real servers start on damaged data directories; ``support.damage_sweep`` has every case."""

from __future__ import annotations

import json

import pytest
from support import processes
from support.damage_sweep import sweep

pytestmark = [pytest.mark.slow, pytest.mark.acceptance]


@pytest.mark.parametrize("role", ["single", "leader, one down"])  # the sweep has all roles
def test_no_acknowledged_write_is_lost_silently(role, tmp_path):
    sample = 1 if role.endswith("down") else 2
    assert sweep(role, 0, tmp_path, sample=sample).total() == sample


def test_a_single_server_names_the_damaged_log_and_peers_json_keeps_what_is_intact(tmp_path):
    agent = processes.lictor(tmp_path)
    try:
        agent.start()
        for number in range(100):
            agent.put(f"/v1/kv/d/{number:03}", f"value-{number:03}")
        agent.kill()
        wal = agent.data_dir / "raft/raft.db-wal"
        damaged = wal.read_bytes().replace(b"value-090", b"value-190", 1)
        wal.write_bytes(damaged)
        with pytest.raises(
            processes.ProcessFailed, match=r"raft.db-wal\) has lost data.*peers.json"
        ):
            agent.restart()
        assert wal.read_bytes() == damaged

        peers = [f"127.0.0.1:{agent.ports.server}"]
        (agent.data_dir / "raft/peers.json").write_text(json.dumps(peers))
        agent.restart()
        assert agent.get("/v1/kv/d/?keys") == [f"d/{number:03}" for number in range(90)]
        agent.put("/v1/kv/after", "1")
        agent.kill()
        agent.restart()
        assert len(agent.get("/v1/kv/?keys")) == 91
    finally:
        agent.kill()
