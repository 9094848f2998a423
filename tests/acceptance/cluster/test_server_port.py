"""A real server whose server port gets every kind of bad input at once, from unauthenticated peers.

It goes on answering, and afterwards it is as it was: no stream, no memory, a handful of log lines.
"""

from __future__ import annotations

import random
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from support import processes
from support.polling import SECONDS, wait_for
from support.processes import Agent

from lictor.raft.membership import Configuration
from lictor.raft.messages import SnapshotHeader
from lictor.raft.transport.frames import CONTROL, Fetch, Hello, control_frame
from lictor.raft.transport.handshake import RAFT_VERSIONS
from lictor.registry.rpc.codec import (
    HEAD,
    PREFACE,
    decode_outcome,
    frame,
    handshake_frame,
    result_of,
    split,
)
from lictor.registry.rpc.protocol import Returned, ServerStatus, Status
from lictor.registry.rpc.versions import VERSIONS

SOURCES = [f"127.0.0.{number}" for number in range(2, 12)]
ROUNDS = 60
IDLE = 1500
GROWTH = 16 * 1024 * 1024
"""Bytes that a server may keep of all this: allocators hold on to what they may use again."""

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
HANDSHAKE = PREFACE + handshake_frame(Hello("dc1", 0, 0, "", *VERSIONS))


