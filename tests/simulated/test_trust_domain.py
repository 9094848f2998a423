"""One trust domain over two datacenters: ``s0`` is in the primary, ``far`` in the secondary."""

from cryptography import x509
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.connect.ca import certificates

ROOTS = "/v1/connect/ca/roots"


async def form_both(cluster, servers):
    await cluster.form(servers, **{"primary_datacenter": "dc1", "connect.enabled": True})
    await cluster.add_datacenter()


async def until_same_roots(cluster, name="far"):
    async def are_same():
        theirs, ours = await cluster.get("s0", ROOTS), await cluster.get(name, ROOTS)
        return theirs["ActiveRootID"] == ours["ActiveRootID"] and ours

    return await eventually(are_same)


@simulated(1, form=form_both)
async def test_a_new_secondary_signs_under_the_primarys_root_and_follows_a_rotation(cluster):
    for bits in (384, 256):
        roots = await until_same_roots(cluster)
        leaf = await cluster.get("far", f"/v1/agent/connect/ca/leaf/web{bits}")
        assert f"//{roots['TrustDomain']}/ns/default/dc/dc2/" in leaf["ServiceURI"]
        chain = x509.load_pem_x509_certificates(leaf["CertPEM"].encode())
        root = next(each["RootCert"] for each in roots["Roots"] if each["Active"])
        assert certificates.is_signed_by(chain[0], chain[1])
        assert certificates.is_signed_by(chain[1], certificates.read_certificate(root))
        config = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": bits}}
        await cluster.call("s0", "PUT", "/v1/connect/ca/configuration", config)
