"""One trust domain over two datacenters: ``s0`` is in the primary, ``far`` in the secondary."""

import asyncio
import itertools
import time

import pytest
import trustme
from cryptography import x509
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.connect.ca import certificates, intermediates
from lictor.registry.errors import PermissionDenied
from lictor.registry.model.operator.federation import SignIntermediate

pytestmark = pytest.mark.slow

ROOTS, CONFIGURATION = "/v1/connect/ca/roots", "/v1/connect/ca/configuration"
MESH = {"primary_datacenter": "dc1", "connect.enabled": True}
SERVICES = (f"web{number}" for number in itertools.count())


async def form_both(cluster, servers):
    await cluster.form(servers, **MESH)
    await cluster.add_datacenter()


async def active_root(cluster, name):
    roots = (await cluster.get(name, ROOTS))["Roots"] or ()
    return next((root["RootCert"] for root in roots if root["Active"]), None)


async def until_followed(cluster, name="far"):
    """The primary's active root, once ``name`` has it too."""
    root = await eventually(lambda: active_root(cluster, "s0"))

    async def is_same():
        return await active_root(cluster, name) == root

    await eventually(is_same, within=30)
    return root


async def signs_under(cluster, root, name="far"):
    leaf = await cluster.call(name, "GET", f"/v1/agent/connect/ca/leaf/{next(SERVICES)}")
    own, issuer, *_ = x509.load_pem_x509_certificates(leaf["CertPEM"].encode())
    assert "/dc/dc2/" in leaf["ServiceURI"]
    assert certificates.is_signed_by(own, issuer)
    return certificates.is_signed_by(issuer, certificates.read_certificate(root))


async def rotate(cluster, name, bits):
    config = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": bits}}
    await cluster.call(name, "PUT", CONFIGURATION, config)


def status_of(cluster, name="far"):
    return cluster.servers[name].leader.require_ca().health.status


def keys_of(cluster, name):
    signers = cluster.servers[name].machine.state.ca_signers.rows.values()
    return {signer.private_key for signer in signers} - {""}


@simulated(1, form=form_both)
async def test_a_secondary_follows_rotations_and_restores_and_outlasts_the_primary(cluster):
    first = await until_followed(cluster)
    assert await signs_under(cluster, first)
    assert not keys_of(cluster, "s0") & keys_of(cluster, "far")
    theirs, ours = await cluster.snapshot("s0"), await cluster.snapshot("far")

    await rotate(cluster, "s0", 384)
    await asyncio.sleep(1)
    assert await signs_under(cluster, await active_root(cluster, "s0"))
    await cluster.call("far", "PUT", "/v1/snapshot", ours)
    assert await signs_under(cluster, await until_followed(cluster))
    await cluster.call("s0", "PUT", "/v1/snapshot", theirs)
    await asyncio.sleep(2)
    assert await signs_under(cluster, first)

    cluster.wipe("s0")
    await cluster.restart("far")
    await asyncio.sleep(15)
    assert status_of(cluster).state == "failing"
    assert await signs_under(cluster, first)
    roots = await cluster.get("far", ROOTS)
    await cluster.start("s0")
    await eventually(lambda: status_of(cluster).state == "halted")
    assert await cluster.get("far", ROOTS) == roots
    await cluster.call("s0", "PUT", "/v1/snapshot", theirs)
    await eventually(lambda: status_of(cluster).state == "replicating", within=2)

    cluster.crash("s0", "far")
    await cluster.start("far", datacenter="dc2", primary_datacenter="dc2", retry_join=None)
    assert await signs_under(cluster, first)
    await rotate(cluster, "far", 384)
    assert await active_root(cluster, "far") != first
    assert (await cluster.get("far", ROOTS))["TrustDomain"] == roots["TrustDomain"]


@simulated(1, **MESH | MANAGED)
async def test_an_intermediate_needs_write_on_acls_or_the_operator(cluster):
    await eventually(lambda: active_root(cluster, "s0"))
    cluster_id = (await cluster.get("s0", ROOTS))["TrustDomain"].removesuffix(".consul")
    key = certificates.read_key(certificates.make_key())
    request = certificates.make_request(key, uri=intermediates.uri_of(cluster_id), name="x")

    def sign(secret):
        return cluster.servers["s0"].with_token(secret).operate(SignIntermediate(request, "dc2"))

    weak = 'acl = "read" operator = "read" mesh = "write" service_prefix "" { policy = "write" }'
    for secret in ("", "unknown", await cluster.create_token(weak)):
        with pytest.raises(PermissionDenied):
            await sign(secret)
    assert (await sign(await cluster.create_token('operator = "write"'))).certificate

    await cluster.add_datacenter(**{"acl.tokens.agent_recovery": ROOT})
    await eventually(lambda: "no replication token" in status_of(cluster).last_error_message)
    body = {"Token": await cluster.create_token('acl = "write"')}
    await cluster.call("far", "PUT", "/v1/agent/token/replication", body, token=ROOT)
    await until_followed(cluster)


@simulated()
async def test_auto_encrypt_works_in_a_secondary_across_a_rotation(cluster, tmp_path, monkeypatch):
    ca, authority, server = trustme.CA(), tmp_path / "ca.pem", tmp_path / "server.pem"
    ca.cert_pem.write_to_path(authority)
    issued = ca.issue_cert("server.dc1.consul", "server.dc2.consul")
    issued.private_key_and_cert_chain_pem.write_to_path(server)
    # OpenSSL checks lifetimes by the real clock
    monkeypatch.setattr("lictor.raft.simulation.world.EPOCH", time.time() - 600)  # noqa: TID251
    verifying = {
        "tls.defaults.ca_file": str(authority),
        "tls.defaults.verify_server_hostname": True,
    }
    serving = {
        "tls.defaults.cert_file": str(server),
        "tls.defaults.key_file": str(server),
        "tls.defaults.verify_incoming": True,
        "auto_encrypt.allow_tls": True,
    }
    cluster.expect(1, **MESH | verifying)
    for name in ("s0", "far", "c"):
        cluster.install(name, (authority, server))
    await cluster.start("s0", **serving)
    await cluster.add_datacenter(**serving)
    client = await cluster.start_client(
        datacenter="dc2", retry_join=["far"], **{"auto_encrypt.tls": True}
    )
    await eventually(lambda: cluster.writes("c"))
    first = client.port.security.auto_certificate
    await rotate(cluster, "s0", 384)
    await eventually(lambda: client.port.security.auto_certificate is not first)
    await cluster.restart("far")
    await eventually(lambda: cluster.writes("c"))
    assert await signs_under(cluster, await until_followed(cluster), "c")
