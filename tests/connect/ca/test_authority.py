"""What the authority signs, and what it refuses."""

import subprocess

import pytest
from cryptography import x509

from lictor.connect.ca import authority, certificates, spiffe
from lictor.connect.ca.authority import BadSettings, NotSigned, Settings
from lictor.connect.ca.certificates import Unusable, Validity

CLUSTER = "11111111-2222-3333-4444-555555555555"
DOMAIN = f"{CLUSTER}.consul"
NOW = 1_700_000_000
HOUR = 3600
KEY = certificates.make_key()
WEB = spiffe.ServiceIdentity(DOMAIN, "dc1", "web")


@pytest.fixture(scope="module")
def root():
    return authority.new_root(Settings(), cluster_id=CLUSTER, label="abcd1234", serial=7, now=NOW)


def request_for(uri, key=KEY):
    return certificates.make_request(certificates.read_key(key), uri=uri, name="x")


def signed(root, identity=WEB, *, now=NOW, serial=8, ttl=72 * HOUR):
    request, holder = authority.check_request(
        request_for(identity.uri), cluster_id=CLUSTER, datacenter="dc1"
    )
    return authority.sign(root, request, holder, serial=serial, now=now, ttl=ttl)


def openssl(*arguments, stdin=""):
    done = subprocess.run(["openssl", *arguments], input=stdin, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def extensions(pem):
    certificate = certificates.read_certificate(pem)
    return [(each.oid._name, each.critical) for each in certificate.extensions]


def test_root_matches_consuls_fields(root):
    certificate = certificates.read_certificate(root.certificate)
    assert certificate.subject.rfc4514_string() == "CN=pri-abcd1234.consul.ca.11111111.consul"
    assert certificate.issuer == certificate.subject
    assert certificate.serial_number == 7
    assert certificates.validity_of(certificate) == Validity(NOW - HOUR, NOW + 3653 * 24 * HOUR)
    assert extensions(root.certificate) == [
        ("keyUsage", True),
        ("basicConstraints", True),
        ("subjectKeyIdentifier", False),
        ("authorityKeyIdentifier", False),
        ("subjectAltName", False),
    ]
    own = certificates.subject_key_id(certificate)
    assert len(own) == 32
    assert own == certificates.key_id(certificate.public_key())


def test_leaf_matches_consuls_fields(root):
    leaf = signed(root)
    certificate = certificates.read_certificate(leaf.certificate)
    assert certificate.subject.rfc4514_string() == "CN=web.svc.default.11111111.consul"
    assert leaf.validity == Validity(NOW - HOUR, NOW - 60 + 72 * HOUR)
    assert leaf.lifetime_start == NOW - 60
    assert extensions(leaf.certificate) == [
        ("keyUsage", True),
        ("extendedKeyUsage", False),
        ("basicConstraints", True),
        ("subjectKeyIdentifier", False),
        ("authorityKeyIdentifier", False),
        ("subjectAltName", False),
    ]
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert list(names) == [x509.UniformResourceIdentifier(WEB.uri)]


@pytest.mark.parametrize(
    ("service", "name"),
    [
        ("Web_Front.x", "webfrontx.svc.default.11111111.consul"),
        ("a b", "ab.svc.default.11111111.consul"),
        ("é", ".svc.default.11111111.consul"),
        ("a" * 100, "a" * 36 + ".svc.default.11111111.consul"),
    ],
)
def test_common_names_are_valid_dns_names(service, name):
    assert authority.leaf_name(spiffe.ServiceIdentity(DOMAIN, "dc1", service)) == name


def test_an_agents_leaf_is_good_for_its_host_too(root):
    uri = spiffe.AgentIdentity("unknown.consul", "dc1", "n1").uri
    request, holder = authority.check_request(
        request_for(uri), cluster_id=CLUSTER, datacenter="dc1"
    )
    assert holder.trust_domain == DOMAIN  # set to ours: the agent cannot know it
    leaf = authority.sign(root, request, holder, serial=9, now=NOW, ttl=72 * HOUR)
    certificate = certificates.read_certificate(leaf.certificate)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["localhost"]
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [holder.uri]


@pytest.mark.parametrize(
    ("uri", "words"),
    [
        ("spiffe://other.consul/ns/default/dc/dc1/svc/web", "trust domain other.consul"),
        (f"spiffe://{DOMAIN}/ns/default/dc/dc2/svc/web", "datacenter dc2"),
        (f"spiffe://{DOMAIN}/ns/other/dc/dc1/svc/web", "namespace other"),
        (f"spiffe://{DOMAIN}", "neither a service nor an agent"),
        (f"spiffe://{DOMAIN}/gateway/mesh/dc/dc1", "neither a service nor an agent"),
        ("spiffe://x/y", "spiffe://x/y"),
    ],
)
def test_refuses_to_sign_foreign_identities(uri, words):
    with pytest.raises(NotSigned, match=words):
        authority.check_request(request_for(uri), cluster_id=CLUSTER, datacenter="dc1")


def test_refuses_a_request_that_its_key_did_not_sign():
    pem = request_for(WEB.uri)
    der = bytearray(x509.load_pem_x509_csr(pem.encode()).public_bytes(certificates_der()))
    der[-1] ^= 1
    forged = x509.load_der_x509_csr(bytes(der)).public_bytes(certificates_pem()).decode()
    with pytest.raises(NotSigned):
        authority.check_request(forged, cluster_id=CLUSTER, datacenter="dc1")


def certificates_der():
    return certificates.serialization.Encoding.DER


def certificates_pem():
    return certificates.serialization.Encoding.PEM


@pytest.mark.parametrize("pem", ["", "nope", "-----BEGIN CERTIFICATE REQUEST-----\nAA==\n" * 2])
def test_refuses_a_malformed_csr(pem):
    with pytest.raises(NotSigned):
        authority.check_request(pem, cluster_id=CLUSTER, datacenter="dc1")


def test_an_expired_root_signs_nothing(root):
    with pytest.raises(NotSigned, match="expired"):
        signed(root, now=NOW + 3654 * 24 * HOUR)


def verify(tmp_path, *, trusted, chain, leaf, at):
    for name, text in (("trusted", trusted), ("chain", chain), ("leaf", leaf)):
        (tmp_path / name).write_text(text)
    code, output = openssl(
        "verify", "-attime", str(at), "-CAfile", str(tmp_path / "trusted"),
        *(("-untrusted", str(tmp_path / "chain")) if chain else ()),
        "-purpose", "sslserver", str(tmp_path / "leaf"),
    )  # fmt: skip
    return code == 0, output


@pytest.mark.parametrize(
    ("kind", "bits"),
    [("ec", 256), ("ec", 384), pytest.param("rsa", 2048, marks=pytest.mark.slow)],
)
@pytest.mark.needs_openssl
def test_openssl_verifies_what_was_signed(tmp_path, kind, bits):
    settings = Settings(key_type=kind, key_bits=bits)
    root = authority.new_root(settings, cluster_id=CLUSTER, label="a", serial=7, now=NOW)
    leaf = signed(root).certificate
    good, output = verify(tmp_path, trusted=root.certificate, chain="", leaf=leaf, at=NOW)
    assert good, output
    late = NOW + 73 * HOUR
    assert not verify(tmp_path, trusted=root.certificate, chain="", leaf=leaf, at=late)[0]


@pytest.mark.needs_openssl
def test_cross_signing_lets_the_old_root_verify_new_leaves_for_a_week(tmp_path, root):
    new = authority.new_root(Settings(), cluster_id=CLUSTER, label="new", serial=9, now=NOW)
    bridge = authority.cross_sign(root, new.certificate, cluster_id=CLUSTER, serial=10, now=NOW)
    leaf = signed(new, ttl=8000 * HOUR).certificate

    def accepted(trusted, chain, at=NOW):
        good, _ = verify(tmp_path, trusted=trusted, chain=chain, leaf=leaf, at=at)
        return good

    assert accepted(new.certificate, "")
    assert accepted(root.certificate, bridge)
    assert not accepted(root.certificate, "")
    assert not accepted(root.certificate, bridge, at=NOW + 8 * 24 * HOUR)


def test_imports_a_supplied_root(root):
    given = Settings(private_key=root.private_key, root_certificate=root.certificate)
    again = authority.new_root(given, cluster_id=CLUSTER, label="x", serial=99, now=NOW)
    assert again.id == root.id


@pytest.mark.parametrize("case", ["key", "leaf", "late", "text"])
def test_refuses_an_invalid_supplied_root(root, case):
    certificate, key, now = root.certificate, root.private_key, NOW
    if case == "key":
        key = KEY
    elif case == "leaf":
        certificate, key = signed(root).certificate, KEY
    elif case == "late":
        now = NOW + 3654 * 24 * HOUR
    else:
        certificate = "nope"
    given = Settings(private_key=key, root_certificate=certificate)
    with pytest.raises(Unusable) as failure:
        authority.new_root(given, cluster_id=CLUSTER, label="x", serial=1, now=now)
    assert "PRIVATE" not in str(failure.value)


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"leaf_ttl": 60.0}, "LeafCertTTL.*minimum"),
        ({"leaf_ttl": 9e7}, "LeafCertTTL.*maximum"),
        ({"intermediate_ttl": 7200.0}, "IntermediateCertTTL.*3h"),
        ({"intermediate_ttl": 36e4}, "IntermediateCertTTL.*LeafCertTTL"),
        ({"key_type": "dsa"}, "PrivateKeyType.*dsa"),
        ({"key_bits": 123}, "PrivateKeyBits.*EC"),
        ({"key_type": "rsa"}, "PrivateKeyBits.*RSA"),
        ({"root_certificate": "x"}, "RootCert.*PrivateKey"),
    ],
)
def test_refuses_settings_that_cannot_work(settings, words):
    with pytest.raises(BadSettings, match=words):
        Settings(**settings).check()


def test_secrets_stay_out_of_reprs(root):
    given = Settings(private_key=root.private_key)
    assert "PRIVATE" not in repr(given) + repr(root)


@pytest.mark.parametrize(("kind", "bits", "enciphers"), [("ec", 256, False), ("rsa", 2048, True)])
def test_only_an_rsa_leaf_has_the_encipherment_usages(root, kind, bits, enciphers):
    """RFC 8813, section 3."""
    pem = request_for(WEB.uri, certificates.make_key(kind, bits))
    request, holder = authority.check_request(pem, cluster_id=CLUSTER, datacenter="dc1")
    leaf = authority.sign(root, request, holder, serial=8, now=NOW, ttl=HOUR)
    found = certificates.read_certificate(leaf.certificate).extensions
    usage = found.get_extension_for_class(x509.KeyUsage).value
    assert usage.digital_signature
    assert (usage.key_encipherment, usage.data_encipherment) == (enciphers, enciphers)
