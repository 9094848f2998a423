"""Real handshakes: an intermediate CA is a trust anchor everywhere, and for its own leaves only."""

import socket
import ssl
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from operator import methodcaller

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from support.mesh.worker_io import MemoryIO

from lictor.client.http import tls as cli_tls
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.ca import authority, certificates, spiffe
from lictor.connect.proxy.tls import contexts as mesh
from lictor.connect.proxycfg.snapshot import Leaf
from lictor.registry.config.security import TLSHTTPS, TLSConfig, TLSInternalRPC
from lictor.registry.rpc.tls import Security
from lictor.runtime.system import SystemDisk
from lictor.runtime.tls_context import client_context, new_context

NAME = "server.dc1.consul"
CLUSTER = "11111111-2222-3333-4444-555555555555"
DOMAIN = spiffe.trust_domain(CLUSTER)

ROOT = trustme.CA()
OURS = ROOT.create_child_ca()
SIBLING = ROOT.create_child_ca()
ISSUERS = pytest.mark.parametrize(
    ("issuer", "trusted"),
    [(OURS, True), (SIBLING, False), (ROOT, False)],
    ids=["anchor", "sibling", "root"],
)


def handshake(client, server, name=NAME):
    """Both ends after a handshake in memory; raises what the first to fail raises."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname=name), server.wrap_bio(up, down, True)
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert all(end.version() for end in ends)
    return ends


def verifies(client, server, name=NAME):
    try:
        handshake(client, server, name)
    except ssl.SSLCertVerificationError:
        return False
    return True


def peer(side, issuer, name=NAME):
    """Presents a leaf of ``issuer`` with its intermediates, and verifies nothing."""
    context = new_context(side, verify=False)
    issuer.issue_cert(name).configure_cert(context)
    return context


def pem_of(ca):
    return ca.cert_pem.bytes().decode()


@pytest.fixture(params=["ca_file", "ca_path"])
def anchor(request, tmp_path):
    """The setting that names a file or directory with nothing but our intermediate."""
    (tmp_path / "ca").mkdir()
    OURS.cert_pem.write_to_path(file := tmp_path / "ca" / "ca.pem")
    return {request.param: str(file if request.param == "ca_file" else file.parent)}


@pytest.fixture
def agent(anchor, tmp_path):
    """Its own certificate file ends with the sibling and the root, which that does not trust."""
    own = OURS.issue_cert(NAME).private_key_and_cert_chain_pem.bytes()
    (path := tmp_path / "own.pem").write_bytes(own + (pem_of(SIBLING) + pem_of(ROOT)).encode())
    files = {"cert_file": str(path), "key_file": str(path), "verify_incoming": True, **anchor}
    rpc = TLSInternalRPC(**files, verify_server_hostname=True)
    config = TLSConfig(internal_rpc=rpc, https=TLSHTTPS(**files))
    return Security(config, datacenter="dc1", domain="consul.", disk=SystemDisk())


@ISSUERS
def test_an_agent_trusts_only_what_its_intermediate_issued(agent, issuer, trusted):
    assert verifies(peer(ssl.PROTOCOL_TLS_CLIENT, issuer), agent.incoming()) == trusted
    assert verifies(peer(ssl.PROTOCOL_TLS_CLIENT, issuer), agent.https()) == trusted
    assert verifies(agent.outgoing().context, peer(ssl.PROTOCOL_TLS_SERVER, issuer)) == trusted


def test_server_names_are_checked_below_an_intermediate(agent):
    other = "client.dc1.consul"
    assert not verifies(agent.outgoing().context, peer(ssl.PROTOCOL_TLS_SERVER, OURS, other))
    for name in (NAME, other):
        _, accepted = handshake(peer(ssl.PROTOCOL_TLS_CLIENT, OURS, name), agent.incoming())
        assert agent.is_server(accepted) == (name == NAME)


@ISSUERS
def test_clients_trust_only_what_their_intermediate_issued(anchor, issuer, trusted):
    for client in (
        cli_tls.client_context(ConnectionSettings(address=NAME, **anchor)),
        client_context(ca_pem=pem_of(OURS)),
    ):
        assert verifies(client, peer(ssl.PROTOCOL_TLS_SERVER, issuer)) == trusted
        assert not verifies(client, peer(ssl.PROTOCOL_TLS_SERVER, issuer, "other.test"))


def test_a_trusted_leaf_is_no_issuer():
    issued = OURS.issue_cert("pinned.test")
    leaf = issued.cert_chain_pems[0].bytes()
    client = client_context(ca_pem=leaf.decode())
    abused = trustme.CA.from_pem(leaf, issued.private_key_pem.bytes())
    assert not verifies(client, peer(ssl.PROTOCOL_TLS_SERVER, abused))


def test_a_ca_without_key_usage_is_trusted_on_every_python():
    key, model = ec.generate_private_key(ec.SECP256R1()), ROOT._certificate
    bare = (
        x509.CertificateBuilder(model.subject, model.subject, key.public_key(), 1)
        .not_valid_before(model.not_valid_before_utc)
        .not_valid_after(model.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = certificates.certificate_pem(bare)
    ca = trustme.CA.from_pem(pem.encode(), certificates.key_pem(key).encode())
    assert verifies(client_context(ca_pem=pem), peer(ssl.PROTOCOL_TLS_SERVER, ca))


# -- the mesh ------------------------------------------------------------------------------------

NOW = int(datetime.now(UTC).timestamp())  # OpenSSL reads the real clock


def mesh_root(ca):
    key = ca.private_key_pem.bytes().decode()
    bundle = pem_of(ca) + pem_of(ROOT)  # only the first is the anchor
    settings = authority.Settings(private_key=key, root_certificate=bundle)
    return authority.new_root(settings, cluster_id=CLUSTER, label="a", serial=1, now=NOW)


def sidecar(signer, *trusted, chain="", domain=DOMAIN):
    key, identity = certificates.make_key(), spiffe.ServiceIdentity(domain, "dc1", "web")
    request = certificates.Request(certificates.read_key(key).public_key(), identity.uri)
    signed = authority.sign(signer, request, identity, serial=2, now=NOW, ttl=3600)
    leaf = Leaf(
        uri=identity.uri, serial="02", cert_pem=signed.certificate + chain, key_pem=key,
        valid_after="", valid_before="",
    )  # fmt: skip
    return mesh.contexts(MemoryIO(wall=0), leaf, [root.certificate for root in trusted])


@ISSUERS
def test_a_mesh_trusts_only_what_its_intermediate_signed(issuer, trusted):
    root = mesh_root(OURS)
    ours = sidecar(root, root)
    theirs = sidecar(mesh_root(issuer), root, chain=pem_of(issuer) + pem_of(ROOT))
    assert verifies(ours.client, theirs.server) == trusted
    assert verifies(theirs.client, ours.server) == trusted


def test_identities_are_checked_below_an_intermediate():
    root = mesh_root(OURS)
    foreign = sidecar(root, root, domain="other.consul")
    dialled, accepted = handshake(foreign.client, sidecar(root, root).server)
    assert mesh.identity_of(dialled, trust_domain=DOMAIN, wall=NOW).service == "web"
    with pytest.raises(mesh.BadPeer, match="another trust domain"):
        mesh.identity_of(accepted, trust_domain=DOMAIN, wall=NOW)


def test_a_rotation_between_intermediates_connects_both_and_ends_trust_in_the_old():
    old, new = mesh_root(OURS), mesh_root(SIBLING)
    link = authority.cross_sign(old, new.certificate, cluster_id=CLUSTER, serial=3, now=NOW)
    behind, rotated = sidecar(old, old), sidecar(new, old, new, chain=link)
    assert verifies(behind.client, rotated.server)
    assert verifies(rotated.client, behind.server)
    pruned = sidecar(new, new, chain=link)
    assert verifies(rotated.client, pruned.server)
    assert not verifies(behind.client, pruned.server)


def connected_sockets(stack):
    """Both ends of a TLS connection, which never block and have nothing left to read."""
    client = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=False)
    contexts, ends = (client, peer(ssl.PROTOCOL_TLS_SERVER, OURS)), []
    for context, plain in zip(contexts, socket.socketpair(), strict=True):
        plain.settimeout(0)
        end = context.wrap_socket(plain, context is not client, do_handshake_on_connect=False)
        ends.append(stack.enter_context(end))
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.recv(1)
    return ends


@pytest.mark.parametrize("use", [methodcaller("sendall", b"x"), methodcaller("recv", 1)])
def test_a_broken_connection_fails_no_other_of_its_thread(use, monkeypatch):
    monkeypatch.setattr(ssl.SSLContext, "sslsocket_class", ssl.SSLSocket)  # as outside the tests
    with ExitStack() as stack:
        (healthy, _), (broken, gone) = connected_sockets(stack), connected_sockets(stack)
        gone.close()
        with pytest.raises(ConnectionError):
            use(broken)
        with pytest.raises(ssl.SSLWantReadError):
            healthy.recv(1)
