"""Real agents start on the data directories of each release, and restore its snapshot archive."""

from __future__ import annotations

import json

import pytest

from formats.agents import (
    GOSSIP_KEY,
    MANAGEMENT,
    agents,
    restore,
    send,
    tables,
    unpack,
    wait_for,
)
from formats.comparison import assert_has_every_row, without_added_policy
from formats.samples import FIXTURES, stored_samples
from formats.values import differences
from lictor.registry.http.api.intentions.responses import go_time

VERSIONS = sorted(path.name for path in FIXTURES.glob("v*/"))

ONLY_IN_CONSUL_1_8 = {
    "/v1/connect/intentions[0].Meta is missing",
    "/v1/connect/ca/configuration.Config.RotationPeriod is missing",
}
"""Releases up to 0.6.0 responded as Consul 1.8, with these fields, which are empty or unused."""

pytestmark = pytest.mark.parametrize("version", VERSIONS)


def expected(version, name):
    return json.loads((FIXTURES / version / f"{name}.json").read_text())


def with_times_as_text(value):
    """A released response, with the times of intentions as clients can decode them."""
    if isinstance(value, list):
        return list(map(with_times_as_text, value))
    if not isinstance(value, dict):
        return value
    times = {key for key in ("LegacyCreateTime", "LegacyUpdateTime") if type(value.get(key)) is int}
    return {key: (go_time if key in times else with_times_as_text)(it) for key, it in value.items()}


def assert_responds_as_released(agent, responses, token):
    changed = set()
    for path, released in responses.items():
        found = send(agent, "GET", path, token=token).json()
        found = without_added_policy(found, released)
        changed.update(differences(with_times_as_text(released), found, path))
    assert changed - ONLY_IN_CONSUL_1_8 == set()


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
        unpack(FIXTURES / version / "server.tar.gz", server.directory)
        unpack(FIXTURES / version / "client.tar.gz", client.directory)
        server.launch()
        wait_for(server, "/v1/kv/?keys&consistent")
        client.launch()  # with no address to join but that in its serf snapshot
        assert_has_every_row(server, expected(version, "tables"))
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
        restore(server, (FIXTURES / version / "archive.snap").read_bytes())
        assert_has_every_row(server, expected(version, "tables"), is_restored=True)
