import socket
import ssl
import threading
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.x509.oid import NameOID
from support.mentions import Mentions

from lictor.registry.hosts.certificates import (
    CannotIssue,
    CertificateSpec,
    Pair,
    issue,
    make_authority,
)

NOW = datetime(2026, 11, 24, tzinfo=UTC)


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def authority(lictor, home):
    assert lictor("tls", "ca", "create").code == 0
    return home


def names(path):
    certificate = x509.load_pem_x509_certificate(path.read_bytes())
    found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(one.value) for one in found]


def test_ca_create_writes_a_certificate_and_a_private_key(lictor, home):
    outcome = lictor("tls", "ca", "create")
    assert outcome.stdout == "==> Saved consul-agent-ca.pem\n==> Saved consul-agent-ca-key.pem\n"
    assert (home / "consul-agent-ca-key.pem").stat().st_mode & 0o777 == 0o600
    outcome = lictor("tls", "ca", "create")
    assert (outcome.code, outcome.stderr) == (1, Mentions("consul-agent-ca.pem ... exists"))


def test_certificates_begin_an_hour_early_and_last_their_days(lictor, authority):
    before = datetime.now(UTC).timestamp()
    lictor("tls", "ca", "create", "-domain=x", "-days=2")
    lictor("tls", "cert", "create", "-client", "-days=2")
    for name in ("x-agent-ca.pem", "dc1-client-consul-0.pem"):
        made = x509.load_pem_x509_certificate((authority / name).read_bytes())
        start, end = made.not_valid_before_utc.timestamp(), made.not_valid_after_utc.timestamp()
        assert before - 1 <= start + 3600 == end - 2 * 86_400 <= datetime.now(UTC).timestamp()


def test_an_authority_may_be_constrained(lictor, home):
    lictor(
        "tls", "ca", "create", "-domain=nc", "-name-constraint", "-additional-name-constraint=foo"
    )
    certificate = x509.load_pem_x509_certificate((home / "nc-agent-ca.pem").read_bytes())
    limits = certificate.extensions.get_extension_for_class(x509.NameConstraints).value
    assert [one.value for one in limits.permitted_subtrees] == ["foo", "nc", "localhost"]


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["-client"], ["client.dc1.consul", "localhost", "127.0.0.1"]),
        (["-cli"], ["cli.dc1.consul", "localhost"]),
        (
            ["-server", "-node=n", "-additional-dnsname=a.b", "-additional-ipaddress=::1"],
            ["server.dc1.consul", "n.server.dc1.consul", "a.b", "localhost", "::1", "127.0.0.1"],
        ),
    ],
)
def test_a_certificate_has_the_names_of_its_kind(lictor, authority, words, expected):
    outcome = lictor("tls", "cert", "create", *words)
    kind = words[0].removeprefix("-")
    assert outcome.stdout.endswith(
        "==> Using consul-agent-ca.pem and consul-agent-ca-key.pem\n"
        f"==> Saved dc1-{kind}-consul-0.pem\n==> Saved dc1-{kind}-consul-0-key.pem\n"
    )
    path = authority / f"dc1-{kind}-consul-0.pem"
    assert names(path) == expected
    subject = x509.load_pem_x509_certificate(path.read_bytes()).subject
    assert subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value == expected[0]


def test_certificates_are_numbered(lictor, authority):
    for number in range(2):
        assert (
            f"dc1-client-consul-{number}.pem" in lictor("tls", "cert", "create", "-client").stdout
        )


@pytest.mark.slow
def test_a_server_and_a_client_trust_each_other(lictor, authority):
    lictor("tls", "cert", "create", "-server")
    lictor("tls", "cert", "create", "-client")

    def context(purpose, kind):
        made = ssl.create_default_context(purpose, cafile="consul-agent-ca.pem")
        made.verify_mode = ssl.CERT_REQUIRED
        made.load_cert_chain(f"dc1-{kind}-consul-0.pem", f"dc1-{kind}-consul-0-key.pem")
        return made

    ours, theirs = socket.socketpair()
    server = context(ssl.Purpose.CLIENT_AUTH, "server")

    def serve():
        with server.wrap_socket(theirs, server_side=True) as secure:
            secure.sendall(secure.recv(4))

    thread = threading.Thread(target=serve)
    thread.start()
    client = context(ssl.Purpose.SERVER_AUTH, "client")
    with client.wrap_socket(ours, server_hostname="server.dc1.consul") as secure:
        secure.sendall(b"ping")
        assert secure.recv(4) == b"ping"
    thread.join()


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["cert", "create"], "-server ... -client ... -cli"),
        (["cert", "create", "-server", "-cli"], "-server ... -client ... -cli"),
        (["cert", "create", "-client", "-node=n"], "-node ... -server"),
        (["cert", "create", "-client", "-days=0"], "-days must be positive"),
        (["ca", "create", "-days=-1"], "-days must be positive"),
        (
            ["cert", "create", "-client"],
            "consul-agent-ca.pem ... no such file",
        ),
    ],
)
def test_invalid_certificate_requests_are_rejected(lictor, home, words, expected):
    outcome = lictor("tls", *words)
    assert (outcome.code, outcome.stderr) == (1, Mentions(expected))
    assert list(home.iterdir()) == []


def test_an_invalid_ip_address_is_rejected(lictor, authority):
    outcome = lictor("tls", "cert", "create", "-client", "-additional-ipaddress=x")
    assert outcome.stderr == "x is not an IP address\n"


def test_signing_requires_a_ca_with_its_matching_key():
    one, other = (make_authority(days=1, now=NOW) for _ in range(2))
    spec = CertificateSpec(names=["a"], addresses=[], usages=[])
    leaf = issue(one, spec, days=1, now=NOW)
    for wrong, expected in (
        (Pair(b"", one.key), "certificate"),
        (Pair(one.certificate, b""), "key"),
        (Pair(one.certificate, other.key), "does not belong"),
        (leaf, "not one of a CA"),
    ):
        with pytest.raises(CannotIssue, match=expected):
            issue(wrong, spec, days=1, now=NOW)


def test_a_ca_takes_a_common_name_and_a_cluster_id(lictor, home):
    for bad in ("-cluster-id=a/b", f"-common-name={'é' * 40}"):
        assert lictor("tls", "ca", "create", bad).code == 1
    assert lictor("tls", "ca", "create", "-common-name=Bakery", "-cluster-id=1-2").code == 0
    made = x509.load_pem_x509_certificate((home / "consul-agent-ca.pem").read_bytes())
    (name,) = made.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert (name.value, made.subject.rfc4514_string()[:9]) == ("spiffe://1-2.consul", "CN=Bakery")
