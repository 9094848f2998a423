"""The HTTP connection pool for an upstream's endpoints or the local application.

The load balancer picks an endpoint for every request, which then gets an idle or a new connection,
or queues while the connection limit is reached.

Invariants
    P1  A connection has one user at a time: it is idle, lent, or closed.
    P2  An idle connection that sends anything, or ends, is closed: no request expects its data.
    P3  Every :class:`Checkout` completes exactly once, possibly synchronously, unless cancelled.
    P4  While requests queue in another worker for the connection limit, this worker closes its idle
        connections and, as they are returned, those that it has in excess of that worker.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from lictor.connect.proxy.io.interfaces import Timer, WorkerIO
from lictor.connect.proxy.policy.circuit_breaker import CircuitBreaker
from lictor.connect.proxy.policy.load_balancer import Choice, LoadBalancer
from lictor.connect.proxy.policy.outlier_detection import Ejected, OutlierDetector
from lictor.connect.proxy.tcp.dialer import Failed
from lictor.connect.proxy.tcp.streams import Stream

from .channel import Channel

IDLE_TIMEOUT: Final = 60.0
"""Seconds that an idle connection stays open; below common server timeouts."""

MAX_IDLE: Final = 64
"""Maximum idle connections per endpoint."""

POLL_INTERVAL: Final = 0.05
"""Seconds between polls of the other workers' counters, which raise no event."""

Key = tuple[str, int, str]
"""An endpoint's host, port and expected identity."""


@dataclass(frozen=True, slots=True)
class Unavailable:
    """Why no connection is available."""

    outcome: str
    """The access log outcome: ``no_endpoint``, ``overflow``, ``timeout`` or ``unreachable``."""
    reason: str
    key: Key | None = None
    limit: str = ""
    """The limit that overflowed."""


class Attempt(Protocol):
    """A connection attempt."""

    def start(self) -> None:
        """Start; it may complete before this returns."""

    def cancel(self) -> None:
        """Cancel; no callback follows."""


class Dial(Protocol):
    """Creates connections: mutual TLS to a sidecar, or plaintext to the application."""

    def __call__(self, key: Key, ready: Callable[[Stream], None], failed: Failed) -> Attempt:
        """An unstarted attempt to connect to ``key``."""


class PrivateWay(Protocol):
    """How one caller connects to an endpoint, apart from the pool's shared connections."""

    idle: dict[Key, list[PooledConnection]]
    """The caller's own idle connections, which it must close."""

    def attempt(self, key: Key, ready: Callable[[Stream], None], failed: Failed, /) -> Attempt:
        """An unstarted attempt to connect to ``key``."""


class PooledConnection:
    """A pooled connection, lent to one request at a time."""

    def __init__(self, key: Key, generation: int, home: dict[Key, list[PooledConnection]]) -> None:
        self.key = key
        self.home = home
        """Where it waits while it is idle."""
        self.generation = generation
        self.requests = 0
        """How many requests it has been lent to."""
        self.idle_since = 0.0
        self.channel: Channel

    @property
    def fresh(self) -> bool:
        """Whether the current request is its first."""
        return self.requests == 1


@dataclass(slots=True, eq=False)
class Checkout:
    """A request for a connection, to an endpoint other than ``avoid`` if possible."""

    ready: Callable[[PooledConnection, Choice[Key]], None]
    failed: Callable[[Unavailable], None]
    avoid: frozenset[Key] = frozenset()
    hashed: int | None = None
    """The request's hash, for a hashing policy."""
    allows_ejected: bool = False
    """Whether an ejected endpoint is better than one of ``avoid``: it may have restarted."""
    way_to: Callable[[Key], PrivateWay | None] | None = None
    """Called with each endpoint that is chosen."""
    attempt: Attempt | None = None
    key: Key | None = None
    """The endpoint of the attempt."""
    timer: Timer | None = None
    pending: bool = False
    """Whether it counts as a pending request, because no connection was idle."""
    done: bool = False

    @property
    def owner(self) -> object:
        """The requester."""
        return self.ready


class _Idle:
    """The handler of an idle connection, which data, EOF or an error closes: P2."""

    def __init__(self, pool: Pool, link: PooledConnection) -> None:
        self._pool = pool
        self._link = link

    def received(self, content: bytes) -> None:
        self._pool.drop(self._link)

    def ended(self) -> None:
        self._pool.drop(self._link)

    def drained(self) -> None:
        """Nothing is written to an idle connection."""

    def broken(self, why: str) -> None:
        self._pool.drop(self._link)


