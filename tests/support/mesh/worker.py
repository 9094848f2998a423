"""One worker in memory: its parent, its application, and sidecars of others that call it."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import msgspec

from lictor.connect.proxy.io.shared_memory import SharedMemory
from lictor.connect.proxy.ipc import (
    AccessEntry,
    Configure,
    Configured,
    EndpointResult,
    FaultReport,
    FlowReport,
    Frames,
    InboundDrained,
    SpanEnded,
    StatsReport,
    StatsRequest,
    ToWorker,
    decode_from_worker,
    frame,
)
from lictor.connect.proxy.tls.contexts import Contexts, contexts
from lictor.connect.proxy.worker.main import Worker
from lictor.connect.proxycfg.snapshot import (
    Address,
    Bounds,
    Cluster,
    Endpoint,
    Leaf,
    Policy,
    Public,
    Rule,
    Snapshot,
    Upstream,
)

from .authority import DOMAIN, Authority, authority, uri
from .worker_io import CAPACITY, End, MemoryIO

PUBLIC = Address(host="10.0.0.1", port=21000)
APP = Address(host="127.0.0.1", port=8080)
LOCAL = Address(host="127.0.0.1", port=9001)
ALLOW_WEB = Rule(source="web", destination="db", action="allow")


def snapshot(leaf: Leaf, **changes: Any) -> Snapshot:
    """A sidecar of ``db``."""
    usual = Snapshot(
        version=1,
        proxy_id="db-sidecar-proxy",
        service="db",
        datacenter="dc1",
        trust_domain=DOMAIN,
        roots_pem=(authority().pem,),
        leaf=leaf,
        policy=Policy(rules=(ALLOW_WEB,)),
        public=Public(bind=PUBLIC, app=APP),
    )
    return msgspec.structs.replace(usual, **changes)


def endpoint(port: int, service: str = "cache") -> Endpoint:
    return Endpoint(host="10.0.0.9", port=port, identity=uri(service))


def upstream(*endpoints: Endpoint, **changes: Any) -> Upstream:
    """``cache``, reached through :data:`LOCAL`."""
    cluster = Cluster(name="t", sni="", endpoints=endpoints)
    usual = Upstream(name="cache", bind=LOCAL, clusters={"t": cluster}, order=("t",))
    return msgspec.structs.replace(usual, **changes)


class WorkerHarness:
    """The worker and everybody around it."""

    def __init__(
        self,
        news: Snapshot | None = None,
        *,
        capacity: int = CAPACITY,
        together: SharedMemory | None = None,
    ) -> None:
        self.io = MemoryIO(wall=datetime.now(UTC).timestamp(), capacity=capacity)
        self._parent, inherited = self.io.pair()
        self._parent.capacity = inherited.capacity = 1 << 24
        self._frames = Frames()
        self.worker = Worker(self.io, inherited, together)
        self.applications: list[End] = []
        """The application's end of each connection to it."""
        self.io.outside[APP] = self.applications.append
        self.reports: list[Configured] = []
        self.access_entries: list[AccessEntry] = []
        self.spans = []
        self.counted: list[StatsReport] = []
        self.noted: list[FlowReport] = []
        self.faulted: list[FaultReport] = []
        self.result: list[EndpointResult] = []
        self.is_inbound_drained = False
        self.snapshot = news or snapshot(authority().leaf(uri("db")))
        self.send(Configure(self.snapshot))

    def send(self, message: ToWorker) -> None:
        """What the parent says."""
        self._parent.send(frame(message))
        self.settle()

    def change(self, **changes: Any) -> None:
        """A newer snapshot, with these changes."""
        version = self.snapshot.version + 1
        self.snapshot = msgspec.structs.replace(self.snapshot, version=version, **changes)
        self.send(Configure(self.snapshot))

    def settle(self) -> None:
        self.io.settle()
        for body in self._frames.feed(self._parent.read()):
            message = decode_from_worker(body)
            if isinstance(message, Configured):
                self.reports.append(message)
            elif isinstance(message, AccessEntry):
                self.access_entries.append(message)
            elif isinstance(message, SpanEnded):
                self.spans.append(message.span)
            elif isinstance(message, FlowReport):
                self.noted += [message] if message.flows else []
            elif isinstance(message, EndpointResult):
                self.result.append(message)
            elif isinstance(message, FaultReport):
                self.faulted.append(message)
            elif isinstance(message, InboundDrained):
                self.is_inbound_drained = True
            else:
                self.counted.append(message)

    def pass_time(self, seconds: float) -> None:
        self.io.pass_time(seconds)
        self.settle()

    def counts(self, metric: str) -> dict[tuple[str, ...], float]:
        """By labels."""
        self.send(StatsRequest())
        report = self.counted[-1].report
        return {each.labels: each.value for each in report.series if each.metric == metric}

    def orphan(self) -> None:
        """The parent dies."""
        self._parent.close()
        self.settle()

    # -- who calls --------------------------------------------------------------------------------

    def peer(self, leaf: Leaf | None, **options: Any) -> Peer:
        """Another sidecar connects, with this leaf, and shakes hands as far as it gets."""
        peer = Peer(self, self.io.call(PUBLIC), client_context(leaf, **options))
        peer.pump()
        return peer

    def web(self) -> Peer:
        return self.peer(authority().leaf(uri("web")))

    def call(self) -> End:
        """The application calls its upstream."""
        end = self.io.call(LOCAL)
        self.settle()
        return end

    def sidecar(self, address: Endpoint, leaf: Leaf, **options: Any) -> list[Peer]:
        """Another sidecar serves ``address``; a list of its callers, as it sees them."""
        callers: list[Peer] = []
        context = server_context(leaf, **options)

        def come(end: End) -> None:
            callers.append(Peer(self, end, context, server_side=True))

        self.io.outside[Address(host=address.host, port=address.port)] = come
        return callers


