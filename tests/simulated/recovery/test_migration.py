"""Restoring a snapshot of Consul's into a cluster: refusals, dry runs, and the mesh's CA."""

import asyncio
import json

import pytest
from cryptography import x509
from support.consul_snapshots import (
    INDEXES,
    INTENTION,
    KEY,
    NODE,
    SERVICE,
    TOKEN,
    archive,
    entry,
    intentions,
    record,
)
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.connect.ca import authority, certificates
from lictor.registry.model.commands.base import SERVER
from lictor.registry.snapshots.losses import LossNotAccepted

DRY_RUN = "/v1/lictor/snapshot/dry-run"
CHECK = "/v1/connect/intentions/check?source=x&destination=db"
CLUSTER_ID = "11111111-2222-3333-4444-555555555555"


def lossy(count):
    redirect = {"Kind": "service-resolver", "Redirect": {"Peer": "east"}}
    return archive(
        record(2, KEY),
        record(2, {**KEY, "Key": "a\x1b[2J\r\nX-Forged: é", "Namespace": "team"}),
        intentions("*", "*:deny"),
        *(entry({**redirect, "Name": f"r{number}"}) for number in range(count)),
    )


@simulated(3)
async def test_a_loss_that_could_widen_access_needs_the_flag_at_every_agent(cluster):
    await cluster.start_client()
    leader = await cluster.leader()
    state, snapshot = cluster.agents[leader].server.machine.state, lossy(3)
    for name in (leader, await cluster.follower(), "c"):

        async def written(name=name):
            return await cluster.put(name, "ours") == (200, b"true")

        await eventually(written)
        restore, dry_run = (f"{path}?allow-other-cluster" for path in ("/v1/snapshot", DRY_RUN))
        restored_at, own = state.restored_at, await cluster.snapshot(name)
        status, text = await cluster.request(name, "PUT", restore, snapshot)
        assert (status, text.count(b"\n"), b"accept-loss" in text) == (409, 4, True)
        assert b"\x1b" not in text
        for query, status in (("accept-loss=0", 409), ("accept-loss=x", 400), ("dry-run", 400)):
            assert await cluster.status(name, "PUT", f"{restore}&{query}", snapshot) == status
        assert await cluster.status(name, "PUT", DRY_RUN, snapshot[:-9]) == 500
        refused, accepted, clean = [
            json.loads((await cluster.request(name, "PUT", dry_run + query, body))[1])
            for query, body in (("", snapshot), ("&accept-loss", snapshot), ("", own))
        ]
        assert refused == {**accepted, "Refused": True}
        lists = ("Losses", "RevivedTokens", "Differences", "Interruptions")
        assert clean == {"Refused": False, "Mismatch": ""} | {name: [] for name in lists}
        assert (state.restored_at, list(state.kv.rows)[-1]) == (restored_at, "ours")

        status, body = await cluster.request(name, "PUT", f"{restore}&accept-loss", snapshot)
        assert (status, json.loads(body)) == (200, accepted)
        assert await cluster.get(name, "/v1/kv/?keys") == ["b/c"]
        assert await cluster.get(name, CHECK) == {"Allowed": False}


@simulated(1)
async def test_a_difference_that_could_widen_access_needs_the_flag_too(cluster):
    firewall = {"EnvoyExtensions": [{"Name": "builtin/wasm"}]}
    snapshot = archive(entry({"Kind": "service-defaults", "Name": "web", **firewall}))
    status, text = await cluster.request("s0", "PUT", "/v1/snapshot", snapshot)
    assert (status, b"builtin/wasm" in text) == (409, True)
    status, body = await cluster.request("s0", "PUT", DRY_RUN, snapshot)
    assert (status, json.loads(body)["Differences"][0]["Name"]) == (200, "service-defaults/web")
    assert await cluster.request("s0", "PUT", "/v1/snapshot?accept-loss", snapshot) == (200, b"")


@simulated(1)
async def test_the_leader_refuses_what_an_older_agent_forwards_unconverted(cluster):
    async def chunks(content):
        yield content

    server = cluster.agents["s0"].server
    with pytest.raises(LossNotAccepted, match="r0"):
        await server.restore_snapshot(chunks(lossy(1)), SERVER)
    assert not server.machine.state.restored_at
    assert await server.restore_snapshot(chunks(lossy(0)), SERVER) == {"key": 1}


@simulated(1, **{"acl.enabled": True, "acl.tokens.initial_management": "root"})
async def test_a_dry_run_needs_the_token_of_a_restore(cluster):
    async def is_allowed():
        return await cluster.status("s0", "PUT", f"{DRY_RUN}?token=root", lossy(1)) == 200

    await eventually(is_allowed)
    assert await cluster.status("s0", "PUT", DRY_RUN, lossy(1)) == 403


# -- the CA ----------------------------------------------------------------------------------------


def new_root(now, **settings):
    settings = authority.Settings(**settings)
    return authority.new_root(settings, cluster_id=CLUSTER_ID, label=f"{now}", serial=7, now=now)


def signed_by(root, other, now):
    return authority.cross_sign(root, other.certificate, cluster_id=CLUSTER_ID, serial=8, now=now)


def root_record(root, *chain, **more):
    stored = {"ID": root.id, "Name": "Root", "RootCert": root.certificate, "Active": True}
    more = {"IntermediateCerts": list(chain), "ExternalTrustDomain": CLUSTER_ID, **more}
    return record(13, {**INDEXES, **stored, **more})


