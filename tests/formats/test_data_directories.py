"""Real agents start on the data directories of each release, and restore its snapshot archive."""

from __future__ import annotations

import json
import tarfile

import pytest

from formats.agents import GOSSIP_KEY, HOSTS, MANAGEMENT, agents, send, tables, wait_for
from formats.samples import FIXTURES, stored_samples
from formats.values import differences
from lictor.registry.acl.authorizer import READ_ONLY
from lictor.registry.http.api.intentions.responses import go_time

VERSIONS = sorted(path.name for path in FIXTURES.glob("v*/"))

pytestmark = pytest.mark.parametrize("version", VERSIONS)


def expected(version, name):
    return json.loads((FIXTURES / version / f"{name}.json").read_text())


def unpack(version, role, agent):
    with tarfile.open(FIXTURES / version / f"{role}.tar.gz") as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        packed.extractall(agent.directory)


def without_agents(rows_by_table):
    """Without the rows of the two agents' own nodes: running agents rewrite those."""
    return {
        table: [row for row in rows if row.get("Node") not in HOSTS]
        for table, rows in rows_by_table.items()
    }


def without_added_policy(found, released):
    """``found`` without the read-only policy, which a leader adds to a state that lacks it."""
    if not isinstance(found, list) or READ_ONLY.name in str(released):
        return found
    return [row for row in found if not isinstance(row, dict) or row.get("Name") != READ_ONLY.name]


def assert_has_every_row(server, version, *, is_restored=False):
    released = without_agents(expected(version, "tables"))
    found = without_agents(tables(send(server, "GET", "/v1/snapshot").body))
    found["acl-policies"] = without_added_policy(found["acl-policies"], released["acl-policies"])
    # the leader soon adds the addresses of the services that are not transparent
    had_one = {row["Service"] for row in released.get("virtual-addresses", ())}
    found["virtual-addresses"] = [
        it for it in found["virtual-addresses"] if it["Service"] in had_one
    ]
    # it records the format if none is held, and a restore keeps the cluster's own record
    if is_restored or not any(row["Hold"] for row in released.get("cluster-format", ())):
        found["cluster-format"] = released["cluster-format"] = []
    for row in found["seeds"] if is_restored else ():  # it remembers the snapshot's cluster
        row["Names"] = [name for name in row["Names"] if not name.startswith("former-cluster/")]
    assert list(differences(released, found)) == []


def with_times_as_text(value):
    """A released response, with the times of intentions as clients can decode them."""
    if isinstance(value, list):
        return list(map(with_times_as_text, value))
    if not isinstance(value, dict):
        return value
    times = {key for key in ("LegacyCreateTime", "LegacyUpdateTime") if type(value.get(key)) is int}
    return {key: (go_time if key in times else with_times_as_text)(it) for key, it in value.items()}


def assert_responds_as_released(agent, responses, token):
    for path, released in responses.items():
        found = send(agent, "GET", path, token=token).json()
        found = without_added_policy(found, released)
        assert list(differences(with_times_as_text(released), found, path)) == []


def test_the_snapshot_archive_has_every_row_of_every_table(version):
    found = tables((FIXTURES / version / "archive.snap").read_bytes())
    assert list(differences(expected(version, "tables"), found)) == []


def test_a_table_that_is_empty_in_the_archive_has_rows_in_the_wire_samples(version):
    empty = {f"table/{name}" for name, rows in expected(version, "tables").items() if not rows}
    assert empty - {each["format"] for each in stored_samples(version) if each["value"]} == set()


@pytest.mark.slow
@pytest.mark.acceptance
def test_a_killed_server_and_client_agent_start_with_all_their_data(version, tmp_path):
    responses = expected(version, "responses")
    with agents(tmp_path) as (server, client):
        unpack(version, "server", server)
        unpack(version, "client", client)
        server.launch()
        wait_for(server, "/v1/kv/?keys&consistent")
        client.launch()  # with no address to join but that in its serf snapshot
        assert_has_every_row(server, version)
        assert_responds_as_released(server, responses["server"], MANAGEMENT)

        wait_for(
            client,
            "/v1/agent/checks",
            lambda all_: all_["cart-tcp"]["Status"] == "passing" and all_["cart-tcp"]["Output"],
            token="",
        )
        assert_responds_as_released(client, responses["client"], token="")
        keyrings = send(server, "GET", "/v1/operator/keyring").json()
        assert [keyring["Keys"] for keyring in keyrings] == [{GOSSIP_KEY: 1}, {GOSSIP_KEY: 2}]
        node = send(client, "GET", "/v1/agent/self").json()["Config"]["NodeID"]
        assert node in {row["ID"] for row in expected(version, "tables")["nodes"]}


@pytest.mark.slow
@pytest.mark.acceptance
def test_a_new_server_restores_the_snapshot_archive(version, tmp_path):
    with agents(tmp_path) as (server, _):
        server.launch()
        wait_for(server, "/v1/status/leader", token="")
        first = send(server, "PUT", "/v1/acl/bootstrap", token="").json()["SecretID"]
        archive = (FIXTURES / version / "archive.snap").read_bytes()
        send(server, "PUT", "/v1/snapshot", archive, token=first)
        assert_has_every_row(server, version, is_restored=True)