class Peer:
    """The other end of a secured connection, as OpenSSL itself speaks."""

    def __init__(
        self,
        world: WorkerHarness,
        end: End,
        context: ssl.SSLContext,
        *,
        server_side: bool = False,
        session: ssl.SSLSession | None = None,
    ) -> None:
        self.world = world
        self.end = end
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(
            self.incoming, self.outgoing, server_side=server_side, session=session
        )
        self.handshake_done = False
        self.closed = False
        """Whether the other side said goodbye."""
        self.cut_off = False
        """Whether the stream ended otherwise."""
        self.error: ssl.SSLError | None = None
        self.received = b""

    def pump(self, rounds: int = 12) -> Peer:
        """Let both sides do what they can."""
        for _ in range(rounds):
            self._act()
            if content := self.outgoing.read():
                with suppress(ConnectionError):  # the other side has left: see below
                    self.end.send(content)
            self.world.settle()
            if arrived := self.end.read():
                self.incoming.write(arrived)
            if self.end.was_reset or (self.end.other_ended and not self.closed):
                self.cut_off = True
        self._act()
        self.cut_off = self.cut_off and not self.closed
        return self

    def send(self, content: bytes) -> Peer:
        self.tls.write(content)
        return self.pump()

    def goodbye(self) -> Peer:
        """Say that no more will come, and listen on."""
        self.pump()
        with suppress(ssl.SSLWantReadError):  # the other side has not said it yet
            self.tls.unwrap()
        return self.pump()

    def _act(self) -> None:
        try:
            if not self.handshake_done:
                self.tls.do_handshake()
                self.handshake_done = True
            while chunk := self.tls.read(65536):
                self.received += chunk
            self.closed = True
        except ssl.SSLWantReadError:
            return
        except ssl.SSLZeroReturnError:
            self.closed = True
        except ssl.SSLError as error:
            self.error = error


def _contexts(leaf: Leaf, roots: Sequence[str] | None) -> Contexts:
    trusted = [authority().pem] if roots is None else roots
    return contexts(MemoryIO(wall=0), leaf, trusted)


def client_context(
    leaf: Leaf | None,
    *,
    roots: Sequence[str] | None = None,
    adjust: Callable[[ssl.SSLContext], object] = lambda _: None,
) -> ssl.SSLContext:
    """The context of a client; without a leaf it shows nothing."""
    if leaf is None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        context = _contexts(leaf, roots).client
    adjust(context)
    return context


def server_context(
    leaf: Leaf,
    *,
    roots: Sequence[str] | None = None,
    adjust: Callable[[ssl.SSLContext], object] = lambda _: None,
) -> ssl.SSLContext:
    """The context of a server."""
    context = _contexts(leaf, roots).server
    adjust(context)
    return context


def another_root() -> Authority:
    return authority("another")


def bounds(**changes: Any) -> Bounds:
    return msgspec.structs.replace(Bounds(), **changes)
