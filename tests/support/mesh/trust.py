"""Whether the roots of simulated agents accept each other's leaves."""

import asyncio
from contextlib import asynccontextmanager, suppress

from cryptography import x509

from lictor.connect.ca import certificates, spiffe

ROOTS = "/v1/agent/connect/ca/roots"
LEAF = "/v1/agent/connect/ca/leaf/"


def domains_of(roots):
    return {roots["TrustDomain"], *roots.get("OtherTrustDomains", ())}


def accepts(roots, leaf):
    """Whether a proxy with these ``roots`` accepts ``leaf``."""
    chain = x509.load_pem_x509_certificates(leaf["CertPEM"].encode())
    anchors = [certificates.read_certificate(each["RootCert"]) for each in roots["Roots"]]
    is_trusted = any(certificates.is_signed_by(each, root) for each in chain for root in anchors)
    return is_trusted and spiffe.parse(leaf["ServiceURI"]).trust_domain in domains_of(roots)


@asynccontextmanager
async def mutual_trust(*agents):
    """Check all the time that each agent's leaf is accepted by the roots that any had 2 s ago."""

    async def watch():
        views = []
        for _ in range(1000):
            views = [*views[-4:], [await cluster.get(name, ROOTS) for cluster, name in agents]]
            for cluster, name in agents:
                leaf = await cluster.call(name, "GET", f"{LEAF}web")
                assert all(accepts(roots, leaf) for roots in (*views[0], *views[-1]))
            await asyncio.sleep(0.5)

    watching = asyncio.create_task(watch())
    await asyncio.sleep(1)
    yield
    watching.cancel()
    with suppress(asyncio.CancelledError):
        await watching
