"""HTTPS: the same API behind a bounded handshake with the current certificates."""

from __future__ import annotations

import asyncio
import ssl

import pytest
import trustme
from support.protocols import Echo, Recorder
from support.scenarios import run_by
from support.tls_contexts import client_context, server_context

from lictor.raft.simulation.world import World
from lictor.registry.http.server.tls import PLAIN, TLSConnections
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.rejections import Reason, Rejections
from lictor.runtime.tls import Outgoing, SecuredNetwork

PORT = 8501
CA = trustme.CA()


def play(scenario, context=lambda: server_context(CA), *, api=Echo):
    with World(seed=1) as world:

        async def story():
            host = world.host("server")
            arrivals = AdmissionControl(
                Rejections(host.runtime.clock), handshake_timeout=5.0, per_source=10
            )
            factory = TLSConnections(api, context, arrivals)
            await host.runtime.network.serve_stream(factory, host.address, PORT)

            async def connect(outgoing=None):
                runtime = world.host("client").runtime
                network = SecuredNetwork(runtime.network, runtime.clock, lambda: outgoing)
                return await network.connect_stream(Recorder, host.address, PORT, timeout=1.0)

            await scenario(connect, arrivals)
            await asyncio.sleep(6.0)
            assert len(arrivals) == 0

        world.run(story())


OURS = Outgoing(client_context(CA), "localhost")


@run_by(play)
async def test_https_serves_the_api_and_releases_the_handshake_slot(connect, arrivals):
    transport, client = await connect(OURS)
    transport.write(b"hello")
    await asyncio.sleep(1.0)
    assert client.received == b"hello"
    assert len(arrivals) == 0  # from here on the connection is counted with all others
    transport.close()


@pytest.mark.parametrize("secured", [True, False], ids=["close_notify", "FIN"])
def test_half_close_after_the_last_request_is_answered(secured):
    class Slow(Echo):
        def data_received(self, data):
            loop = asyncio.get_running_loop()
            loop.call_later(0.5, self.transport.write, data)
            loop.call_later(0.5, self.transport.close)

        def eof_received(self):
            return True

    async def scenario(connect, arrivals):
        transport, client = await connect(OURS)
        transport.write(b"hello")
        if secured:
            with pytest.raises(ssl.SSLWantReadError):
                transport._tls.unwrap()
            transport._flush()
        else:
            transport._below.write_eof()
        await asyncio.sleep(1.0)
        assert client.received == b"hello"
        assert client.lost.is_set()

    play(scenario, api=Slow)


@run_by(play)
async def test_plain_http_on_the_tls_port_gets_a_400(connect, arrivals):
    transport, client = await connect()
    transport.write(b"GET /v1/status/leader HTTP/1.1\r\n\r\n")
    await asyncio.sleep(1.0)
    assert (client.received, client.lost.is_set()) == (PLAIN, True)


def test_a_certificate_is_needed_on_both_sides():
    async def without(connect, arrivals):
        with pytest.raises(OSError, match="handshake"):
            await connect(OURS)

    async def anonymous(connect, arrivals):
        transport, client = await connect(OURS)
        transport.write(b"hello")
        await asyncio.sleep(1.0)
        assert client.lost.is_set()
        assert client.received == b""

    async def known(connect, arrivals):
        certificate = CA.issue_cert("cli.dc1.consul")
        transport, client = await connect(Outgoing(client_context(CA, certificate), "localhost"))
        transport.write(b"hello")
        await asyncio.sleep(1.0)
        assert client.received == b"hello"
        transport.close()

    play(without, lambda: None)
    play(anonymous, lambda: server_context(CA, verify=True))
    play(known, lambda: server_context(CA, verify=True))


def test_a_new_certificate_applies_to_the_next_connection():
    names = ["localhost", "other"]

    async def scenario(connect, arrivals):
        transport, client = await connect(OURS)
        with pytest.raises(ssl.SSLError):
            await connect(OURS)  # it is called otherwise now
        transport.write(b"still here")
        await asyncio.sleep(1.0)
        assert client.received == b"still here"
        transport.close()

    play(scenario, lambda: server_context(CA, names.pop(0)))


def test_pending_handshakes_are_limited_and_time_out():
    noted = []

    async def scenario(connect, arrivals):
        arrivals.refusals.note = lambda source, reason, detail: noted.append(reason)
        crowd = [await connect() for _ in range(15)]
        for transport, client in crowd:
            if not client.lost.is_set():  # some are too many, and gone
                transport.write(b"\x16")
        await asyncio.sleep(1.0)
        assert len(arrivals) == 10
        await asyncio.sleep(5.0)
        assert all(client.lost.is_set() for _, client in crowd)

    play(scenario)
    assert noted.count(Reason.CROWDED) == 5
    assert noted.count(Reason.SILENT) == 10