def ca_archive(*roots, keys=(), provider="consul", **config):
    config = {"Provider": provider, "ClusterID": CLUSTER_ID, "Config": config, "State": None}
    return archive(
        *roots,
        *(record(14, {"PrivateKey": each.private_key, "IntermediateCert": ""}) for each in keys),
        record(15, {**INDEXES, **config}),
        record(16, {"Key": "connect-ca-builtin-serial", "Value": 5000}),
    )


async def migrated(cluster, snapshot):
    """The kinds of the losses, the roots, and the chain of a new leaf."""
    status, body = await cluster.request("s0", "PUT", "/v1/snapshot", snapshot)
    assert status == 200, body
    assert b"PRIVATE" not in body
    assert b"vault-secret" not in body

    async def has_a_ca():
        return (await cluster.get("s0", "/v1/connect/ca/roots"))["ActiveRootID"]

    await eventually(has_a_ca)
    roots = await cluster.get("s0", "/v1/connect/ca/roots")
    leaf = await cluster.get("s0", "/v1/agent/connect/ca/leaf/web")
    assert roots["TrustDomain"] == f"{CLUSTER_ID}.consul"
    chain = x509.load_pem_x509_certificates(leaf["CertPEM"].encode())
    assert chain[0].serial_number > 5000
    return [loss["Kind"] for loss in json.loads(body)["Losses"]] if body else [], roots, chain


def leads_to(chain, root):
    """Whether a peer that trusts only ``root`` can verify the leaf."""
    anchor = certificates.read_certificate(root.certificate)
    for certificate, issuer in zip(chain, [*chain[1:], None], strict=True):
        if certificates.is_signed_by(certificate, anchor):
            return True
        if issuer is None or not certificates.is_signed_by(certificate, issuer):
            break
    return False


with_ca = simulated(1, **{"connect.enabled": True})


def wall_time(cluster):
    return int(cluster.world.host("s0").clock.wall())


@pytest.mark.parametrize("key", [{}, {"key_type": "rsa", "key_bits": 2048}])
@with_ca
async def test_a_rotated_root_goes_on_signing_for_peers_of_both_roots(cluster, key):
    now = wall_time(cluster)
    old, new, unused = new_root(now - 9), new_root(now, **key), new_root(now - 1)
    rotated_out = b"\x01" + (62135596800 + now).to_bytes(8, "big") + INTENTION["CreatedAt"][9:]
    snapshot = ca_archive(
        root_record(old, Active=False, RotatedOutAt=rotated_out),
        root_record(new, signed_by(old, new, now), signed_by(new, unused, now)),
        keys=[old, unused, new],
        LeafCertTTL="2h",
    )
    losses, roots, chain = await migrated(cluster, snapshot)
    assert (losses, roots["ActiveRootID"], len(roots["Roots"])) == ([], new.id, 2)
    assert (leads_to(chain, new), leads_to(chain, old), len(chain)) == (True, True, 2)
    assert certificates.validity_of(chain[0]).length == 3600 + 7200 - 60
    signers = cluster.agents["s0"].server.machine.state.ca_signers.rows
    assert (signers[old.id].private_key, signers[old.id].rotated_out_at // 10**9) == ("", now)


@with_ca
async def test_a_secondary_goes_on_signing_with_its_intermediate(cluster):
    now = wall_time(cluster)
    primary, own = new_root(now - 9), new_root(now)
    snapshot = ca_archive(root_record(primary, signed_by(primary, own, now)), keys=[own])
    losses, roots, chain = await migrated(cluster, snapshot)
    assert losses == ["CA root key"]
    assert [(root["ID"], root["Active"]) for root in roots["Roots"]] == [(primary.id, True)]
    assert leads_to(chain, primary)


@pytest.mark.parametrize("provider", ["vault", "aws-pca", "consul"])
@with_ca
async def test_without_the_key_the_old_root_stays_trusted_beside_a_new_one(cluster, provider):
    now = wall_time(cluster)
    theirs = new_root(now)
    snapshot = ca_archive(root_record(theirs), provider=provider, Token="vault-secret")
    losses, roots, chain = await migrated(cluster, snapshot)
    by_activity = {root["Active"]: root["RootCert"] for root in roots["Roots"]}
    assert (losses, by_activity[False]) == (["CA provider"], theirs.certificate)
    assert leads_to(chain, authority.Root(by_activity[True], ""))
    assert cluster.agents["s0"].server.machine.state.ca_signers.rows[theirs.id].rotated_out_at


# -- settings --------------------------------------------------------------------------------------


def named_settings(report):
    return {each["Name"] for each in report["Differences"] if each["Kind"] == "setting"}


@pytest.mark.parametrize("has_mesh", [False, True])
@simulated(0)
async def test_a_dry_run_names_the_settings_that_the_records_need(cluster, has_mesh):
    await cluster.form(1, **{"connect.enabled": has_mesh})
    await cluster.start_client()
    await asyncio.sleep(3)
    root = new_root(10**9)
    native = record(0, NODE | {"Service": SERVICE | {"Connect": {"Native": True}}})
    for name in ("s0", "c"):
        for records, expected in (
            ([], set()),
            ([native], set() if has_mesh else {"connect.enabled"}),
            ([record(17, TOKEN)], {"acl.enabled"}),
        ):
            snapshot = ca_archive(root_record(root), record(0, NODE), *records, keys=[root])
            assert named_settings(await cluster.call(name, "PUT", DRY_RUN, snapshot)) == expected
