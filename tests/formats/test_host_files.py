"""A host keeps the credentials and the record of a take-over that a release has stored."""

from __future__ import annotations

import json

import pytest
from support.managed import start_enrolled
from support.simulated_cluster import simulated

from formats.host_files import (
    DATA,
    ENROLLED,
    GOSSIP_LOG,
    MOVED,
    credentials,
    read_files,
    take_over_consul,
    write_files,
)
from formats.samples import FIXTURES
from formats.values import differences


def each_release(name):
    paths = sorted(FIXTURES.glob(f"v*/{name}"))
    assert paths, name
    cases = [pytest.param(json.loads(path.read_text()), id=path.parent.name) for path in paths]
    return pytest.mark.parametrize("released", cases)


@each_release("hosts.json")
@simulated()
async def test_released_credentials_are_read_as_they_were_written(cluster, released):
    for name, host in released.items():
        disk = cluster.world.host(name).disk
        write_files(disk, host["files"])
        assert list(differences(host["credentials"], credentials(disk), name)) == []


@each_release("hosts.json")
@pytest.mark.parametrize("name", ENROLLED)
@simulated()
async def test_an_enrolled_host_starts_and_restores_its_pem_files(cluster, released, name):
    disk, files = cluster.world.host(name).disk, released[name]["files"]
    copies = {path: text for path, text in files.items() if path.endswith(".pem")}
    write_files(disk, files | dict.fromkeys(copies, ""))
    agent = await start_enrolled(cluster, name, bind_addr=cluster.world.host(name).address)
    assert agent.config.server == ENROLLED[name]
    assert read_files(disk, copies) == copies


@each_release("takeover.json")
@simulated()
async def test_a_run_of_consul_that_a_release_took_over_is_not_copied_again(cluster, released):
    disk = cluster.world.host(MOVED).disk
    write_files(disk, released | {f"{DATA}/services/later": "{}"})
    await take_over_consul(cluster)
    assert list(disk.names(DATA / "services")) == ["later"]

    write_files(disk, {GOSSIP_LOG: released[GOSSIP_LOG] * 2})  # Consul has run again
    await take_over_consul(cluster)
    assert not disk.names(DATA / "services")
