"""The TCP transport of a Raft member.

A member opens one stream to each peer for its messages, which therefore stay in order, and one for
each snapshot that it fetches, so heartbeats never queue behind a snapshot.

Invariants
    T1  A newer stream of a peer replaces the older one, which is closed before the first message
        of the newer is stepped.
    T2  Messages that cannot be sent are dropped, except votes and the newest append and heartbeat.
    T3  A peer's cluster ID is checked with every batch of messages, not once: the receiver may
        have had none when the stream began. So is its release, which may become known later.
    T4  All streams with a peer belong to one address of it; ``moves.py`` decides which.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import structlog

from lictor.raft.errors import MalformedMessage, RaftError
from lictor.raft.membership import Configuration
from lictor.raft.messages import AnyMessage, AppendEntries, SnapshotHeader, decode
from lictor.runtime.admission import AdmissionControl, AdmittedConnection
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Listener, Runtime
from lictor.runtime.rejections import Reason, Rejections
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .dialer import OWN_ADDRESS, PROBE, Dialer, Found
from .frames import (
    MESSAGE,
    Control,
    Fetch,
    Hello,
    Identity,
    Refused,
    Welcome,
    control_frame,
    decode_control,
    message_frame,
)
from .handshake import OUTDATED, Handshake, Rejected
from .interfaces import ClusterMember, ConfiguredMember, Receiver
from .moves import IS_CLONE, Moves
from .send_queue import SendQueue
from .snapshot_fetch import CHUNK_BYTES, SnapshotFetch, chunk_frame
from .stream import Frames, Stream

log = structlog.get_logger("raft")

QUEUE_LIMIT = 10 * 1024 * 1024
"""Bytes queued for one peer before appends are dropped; at twice as many the stream is closed.

