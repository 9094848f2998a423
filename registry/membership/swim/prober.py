"""The SWIM failure detector: direct ping, indirect pings and TCP fallback, then suspicion.

Source: SWIM, section 3.1; Lifeguard (Dadgar, Phillips, Currey 2018) for nacks and local health.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from lictor.registry.membership import addresses
from lictor.registry.membership.addresses import Address
from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.effects import Dropped, PingByStream
from lictor.registry.membership.measures import Duration, Occurrence
from lictor.registry.membership.messages import (
    Ack,
    IndirectPing,
    Nack,
    Ping,
    State,
    Suspect,
    encode,
)
from lictor.registry.membership.timers import Timers

from .awareness import Awareness
from .outbox import Outbox
from .peers import Peer, Peers
from .reachability import Reachability
from .udp_misses import UDPMisses

MAX_RELAYED = 1024
"""Limit on concurrent probes on behalf of other members."""

LOCATED = b"@"
"""Begins the payload of the ack to an address check. Serf's payloads begin with a version."""

Acked = Callable[[str, float, bytes], None]
"""Called with the member's name, the round trip time in seconds, and the ack's payload."""


@dataclass(slots=True)
class Probe:
    """A probe in flight."""

    seq_no: int
    name: str
    incarnation: int
    sent: float
    deadline: float
    awaited_nacks: int = 0
    nacks: int = 0
    indirect: bool = False
    """Whether the indirect pings were sent."""


@dataclass(slots=True)
class Relayed:
    """A probe on behalf of another member."""

    seq_no: int
    """The requester's sequence number."""
    requester: Address
    nack: bool


@dataclass(slots=True)
class AddressCheck:
    """Whether a member answers at one address."""

    address: Address
    is_answered: bool = False
    is_elsewhere: bool = False
    """Whether it has answered that it advertises another address. Its host may have both."""
    process: bytes = b""
    """Identifies the process that has answered; empty if the ack did not say."""

    def take(self, payload: bytes, process: bytes = b"") -> None:
        """Record an ack."""
        self.process = process or self.process
        self.is_elsewhere |= payload.startswith(LOCATED) and payload != _located(self.address)
        self.is_answered = not self.is_elsewhere


def _located(address: Address) -> bytes:
    return LOCATED + addresses.to_bytes(address[0]) + address[1].to_bytes(2)