class RawClients:
    """Connections to one port, from several addresses."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.open: list[socket.socket] = []
        self._chooser = random.Random(5)

    def connect(self, source: str = "") -> socket.socket:
        stream = socket.socket()
        stream.settimeout(SECONDS)
        stream.bind((source or self._chooser.choice(SOURCES), 0))
        stream.connect(("127.0.0.1", self.port))
        return stream

    def send(self, *words: bytes) -> None:
        """Say it, one word after the other, and hang up."""
        with self.connect() as stream:
            try:
                for word in words:
                    stream.sendall(word)
                stream.settimeout(0.05)
                stream.recv(4096)
            except OSError:
                return  # it was sent away: good

    def abort(self, word: bytes) -> None:
        """Say it and vanish with a reset."""
        stream = self.connect()
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with suppress(OSError):  # it may have been quicker
            stream.sendall(word)
        stream.close()

    def stay(self, word: bytes, source: str = "") -> None:
        """Say it and stay, for as long as one is suffered."""
        try:
            self.open.append(self.connect(source))
            self.open[-1].sendall(word)
        except OSError:
            return

    def close(self) -> None:
        for stream in self.open:
            stream.close()


def server_status(clients: RawClients) -> ServerStatus:
    """What the server says of itself to anybody."""
    received = bytearray()
    with clients.connect() as stream:
        stream.sendall(HANDSHAKE + frame(1, Status()))
        while True:
            received += stream.recv(4096)
            for call_id, payload in split(received):
                if call_id == 1:
                    outcome = decode_outcome(payload)
                    assert isinstance(outcome, Returned)
                    reported: ServerStatus = result_of(outcome, ServerStatus)
                    return reported


def hello_of_tls() -> bytes:
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(incoming, outgoing, server_hostname="x")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def descriptors(agent: Agent) -> int:
    assert agent.process is not None
    return len(list(Path(f"/proc/{agent.process.pid}/fd").iterdir()))


def refused(agent: Agent) -> dict[str, float]:
    """The counts of refused streams, by reason."""
    text = agent.request("GET", "/v1/agent/metrics?format=prometheus").text
    lines = [each for each in text.splitlines() if each.startswith("lictor_raft_refused_streams")]
    pairs = [line.rsplit(" ", 1) for line in lines if "_total{" in line]
    return {name.split('"')[1]: float(value) for name, value in pairs}


def bad_inputs(clients: RawClients, raft_id: int) -> list[Callable[[], None]]:
    noise = random.Random(7).randbytes(100_000)
    hello = control_frame(Hello("dc1", 77, raft_id, "127.0.0.1:1", *RAFT_VERSIONS))
    fetch = control_frame(Fetch(SnapshotHeader(5, 1, Configuration((77,))), 0))
    return [
        lambda: clients.send(noise),
        lambda: clients.send(b"GET / HTTP/1.1\r\n\r\n"),
        lambda: clients.send(struct.pack(">IBB", 0xFFFFFF, 1, CONTROL) + noise),
        lambda: clients.send(PREFACE + HEAD.pack(0xFFFFFFFF, 0) + noise),
        lambda: clients.send(hello_of_tls()),
        lambda: clients.send(control_frame(Hello("dc7", 77, raft_id, ""))),
        lambda: clients.send(control_frame(Hello("dc1", 77, raft_id, "", 8, 9))),
        lambda: clients.send(PREFACE + handshake_frame(Hello("dc7", 0, 0, ""))),
        lambda: clients.send(PREFACE + handshake_frame(Hello("dc1", 0, 0, "", 98, 99))),
        lambda: clients.send(hello, fetch * 200),
        lambda: clients.send(hello, struct.pack(">IBB", 8_000_000, 1, 2) + noise),
        lambda: clients.send(HANDSHAKE, HEAD.pack(8_000_000, 1) + noise),
        lambda: clients.send(HANDSHAKE, b"".join(frame(n, Status()) for n in range(1, 2000))),
        lambda: clients.abort(hello),
        lambda: clients.abort(b"\x16\x03\x01"),
        lambda: clients.abort(HANDSHAKE + frame(1, Status())),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "key", ["", "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="], ids=["open", "keyed"]
)
def test_unauthenticated_peers_leak_no_resources(tmp_path: Path, key: str) -> None:
    agent = processes.lictor(
        tmp_path, name="besieged", arguments=[processes.METRICS, *[f"-encrypt={key}"] * bool(key)]
    )
    agent.start()
    clients = RawClients(agent.ports.server)
    try:
        all_of_it = bad_inputs(clients, 1 if key else server_status(clients).raft_id)
        idle = descriptors(agent)
        for send in all_of_it:  # once before: what is loaded on first use is no growth
            send()
        wait_until_gone(agent, idle)
        before = descriptors(agent), agent.resident_bytes()
        log_before = agent.log_path.stat().st_size

        stop = threading.Event()
        answered: list[float] = []
        client = threading.Thread(target=poll_agent, args=(agent, stop, answered))
        client.start()
        for number in range(IDLE):  # thousands of idle ones, silent and half-spoken
            clients.stay((b"", b"\x00", b"LR", b"\x16", HANDSHAKE)[number % 5])
            if number % 100 == 0:
                drip(clients)
        for number in range(ROUNDS):
            all_of_it[number % len(all_of_it)]()
            drip(clients)
        assert descriptors(agent) < before[0] + 100 * len(SOURCES) + 50
        for _ in range(150):  # on a slow machine, those above time out before a source is full
            clients.stay(b"", SOURCES[0])
        accepted_handshakes = 0 if key else IDLE // 5
        wait_until_gone(agent, before[0] + accepted_handshakes)
        assert refused(agent)["silent"] > 100
        clients.close()
        stop.set()
        client.join(30.0)

        wait_until_gone(agent, before[0])
        assert agent.resident_bytes() - before[1] < GROWTH
        counts = refused(agent)
        expected = {"crowded", "silent", "malformed", "tls", "cluster", "key" if key else "version"}
        assert {reason for reason, count in counts.items() if count} >= expected, counts
        assert agent.log_path.stat().st_size - log_before < 40_000, agent.log()
        assert len(answered) > 20
        assert sorted(answered)[len(answered) // 2] < 0.5
        assert agent.put("/v1/kv/after", b"all of it").json() is True
    finally:
        clients.close()
        agent.kill()


def drip(clients: RawClients) -> None:
    """Let every tenth of those who stay say one more byte."""
    for stream in clients.open[::10]:
        try:
            stream.sendall(b"\x00")
        except OSError:
            continue  # sent away


def poll_agent(agent: Agent, stop: threading.Event, answered: list[float]) -> None:
    """An honest client meanwhile: each write is answered."""
    number = 0
    while not stop.is_set() and number < 10_000:
        number += 1
        began = time.monotonic()
        agent.put(f"/v1/kv/meanwhile/{number % 10}", b"x")
        answered.append(time.monotonic() - began)
        time.sleep(0.02)


def wait_until_gone(agent: Agent, expected: int) -> None:
    wait_for(f"{expected} descriptors", lambda: descriptors(agent) <= expected, interval=0.2)
