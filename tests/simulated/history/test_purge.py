"""What is left of a secret: in reads of the past, and in the files of the servers."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode

import pytest
import trustme
from support.polling import eventually
from support.simulated_acl import READER, ROOT, grant, with_acls
from support.simulated_cluster import WRITTEN, simulated

from lictor.raft.storage import schema
from lictor.raft.storage.sqlite import SqliteStorage

pytestmark = pytest.mark.slow

HISTORY = "/v1/lictor/history"
DEADLINE = 60


def certificate():
    issued = trustme.CA().issue_cert("a.test")
    return {
        "Kind": "inline-certificate",
        "Name": "a",
        "Certificate": issued.cert_chain_pems[0].bytes().decode(),
        "PrivateKey": issued.private_key_pem.bytes().decode(),
    }


def key_text(entry):
    return entry["PrivateKey"].splitlines()[1]


@pytest.fixture
def on_real_files(tmp_path, monkeypatch):
    """Gives a simulated host a real Raft directory, with an SQLite that zeroes nothing itself."""
    connect = schema.connect

    def without_secure_delete(path):
        db = connect(path)
        db.execute("PRAGMA secure_delete=OFF")
        db.execute("PRAGMA synchronous=OFF")
        return db

    monkeypatch.setattr(schema, "connect", without_secure_delete)

    def install(host, name):
        monkeypatch.setattr(host.disk, "storage", lambda: SqliteStorage(tmp_path / name))

    return install


def files_with(directory, secret):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)) for path in files if secret in path.read_bytes()}


@simulated()
async def test_a_purge_clears_the_files_of_every_server(cluster, world, tmp_path, on_real_files):
    servers = ["s0", "s1", "s2", "replica"]
    for name in servers:
        on_real_files(world.host(name), name)
    await cluster.form(3, raft_snapshot_threshold=30, raft_trailing_logs=20)
    replica = {"read_replica": True, "bootstrap_expect": None}
    await cluster.start("replica", **replica)
    leader, down = await cluster.leader(), await cluster.follower()

    def holders(secret):
        return {path.partition("/")[0] for path in files_with(tmp_path, secret)}

    async def churn():
        for number in range(50):
            assert await cluster.put(leader, f"k{number}") == WRITTEN
        await asyncio.sleep(5)

    small, large, entry = b"hunter2", b"swordfish", certificate()
    await cluster.put(leader, "secret/small", small)
    await cluster.put(leader, "secret/large", large * 5000)  # on overflow pages
    await cluster.call(leader, "PUT", "/v1/config", entry)
    await churn()
    await cluster.call(leader, "DELETE", "/v1/kv/secret/?recurse")
    await cluster.call(leader, "DELETE", "/v1/config/inline-certificate/a")
    await churn()
    assert holders(small) == holders(large) == set(servers)
    await cluster.stop(down)
    assert await cluster.call(leader, "DELETE", f"{HISTORY}/kv/secret/?recurse") == 2
    await asyncio.sleep(10)
    await cluster.stop("replica")  # after the purge, and before the cleaning
    await asyncio.sleep(DEADLINE - 10)
    assert holders(small) == holders(large) == {down, "replica"}

    await cluster.start(down)  # it needs a snapshot
    await cluster.start("replica", **replica)
    await asyncio.sleep(DEADLINE)
    assert holders(small) == holders(large) == set()

    # the parts of a restore are in the log, too
    await cluster.call(leader, "PUT", "/v1/snapshot", await cluster.snapshot(leader))
    await asyncio.sleep(1)
    assert holders(key_text(entry).encode()) == set(servers)
    assert await cluster.call(leader, "DELETE", f"{HISTORY}/config/inline-certificate/a") == 1
    await asyncio.sleep(DEADLINE)
    assert holders(key_text(entry).encode()) == set()

    for name in servers:
        await cluster.stop(name)
    for name in cluster.names:
        await cluster.start(name)
    assert len(await cluster.get(await cluster.leader(), "/v1/kv/k?keys")) == 50
    assert list(tmp_path.glob("*/damaged-*")) == []


@simulated(3, **{"history.enabled": False})
async def test_a_purge_needs_no_history_and_waits_for_a_full_disk(cluster, world):
    def holders():
        images = {name: world.host(name).disk.storage().image() for name in cluster.names}
        return {name for name, each in images.items() if "hunter2" in repr(vars(each))}

    leader, full = await cluster.leader(), await cluster.follower()
    await cluster.put(leader, "secret", b"hunter2")
    await cluster.put(leader, "secret", b"new")
    assert await cluster.call(leader, "DELETE", f"{HISTORY}/kv/secret") == 0
    await asyncio.sleep(1)
    world.host(full).disk.fill()
    await asyncio.sleep(DEADLINE)
    assert holders() == {full}
    world.host(full).disk.fill(free=2**39)
    await asyncio.sleep(2 * DEADLINE)
    assert holders() == set()


@simulated(1, primary_datacenter="dc1")
async def test_an_entry_is_purged_in_each_datacenter_by_itself(cluster):
    await cluster.add_datacenter()
    entry, path = certificate(), f"{HISTORY}/config/inline-certificate/a"

    async def until_far_has(count):
        async def has():
            return len(await cluster.get("far", path)) == count

        await eventually(has)

    await cluster.call("s0", "PUT", "/v1/config", entry)
    await until_far_has(1)
    await cluster.call("s0", "DELETE", "/v1/config/inline-certificate/a")
    await until_far_has(2)
    assert await cluster.status("s0", "DELETE", f"{path}?dc=unknown") == 500
    assert await cluster.status("s0", "GET", "/v1/lictor/audit/search?dc=unknown") == 500
    for name, through, datacenter in (("far", "s0", "dc2"), ("s0", "far", "dc1")):
        _, written = revisions = await cluster.get(name, path)
        assert key_text(entry) in json.dumps(revisions)
        assert await cluster.call(through, "DELETE", f"{path}?dc={datacenter}") == 1
        search = f"/v1/lictor/audit/search?operation=purge&dc={datacenter}"
        assert len(await cluster.get(through, search)) == 1
        assert [each.get("Purged") for each in await cluster.get(name, path)] == [None, True]
        at = f"?at={written['Index']}"
        assert await cluster.status(name, "GET", f"/v1/config/inline-certificate/a{at}") == 410
        assert await cluster.get(name, f"/v1/config/inline-certificate{at}") == []


@with_acls(1)
async def test_the_past_hides_the_secrets_that_an_entry_no_longer_has(cluster, monkeypatch):
    # as a release that accepted a secret key
    monkeypatch.setattr("lictor.registry.config_entries.validation.exposure_problems", lambda _: ())
    old, new = certificate(), certificate()
    jwks = b64encode(b'{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}').decode()
    headers = {"Set": {"X-Api-Key": "header-secret", "X-Team": "plain-header"}}
    match = {"HTTP": {"Header": [{"Name": "Authorization", "Exact": "match-secret"}]}}
    settings = {
        "protocol": "http",
        "envoy_tracing_json": '{"access_token":"json-secret"}',
        "envoy_dogstatsd_url": "udp://user:url-secret@127.0.0.1:1",
    }
    for entry in (
        old,
        {"Kind": "proxy-defaults", "Name": "global", "Config": settings},
        {"Kind": "jwt-provider", "Name": "idp", "JSONWebKeySet": {"Local": {"JWKS": jwks}}},
        {"Kind": "service-resolver", "Name": "web",
         "Subsets": {"auth": {"Filter": "Service.ID == plainfilter"}}, "DefaultSubset": "auth"},
        {"Kind": "service-router", "Name": "web",
         "Routes": [{"Match": match, "Destination": {"RequestHeaders": headers}}]},
    ):  # fmt: skip
        await cluster.manage("PUT", "/v1/config", entry)
    then = (await cluster.manage("GET", "/v1/config/service-router/web"))["ModifyIndex"]
    names = (
        "inline-certificate/a",
        "proxy-defaults/global",
        "jwt-provider/idp",
        "service-router/web",
    )
    paths = [
        *(f"{HISTORY}/config/{name}" for name in names),
        *(f"/v1/config/{name}?at={then}" for name in names),
        *(f"/v1/config/{name.partition('/')[0]}?at={then}" for name in names),
        f"/v1/config/inline-certificate?at={then}&filter=Name==a",
        f"/v1/discovery-chain/web?at={then}",
    ]
    keys = {key_text(old), jwks}
    credentials = {"header-secret", "match-secret", "json-secret", "url-secret"}
    always = {"plain-header", "plainfilter", old["Certificate"].splitlines()[1]}

    async def seen_by(secret):
        text = repr([await cluster.request("c", "GET", path, token=secret) for path in paths])
        return {each for each in (*keys, *credentials, *always, key_text(new)) if each in text}

    reads, writes = READER[:-1] + "2", READER[:-1] + "3"
    for secret, access in ((reads, "read"), (writes, "write")):
        rules = f'mesh = "{access}" service_prefix "" {{ policy = "{access}" }}'
        await grant(cluster, secret, rules)
    assert await seen_by(reads) == keys | credentials | always  # all are still live

    await cluster.manage("PUT", "/v1/config", new)
    for name in ("service-resolver/web", *reversed(names[1:])):
        await cluster.manage("DELETE", f"/v1/config/{name}")
    always.add(key_text(new))
    assert await seen_by(reads) == always
    assert await seen_by(writes) == always | credentials
    assert await seen_by(ROOT) == always | credentials | keys
    purge = ("c", "DELETE", f"{HISTORY}/config/{names[0]}")
    assert [await cluster.status(*purge, token=each) for each in (reads, writes)] == [403, 200]
    assert await seen_by(ROOT) == {"plain-header", "plainfilter", key_text(new), jwks} | credentials