class Prober:
    """The probes of one member, ours and those we do for others."""

    def __init__(
        self,
        config: PoolConfig,
        peers: Peers,
        outbox: Outbox,
        timers: Timers,
        *,
        own: Peer,
        acked: Acked,
        suspect: Callable[[Suspect, float], None],
    ) -> None:
        self._config = config
        self._peers = peers
        self._outbox = outbox
        self._timers = timers
        self._own = own
        self._acked = acked
        self._suspect = suspect
        self._seq_no = 0
        self._current: Probe | None = None
        self._relayed: dict[int, Relayed] = {}
        self._checks: dict[int, AddressCheck] = {}
        self.reachability = Reachability()
        self.udp_misses = UDPMisses()
        self.awareness = Awareness(config.awareness_max_multiplier)

    def tick(self, now: float) -> None:
        """Probe the next member, and schedule the next tick."""
        if self._current is not None:
            # with poor local health a probe outlasts the interval: wait for its end
            self._timers.at(max(now, self._current.deadline), self.tick)
            return
        self._timers.at(now + self._config.probe_interval, self.tick)
        peer = self._peers.next_to_probe(forget_before=now - self._config.gossip_to_the_dead_time)
        if peer is not None:
            self._probe(peer, now)

    def _probe(self, peer: Peer, now: float) -> None:
        probe = Probe(
            seq_no=self._next_seq_no(),
            name=peer.name,
            incarnation=peer.incarnation,
            sent=now,
            deadline=now + self.awareness.stretch(self._config.probe_interval),
        )
        self._current = probe
        if self.awareness.score:
            self._outbox.note(Occurrence.DEGRADED_PROBE)
        ping = self._ping(probe.seq_no, peer.name)
        if peer.state is State.SUSPECT:
            # send the suspicion along, so that it can refute at once
            accusation = Suspect(peer.incarnation, peer.name, self._own.name)
            self._outbox.send(peer.address, ping, accusation, peer=peer)
        else:
            self._outbox.send(peer.address, ping, peer=peer)
        self._timers.at(
            now + self._config.probe_timeout, lambda at: self._probe_indirectly(probe, at)
        )
        self._timers.at(probe.deadline, lambda at: self._conclude(probe, at))

    def _ping(self, seq_no: int, name: str) -> Ping:
        host, port = self._own.address
        return Ping(
            seq_no=seq_no,
            node=name,
            source_addr=addresses.to_bytes(host),
            source_port=port,
            source_node=self._own.name,
        )

    def _probe_indirectly(self, probe: Probe, now: float) -> None:
        del now
        peer = self._peers.by_name.get(probe.name)
        if probe is not self._current or peer is None:
            return
        probe.indirect = True
        probe.awaited_nacks = self._ping_indirectly(peer, probe.seq_no, probe.deadline)

    def _ping_indirectly(self, peer: Peer, seq_no: int, deadline: float) -> int:
        """Ping through other members and over TCP; return how many nacks to expect."""
        nacks = 0
        host, port = peer.address
        source_host, source_port = self._own.address
        for other in self._peers.choose(
            self._config.indirect_checks,
            lambda other: other.name != peer.name and other.state is State.ALIVE,
        ):
            nack = other.speaks(4)
            nacks += nack
            request = IndirectPing(
                seq_no=seq_no,
                target=addresses.to_bytes(host),
                port=port,
                node=peer.name,
                nack=nack,
                source_addr=addresses.to_bytes(source_host),
                source_port=source_port,
                source_node=self._own.name,
            )
            self._outbox.send(other.address, request, peer=other)
        if self._config.stream_pings and peer.speaks(3):
            self._outbox.effects.append(PingByStream(peer.address, peer.name, seq_no, deadline))
        return nacks

    def check(self, peer: Peer, address: Address, *, now: float, until: float) -> AddressCheck:
        """Find out by ``until`` whether ``peer`` answers at ``address``. Silence accuses no member.

        Unlike a probe, its direct pings have a source address without a source name.
        """
        seq_no = self._next_seq_no()
        check = self._checks[seq_no] = AddressCheck(address)
        ping = [encode(replace(self._ping(seq_no, peer.name), source_node=""))]

        def repeat(_: float) -> None:
            if not (check.is_answered or check.is_elsewhere):
                self._outbox.send_parts(address, ping, peer=peer)
                if address == peer.address:
                    self._ping_indirectly(peer, seq_no, until)

        def end(_: float) -> None:
            del self._checks[seq_no]

        self._outbox.send_parts(address, ping, peer=peer)
        self._timers.at(now + (until - now) / 4, repeat)
        self._timers.at(until, end)
        return check

    def _conclude(self, probe: Probe, now: float) -> None:
        if probe is not self._current:
            return
        self._current = None
        self._outbox.note(Duration.PROBE, now - probe.sent)
        # missing nacks suggest that the fault is local
        missing = probe.awaited_nacks - probe.nacks if probe.awaited_nacks else 1
        self.awareness.change(max(0, missing))
        self._suspect(Suspect(probe.incarnation, probe.name, self._own.name), now)

    def _succeed(self, probe: Probe, now: float, *, is_direct: bool = False) -> None:
        if (peer := self._peers.by_name.get(probe.name)) is not None:
            self.udp_misses.note(peer.address, is_direct=is_direct, now=now)
        self._outbox.note(Duration.PROBE, now - probe.sent)
        self._current = None
        self.reachability.acked_at = now
        self.awareness.change(-1)

    def answered_by_stream(self, seq_no: int, *, now: float) -> None:
        """Handle the ack of the TCP fallback ping for probe ``seq_no``."""
        if self._current is not None and self._current.seq_no == seq_no:
            self._succeed(self._current, now)
        elif seq_no in self._checks:
            self._checks[seq_no].take(b"")

    def receive_ack(self, ack: Ack, *, now: float) -> None:
        """Handle the ack of a local or a relayed probe."""
        probe = self._current
        if probe is not None and probe.seq_no == ack.seq_no:
            # A relayed ack has no payload, so one that has is direct and late.
            self._succeed(probe, now, is_direct=not probe.indirect or bool(ack.payload))
            if not probe.indirect:
                self._acked(probe.name, now - probe.sent, ack.payload)
            return
        if ack.seq_no in self._checks:
            self._checks[ack.seq_no].take(ack.payload, ack.process)
            return
        relayed = self._relayed.pop(ack.seq_no, None)
        if relayed is None:
            self._outbox.effects.append(Dropped("unasked ack"))
            return
        self._outbox.send(relayed.requester, Ack(relayed.seq_no))

    def receive_nack(self, nack: Nack) -> None:
        """Handle a nack: the intermediary is reachable, but could not reach the target either."""
        probe = self._current
        if probe is not None and probe.seq_no == nack.seq_no and probe.nacks < probe.awaited_nacks:
            probe.nacks += 1

    def receive_ping(self, ping: Ping, source: Address, payload: bytes, *, now: float) -> None:
        """Ack a ping that is addressed to the local member."""
        if ping.node not in ("", self._own.name):
            self._outbox.effects.append(Dropped("ping for another"))
            return
        if ping.source_addr and not ping.source_node:
            alive_since = struct.pack(">d", self._own.changed)  # no two processes start at once
            ack = Ack(ping.seq_no, _located(self._own.address), process=alive_since)
        else:
            ack = Ack(ping.seq_no, payload)
            self.reachability.probed_at = now
        peer = self._peers.by_name.get(ping.source_node)
        self._outbox.send(source, ack, peer=peer)

    def receive_indirect_ping(self, request: IndirectPing, source: Address, *, now: float) -> None:
        """Probe a member on behalf of the sender."""
        if len(self._relayed) >= MAX_RELAYED:
            self._outbox.effects.append(Dropped("too many indirect pings"))
            return
        to = (addresses.to_text(request.target), request.port)
        seq_no = self._next_seq_no()
        self._relayed[seq_no] = Relayed(request.seq_no, source, request.nack)
        peer = self._peers.by_name.get(request.node)
        self._outbox.send(to, self._ping(seq_no, request.node), peer=peer)
        self._timers.at(
            now + self._config.probe_timeout, lambda at: self._give_up_relayed(seq_no, at)
        )

    def _give_up_relayed(self, seq_no: int, now: float) -> None:
        del now
        relayed = self._relayed.pop(seq_no, None)
        if relayed is not None and relayed.nack:
            self._outbox.send(relayed.requester, Nack(relayed.seq_no))

    def _next_seq_no(self) -> int:
        self._seq_no = (self._seq_no + 1) & 0xFFFF_FFFF
        return self._seq_no
