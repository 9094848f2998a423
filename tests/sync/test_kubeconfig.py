"""The Kubernetes credentials follow their files, and TLS is verified as kubectl does it."""

import json
import ssl
import traceback
from base64 import b64encode
from contextlib import closing, nullcontext
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

import pytest
import trustme
import urllib3.connection
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from kubernetes.config import incluster_config
from support.fake_kubernetes import FakeKubernetes
from support.kubernetes_objects import write_kubeconfig

from lictor.registry.acl.auth.http_client import RealHTTPClient
from lictor.registry.cluster.cloud_join import join_addresses
from lictor.runtime import kubeconfig
from lictor.runtime.interfaces import run_inline
from lictor.runtime.tls_context import load_identity
from lictor.sync import api
from lictor.sync.errors import KubernetesError, SyncError


def context_of(ca, clients=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(context)
    if clients:
        clients.configure_trust(context)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


@pytest.fixture
def kube(tmp_path):
    ca = trustme.CA()
    ca.cert_pem.write_to_path(tmp_path / "ca.crt")
    with closing(FakeKubernetes(tls=context_of(ca))) as fake:
        fake.ca = ca
        yield fake


def connect(folder, url, user):
    return api.connect(str(write_kubeconfig(folder / "config", url, user, "ca.crt")), lambda: 0.0)


@pytest.mark.parametrize("is_pod", [False, True])
def test_a_token_file_is_followed_and_a_rejected_token_rests(kube, tmp_path, monkeypatch, is_pod):
    file, kube.tokens = tmp_path / "token", {"first"}
    file.write_text("first\n")
    monkeypatch.setattr(kubeconfig, "SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setattr(incluster_config, "SERVICE_TOKEN_FILENAME", str(file))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(tmp_path / "ca.crt"))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", "")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(kube.server_port))
    user = {"tokenFile": "token"}
    cluster = api.connect("", lambda: 0.0) if is_pod else connect(tmp_path, kube.url, user)
    file.write_text("")
    assert cluster.cluster_id() == "one"
    kube.tokens = {"second"}
    for _ in range(5):
        with pytest.raises(KubernetesError, match="401"):
            cluster.cluster_id()
    file.write_text("second\r\n")
    assert (cluster.cluster_id(), kube.rejected) == ("one", ["first"])


def test_a_refused_request_is_repeated_with_a_plugin_s_new_token(kube, tmp_path):
    version = "client.authentication.k8s.io/v1"

    def issue(token):
        kube.tokens = {token}
        output = {"apiVersion": version, "kind": "ExecCredential", "status": {"token": token}}
        (tmp_path / "output").write_text(json.dumps(output))

    issue("first")
    plugin = {"apiVersion": version, "command": "cat", "args": ["output"]}
    cluster = connect(tmp_path, kube.url, {"exec": plugin})
    issue("second")
    assert (cluster.cluster_id(), kube.rejected) == ("one", ["first"])
    issue("hunter2\n")
    with pytest.raises(KubernetesError) as raised:
        cluster.cluster_id()
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("is_inline", [False, True])
def test_the_ca_and_the_client_certificate_are_followed(kube, tmp_path, is_inline):
    cluster = None
    for ca in (trustme.CA(), trustme.CA()):
        kube.tls, own, user = context_of(ca, ca), ca.issue_cert("sync"), {}
        ca.cert_pem.write_to_path(tmp_path / "ca.crt")
        parts = {"client-certificate": own.cert_chain_pems[0], "client-key": own.private_key_pem}
        for key, pem in parts.items():
            pem.write_to_path(tmp_path / key)
            user |= {f"{key}-data": b64encode(pem.bytes()).decode()} if is_inline else {key: key}
        if is_inline:
            write_kubeconfig(tmp_path / "config", kube.url, user, "ca.crt")
        cluster = cluster or connect(tmp_path, kube.url, user)
        assert cluster.cluster_id() == "one"


def test_a_certificate_for_another_address_is_refused(kube, tmp_path):
    kube.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    kube.ca.issue_cert("127.0.0.2").configure_cert(kube.tls)
    with pytest.raises(KubernetesError, match="match"):
        connect(tmp_path, kube.url, "token").cluster_id()


def test_a_changed_kubeconfig_does_not_lead_to_another_cluster(kube, tmp_path):
    cluster, path = connect(tmp_path, kube.url, "token"), tmp_path / "config"
    with closing(FakeKubernetes("two")) as other:
        config = json.loads(path.read_text()) | {"current-context": "other"}
        config["contexts"].append({"name": "other", "context": {"cluster": "other"}})
        config["clusters"].append({"name": "other", "cluster": {"server": other.url}})
        path.write_text(json.dumps(config))
        assert cluster.cluster_id() == "one"
        write_kubeconfig(path, other.url, "token")
        with pytest.raises(KubernetesError, match="another cluster"):
            cluster.cluster_id()
        other.uid = "one"
        assert cluster.cluster_id() == "one"


