"""The data of a killed cluster of each release opens whole; see ``killed_clusters.py``."""

from __future__ import annotations

import io
import json
from contextlib import closing

import pytest
from support.releases import FORMAT_OF

from formats.agents import (
    CLIENT,
    GOSSIP_KEY,
    HOSTS,
    agents,
    restore,
    send,
    state_of,
    tables,
    unpack,
    wait_for,
)
from formats.comparison import assert_has_every_row
from formats.killed_clusters import FOLDER, LEGACY_SECRET, cluster_agents, wait_for_voters
from formats.values import describe, differences
from formats.wire_types import read_snapshot_frame
from lictor.raft.messages import EntryKind
from lictor.raft.storage import SqliteStorage
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.format_hold import MARKED_FORMAT
from lictor.registry.snapshots.archive import verify

CLUSTERS = sorted(path.name.removesuffix(".tar.xz") for path in FOLDER.glob("*.tar.xz"))


@pytest.fixture(params=CLUSTERS)
def commits(request, tmp_path):
    """The releases that wrote a cluster's data, which is unpacked in ``tmp_path``."""
    unpack(FOLDER / f"{request.param}.tar.xz", tmp_path)
    return request.param.split("-")


def log_of(data_dir):
    with closing(SqliteStorage(data_dir / "raft")) as storage:
        return storage.open(new_node_id=0).entries


def contents(state):
    """Everything in a snapshot of ``state``: rows, tombstones, indexes, history and audit log."""
    return [describe(read_snapshot_frame(frame)) for frame in state.snapshot().frames()]


def has_passed(check):
    return check["Status"] == "passing" and check["Output"]


def test_every_released_format_has_a_cluster():
    assert {FORMAT_OF[name] for name in CLUSTERS if name in FORMAT_OF} == set(FORMAT_OF.values())


@pytest.mark.usefixtures("commits")
def test_the_log_gives_the_state_that_the_release_had(tmp_path):
    archive = (tmp_path / "archive.snap").read_bytes()
    last_index = verify(io.BytesIO(archive)).index
    logs = [log_of(tmp_path / name / "data") for name in HOSTS if name != CLIENT]
    complete_logs = [log for log in logs if log[-1].index >= last_index]
    assert len(complete_logs) >= 2
    for log in complete_logs:
        machine = FSM()
        for entry in log:
            if entry.kind == EntryKind.COMMAND and entry.index <= last_index:
                machine.apply([(entry.index, entry.data)])
        assert contents(machine.state) == contents(state_of(archive))


@pytest.mark.slow
@pytest.mark.acceptance
def test_all_agents_start_on_their_data(commits, tmp_path):
    released = tables((tmp_path / "archive.snap").read_bytes())
    with cluster_agents(tmp_path) as members:
        server, client, *other_servers = members
        for agent in members:
            agent.launch()  # with no address to join but those in its data
        wait_for_voters(server)
        for agent in (server, *other_servers):
            wait_for(agent, "/v1/kv/?keys&consistent")
            assert_has_every_row(agent, released)

        status = send(server, "GET", "/v1/lictor/operator/format").json()
        first_format = FORMAT_OF[commits[0]]
        assert status["Hold"] == (first_format >= MARKED_FORMAT)
        assert not status["Hold"] or status["Format"] == first_format

        # It probes the agent's own HTTP port, which may open after its first run.
        wait_for(client, "/v1/agent/checks", lambda found: has_passed(found["cart-tcp"]))
        for path, answer in json.loads((tmp_path / "client.json").read_text()).items():
            assert list(differences(answer, send(client, "GET", path, token="").json(), path)) == []
        keyrings = send(server, "GET", "/v1/operator/keyring").json()
        assert {key for keyring in keyrings for key in keyring["Keys"]} == {GOSSIP_KEY}

        key = f"/v1/kv/app/by-{commits[-1]}/kept"
        assert send(client, "PUT", key, "new").json()
        assert send(client, "GET", f"{key}?raw", token=LEGACY_SECRET).text == "new"
        assert client.request("PUT", key, "", {"X-Consul-Token": LEGACY_SECRET}).status == 403


@pytest.mark.slow
@pytest.mark.acceptance
@pytest.mark.usefixtures("commits")
def test_a_new_server_restores_the_snapshot(tmp_path):
    archive = (tmp_path / "archive.snap").read_bytes()
    (tmp_path / "new").mkdir()
    with agents(tmp_path / "new") as (server, _):
        restore(server, archive)
        assert_has_every_row(server, tables(archive), is_restored=True)