A leader's whole window fits. Otherwise a slow link would have to carry the same entries again.
"""
STREAMS_PER_PEER = 4
"""Established inbound streams per peer; one more closes the oldest."""
PEERS_LIMIT = 128
"""Peers with established inbound streams; further peers are rejected."""
LINKS_LIMIT = 256
"""Peers with a send queue; one more evicts the oldest that is not connected."""
RETRY_DELAYS = (0.05, 2.0)
"""First and longest pause between two attempts to connect, in seconds."""


def stuck(stream: Stream, message: AnyMessage) -> bool:
    """Whether ``message`` is dropped on a full stream. A stream that stays full is closed."""
    if isinstance(message, AppendEntries):
        return True
    if stream.queued_bytes <= 2 * QUEUE_LIMIT or stream.transport is None:
        return False
    stream.transport.abort()
    return True


class PeerTransport:
    """The streams of the member at ``address``.

    ``greeter`` authenticates peers, and ``arrivals`` limits unauthenticated ones.
    """

    def __init__(
        self,
        runtime: Runtime,
        *,
        greeter: Handshake,
        address: str,
        arrivals: AdmissionControl | None = None,
    ) -> None:
        self._network = runtime.network
        self._clock = runtime.clock
        self._rng = runtime.rng
        self._handshake = greeter
        self._address = address
        self._arrivals = (
            AdmissionControl(Rejections(runtime.clock)) if arrivals is None else arrivals
        )
        self._receiver: Receiver | None = None
        self._member: ClusterMember | None = None
        self._configured: ConfiguredMember | None = None
        self._links: dict[int, SendQueue] = {}
        self._incoming: dict[int, Stream] = {}
        """The stream on which each peer last sent messages."""
        self._established: dict[int, list[Stream]] = {}
        """Accepted streams of each peer, oldest first."""
        self._streams: dict[Stream, None] = {}
        """Ordered, like the tasks, so that a simulation closes them in a repeatable order."""
        self._dialer = Dialer(runtime, greeter, self._arrivals.refusals, self._streams)
        self._tasks = TaskSet()
        self._closed = False
        self._moves = Moves(
            self._own_id,
            address,
            self._configuration,
            self._address_of,
            self._probe,
            runtime.clock.now,
        )
        self._locating: set[int] = set()

    # -- life ----------------------------------------------------------------------------------

    def attach(self, receiver: Receiver) -> None:
        """Deliver to ``receiver`` from now on."""
        self._receiver = receiver
        self._member = receiver if isinstance(receiver, ClusterMember) else None
        self._configured = receiver if isinstance(receiver, ConfiguredMember) else None
        self._moves.note_configuration()

    def accept(self, arrival: AdmittedConnection | None = None) -> asyncio.Protocol:
        """The protocol for an accepted stream; it must also be given the first byte."""
        stream = Stream(
            self._on_accepted,
            self._on_accepted_lost,
            now=self._clock.now,
            arrivals=self._arrivals,
            arrival=arrival,
        )
        self._streams[stream] = None
        return stream

    async def serve(self, host: str, port: int) -> Listener:
        """Accept streams on ``host:port``, for a port that is not shared."""
        return await self._network.serve_stream(self.accept, host, port)

    @property
    def reached(self) -> list[int]:
        """The connected members, ascending."""
        return sorted(peer for peer, link in self._links.items() if link.stream is not None)

    async def close(self) -> None:
        """Close every stream."""
        self._closed = True
        await cancel_and_wait(*self._tasks)
        for stream in list(self._streams):
            stream.close()

    # -- addresses -----------------------------------------------------------------------------

    def _configuration(self) -> Configuration:
        return Configuration() if self._configured is None else self._configured.configuration

    def _address_of(self, member: int) -> str | None:
        return None if self._receiver is None else self._receiver.address_of(member)

    def _own_id(self) -> int:
        return 0 if self._receiver is None else self._receiver.node_id

    @property
    def is_shut_out(self) -> bool:
        """Whether a peer refuses this member, because it also answers at another address."""
        return self._moves.is_shut_out()

    async def answers_elsewhere(self, member: int, address: str) -> bool:
        """Whether another process answers as ``member`` at ``address``."""
        return await self._dialer.probe(member, address, self._address) is Found.MEMBER

    def locate(self, member: int, address: str) -> None:
        """Connect to ``member``, at ``address`` if it has moved there, and tell it our address."""
        held = self._address_of(member)
        if self._closed or member in self._locating:
            return
        if held is None or held == address:
            self._settle(member, address)
            self._greet(member)
        else:
            self._locating.add(member)
            self._tasks.start(self._follow(member, address, held))

    async def _follow(self, member: int, address: str, held: str) -> None:
        try:
            is_there = await self._probe(member, address, held) is Found.MEMBER
            has_moved = is_there and not await self._moves.refusal(member, address)
            if has_moved and self._address_of(member) == held:
                self._settle(member, address)
            self._greet(member)
        finally:
            self._locating.discard(member)

    def _greet(self, member: int) -> None:
        if member in self._configuration().members:
            link = self._links.get(member) or self._new_link(member)
            if link.stream is None:
                link.has_messages.set()

    def _settle(self, peer: int, address: str) -> None:
        """Make ``address`` that of ``peer``, and close its streams with any other (T4)."""
        assert self._receiver is not None
        if (held := self._address_of(peer)) not in (None, address):
            log.info("member has moved", member=f"{peer:x}", previous=held, address=address)
        self._receiver.introduce(peer, address)
        for stream in list(self._established.get(peer, ())):
            if stream.address not in ("", address):
                stream.close()
        link = self._links.get(peer)
        if link is not None and link.address not in (None, address):
            self._links.pop(peer).end()
            self._receiver.unreachable(peer)
            self._greet(peer)

    async def _probe(self, member: int, address: str, other: str) -> Found:
        """The result of the dialer's probe. Bytes that arrive from ``address`` also count."""
        began = self._clock.now()
        found = await self._dialer.probe(member, address, other)
        streams = self._established.get(member, ())
        is_heard = any(each.address == address and each.read_at > began for each in streams)
        return Found.MEMBER if is_heard and found in (Found.NOTHING, Found.REFUSAL) else found

    # -- sending -------------------------------------------------------------------------------

    def send(self, messages: Sequence[AnyMessage]) -> None:
        """Queue ``messages``, in order per receiver. They may be lost; never raises."""
        if self._closed or (self._moves.refused_by and self.is_shut_out):  # spares a call
            return
        lost: dict[int, None] = {}
        for message in messages:
            link = self._links.get(message.to)
            if link is None:
                link = self._new_link(message.to)
            stream = link.stream
            if stream is None:
                link.keep(message)
                link.has_messages.set()
                lost[message.to] = None
            elif stream.queued_bytes > QUEUE_LIMIT and stuck(stream, message):
                lost[message.to] = None
            else:
                stream.send(message_frame(message))
        if self._receiver is not None:
            for member in lost:
                self._receiver.unreachable(member)

    def _new_link(self, peer: int) -> SendQueue:
        if len(self._links) >= LINKS_LIMIT:
            links = self._links.values()
            oldest = next((each for each in links if each.stream is None), next(iter(links)))
            del self._links[oldest.peer]
            oldest.end()
        link = self._links[peer] = SendQueue(peer)
        link.task = self._tasks.start(self._keep_connected(link))
        return link

    async def _keep_connected(self, link: SendQueue) -> None:
        """Connect when there is something to send, and again when the stream breaks."""
        backoff = Backoff(*RETRY_DELAYS)
        while True:
            await link.has_messages.wait()
            link.address = self._address_of(link.peer)
            if link.address is None:
                link.has_messages.clear()  # until there is something new to send, and an address
                link.waiting.clear()
                continue
            if await self._stay_connected(link):
                backoff.reset()
                continue
            if not link.waiting:
                link.has_messages.clear()  # a greeting is not repeated
            link.reconnect_now.clear()
            pause = backoff.next() * self._rng.uniform(0.5, 1.0)
            await self._clock.wait(link.reconnect_now, until=self._clock.now() + pause)

    async def _stay_connected(self, link: SendQueue) -> bool:
        """Use one stream until it breaks; return whether the peer had accepted it."""
        lost, refused = asyncio.Event(), asyncio.Event()
        # the only frame that comes back is a refusal
        stream = await self._open(link.peer, lost, lambda *_: refused.set())
        if stream is None:
            return False
        link.stream = stream
        for message in link.waiting:
            stream.send(message_frame(message))
        link.waiting.clear()
        link.has_messages.clear()
        await lost.wait()
        link.stream = None
        if self._receiver is not None:
            self._receiver.unreachable(link.peer)
        return not refused.is_set()

    async def _open(
        self,
        peer: int,
        lost: asyncio.Event,
        on_frames: Callable[[Stream, Frames], None] | None = None,
    ) -> Stream | None:
        """A stream to ``peer`` with a completed handshake, or None."""
        receiver = self._receiver
        address = receiver.address_of(peer) if receiver is not None else None
        if receiver is None or address is None or await self._moves.stays_out():
            return None
        opening = self._handshake.open(sender=receiver.node_id, to=peer, address=self._address)
        try:
            stream = await self._dialer.open(address, opening, lost, on_frames)
        except Rejected as error:
            if error.reason is Reason.WRONG_IDENTITY:
                self._moves.note_refusal(peer, str(error))
            return None
        except OSError:
            return None
        self._moves.note_welcome(peer)
        if self._member is not None:
            stream.send(control_frame(Identity(self._member.cluster_id)))
        return stream

    # -- receiving -----------------------------------------------------------------------------

    def is_receiving(self, member: int) -> bool:
        """Whether a message of ``member`` is incomplete, and its bytes keep arriving."""
        return any(stream.is_receiving for stream in self._established.get(member, ()))

    def _on_accepted(self, stream: Stream, frames: Frames) -> None:
        messages: list[AnyMessage] = []
        try:
            for kind, payload in frames:
                if stream.closed:
                    return
                if not stream.established:
                    self._on_handshake(stream, decode_control(kind, payload))
                elif kind == MESSAGE:
                    messages.append(self._message(stream, payload))
                else:
                    self._on_control(stream, decode_control(kind, payload))
            if messages and self._receiver is not None:
                self._check_peer(stream.peer, stream.cluster_id)
                if not (self._moves.refused_by and self.is_shut_out):
                    self._receiver.step(messages)
        except MalformedMessage as error:
            stream.refuse(Rejected(Reason.MALFORMED, str(error)))
        except Rejected as error:
            stream.refuse(error)

    def _check_peer(self, peer: int, cluster_id: int) -> None:
        """Reject ``peer`` if it is outdated, or of another cluster (T3)."""
        if peer in self._handshake.outdated:
            if (link := self._links.pop(peer, None)) is not None:
                link.end()
            raise Rejected(Reason.VERSION, OUTDATED)
        member = self._member
        if member is not None and (refusal := member.refusal(peer, cluster_id)):
            raise Rejected(Reason.CLUSTER, refusal)

    def _on_handshake(self, stream: Stream, control: Control) -> None:
        receiver = self._receiver
        if receiver is None or self._closed:
            raise Rejected(Reason.NOT_READY, "not ready")
        if stream.accepting is None:
            stream.accepting = self._handshake.accept(receiver.node_id)
        elif stream.accepting.version:
            raise MalformedMessage("a frame before the end of the handshake")
        answer = stream.accepting.answer(control)
        hello = stream.accepting.hello
        assert hello is not None
        if not isinstance(answer, Welcome):
            stream.send(control_frame(answer))
            return
        if self._moves.is_clone:  # also a probe, or the peer would follow this member here
            raise Rejected(Reason.WRONG_IDENTITY, IS_CLONE)
        if not hello.sender and hello.address.startswith(PROBE):
            is_own = hello.address == PROBE + self._address
            stream.send(control_frame(Refused(OWN_ADDRESS) if is_own else answer))
            stream.close()
            return
        stream.check_address(hello.address)
        held = receiver.address_of(hello.sender)
        if held and hello.address not in ("", held):
            self._tasks.start(self._welcome_if_moved(stream, hello, answer, held))
        else:
            self._welcome(stream, hello, answer)

    async def _welcome_if_moved(
        self, stream: Stream, hello: Hello, welcome: Welcome, held: str
    ) -> None:
        refusal = await self._moves.refusal(hello.sender, hello.address)
        if stream.closed or stream.transport is None:
            return
        try:
            if refusal:
                raise Rejected(Reason.WRONG_IDENTITY, refusal)
            if self._address_of(hello.sender) not in (held, hello.address):
                raise Rejected(Reason.NOT_READY, "the member has just taken a third address")
            self._welcome(stream, hello, welcome)
        except Rejected as error:
            stream.refuse(error)

    def _welcome(self, stream: Stream, hello: Hello, welcome: Welcome) -> None:
        stream.address = hello.address
        self._admit(hello.sender, stream)
        stream.establish(hello.sender)
        if hello.address:
            self._settle(hello.sender, hello.address)
        if hello.sender in self._links:
            self._links[hello.sender].reconnect_now.set()
        stream.send(control_frame(welcome))

    def _admit(self, peer: int, stream: Stream) -> None:
        """Admit one more stream of ``peer``, within the limits."""
        if peer not in self._established and len(self._established) >= PEERS_LIMIT:
            raise Rejected(Reason.CROWDED, "too many members")
        streams = self._established.setdefault(peer, [])
        streams.append(stream)
        if len(streams) > STREAMS_PER_PEER:
            streams.pop(0).close()

    def _message(self, stream: Stream, payload: bytes) -> AnyMessage:
        message = decode(payload)
        if message.sender != stream.peer:
            raise MalformedMessage("the message has another sender")
        older = self._incoming.get(stream.peer)
        if older is not stream:
            if older is not None:
                older.close()  # T1: its remaining messages are not stepped
            self._incoming[stream.peer] = stream
        return message

    def _on_accepted_lost(self, stream: Stream) -> None:
        self._streams.pop(stream, None)
        if self._incoming.get(stream.peer) is stream:
            del self._incoming[stream.peer]
        streams = self._established.get(stream.peer, [])
        if stream in streams:
            streams.remove(stream)
            if not streams:
                del self._established[stream.peer]

    # -- snapshots -----------------------------------------------------------------------------

    def _on_control(self, stream: Stream, control: Control) -> None:
        if isinstance(control, Identity):
            stream.cluster_id = control.cluster_id
            return
        if not isinstance(control, Fetch):
            raise MalformedMessage(f"unexpected {type(control).__name__}")
        self._check_peer(stream.peer, stream.cluster_id)
        if stream.fetching or stream.queued_bytes > CHUNK_BYTES:
            raise Rejected(Reason.CROWDED, "the previous piece is still being sent")
        stream.fetching = True
        self._tasks.start(self._serve_chunk(stream, control))

    async def _serve_chunk(self, stream: Stream, fetch: Fetch) -> None:
        assert self._receiver is not None
        try:
            content = await self._receiver.snapshot_piece(
                stream.peer, fetch.snapshot, fetch.offset, CHUNK_BYTES
            )
        except RaftError as error:
            log.info("snapshot not served", peer=stream.peer, reason=str(error))
            stream.refuse(Rejected(Reason.NOT_READY, str(error)))
            return
        finally:
            stream.fetching = False
        stream.send(chunk_frame(fetch.offset, content))

    async def fetch_snapshot(
        self, member: int, header: SnapshotHeader, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Download the snapshot that ``member`` offered, and ``write`` each piece.

        Raises:
            OSError: the download failed.
        """
        await SnapshotFetch(
            header, write, connect=partial(self._open, member), clock=self._clock
        ).run()