@pytest.mark.parametrize(
    "content",
    [
        *("", "{", "[secret]", "token: 'secret", "a: b"),
        {"token": "secret\nmore"},
        {"tokenFile": "two-lines"},
        {"tokenFile": "secret"},
        {"client-key": "secret"},
        {"client-key": "secret\nmore"},
        {"auth-provider": {"name": "oidc", "config": {"client-secret": "secret"}}},
        {"username": None, "password": "secret"},
    ],
)
def test_a_bad_kubeconfig_is_an_error_without_its_text(tmp_path, content):
    (tmp_path / "two-lines").write_text("secret\nmore\n")
    path = write_kubeconfig(tmp_path / "config", "https://127.0.0.1:1", content)
    if isinstance(content, str):
        path.write_text(content)
    with pytest.raises(SyncError) as raised:
        api.connect(str(path), lambda: 0.0)
    assert "secret" not in str(raised.value).replace(str(tmp_path), "")


def test_a_malformed_plugin_is_logged_without_its_entry(kube, tmp_path, caplog):
    variables = [{"name": "KEY", "value": "hunter2"}, {"name": "PROFILE"}]
    connect(tmp_path, kube.url, {"exec": {"apiVersion": "v1", "command": "true", "env": variables}})
    assert "value" in caplog.text
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize(("encoding", "is_read"), [("utf-8-sig", True), ("utf-16", False)])
def test_a_kubeconfig_from_windows_is_read_or_its_encoding_named(kube, tmp_path, encoding, is_read):
    path = write_kubeconfig(tmp_path / "config", kube.url, "token", "ca.crt")
    path.write_text(path.read_text() + "\r\n", encoding=encoding)
    with nullcontext() if is_read else pytest.raises(SyncError, match="UTF-8"):
        assert api.connect(str(path), lambda: 0.0).cluster_id() == "one"


def without_key_identifiers():
    """A CA and a server's context, like those of older EKS and GKE clusters."""
    now, pems = datetime.now(UTC), []
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("CN=ca", "CN=server")}
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    for name, extension in zip(keys, (x509.BasicConstraints(True, None), address), strict=True):
        names = map(x509.Name.from_rfc4514_string, ("CN=ca", name))
        builder = x509.CertificateBuilder(*names, keys[name].public_key(), len(name))
        builder = builder.not_valid_before(now - timedelta(1)).not_valid_after(now + timedelta(1))
        made = builder.add_extension(extension, critical=True).sign(keys["CN=ca"], SHA256())
        pems.append(made.public_bytes(Encoding.PEM).decode())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    key = keys["CN=server"].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    load_identity(context, pems[1], key.decode())
    return pems[0], context


async def test_certificates_need_no_key_identifiers(kube, tmp_path, monkeypatch):
    def strict(*, make=urllib3.connection.create_urllib3_context, **options):
        context = make(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT  # Python's default
        return context

    monkeypatch.setattr(urllib3.connection, "create_urllib3_context", strict)
    ca, kube.tls = without_key_identifiers()
    with pytest.raises(KubernetesError, match="verify failed"):
        connect(tmp_path, kube.url, "token").cluster_id()
    (tmp_path / "ca.crt").write_text(ca)
    with pytest.raises(urllib3.exceptions.SSLError, match="Key Identifier"):
        urllib3.PoolManager(ca_certs=f"{tmp_path}/ca.crt").request("GET", kube.url, retries=False)
    with pytest.raises(KubernetesError, match="match"):
        connect(tmp_path, f"https://localhost:{kube.server_port}", "token").cluster_id()

    assert connect(tmp_path, kube.url, "token").cluster_id() == "one"
    status = {"phase": "Running", "podIP": "10.1.0.1"}
    kube.put({"kind": "Pod", "metadata": {"name": "p", "namespace": "default"}, "status": status})
    query = f"provider=k8s kubeconfig={tmp_path}/config"
    assert await join_addresses([query], run_inline) == ["10.1.0.1"]
    # After `Connection: close`, aiohttp starts a TLS shutdown that can outlast this test's loop.
    kube.keep_alive = True
    assert await RealHTTPClient().ask(f"{kube.url}/api/v1/namespaces/a", ca_cert=ca, token="token")
