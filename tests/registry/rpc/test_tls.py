"""Certificates as they are configured, and what the server port makes of them."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from support.mentions import Mentions
from support.protocols import Recorder

from lictor.raft.simulation.world import World
from lictor.raft.transport.frames import Hello, Refused, control_frame, decode_control
from lictor.raft.transport.handshake import RAFT_VERSIONS
from lictor.registry.errors import InvalidConfig
from lictor.registry.rpc.callee import Callee
from lictor.registry.rpc.codec import PREFACE, result_of, returned
from lictor.registry.rpc.listener import PortMultiplexer
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import Renew
from lictor.runtime.admission import HANDSHAKE_TIMEOUT, AdmissionControl
from lictor.runtime.rejections import Reason, Rejections
from lictor.runtime.tls import SecuredNetwork

from ..calls import PORT, Raft, make_handshake, refusals
from ..certificates import Authority, changed, configured, security


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ours"))


@pytest.fixture(scope="module")
def server(authority):
    return authority.issue("server.dc1.consul", "localhost")


@pytest.fixture(scope="module")
def client(authority):
    return authority.issue("client.dc1.consul")


@pytest.fixture(scope="module")
def foreign(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("theirs")).issue("server.dc1.consul")


ALL = {"verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True}


# -- files -------------------------------------------------------------------------------------


def test_without_settings_nothing_is_secured():
    plain = security()
    assert (plain.incoming(), plain.outgoing(), plain.https()) == (None, None, None)
    assert not plain.required
    assert plain.is_server(None)


def test_outgoing_streams_use_tls_if_configured(server):
    assert security(**server).outgoing() is None
    assert security(**server, verify_outgoing=True).outgoing().server_name is None
    named = security(**server, verify_server_hostname=True).outgoing()
    assert (named.server_name, named.context.check_hostname) == ("server.dc1.consul", True)


def test_a_client_agent_needs_no_certificate_to_trust_servers(server):
    own = security(ca_file=server["ca_file"], verify_outgoing=True)
    assert own.incoming() is None
    assert own.outgoing().context.verify_mode == ssl.CERT_REQUIRED


def test_a_directory_of_authorities_is_read_whole(authority, foreign, tmp_path):
    (tmp_path / "a.pem").write_bytes(authority.ca_file.read_bytes())
    (tmp_path / "b.pem").write_bytes(Path(foreign["ca_file"]).read_bytes())
    context = security(ca_path=str(tmp_path), verify_outgoing=True).outgoing().context
    assert context.cert_store_stats()["x509_ca"] == 2


def test_ca_files_may_have_non_ascii_comments(authority, tmp_path):
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes("# Főtanúsítvány\n".encode() + authority.ca_file.read_bytes())
    outgoing = security(ca_file=str(bundle), verify_outgoing=True).outgoing()
    assert len(outgoing.context.get_ca_certs()) == 1


def test_versions_and_suites_are_as_configured(server):
    context = security(
        **server,
        tls_min_version="TLSv1_3",
        tls_cipher_suites="TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    ).incoming()
    assert context.minimum_version is ssl.TLSVersion.TLSv1_3
    old = [each["name"] for each in context.get_ciphers() if each["protocol"] != "TLSv1.3"]
    assert old == ["ECDHE-RSA-AES256-GCM-SHA384"]
    assert security(**server).incoming().minimum_version is ssl.TLSVersion.TLSv1_2
    security(**server, tls_min_version="TLSv1_0")  # old, but the operator's choice


@pytest.mark.parametrize(
    ("wrong", "expected"),
    [
        (
            {"ca_file": "{0}/none.pem"},
            "CA file ... {0}/none.pem: no such",
        ),
        ({"ca_file": "{0}/junk.pem"}, "CA file {0}/junk.pem ... PEM"),
        ({"ca_file": "", "ca_path": "{0}/none"}, "ca_path {0}/none ... no files"),
        ({"cert_file": "{0}/none.pem"}, "cert_file ... {0}/none.pem: no such"),
        (
            {"cert_file": "{0}/junk.pem"},
            "certificate in {0}/junk.pem ... PEM",
        ),
        (
            {"key_file": "{0}/other-key.pem"},
            "another certificate",
        ),
        ({"key_file": "{0}/locked.pem"}, "key_file"),
        ({"tls_cipher_suites": "TLS_ODD"}, "unsupported cipher suite: TLS_ODD"),
    ],
)
def test_an_unusable_setting_is_named_in_the_error(server, client, tmp_path, wrong, expected):
    (tmp_path / "junk.pem").write_text("junk")
    (tmp_path / "other-key.pem").write_bytes(Path(client["key_file"]).read_bytes())
    (tmp_path / "locked.pem").write_text(
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n"
    )
    settings = server | {name: value.format(tmp_path) for name, value in wrong.items()}
    with pytest.raises(InvalidConfig) as caught:
        security(**settings, verify_outgoing=True)
    assert str(caught.value) == Mentions(expected.format(tmp_path))


def test_a_reload_that_fails_changes_nothing(server):
    config = configured(**server, **ALL)
    ours = security(config)
    before = ours.incoming()
    with pytest.raises(InvalidConfig):
        ours.apply_config(changed(config, cert_file="/nowhere.pem"))
    assert ours.incoming() is before
    ours.apply_config(config)
    assert ours.incoming() is not before


# -- the server port ---------------------------------------------------------------------------


class Port:
    """A server port with this security, and calls to it with that one."""

    def __init__(self, world, ours):
        self.world = world
        self.host = world.host("server")
        self.address = f"{self.host.address}:{PORT}"
        self.registry = CollectorRegistry()
        self.arrivals = AdmissionControl(Rejections(self.host.runtime.clock, self.registry))
        self.streams = []
        gate = PortMultiplexer(self.arrivals, ours)
        handshake = make_handshake(self.host.runtime)
        gate.open(raft=self.raft, calls=lambda arrival: Callee(handle, handshake, arrival))
        world.run(self.host.runtime.network.serve_stream(gate, self.host.address, PORT))

    def raft(self, arrival):
        self.streams.append(Raft(arrival))
        return self.streams[-1]

    def network(self, theirs):
        runtime = self.world.host("client").runtime
        return SecuredNetwork(runtime.network, runtime.clock, theirs.outgoing)

    async def call(self, theirs):
        """What comes of a call."""
        runtime = self.world.host("client").runtime
        callers = ConnectionPool(
            self.network(theirs), runtime.clock, make_handshake(runtime), Rejections(runtime.clock)
        )
        try:
            return result_of(await callers.call(self.address, Renew("answered")))
        except OSError as error:
            return error
        finally:
            await callers.close()

    async def speak_raft(self, theirs):
        """Whether a Raft stream is accepted, and the rejection if it is not."""
        host, _, port = self.address.rpartition(":")
        transport, peer = await self.network(theirs).connect_stream(
            Recorder, host, int(port), timeout=1.0
        )
        transport.write(control_frame(Hello("dc1", 2, 1, "", *RAFT_VERSIONS)))
        await asyncio.sleep(1.0)
        transport.abort()
        taken = [stream for stream in self.streams if stream.received]
        sent = peer.received
        return bool(taken), [decode_control(sent[5], sent[6:])] if sent else []

    def refused(self):
        return refusals(self.registry)


async def handle(call):
    return returned(call.session)


@pytest.fixture
def at():
    """Runs a scenario against a port."""

    def run(ours, scenario):
        with World(seed=1) as world:
            port = Port(world, ours)
            result = world.run(scenario(port))
            world.run(asyncio.sleep(HANDSHAKE_TIMEOUT + 1.0))
            assert (len(port.arrivals), port.arrivals.held) == (0, 0)
            return result

    return run


def test_with_certificates_on_both_sides_calls_and_raft_are_secured(at, server):
    async def scenario(port):
        theirs = security(**server, **ALL)
        return await port.call(theirs), await port.speak_raft(theirs), port.refused()

    assert at(security(**server, **ALL), scenario) == ("answered", (True, []), {})


def test_a_client_agent_calls_but_does_not_speak_raft(at, server, client):
    async def scenario(port):
        theirs = security(**client, **ALL)
        return await port.call(theirs), await port.speak_raft(theirs), port.refused()

    answer, (taken, received), refused = at(security(**server, **ALL), scenario)
    assert answer == "answered"
    assert not taken
    assert received == [Refused("only servers speak Raft, by their certificate")]
    assert refused == {Reason.WRONG_IDENTITY: 1.0}


def test_a_peer_without_a_certificate_is_rejected(at, server):
    async def scenario(port):
        theirs = security(ca_file=server["ca_file"], verify_outgoing=True)
        error = await port.call(theirs)
        taken, _ = await port.speak_raft(theirs)
        return error, taken, port.refused()

    error, taken, refused = at(security(**server, verify_incoming=True), scenario)
    assert isinstance(error, OSError)
    assert "certificate required" in str(error).lower().replace("_", " ")
    assert not taken
    assert refused == {Reason.TLS: 2.0}


def test_a_certificate_of_another_authority_is_rejected(at, server, foreign):
    async def scenario(port):
        return await port.speak_raft(
            security(**(foreign | {"ca_file": server["ca_file"]}), verify_outgoing=True)
        ), port.refused()

    (taken, _), refused = at(security(**server, **ALL), scenario)
    assert not taken
    assert refused == {Reason.TLS: 1.0}


def test_plaintext_is_refused_if_verify_incoming_is_set(at, server):
    async def scenario(port):
        return await port.call(security()), await port.speak_raft(security()), port.refused()

    error, (taken, received), refused = at(security(**server, verify_incoming=True), scenario)
    assert str(error) == "refused: TLS is required here"
    assert (taken, received) == (False, [Refused("TLS is required here")])
    assert refused == {Reason.PLAIN: 2.0}


def test_while_a_cluster_changes_over_plain_and_secured_streams_share_the_port(at, server):
    async def scenario(port):
        everybody = (security(), security(**server), security(**server, verify_outgoing=True))
        return [(await port.call(each), await port.speak_raft(each)) for each in everybody]

    assert at(security(**server), scenario) == [("answered", (True, []))] * 3


def test_a_tls_call_to_a_server_without_tls_is_refused(at, server):
    async def scenario(port):
        return await port.call(security(**server, verify_outgoing=True)), port.refused()

    error, refused = at(security(), scenario)
    assert isinstance(error, OSError)
    assert refused == {Reason.TLS: 1.0}


def test_only_a_server_of_this_datacenter_is_called(at, authority, server):
    async def scenario(port):
        asks = security(**server, verify_server_hostname=True)
        trusts = security(**server, verify_outgoing=True)
        return await port.call(asks), await port.call(trusts)

    error, answer = at(security(**authority.issue("server.dc2.consul")), scenario)
    assert "Hostname mismatch" in str(error)
    assert answer == "answered"


@pytest.mark.parametrize(
    "payload",
    [b"\x16", b"\x16\x03\x01\x02\x00" + bytes(300), b"\x16\x03\x01\xff\xff" + b"\xff" * 70_000],
    ids=["half a record", "no hello", "too long"],
)
def test_broken_handshakes_hold_nothing(at, server, payload):
    async def scenario(port):
        host, _, number = port.address.rpartition(":")
        transport, there = await port.network(security()).connect_stream(
            Recorder, host, int(number), timeout=1.0
        )
        transport.write(payload)
        await asyncio.wait_for(there.lost.wait(), HANDSHAKE_TIMEOUT + 1.0)
        return sum(port.refused().values())

    assert at(security(**server), scenario) == 1.0


def test_unknown_protocols_are_rejected_inside_tls_too(at, server):
    async def scenario(port):
        host, _, number = port.address.rpartition(":")
        network = port.network(security(**server, verify_outgoing=True))
        for words in (b"GET / HTTP/1.1\r\n\r\n", PREFACE[:2], b"\x16\x03\x01"):
            transport, there = await network.connect_stream(
                Recorder, host, int(number), timeout=1.0
            )
            transport.write(words)
            await asyncio.wait_for(there.lost.wait(), HANDSHAKE_TIMEOUT + 1.0)
        return port.refused()

    assert at(security(**server), scenario) == {Reason.MALFORMED: 2.0, Reason.SILENT: 1.0}


def test_a_new_certificate_counts_from_the_next_stream_on(at, authority, foreign, server):
    config = configured(**server, verify_incoming=True)
    ours = security(config)
    theirs = security(**foreign, verify_outgoing=True)

    async def scenario(port):
        before = await port.call(theirs)
        ours.apply_config(
            changed(config, **foreign)  # the operator moved to another authority
        )
        return before, await port.call(theirs)

    before, after = at(ours, scenario)
    assert isinstance(before, OSError)
    assert after == "answered"
