"""Five real servers lose their majority, and an operator recovers one with ``peers.json``."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from support.polling import wait_for
from support.process_cluster import FAST, ProcessCluster, named, put, refuse

KEEP = "-hcl=autopilot { cleanup_dead_servers = false }"


@pytest.mark.timeout(300)  # five servers start, and three again
def test_five_voters_need_three_and_the_survivor_recovers_with_its_data(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 5, KEEP, timing=FAST) as cluster:
        cluster.start()
        assert put(cluster.servers[0], "a", "1")
        for server in cluster.servers:
            wait_for(
                "the key",
                lambda server=server: server.request("GET", "/v1/kv/a?stale").status == 200,
            )
        for server in cluster.servers[3:]:
            server.kill()
        leader = cluster.leader()  # three of five
        assert all(put(server, f"from/{server.name}", "1") for server in cluster.running())
        leader.kill()
        survivors = cluster.running()
        for server in survivors:
            wait_for("no leader", lambda server=server: named(server) == "")
        refuse(survivors)

        survivor, other = survivors
        survivor.kill()
        other.kill()
        node_id = (survivor.data_dir / "node-id").read_text()
        peers = [{"id": node_id, "address": f"127.0.0.1:{survivor.ports.server}"}]
        path = survivor.data_dir / "raft" / "peers.json"
        assert (path.parent / "peers.info").exists()

        path.write_text("[]")
        survivor.launch()
        assert survivor.process is not None
        assert survivor.process.wait(timeout=30) == 1
        survivor.process = None
        assert "no voter" in survivor.log()
        assert path.exists()

        path.write_text(json.dumps(peers))
        survivor.launch()
        wait_for("the survivor leads", lambda: named(survivor) != "")
        assert not path.exists()
        assert survivor.request("GET", "/v1/kv/a?raw").text == "1"
        assert len(survivor.get("/v1/kv/from/?keys")) == 3
        assert put(survivor, "after", "the outage")
        (peer,) = survivor.get("/v1/operator/raft/configuration")["Servers"]
        assert (peer["ID"], peer["Leader"], peer["Voter"]) == (node_id, True, True)
