"""A real Envoy verifies its agent, and follows the files with which it connects."""

import json
from contextlib import ExitStack

import pytest
import trustme
from support.envoy import Envoy, xds_agent
from support.processes import free_port
from support.sidecars import register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]


def write_pair(certificate, path):
    certificate.private_key_and_cert_chain_pem.write_to_path(path)


@pytest.fixture
def connect(tmp_path):
    """Starts an Envoy for an agent whose certificate is for ``name``; the arguments are CAs."""
    with ExitStack() as stack:

        def start(name, authority, trusted, issuer, *more):
            files = {each: tmp_path / f"{each}.pem" for each in ("agent", "ca", "trusted", "own")}
            files["trusted"] = tmp_path / "cas" / "trusted.pem"
            files["trusted"].parent.mkdir()
            write_pair(authority.issue_cert(name), files["agent"])
            write_pair(issuer.issue_cert("envoy"), files["own"])
            authority.cert_pem.write_to_path(files["ca"])
            trusted.cert_pem.write_to_path(files["trusted"])
            tls = dict.fromkeys(("cert_file", "key_file"), str(files["agent"]))
            tls |= {"ca_file": str(files["ca"]), "verify_incoming": True}
            port, config = free_port(), tmp_path / "tls.json"
            config.write_text(json.dumps({"ports": {"grpc_tls": port}, "tls": {"grpc": tls}}))
            agent = xds_agent(tmp_path, f"-config-file={config}")
            stack.callback(agent.kill)
            register(agent, "web", free_port())
            flags = [f"-grpc-addr=https://127.0.0.1:{port}", f"-grpc-ca-file={files['trusted']}"]
            flags += [f"-client-cert={files['own']}", f"-client-key={files['own']}"]
            envoy = Envoy(
                agent, ["-sidecar-for=web", "-credential-grace=3s", *flags, *more], tmp_path
            ).launch()
            stack.callback(envoy.kill)
            return envoy

        yield start


def test_another_certificate_of_the_ca_cannot_pose_as_the_agent(connect):
    authority = trustme.CA()
    envoy = connect("billing.example", authority, authority, authority)
    envoy.until(lambda: envoy.stat("local_agent.ssl.fail_verify_san"), "a refused name", seconds=20)
    assert not envoy.stat("local_agent.ssl.handshake$")  # connected_state is 1 during an attempt


def test_the_ca_and_the_client_certificate_are_followed(connect, tmp_path):
    authority, other = trustme.CA(), trustme.CA()
    envoy = connect("127.0.0.1", authority, other, other)
    envoy.until(lambda: envoy.stat("local_agent.ssl.fail_verify_error"), "a refusal", seconds=20)
    authority.cert_pem.write_to_path(tmp_path / "cas" / "trusted.pem")
    write_pair(authority.issue_cert("envoy"), tmp_path / "own.pem")
    envoy.start(seconds=20)
    assert envoy.stat("control_plane.connected_state") == 1
    assert envoy.stat("local_agent.ssl.handshake$")


@pytest.mark.parametrize("wrong", ["own.pem", "cas/trusted.pem"])
def test_an_envoy_whose_tls_is_refused_fails_closed_and_recovers(connect, tmp_path, wrong):
    authority, other = trustme.CA(), trustme.CA()
    directory = ("-grpc-ca-file=", f"-grpc-ca-path={tmp_path / 'cas'}")
    envoy = connect("127.0.0.1", authority, authority, authority, *directory).start()
    good, before = (tmp_path / wrong).read_bytes(), envoy.workers()
    write_pair(other.issue_cert("envoy"), tmp_path / wrong)
    envoy.until(lambda: envoy.stat("local_agent.*context_update_by_sds") > 2, "a reload")
    envoy.agent.kill()
    envoy.agent.start()
    envoy.until(lambda: envoy.workers() != before, "a new Envoy", seconds=30)
    envoy.until(lambda: b"INITIALIZING" in envoy.ask("/ready"), "a failing /ready")
    (tmp_path / wrong).write_bytes(good)
    envoy.start(seconds=20)