@dataclass(slots=True, weakref_slot=True, eq=False)
class Pool:
    """One worker's connections to one upstream, or to the application."""

    io: WorkerIO
    dial: Dial
    balancer: LoadBalancer[Key]
    detector: OutlierDetector[Key]
    limits: CircuitBreaker
    connect_timeout: float = 5.0
    max_age: Callable[[Key], float] = lambda _: 0.0
    """Seconds after which a new connection gets no further request; 0 is unlimited."""
    ejected: Callable[[Ejected[Key]], None] = lambda _: None
    """Called to log and count an ejection."""
    generation: int = 0
    """The certificate generation; connections of an earlier one get no more requests."""
    _idle: dict[Key, list[PooledConnection]] = field(default_factory=dict)
    """Reused last in, first out, so that surplus connections time out."""
    _waiting: deque[Checkout] = field(default_factory=deque)
    _sweeping: bool = False
    _rebalance_scheduled: bool = False

    def refresh(self, *, renewed: bool = False) -> None:
        """The endpoints or, if ``renewed``, the certificates have changed."""
        self.generation += renewed
        for links in list(self._idle.values()):
            for link in list(links):
                if link.key not in self.balancer.loads or link.generation != self.generation:
                    self.drop(link)

    def acquire(self, checkout: Checkout) -> None:
        """Find a connection for ``checkout``, whose callback may run at once."""
        self._serve(checkout)

    def cancel(self, checkout: Checkout) -> None:
        """Cancel ``checkout``."""
        if not checkout.done:
            self._settle(checkout)
            if checkout.attempt is not None and checkout.key is not None:
                checkout.attempt.cancel()
                self.balancer.end(checkout.key, now=self.io.now)
                self._end_connection()

    def release(self, link: PooledConnection, *, reusable: bool, latency: float | None) -> None:
        """Return ``link`` after its request; ``latency`` is as in :meth:`LoadBalancer.end`."""
        self.balancer.end(link.key, now=self.io.now, latency=latency)
        known = link.key in self.balancer.loads and link.generation == self.generation
        idle, is_shared = link.home.setdefault(link.key, []), link.home is self._idle
        # P4; and no other request could take the slot of a private connection
        ours = not (
            self.limits.connections.is_owed if is_shared else self.limits.connections.maximum
        )
        if not (reusable and known and ours) or link.channel.closed or len(idle) >= MAX_IDLE:
            self.drop(link)
            return
        link.idle_since = self.io.now
        idle.append(link)
        link.channel.handler = _Idle(self, link)
        link.channel.resume()
        if is_shared:
            self._sweep_later()
            self._schedule_rebalance()
            self._serve_next()

    def drop(self, link: PooledConnection) -> None:
        """Close ``link``."""
        self._forget(link)
        self._end_connection()

    def drop_idle(self, key: Key) -> None:
        """Close the idle connections to ``key``."""
        while links := self._idle.get(key):
            self.drop(links[0])

    def succeed(self, key: Key) -> None:
        """Record a successful response from ``key``."""
        self.detector.succeed(key)

    def fail(self, key: Key, why: str) -> None:
        """Record a connect failure, reset or 5xx response of ``key``."""
        if ejected := self.detector.fail(key, why, now=self.io.now):
            self.ejected(ejected)

    def close(self) -> None:
        """Close the pool. Lent connections are closed when they are returned."""
        self.refresh(renewed=True)

    def abort(self, _: str, __: str) -> None:
        """Discard the pooled connections after an unexpected error."""
        self.close()

    # -- serving a loan ----------------------------------------------------------------------------

    def _serve(self, checkout: Checkout) -> None:
        if checkout.done or checkout.attempt is not None:
            return
        now = self.io.now
        usable = self.detector.usable(now=now).keys
        if checkout.allows_ejected and usable <= checkout.avoid:
            usable = (self.detector.keys - checkout.avoid) or usable
        choice = self.balancer.choose(
            now=now, usable=(usable - checkout.avoid) or usable, hashed=checkout.hashed
        )
        if choice is None:
            self._refuse(checkout, Unavailable("no_endpoint", "no healthy endpoint"))
            return
        way = checkout.way_to(choice.key) if checkout.way_to else None
        home, dial = (self._idle, self.dial) if way is None else (way.idle, way.attempt)
        if idle := home.get(choice.key):
            link = idle.pop()
            self._hand_over(checkout, link, choice)
            return
        if not checkout.pending and (refusal := self.limits.pending.take()):
            self._refuse(checkout, Unavailable("overflow", refusal.reason, limit=refusal.limit))
            return
        checkout.pending = True
        # always allow one, or another worker's idle connections could starve this one
        if self.limits.connections.take(guaranteed=1) and not self._free_slot():
            if checkout not in self._waiting:
                self._waiting.append(checkout)
                self.limits.connections.wait(1)
                self._schedule_rebalance()
                late = partial(self._time_out, checkout, None)
                checkout.timer = self.io.at(now + self.connect_timeout, late)
            return
        self._leave_queue(checkout)
        self.balancer.begin(choice.key)
        checkout.key = choice.key
        late = partial(self._time_out, checkout, choice.key)
        checkout.timer = self.io.at(now + self.connect_timeout, late)
        checkout.attempt = dial(
            choice.key,
            partial(self._connected, checkout, choice, home),
            lambda why, ours: self._unreachable(
                checkout, choice.key, "overflow" if ours else "unreachable", why
            ),
        )
        checkout.attempt.start()

    def _free_slot(self) -> bool:
        """Close an idle connection to another endpoint and take its slot."""
        for links in self._idle.values():
            self._forget(links[0])
            self.limits.connections.give()
            return self.limits.connections.take(guaranteed=1) is None
        return False

    def _forget(self, link: PooledConnection) -> None:
        links = link.home.get(link.key, [])
        if link in links:
            links.remove(link)
        if not links:
            link.home.pop(link.key, None)
        if not link.channel.ending:
            link.channel.close()

    def _connected(
        self,
        checkout: Checkout,
        choice: Choice[Key],
        home: dict[Key, list[PooledConnection]],
        stream: Stream,
    ) -> None:
        checkout.attempt = None
        self._settle(checkout)
        link = PooledConnection(choice.key, self.generation, home)
        link.channel = Channel(self.io, stream, _Idle(self, link))
        link.requests = 1
        if max_age := self.max_age(link.key):
            self.io.at(self.io.now + max_age, partial(self._retire, link))
        checkout.ready(link, choice)

    def _retire(self, link: PooledConnection) -> None:
        """Close ``link`` now if it is idle, and else when it is returned."""
        link.generation = -1
        if link in link.home.get(link.key, ()):
            self.drop(link)

    def _hand_over(self, checkout: Checkout, link: PooledConnection, choice: Choice[Key]) -> None:
        if not link.home[link.key]:
            del link.home[link.key]
        self._settle(checkout)
        self.balancer.begin(link.key)
        link.requests += 1
        checkout.ready(link, choice)

    def _unreachable(self, checkout: Checkout, key: Key, outcome: str, why: str) -> None:
        checkout.attempt = None
        self.balancer.end(key, now=self.io.now)
        if outcome != "overflow":
            self.fail(key, why)
        self._refuse(checkout, Unavailable(outcome, why, key))
        self._end_connection()

    def _time_out(self, checkout: Checkout, key: Key | None) -> None:
        if checkout.done:
            return
        if key is None:
            why = "no connection became free in time"
            self._refuse(checkout, Unavailable("overflow", why, limit="connections"))
            return
        if checkout.attempt is not None:
            checkout.attempt.cancel()
        why = f"no connection within {self.connect_timeout:g} seconds"
        self._unreachable(checkout, key, "timeout", why)

    def _refuse(self, checkout: Checkout, lack: Unavailable) -> None:
        self._settle(checkout)
        checkout.failed(lack)

    def _settle(self, checkout: Checkout) -> None:
        """Complete ``checkout``: P3."""
        assert not checkout.done, "a loan was completed twice"
        checkout.done = True
        self._leave_queue(checkout)
        if checkout.pending:
            self.limits.pending.give()

    def _leave_queue(self, checkout: Checkout) -> None:
        if checkout in self._waiting:
            self._waiting.remove(checkout)
            self.limits.connections.wait(-1)
        if checkout.timer is not None:
            checkout.timer.cancel()
            checkout.timer = None

    # -- released slots ----------------------------------------------------------------------------

    def _end_connection(self) -> None:
        self.limits.connections.give()
        self._serve_next()

    def _serve_next(self) -> None:
        while self._waiting:
            checkout = self._waiting[0]
            self._serve(checkout)
            if checkout in self._waiting:
                return  # still at the limit

    def _schedule_rebalance(self) -> None:
        if self.limits.connections.waiters is not None and not self._rebalance_scheduled:
            self._rebalance_scheduled = True
            self.io.at(self.io.now + POLL_INTERVAL, self._rebalance)

    def _rebalance(self) -> None:
        """Take slots that other workers freed, and free those that they wait for: P4."""
        self._rebalance_scheduled = False
        self._serve_next()
        for _ in range(self.limits.connections.remote_waiters):
            if self._idle:
                self.drop(next(iter(self._idle.values()))[0])
        if self._idle or self._waiting:
            self._schedule_rebalance()

    def _sweep_later(self) -> None:
        if not self._sweeping:
            self._sweeping = True
            self.io.at(self.io.now + IDLE_TIMEOUT, self._sweep)

    def _sweep(self) -> None:
        """Close connections past the idle timeout."""
        self._sweeping = False
        oldest = self.io.now - IDLE_TIMEOUT
        for links in list(self._idle.values()):
            for link in list(links):
                if link.idle_since <= oldest:
                    self.drop(link)
        if self._idle:
            self._sweep_later()
