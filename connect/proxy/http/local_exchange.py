"""An exchange whose endpoints may be programs that it reaches in one hop.

What the callee's proxy would do on another host is done here: its timeouts, its retries, and its
own replies, which the caller's route treats like any response.

Invariants
    H1  No byte goes to a local callee's program before the callee has allowed the request.
    H2  The callee counts one request for each attempt of the caller that it has seen.
"""

from __future__ import annotations

from functools import partial
from typing import Final, override

from msgspec.structs import replace

from lictor.connect.proxy.io.interfaces import Timer
from lictor.connect.proxy.policy.load_balancer import Choice
from lictor.connect.proxy.policy.retries import UNREACHED, Failure

from .exchange import IDLE, TIMED_OUT, UNREACHABLE, Exchange
from .interfaces import NO_TIMEOUT, Callee, Refused
from .parser import ResponseHead
from .pool import Checkout, Key, PooledConnection, Unavailable

HOLD_INTERVAL: Final = 0.05
"""Seconds between attempts while a local callee waits for a new policy."""


class LocalExchange(Exchange):
    """An exchange on a route that has ``callee_of``. Other endpoints are served as usual."""

    _callee: Callee | None = None
    """Set while the attempt takes one hop."""
    _callee_timer: Timer | None = None
    _callee_idle: Timer | None = None
    _held_until: float | None = None

    # -- a connection ------------------------------------------------------------------------------

    @override
    def _try(self) -> None:
        self._served.attempts += 1
        self._acquire(self._tried, allows_ejected=self._failure is Failure.NOT_CONNECTED)

    def _acquire(self, avoid: frozenset[Key], *, allows_ejected: bool) -> None:
        self._checkout = Checkout(
            self._on_acquired,
            self._on_unavailable,
            avoid,
            self._route.hashed,
            allows_ejected,
            way_to=self._choose_callee,
        )
        self._route.pool.acquire(self._checkout)

    def _choose_callee(self, key: Key) -> Callee | None:
        assert self._route.callee_of is not None
        earlier, callee = self._callee, self._route.callee_of(key)
        if callee is not earlier:
            self._callee = callee
            if earlier is not None:  # the request has waited for a free connection
                earlier.withdraw()
            if callee is not None:
                callee.begin(self._route.head, self._served)
        return callee

    @override
    def _on_acquired(self, link: PooledConnection, choice: Choice[Key]) -> None:
        decided = self._route if self._callee is None else self._callee.enter(link.channel)
        if isinstance(decided, Refused):  # H1
            self._checkout, self._link = None, link
            self._release_connection(reusable=True, cut_off=False)
            self._on_callee_reply(link.key, decided)
            return
        self._onward = decided
        if self._callee is not None and (limit := decided.timeouts.idle) is not None:
            self._active_at = self._io.now
            self._check_callee_idle(limit)
        super()._on_acquired(link, choice)

    @override
    def _on_unavailable(self, unavailable: Unavailable) -> None:
        decided = self._callee and self._callee.decided
        if isinstance(decided, Refused) and unavailable.key is not None:
            self._checkout = None
            self._on_callee_reply(unavailable.key, decided)
        else:
            status = 504 if unavailable.outcome == "timeout" else 503
            self._end_attempt(status, unavailable.outcome, unavailable.reason)
            super()._on_unavailable(unavailable)

    @override
    def _end_attempt(self, status: int, outcome: str = "ok", reason: str = "") -> None:
        if (callee := self._callee) is not None:  # H2
            self._callee = None
            self._stop_callee_timers()
            callee.end(status, outcome, reason)

    # -- the callee's replies ----------------------------------------------------------------------

    def _on_callee_reply(self, key: Key, refused: Refused) -> None:
        """Treat ``refused`` as the response that another host's proxy would have sent."""
        if self._is_held(refused):
            return
        self._end_attempt(refused.status, refused.outcome, refused.reason)
        route, served = self._route, self._served
        served.is_sent = True
        self._note_endpoint(key)
        self._tried |= {key}
        if refused.status < 500:
            route.pool.succeed(key)
        is_unreached = UNREACHED in refused.headers
        is_covered = route.retry is not None and route.retry.covers(refused.status, refused.headers)
        failure = Failure.UNREACHED_RESPONSE if is_unreached else Failure.RESPONSE
        if is_covered and self._retry(failure):
            return
        if is_unreached and self._on_unreached(key, refused.status):
            return
        self._caller.skip_body()
        served.responded_at = self._io.now
        served.sent_bytes = 0 if self._head.method == "HEAD" else len(refused.body.encode())
        headers = () if is_unreached else refused.headers
        self._refuse(replace(refused, outcome="ok", reason=route.reason, headers=headers))

    def _is_held(self, refused: Refused) -> bool:
        """Whether the request waits for a new policy. If so, it is tried again soon."""
        now = self._io.now
        self._held_until = refused.hold_until and (self._held_until or refused.hold_until)
        if not self._held_until or now >= self._held_until:
            return False
        assert self._callee is not None
        self._callee.withdraw()
        self._callee = None
        self._served.attempts -= 1
        self._waiting = self._io.at(now + HOLD_INTERVAL, self._try)
        return True

    # -- the program's failures --------------------------------------------------------------------

    @override
    def _lost(self, why: str) -> None:
        callee, link = self._callee, self._link
        if callee is None or callee.is_over or self._answer is not None:
            super()._lost(why)
        elif link is not None and callee.retries(has_body=self._served.received_bytes > 0):
            self._stop_callee_timers()
            self._release_connection()
            self._buffer.clear()
            others = self._route.pool.balancer.loads.keys() - {link.key}
            self._acquire(frozenset(others), allows_ejected=True)
        else:
            self._fail_upstream(503, "reset", why)

    @override
    def _fail_upstream(
        self, status: int, outcome: str, reason: str, body: str = UNREACHABLE
    ) -> None:
        link = self._link
        if self._callee is None or link is None or self._answer is not None:
            super()._fail_upstream(status, outcome, reason, body)
            return
        if status >= 500:
            self._route.pool.fail(link.key, reason)
        self._release_connection()
        self._on_callee_reply(link.key, Refused(status, body, outcome, reason))

    # -- the callee's timeouts ---------------------------------------------------------------------

    @override
    def _send_end(self) -> None:
        super()._send_end()
        limit = self._onward.timeouts.response
        if self._callee is not None and limit < NO_TIMEOUT and self._answer is None:
            why = f"no response within {limit:g} seconds"
            time_out = partial(self._fail_upstream, 504, "timeout", why, TIMED_OUT)
            self._callee_timer = self._io.at(self._io.now + limit, time_out)

    @override
    def _begin_answer(self, head: ResponseHead) -> None:
        if self._callee_timer is not None:
            self._callee_timer.cancel()
        super()._begin_answer(head)

    def _check_callee_idle(self, limit: float) -> None:
        if self._io.now < self._active_at + limit:
            check = partial(self._check_callee_idle, limit)
            self._callee_idle = self._io.at(self._active_at + limit, check)
        else:
            status = 504 if self._sent_all else 408
            self._fail_upstream(status, "timeout", f"idle for {limit:g} seconds", IDLE)

    def _stop_callee_timers(self) -> None:
        for timer in (self._callee_timer, self._callee_idle):
            if timer is not None:
                timer.cancel()
        self._callee_timer = self._callee_idle = None
