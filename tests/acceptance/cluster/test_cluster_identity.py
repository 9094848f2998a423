"""Real servers: clusters that meet, a rolled-back directory, and a restart without a quorum."""

from __future__ import annotations

import json
import shutil
import time

import pytest
from support import processes
from support.polling import wait_for
from support.process_cluster import put, voters


def fill(server, prefix, count):
    for number in range(count):
        assert put(server, f"{prefix}/{number}", "1")


def keys(server, mode="consistent"):
    """The number of keys by prefix; ``None`` if it refuses, or is not listening yet."""
    try:
        answer = server.request("GET", f"/v1/kv/?keys&{mode}")
    except OSError:
        return None
    if answer.status == 500:
        return None
    prefixes = [key.partition("/")[0] for key in (answer.json() if answer.status == 200 else ())]
    return {prefix: prefixes.count(prefix) for prefix in prefixes}


def findings(server, code):
    checks = server.request("GET", "/v1/lictor/doctor").json()["Checks"]
    return next(each["Findings"] for each in checks if each["Code"] == code)


def test_two_clusters_stay_apart(start_cluster, tmp_path):
    a = start_cluster(3)
    b = processes.lictor(tmp_path / "b", name="b0")
    b.start()
    try:
        fill(a.leader(), "a", 20)
        fill(b, "b", 40)
        foreign = f"127.0.0.1:{b.ports.serf_lan}"
        assert a.servers[0].request("PUT", f"/v1/agent/join/{foreign}").status == 500
        client = a.add_client("c", f"-retry-join={foreign}")
        client.launch()
        wait_for("the client", lambda: keys(client))
        time.sleep(3)  # several rounds of autopilot
        assert [keys(each) for each in (*a.servers, client)] == [{"a": 20}] * 4
        assert (keys(b), voters(b), voters(a.leader())) == ({"b": 40}, 1, 3)
        assert findings(client, "foreign-cluster")
        assert findings(b, "foreign-cluster")
    finally:
        b.kill()


@pytest.mark.parametrize("how", ["kill", "pause"])
def test_writes_that_a_rollback_loses_are_reported_and_can_be_read_again(
    start_cluster, tmp_path, how
):
    cluster = start_cluster(3)
    leader = cluster.leader()
    follower, down = (each for each in cluster.servers if each is not leader)
    follower.pause()
    shutil.copytree(follower.data_dir, tmp_path / "copy")
    follower.resume()
    down.kill()
    fill(leader, "lost", 100)
    assert cluster.leader() is leader
    follower.kill()
    shutil.rmtree(follower.data_dir)
    shutil.copytree(tmp_path / "copy", follower.data_dir)
    getattr(leader, how)()
    follower.launch()
    down.launch()
    wait_for("a write", lambda: put(down, "new/0", "1"))
    leader.launch() if how == "kill" else leader.resume()
    assert wait_for("a read", lambda: keys(leader)) == {"new": 1}
    assert keys(leader, "stale") == {"new": 1}
    [finding] = wait_for("the doctor", lambda: findings(down, "server-log-diverged"))
    assert finding["Subject"] == leader.name

    # as docs/reference/storage.md describes it
    reader = processes.lictor(tmp_path / "reader", name="reader")
    shutil.copytree(leader.data_dir / "raft" / "diverged-1", reader.data_dir / "raft")
    shutil.copy(leader.data_dir / "raft" / "peers.info", reader.data_dir / "raft")
    peers = json.dumps([f"127.0.0.1:{reader.ports.server}"])
    (reader.data_dir / "raft" / "peers.json").write_text(peers)
    reader.restart()
    try:
        assert keys(reader) == {"lost": 100}
    finally:
        reader.kill()
    shutil.rmtree(leader.data_dir / "raft" / "diverged-1")
    assert findings(down, "server-log-diverged") == []


def test_a_server_restarted_alone_serves_stale_data_with_its_true_age(start_cluster):
    cluster = start_cluster(3, "-hcl=raft_snapshot_threshold = 50")
    leader = cluster.leader()
    for _ in range(50):
        assert put(leader, "k", "1")
    fill(leader, "other", 20)
    assert put(leader, "k", "2")
    time.sleep(1)
    cluster.kill()
    leader.launch()
    assert wait_for("a stale read", lambda: keys(leader, "stale")) == {"k": 1, "other": 20}
    answer = leader.request("GET", "/v1/kv/k?stale&raw")
    assert answer.text == "2"
    assert int(answer.headers["x-consul-lastcontact"]) > 3_600_000
