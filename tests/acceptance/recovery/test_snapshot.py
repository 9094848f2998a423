"""Snapshots as an operator knows them: a cluster is saved, lost, and restored into another."""

from __future__ import annotations

import io
import json
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

import pytest
from support import processes
from support.agent_pair import sides
from support.polling import wait_for, wait_for_more
from support.process_cluster import put
from support.processes import Agent
from support.todays_consul import as_in_1_8

from lictor.registry.snapshots.archive import verify

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

ours, theirs = sides()  # not the worker's shared agents: a restore replaces their state


def run(*command: str) -> str:
    """What a command printed, which must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def lictor(agent: Agent, *words: str) -> str:
    """What our command printed, asked of ``agent``."""
    *words_before, file = words
    address = f"-http-addr={agent.address}"
    return run(*processes.lictor_command(), *words_before, address, file)


def register(agent: Agent, number: int) -> None:
    agent.put(
        "/v1/catalog/register",
        {
            "Node": f"outside-{number}",
            "Address": f"10.0.0.{number}",
            "NodeMeta": {"rack": str(number)},
            "Service": {"ID": f"db-{number}", "Service": "db", "Port": 5432, "Tags": ["a", "ü"]},
            "Checks": [
                {"Node": f"outside-{number}", "CheckID": "c", "Name": "c", "Status": "warning"}
            ],
        },
    )


def fill(agent: Agent) -> None:
    """Something of everything that a snapshot holds."""
    for number in range(300):
        agent.put(f"/v1/kv/app/{number}", bytes([number % 256]) * number)
    for number in range(1, 4):
        register(agent, number)
    # not on the agent's own node: where another one restores it, that is another node of its name
    session = {"Name": "held", "TTL": "3600s", "Node": "outside-1", "NodeChecks": []}
    held = agent.put("/v1/session/create", session).json()["ID"]
    agent.put(f"/v1/kv/lock?acquire={held}&flags=7", b"\x00\xff")
    rule = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
    made = agent.request("POST", "/v1/connect/intentions", json.dumps(rule))
    assert made.status == 200, made.text


def shown(agent: Agent) -> dict[str, Any]:
    """All of it as the API shows it; but for the servers themselves, which differ."""
    names = {node["Node"] for node in agent.get("/v1/catalog/nodes")}
    outside = sorted(name for name in names if name.startswith("outside-"))
    return {
        "kv": agent.get("/v1/kv/?recurse"),
        "nodes": [agent.get(f"/v1/catalog/node/{name}") for name in outside],
        "health": agent.get("/v1/health/service/db"),
        "sessions": [row["ID"] for row in agent.get("/v1/session/list")],
        "intentions": agent.get("/v1/connect/intentions"),
    }


def test_a_cluster_that_was_lost_comes_back_as_it_was_saved(start_cluster, tmp_path):
    old = start_cluster(3)
    fill(old.servers[0])
    expected = shown(old.leader())
    follower = old.followers()[0]
    file = tmp_path / "backup.snap"
    assert "Saved and verified snapshot to index" in lictor(follower, "snapshot", "save", str(file))
    assert file.stat().st_mode & 0o777 == 0o600
    old.kill()

    new = start_cluster(3)
    register(new.servers[0], 9)
    assert put(new.servers[0], "of-the-new-one", "x")
    client = new.add_client("client")
    client.launch()
    wait_for("the client to know the servers", lambda: put(client, "ready", "x"))
    assert client.request("PUT", "/v1/snapshot", file.read_bytes()).status == 409
    restored = lictor(client, "snapshot", "restore", "-allow-other-cluster", str(file))
    assert restored == "Restored snapshot\n"
    for server in new.servers:
        answer = server.request("GET", "/v1/kv/of-the-new-one?consistent")
        assert answer.status == 404
        assert shown(server) == expected

    def servers_are_registered() -> bool:
        found = {row["Node"] for row in new.servers[0].get("/v1/catalog/service/consul")}
        return {server.name for server in new.servers} <= found

    wait_for("the new servers in the catalog", servers_are_registered)
    for server in new.servers:
        server.kill()
    for server in new.servers:
        server.launch()
    new.leader()
    wait_for("a server that answers", lambda: put(new.servers[0], "after", "x"))
    assert new.servers[1].get("/v1/kv/app/7?consistent")[0]["Value"] is not None


def test_a_restore_under_load_loses_no_acknowledgement_after_it_and_keeps_none_before(
    start_cluster, tmp_path
):
    cluster = start_cluster(3)
    leader = cluster.leader()
    for number in range(200):
        assert put(leader, f"saved/{number}", "x" * 1000)
    archive = leader.request("GET", "/v1/snapshot").body
    assert verify(io.BytesIO(archive)).index > 200
    acknowledged: dict[str, tuple[float, float]] = {}
    running = True

    def write(server: Agent) -> None:
        number = 0
        while running:
            number += 1
            began = time.monotonic()
            if put(server, f"load/{server.name}/{number}", "y"):
                acknowledged[f"load/{server.name}/{number}"] = (began, time.monotonic())

    writers = [threading.Thread(target=write, args=(server,)) for server in cluster.servers]
    for writer in writers:
        writer.start()
    try:
        wait_for_more("writes before", acknowledged, 50)
        began = time.monotonic()
        answer = cluster.servers[0].request("PUT", "/v1/snapshot", archive, timeout=60.0)
        ended = time.monotonic()
        wait_for_more("writes after", acknowledged, 50)
    finally:
        running = False
        for writer in writers:
            writer.join()
    assert (answer.status, answer.text) == (200, "")
    states = [
        {row["Key"] for row in server.get("/v1/kv/?recurse&consistent")}
        for server in cluster.servers
    ]
    assert states[0] == states[1] == states[2]
    found = states[0]
    assert {f"saved/{number}" for number in range(200)} <= found
    before = {key for key, (_, done) in acknowledged.items() if done < began}
    after = {key for key, (start, _) in acknowledged.items() if start > ended}
    assert len(before) > 10
    assert len(after) > 10
    assert not before & found
    assert after <= found


@pytest.mark.needs_consul
def test_the_real_consul_reads_our_archives(start_cluster, tmp_path):
    binary = processes.consul_binary()
    cluster = start_cluster(1)
    leader = cluster.leader()
    file = tmp_path / "ours.snap"
    address = f"-http-addr={leader.address}"
    assert "Saved and verified" in run(binary, "snapshot", "save", address, str(file))
    ours = run(*processes.lictor_command(), "snapshot", "inspect", str(file))
    theirs = run(binary, "snapshot", "inspect", str(file))
    assert ours.split()[:-1] == [*theirs.split(), "Datacenter", "dc1", "ClusterID"]
    assert run(binary, "snapshot", "restore", address, str(file)) == "Restored snapshot\n"


def test_a_leader_saves_by_its_schedule_and_a_snapshot_agent_by_its_own(make_agent, tmp_path):
    scheduled, local = tmp_path / "scheduled", tmp_path / "local"
    local.mkdir()
    block = f'snapshot {{ interval = "300ms" retain = 2 }} local_storage {{ path = "{scheduled}" }}'
    agent = make_agent("saves", arguments=(f"-hcl=snapshot_agent {{ {block} }}",))
    agent.start()
    words = ["snapshot", "agent", "-interval=300ms", "-retain=2", f"-local-path={local}"]
    saver = subprocess.Popen(
        [*processes.lictor_command(), *words, f"-http-addr={agent.address}"],
        stdout=subprocess.DEVNULL,
    )
    try:
        for directory in (scheduled, local):
            seen: set[str] = set()

            def four_were_made(directory: Path = directory, seen: set[str] = seen) -> bool:
                seen.update(path.name for path in directory.glob("consul-*.snap"))
                return len(seen) >= 4

            wait_for("four snapshots", four_were_made)
            newest = max(directory.glob("consul-*.snap"))
            assert newest.stat().st_mode & 0o777 == 0o600
            assert len(list(directory.glob("consul-*.snap"))) <= 3
    finally:
        saver.terminate()
        assert saver.wait(timeout=20) == 0


def test_a_torn_snapshot_file_is_skipped_without_data_loss(make_agent):
    agent = make_agent(
        "torn",
        arguments=("-hcl=raft_snapshot_threshold = 100", "-hcl=raft_trailing_logs = 10"),
    )
    agent.start()
    for number in range(400):
        agent.put(f"/v1/kv/k/{number}", "x" * 50)
    directory = agent.data_dir / "raft" / "snapshots"
    wait_for("two snapshots", lambda: len(list(directory.glob("*.snap"))) == 2)
    agent.kill()
    newest = max(directory.glob("*.snap"))
    newest.write_bytes(newest.read_bytes()[: newest.stat().st_size // 2])
    agent.restart()
    assert len(agent.get("/v1/kv/k/?keys")) == 400
    assert "damaged file ignored" in agent.log()
    for number in range(400, 800):
        agent.put(f"/v1/kv/k/{number}", "x" * 50)
    agent.kill()
    newest = max(directory.glob("*.snap"))
    newest.write_bytes(b"")
    agent.restart()
    assert len(agent.get("/v1/kv/k/?keys")) == 800


def fill_more(agent: Agent) -> None:
    """What :func:`fill` has not, and only a real Consul shows just so."""
    fill(agent)
    agent.put(
        "/v1/catalog/register",
        {
            "Node": "outside-1",
            "Address": "10.0.0.1",
            "SkipNodeUpdate": True,
            "Service": {
                "Kind": "connect-proxy",
                "ID": "db-proxy",
                "Service": "db-proxy",
                "Port": 21000,
                "Weights": {"Passing": 3, "Warning": 1},
                "Proxy": {
                    "DestinationServiceName": "db",
                    "Config": {"n": 1, "f": 0.5, "l": ["a"]},
                    "Upstreams": [{"DestinationName": "web", "LocalBindPort": 1234}],
                },
            },
            "Check": {
                "Node": "outside-1",
                "CheckID": "http",
                "Name": "http",
                "Status": "critical",
                "Definition": {"HTTP": "http://x", "Interval": "10s", "Header": {"a": ["b"]}},
            },
        },
    )


ENTRIES: list[dict[str, Any]] = [
    {
        "Kind": "proxy-defaults",
        "Name": "global",
        "Config": {"protocol": "http", "n": 1, "f": 0.5, "deep": {"a": [1, "x"]}},
        "MeshGateway": {"Mode": "local"},
        "Expose": {"Paths": [{"ListenerPort": 80, "Path": "/x", "LocalPathPort": 81}]},
    },
    {"Kind": "service-defaults", "Name": "web", "Protocol": "http"},
    {"Kind": "service-defaults", "Name": "far", "Protocol": "tcp", "ExternalSNI": "x.y"},
    {
        "Kind": "service-resolver",
        "Name": "web",
        "ConnectTimeout": "3s",
        "DefaultSubset": "v1",
        "Subsets": {"v1": {"Filter": "Service.Meta.v == 1", "OnlyPassing": True}},
        "Failover": {"*": {"Service": "db", "Datacenters": ["dc1"]}},
    },
    {"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "web"}},
    {
        "Kind": "service-splitter",
        "Name": "web",
        "Splits": [{"Weight": 50.5, "ServiceSubset": "v1"}, {"Weight": 49.5, "Service": "db"}],
    },
    {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/a", "Header": [{"Name": "x", "Exact": "y"}]}},
                "Destination": {"Service": "db", "RequestTimeout": "15s", "NumRetries": 3},
            }
        ],
    },
    {
        "Kind": "ingress-gateway",
        "Name": "in",
        "TLS": {"Enabled": True},
        "Listeners": [{"Port": 8080, "Protocol": "http", "Services": [{"Name": "web"}]}],
    },
    {
        "Kind": "terminating-gateway",
        "Name": "out",
        "Services": [{"Name": "ext", "CAFile": "/ca", "SNI": "s"}, {"Name": "*"}],
    },
]
QUERIES: list[dict[str, Any]] = [
    {
        "Name": "q1",
        "Service": {
            "Service": "db",
            "Failover": {"NearestN": 2, "Datacenters": ["dc2"]},
            "Near": "_agent",
            "Tags": ["a", "!b"],
            "NodeMeta": {"a": "b"},
        },
        "DNS": {"TTL": "10s"},
    },
    {
        "Name": "t-",
        "Template": {"Type": "name_prefix_match", "Regexp": "^t-(.*)$"},
        "Service": {"Service": "${match(1)}"},
    },
]


def rule(agent: Agent) -> None:
    """What rules the cluster: config entries, prepared queries, autopilot; and where a node is."""
    for entry in ENTRIES:
        assert agent.put("/v1/config", entry).json() is True, entry
    for query in QUERIES:
        assert agent.request("POST", "/v1/query", json.dumps(query)).status == 200
    settings = {"MinQuorum": 3, "MaxTrailingLogs": 251, "LastContactThreshold": "300ms"}
    assert agent.put("/v1/operator/autopilot/configuration", settings).json() is True
    coord = {"Vec": [0.1, *[0.0] * 7], "Error": 1, "Adjustment": 0.5, "Height": 1e-05}
    agent.put("/v1/coordinate/update", {"Node": "outside-1", "Coord": coord})
    wait_for(
        "the coordinate",
        lambda: agent.request("GET", "/v1/coordinate/node/outside-1").status == 200,
    )


def rules_shown(agent: Agent) -> dict[str, Any]:
    """The same as the API shows it."""
    kinds = dict.fromkeys(entry["Kind"] for entry in ENTRIES)
    return {
        "proxies": agent.get("/v1/catalog/connect/db"),
        "queries": agent.get("/v1/query"),
        "autopilot": agent.get("/v1/operator/autopilot/configuration"),
        "places": [row for row in agent.get("/v1/coordinate/nodes") if row["Node"] == "outside-1"],
        **{kind: agent.get(f"/v1/config/{kind}") for kind in kinds},
    }


def test_a_snapshot_of_a_real_consul_is_restored(ours, theirs):
    fill_more(theirs)
    rule(theirs)
    expected = as_in_1_8(shown(theirs) | rules_shown(theirs))
    archive = theirs.request("GET", "/v1/snapshot").body
    answer = ours.request("PUT", "/v1/snapshot", archive)
    assert (answer.status, answer.text) == (200, "")
    assert "x-lictor-left-out" not in answer.headers
    found = as_in_1_8(shown(ours) | rules_shown(ours))
    for name, value in expected.items():
        assert without_hashes(found[name]) == without_hashes(value)


def without_hashes(value: Any) -> Any:
    """``value`` without what an intention's hash and index are: theirs has a record for each."""
    if isinstance(value, list):
        return [without_hashes(each) for each in value]
    if isinstance(value, dict) and "SourceName" in value:
        return {k: v for k, v in value.items() if k not in {"Hash", "CreateIndex", "ModifyIndex"}}
    return value


