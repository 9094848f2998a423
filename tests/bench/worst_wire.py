"""The worst DNS, gossip and RPC inputs against the leader of three: does it keep serving?

``PYTHONPATH=tests python -m bench.worst_wire`` sends each input at a tenth of its limit and at the
limit. It reports the longest wait of an uncached DNS query meanwhile, the leader's processor time,
and whether the term changed, and exits with 1 on a miss. There is no gossip key and there are no
ACLs, so that every input gets as far as it can.
"""

from __future__ import annotations

import argparse
import math
import socket
import struct
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import NamedTuple

import msgpack
from msgspec.structs import replace
from support.background_clients import BackgroundClients
from support.dns.fixture import command, row, svc
from support.polling import attempts
from support.processes import Agent, free_port, lictor_command

from bench.clusters import Agents
from bench.stalls import ROUNDS
from lictor.dns.codec.names import from_text
from lictor.dns.codec.records import SRV, A
from lictor.dns.codec.wire import EDNS, build_query, opt_record
from lictor.raft.transport.frames import Hello
from lictor.registry.membership import lzw, packets, streams, wire
from lictor.registry.membership.config import lan
from lictor.registry.membership.messages import Compressed, MemberState, Ping, PushPull, encode
from lictor.registry.membership.serf import messages as serf_messages
from lictor.registry.membership.serf.core import VSN
from lictor.registry.membership.serf.queries import MAX_TAG_FILTERS, encode_filters
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.mesh import SetConfigEntry
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.rpc import codec as rpc_codec
from lictor.registry.rpc import limits
from lictor.registry.rpc import protocol as rpc
from lictor.registry.rpc import versions as rpc_versions
from lictor.registry.rpc.connection import MAX_CALLS
from lictor.runtime.work_queue import finish

MAX_WAIT = 0.25
MAX_RATIO = 15
NOISE = 0.05
"""Seconds of processor time below which a measurement counts as that."""

INSTANCES = 2000
LOOPBACK = "127.0.0.1"
PACKED = socket.inet_aton(LOOPBACK)
_numbers = count(1)


@dataclass
class Target:
    """The leader, and a port of ours that fake members advertise."""

    agent: Agent
    sink: int

    def stream(self, port: int, content: bytes, *, replies: Callable[[bytearray], bool]) -> None:
        """Send ``content``, and read until ``replies`` are complete or the server hangs up."""
        with socket.create_connection((LOOPBACK, port), timeout=120) as stream:

            def write() -> None:
                with suppress(ConnectionError):  # a refusal may come before the end
                    stream.sendall(content)

            writer, received = BackgroundClients(), bytearray()
            writer.add_threads([write])
            with writer, suppress(ConnectionError):
                while not replies(received) and (chunk := stream.recv(1 << 20)):
                    received += chunk


Send = Callable[[Target], None]


def frames(count: int, width: int) -> Callable[[bytearray], bool]:
    """Whether ``count`` frames with a length of ``width`` bytes have come; consumes them."""
    seen = 0

    def complete(buffer: bytearray) -> bool:
        nonlocal seen
        while len(buffer) >= (end := width + int.from_bytes(buffer[:width])):
            del buffer[:end]
            seen += 1
        return seen >= count

    return complete


def datagrams(port: str, sent: list[bytes]) -> Send:
    def send(target: Target) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            for each in sent:
                sender.sendto(each, (LOOPBACK, getattr(target.agent.ports, port)))
            settle(target.agent)

    return send


def dns_tcp(queries: list[bytes]) -> Send:
    content = b"".join(len(each).to_bytes(2) + each for each in queries)
    return lambda to: to.stream(to.agent.ports.dns, content, replies=frames(len(queries), 2))


def gossip_stream(content: bytes) -> Send:
    return lambda to: to.stream(to.agent.ports.serf_lan, content, replies=lambda _: False)


def calls(payloads: list[bytes]) -> Send:
    hello = rpc_codec.PREFACE + rpc_codec.handshake_frame(
        Hello("dc1", 0, 0, "", *rpc_versions.VERSIONS)
    )
    content = hello + b"".join(
        rpc_codec.HEAD.pack(len(each) + 4, number) + each for number, each in enumerate(payloads, 1)
    )
    count = len(payloads) + 1
    return lambda to: to.stream(to.agent.ports.server, content, replies=frames(count, 4))


def payload(call) -> bytes:
    return bytes(rpc_codec.encoded(call))


def uncached(name: str, qtype: int) -> bytes:
    """A query that no cached reply fits: each advertises another size."""
    opt = opt_record(EDNS(65_000 - next(_numbers) % 5000, None))
    return build_query(1, from_text(name), qtype, opt=opt)


def compressed(content: bytes) -> bytes:
    return b"\x09" + wire.pack(Compressed(buf=lzw.compress(content)))


