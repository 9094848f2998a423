"""The way back to Consul lists, on every server, each write since the import."""

import asyncio
from pathlib import Path
from uuid import UUID

import pytest
from support import consul_snapshots as consul
from support.simulated_cluster import simulated

from lictor.cli.commands.install.consul.dropped import INCOMPLETE, since_import
from lictor.registry.migration.inventory import IMPORTED_FILE

FILE, OLD = Path("/data/consul.snap"), Path("/opt/consul")
ROOT = str(UUID(int=1))
ACLS = {"acl.enabled": True, "acl.default_policy": "deny", "acl.tokens.initial_management": ROOT}
TOKENS = [str(UUID(int=100 + number)) for number in range(14)]


async def move(cluster, newest):
    """Only the server ``newest`` has the tokens, which were created after the others had moved."""
    cluster.expect(3, **ACLS)
    key = consul.record(2, consul.KEY | {"Key": "old", "Session": ""})
    plain = consul.TOKEN | {"Policies": None, "CreateIndex": 95, "ModifyIndex": 95}
    tokens = [
        consul.record(17, plain | {"AccessorID": each, "SecretID": f"f{each[1:]}"})
        for each in TOKENS
    ]
    for name in cluster.names:
        disk = cluster.world.host(name).disk
        disk.write_atomic(OLD / "serf/local.snapshot", b"")
        disk.write_atomic(OLD / "node-id", f"00000000-0000-4000-8000-00000000000{name[1]}".encode())
        newer = consul.archive(key, *tokens, index=95)
        disk.write_atomic(FILE, newer if name == newest else consul.archive(key))
    settings = {"import_snapshot": str(FILE), "consul_data_dir": str(OLD)}
    await asyncio.gather(*(cluster.start(name, **settings) for name in cluster.names))
    await asyncio.sleep(2)


def listed(cluster, name, folder, files=(IMPORTED_FILE, FILE.name)):
    (data_dir := folder / name).mkdir(exist_ok=True)
    for file in files:
        (data_dir / file).write_bytes(cluster.world.host(name).disk.read(FILE.parent / file))
    return since_import(cluster.agents[name].server.machine.state, data_dir)


@pytest.mark.parametrize("newest", ["s0", "s2"])
@simulated()
async def test_every_server_lists_every_write(cluster, *, newest, tmp_path):
    await move(cluster, newest)
    before = set(listed(cluster, newest, tmp_path))
    assert all(it.startswith("added: ") for it in before), (
        "only the built-in records that the file lacks"
    )
    for each in TOKENS:
        await cluster.manage("DELETE", f"/v1/acl/token/{each}")
    await cluster.manage("PUT", "/v1/kv/old", b"2")
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    await cluster.manage("PUT", "/v1/config", entry)
    outside = {"Node": "x", "Address": "10.9.9.9", "Service": {"Service": "db"}}
    await cluster.manage("PUT", "/v1/catalog/register", outside)
    query = await cluster.manage("POST", "/v1/query", {"Name": "q", "Service": {"Service": "db"}})
    # A later restore must hide none of them.
    await cluster.manage("PUT", "/v1/snapshot", await cluster.snapshot("s0", token=ROOT))
    await asyncio.sleep(2)
    for name in cluster.names:
        lines = set(listed(cluster, name, tmp_path)) - before
        assert lines == {
            *(f"deleted: token {each}" for each in TOKENS),
            "changed: key old",
            "added: config entry service-defaults/web",
            "added: external node x",
            "added: external service x/db",
            f"added: prepared query {query['ID'][:13]}... q",
        }


@simulated()
async def test_without_the_inventory_a_server_says_whether_its_list_is_whole(cluster, *, tmp_path):
    await move(cluster, "s2")
    await cluster.manage("DELETE", f"/v1/acl/token/{TOKENS[0]}")
    await asyncio.sleep(2)
    first, last = (listed(cluster, name, tmp_path, [FILE.name]) for name in ("s0", "s2"))
    assert INCOMPLETE in first
    assert INCOMPLETE not in last
    assert f"deleted: token {TOKENS[0]}" in last