def bad_archives(archive: bytes) -> dict[str, bytes]:
    """Ways in which an archive can be none."""
    flipped = bytearray(archive)
    flipped[len(flipped) // 2] ^= 0x55
    return {
        "empty": b"",
        "text": b"this is no archive at all",
        "cut": archive[: len(archive) // 2],
        "flipped": bytes(flipped),
        "trailing": archive + b"x" * 40,
    }


@pytest.mark.parametrize("name", ["empty", "text", "cut", "trailing"])
def test_bad_archives_are_refused_as_consul_refuses_them(name, ours, theirs):
    refusals = []
    for agent in (ours, theirs):
        agent.put("/v1/kv/kept", "x")
        bad = bad_archives(agent.request("GET", "/v1/snapshot").body)[name]
        answer = agent.request("PUT", "/v1/snapshot", bad)
        assert agent.get("/v1/kv/kept")[0]["Key"] == "kept"
        refusals.append((answer.status, answer.text))
    assert [status for status, _ in refusals] == [500, 500]


def test_a_flipped_byte_changes_nothing(ours):
    archive = ours.request("GET", "/v1/snapshot").body
    ours.put("/v1/kv/kept-all-the-same", "x")
    answer = ours.request("PUT", "/v1/snapshot", bad_archives(archive)["flipped"])
    assert answer.status == 500
    assert ours.get("/v1/kv/kept-all-the-same")