def clear_codes(size: int) -> bytes:
    """A compressed message of ``size`` bytes that expands to nothing."""
    eight = sum(lzw.CLEAR << 9 * n for n in range(8)).to_bytes(9, "little")
    return b"\x09" + wire.pack(Compressed(buf=eight * (size // 9 - 4)))


def pings(number: int) -> bytes:
    return packets.compound(packets.compound([encode(Ping(1))] * number))[0]


def regex_queries(number: int, sink: int) -> list[bytes]:
    def query(unique: int) -> bytes:
        filters = encode_filters(
            (), {f"t{n}": rf"\pL{{0,12}}|{unique}-{n}" for n in range(MAX_TAG_FILTERS)}
        )
        message = serf_messages.QueryMessage(unique, unique, PACKED, sink, "x", filters, flags=2)
        return b"\x08" + serf_messages.encode(message)

    return [query(next(_numbers)) for _ in range(number)]


def user_state(state: dict) -> bytes:
    return finish(streams.encode_steps(PushPull((), b"\x02" + msgpack.packb(state))))


def members(number: int, sink: int) -> bytes:
    incarnation = next(_numbers)
    meta = serf_messages.encode_tags({str(n): "" for n in range(100)} | {"v": str(incarnation)})
    states = [MemberState(f"m{n}", PACKED, sink, meta, incarnation, 0, VSN) for n in range(number)]
    return finish(streams.encode_steps(PushPull(states, join=True)))


def checks(number: int) -> bytes:
    name = str(next(_numbers))
    one = command(
        row("worst", "192.0.2.1", check={"CheckID": "c", "Name": name, "Status": "passing"})
    )
    rows = tuple(replace(one.checks[0], check_id=str(n)) for n in range(number))
    return payload(rpc.Write(replace(one, checks=rows), SERVER))


def opaque_config(values: int) -> bytes:
    entry = {"Kind": "proxy-defaults", "Name": "global", "Config": {"a": [[]] * values}}
    write = {"type": SetConfigEntry.__struct_config__.tag, "entry": entry}
    return msgpack.packb([rpc.Write.__struct_config__.tag, write, ["", "", ""]])


def reads(number: int, tags: int) -> list[bytes]:
    asked = (ServiceHealth("large", (str(next(_numbers)),) * tags) for _ in range(number))
    return [payload(rpc.Read(each, "", "stale", 0, 0.0)) for each in asked]


class Input(NamedTuple):
    name: str
    limit: int
    make: Callable[[int], Send]


def inputs(sink: int) -> list[Input]:
    """The members come last: they stay in the pool."""
    stream, frame = streams.MAX_STREAM - 1024, rpc_codec.FRAME_LIMIT - 1024
    state, large = serf_messages.MAX_STATE_ENTRIES, "large.service.consul"
    return [
        Input("dns: pipelined queries", 20_000, lambda n: dns_tcp(
            [uncached(f"n{next(_numbers)}.node.consul", A) for _ in range(n)])),
        Input("dns: pipelined SRV of a large service", 40, lambda n: dns_tcp(
            [uncached(large, SRV) for _ in range(n)])),
        Input("dns: UDP burst of the same", 40, lambda n: datagrams(
            "dns", [uncached(large, SRV) for _ in range(n)])),
        Input("dns: SRV of aliases to it", 20, lambda n: dns_tcp(
            [uncached("alias.service.consul", SRV) for _ in range(n)])),
        Input("dns: EDNS options", 16_000, lambda n: dns_tcp(
            [uncached(large, A)[:-2] + struct.pack("!H", 4 * n) + b"\0\x0c\0\0" * n] * 20)),
        Input("gossip: pings in packets", 2040, lambda n: datagrams("serf_lan", [pings(n)] * 10)),
        Input("gossip: LZW packets", packets.MAX_PACKET, lambda n: datagrams(
            "serf_lan", [clear_codes(n)] * 20)),
        Input("gossip: nested arrays", 1300, lambda n: datagrams(
            "serf_lan", [packets.compound([b"\x04" + b"\xdc\x0f\x00" * n] * 16)[0]] * 20)),
        Input("gossip: queries with expressions", 20, lambda n: datagrams(
            "serf_lan", regex_queries(n, sink))),
        Input("gossip: LZW stream", stream, lambda n: gossip_stream(clear_codes(n))),
        Input("gossip: LZW bomb of members", streams.MAX_STATES, lambda n: gossip_stream(
            compressed(b"\x06" + msgpack.packb({"Nodes": n}) + b"\x80" * n))),
        Input("gossip: intents in a push-pull", state, lambda n: gossip_stream(
            user_state({"StatusLTimes": {f"x{m}": 1 for m in range(n)}}))),
        Input("gossip: events in a push-pull", state, lambda n: gossip_stream(user_state(
            {"Events": [{"LTime": next(_numbers), "Events": [{"Name": "e"}]} for _ in range(n)]}))),
        Input("rpc: pipelined calls", 50_000, lambda n: calls([payload(rpc.Status())] * n)),
        Input("rpc: pipelined uncached reads", MAX_CALLS // 8, lambda n: calls(reads(n, 1))),
        Input("rpc: tags of a question", limits.MAX_QUESTION_ITEMS, lambda n: calls(reads(4, n))),
        Input("rpc: a frame of empty arrays", frame, lambda n: calls([opaque_config(n)])),
        Input("rpc: values of a command", limits.MAX_VALUES - 100, lambda n: calls(
            [opaque_config(n)])),
        Input("rpc: checks of a registration", limits.MAX_COMMAND_ITEMS, lambda n: calls(
            [checks(n)])),
        Input("gossip: members in a push-pull", lan().max_members, lambda n: gossip_stream(
            members(n, sink))),
    ]  # fmt: skip


def fill(target: Target) -> None:
    """A large service on nodes with metadata, and one whose instances are aliases to it."""

    def registration(number: int, name: str, address: str) -> bytes:
        meta = {f"key{n}": "value" for n in range(16)}
        service = svc(name, 80, Address=address, Tags=[f"t{number}"])
        body = row(f"node{number}", f"10.0.{number >> 8}.{number & 255}", service, NodeMeta=meta)
        return payload(rpc.Write(command(body), SERVER))

    sent = [registration(n, "large", "") for n in range(INSTANCES)]
    sent += [registration(n, "alias", f"t{n}.large.service.consul") for n in range(INSTANCES // 2)]
    for at in range(0, len(sent), 100):
        calls(sent[at : at + 100])(target)
    assert len(target.agent.get("/v1/catalog/service/large")) == INSTANCES


class Prober(BackgroundClients):
    """Sends one uncached DNS query after the other, and notes the longest wait."""

    def __init__(self, agent: Agent) -> None:
        super().__init__()
        self.longest = 0.0
        self.add_threads([lambda: self._probe(agent)])

    def _probe(self, agent: Agent) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as asking:
            asking.settimeout(30.0)
            while not self.is_over:
                began = time.monotonic()
                query = uncached(f"probe{next(_numbers)}.node.consul", A)
                asking.sendto(query, (LOOPBACK, agent.ports.dns))
                asking.recv(4096)
                self.longest = max(self.longest, time.monotonic() - began)
                time.sleep(0.02)


def settle(agent: Agent) -> None:
    """Wait until the agent has worked off what it was sent."""
    used = -1.0
    for _ in attempts("an idle leader", seconds=120, interval=0.3):
        before, used = used, agent.cpu_time()
        if used - before <= 0.035:
            return


def term(agent: Agent) -> str:
    return agent.get("/v1/agent/self")["Stats"]["raft"]["term"]


def measure(target: Target, send: Send) -> tuple[float, float]:
    """The longest DNS wait and the leader's processor time, in seconds."""
    before = target.agent.cpu_time()
    with Prober(target.agent) as prober:
        send(target)
        settle(target.agent)
    return prober.longest, target.agent.cpu_time() - before


def run(cluster: Agents, sink: int, only: str) -> int:
    def leader() -> Target:
        url = cluster.leader()
        return Target(next(agent for agent in cluster.agents if agent.url == url), sink)

    fill(leader())
    print(f"{'input':40}{'limit':>10}{'DNS wait':>10}{'time 1/10':>11}{'time':>8}  term")
    misses = 0
    for each in inputs(sink):
        if only not in each.name.lower():
            continue
        target = leader()
        first = term(target.agent)
        wait = small = large = math.inf
        for _ in range(ROUNDS):
            tenth, full = (measure(target, each.make(n)) for n in (each.limit // 10, each.limit))
            wait = min(wait, max(tenth[0], full[0]))
            small, large = min(small, tenth[1]), min(large, full[1])
            if not (missed := wait > MAX_WAIT or large > MAX_RATIO * max(small, NOISE)):
                break
        same = term(target.agent) == first
        missed = missed or not same
        misses += missed
        figures = f"{each.limit:>10,}{wait:>9.3f}s{small:>10.2f}s{large:>7.2f}s"
        verdict = ("same" if same else "changed") + ("  MISS" if missed else "")
        print(f"{each.name:40}{figures}  {verdict}", flush=True)
    return misses


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", default="", help="only the inputs with this in their name")
    only = parser.parse_args().only.lower()
    sink = free_port()
    if not any(only in each.name.lower() for each in inputs(sink)):
        parser.error(f"no input has {only!r} in its name")
    with (
        tempfile.TemporaryDirectory() as directory,
        socket.socket(type=socket.SOCK_DGRAM) as silent_udp,
        socket.socket() as silent_tcp,
    ):
        silent_udp.bind((LOOPBACK, sink))
        silent_tcp.bind((LOOPBACK, sink))
        cluster = Agents(Path(directory), lictor_command())
        try:
            cluster.start()
            return 1 if run(cluster, sink, only) else 0
        finally:
            cluster.kill()


if __name__ == "__main__":
    sys.exit(main())
