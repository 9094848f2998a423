"""Relays bytes between two streams, with backpressure, half-close and an idle timeout.

Invariants
    R1  A stream is not read while the other has a pending write: at most one buffer is held.
    R2  EOF is forwarded after the last byte, and the other direction stays open.
    R3  An error on one stream resets the other, so that truncation never looks like EOF.
    R4  A reset that follows EOF (``EPIPE``) truncates nothing. It is how a peer that has closed
        answers a keepalive probe, while a slow reader may still be receiving its data.
    R5  A reset is passed on, but is no failure, if the caller had its answers and has closed. A
        program that ends TLS causes one, by closing with its peer's close_notify unread.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from lictor.connect.proxy.io.interfaces import BROKEN, HUNG_UP, READ, WRITE, Timer
from lictor.connect.proxy.tls.contexts import error_text
from lictor.connect.proxycfg.snapshot import Bounds
from lictor.connect.traffic.first_bytes import MAX_FIRST_BYTES, SERVER_FIRST, is_banner, observe

from .batch_relay import BatchRelay
from .streams import PLAIN, RECORD_BYTES, PlainStream, SecureStream, Truncated

FAREWELL_BYTES: Final = 128
"""Room for a TLS alert, or a line of the callee's, after the caller has closed."""


class _End:
    """One end of a relay, and the direction from it to the other."""

    __slots__ = (
        "bytes_read", "ends", "hung_up", "is_bulk", "load", "mask", "observer", "other", "receive",
        "relay", "secured", "send", "sent_eof", "stream", "target", "watched",
    )  # fmt: skip

    other: _End
    observer: Callable[[bytes], None] | None

    def __init__(
        self, relay: Relay, stream: PlainStream | SecureStream, target: PlainStream | SecureStream
    ) -> None:
        self.relay = relay
        self.stream = stream
        self.target = target
        """The stream of the other end."""
        secured = stream if isinstance(stream, SecureStream) else target
        self.secured = secured if isinstance(secured, SecureStream) else None
        self.receive: Callable[[int], bytes] = stream.socket.recv
        self.send: Callable[[bytes], int] = target.send
        self.load = b""
        self.is_bulk = False
        self.mask = 0
        self.watched = False
        self.ends = False
        """Whether the data written to it has reached EOF."""
        self.sent_eof = False
        """Whether that EOF was sent, or cannot be."""
        self.hung_up = False
        """Whether it takes nothing more, not even EOF."""
        self.bytes_read = 0
        """Bytes read from it."""

    @property
    def owner(self) -> Relay:
        """The relay."""
        return self.relay

    @property
    def is_blocked(self) -> bool:
        """Whether some bytes that it read are still buffered."""
        return self.target.pending

    def ready(self, events: int) -> None:
        """Handle events. The common case: it is readable and the other end is writable."""
        relay = self.relay
        relay.last = relay.io.now
        if events != READ:
            relay.on_events(self, events)
        elif self.is_bulk:
            relay.batch.bulk.join(self)
        else:
            batch = relay.batch
            if not batch.waiting:
                relay.io.last(batch.leave)
            batch.waiting.append(self)

    def transfer(self, max_bytes: int) -> bool:
        """Relay about ``max_bytes``; return whether more can probably be relayed."""
        if not self.mask & READ:
            return False
        stream, target = self.stream, self.target
        try:
            count = 0 if self.secured or self.observer else self._splice(max_bytes)
            if count := count or self._copy(max_bytes):
                self.is_bulk = count >= RECORD_BYTES
        except OSError as error:
            self.relay.fail(error_text(error))
            return False
        if stream.more or stream.ended or stream.pending or target.pending:
            self.relay.resume(self)
        return count >= max_bytes - RECORD_BYTES and bool(self.mask & READ)

    def _splice(self, max_bytes: int) -> int:
        count, rest = self.relay.io.splice(self.stream.socket, self.target.socket, max_bytes)
        self.bytes_read += count
        if rest:
            self.target.keep(rest, 0)
        return count

    def _copy(self, max_bytes: int) -> int:
        if content := self.stream.read_bulk(max_bytes):
            self.bytes_read += len(content)
            if self.observer is not None:
                self.observer(bytes(content[:MAX_FIRST_BYTES]))
            self.target.write(content)
        return len(content)

    def on_eof(self) -> None:
        """The socket reached EOF; for TLS, without close_notify."""
        if self.stream is self.secured:
            self.resume(Truncated())
        else:
            self.stream.ended = True
            self.resume()

    def resume(self, error: Exception | None = None) -> None:
        """Continue on the slow path, possibly with ``error``."""
        if error is None:
            self.relay.resume(self)
        elif isinstance(error, OSError):
            self.relay.fail(error_text(error))
        else:
            raise error


class Relay:
    """Joins two streams, which it owns and closes.

    ``over`` is called once, before the streams are closed, with the reason if the end was not
    clean.
    """

    def __init__(
        self,
        batch: BatchRelay,
        near: PlainStream | SecureStream,
        far: PlainStream | SecureStream,
        bounds: Bounds,
        over: Callable[[str], None],
    ) -> None:
        self.batch = batch
        self.io = io = batch.io
        self._bounds = bounds
        self._over = over
        self._near, self._far = _End(self, near, far), _End(self, far, near)
        self._near.other, self._far.other = self._far, self._near
        self._near.observer, self._far.observer = self._observe_request, self._observe_banner
        self._first_bytes = b""
        self.observed = ""
        """The protocol of the first bytes, once they tell it."""
        self._ended = False
        self._answered: int | None = None
        """The bytes that the far end had sent when the near end closed."""
        self.far_left_first = False
        """Whether the far end sent EOF or a reset while the near end was still open."""
        self.last = io.now
        self._timer: Timer | None = None

    @property
    def owner(self) -> object:
        """The connection that owns the relay."""
        return self._over

    @property
    def received(self) -> int:
        """Bytes received from the near end."""
        return self._near.bytes_read

    @property
    def sent(self) -> int:
        """Bytes sent to the near end."""
        return self._far.bytes_read

    def start(self, near_mask: int | None = None, far_mask: int | None = None) -> None:
        """Start relaying. A mask is given for a stream that is already watched."""
        near, far = self._near, self._far
        for end, mask in ((near, near_mask), (far, far_mask)):
            if mask is not None:
                end.watched, end.mask = True, mask
                self.io.hand_over(end.stream.socket, end.ready)
        if self._bounds.idle_timeout:
            self._check_idle()
        for end in (near, far):
            if end.stream.more and not self._ended:
                self._relay(end)
        self._settle()

    def abort(self, why: str) -> None:
        """Reset both streams."""
        self._finish(why, cut_off=True)

    def fail(self, why: str) -> None:
        """Reset both streams, after an error of one."""
        if not self._ended:
            self._finish("" if self._is_farewell() else why, cut_off=True)

    def _is_farewell(self) -> bool:
        """Whether the caller has closed, and the callee had answered before that (R5)."""
        caller = self._near.stream
        with suppress(OSError):  # its EOF may have arrived together with the reset
            if not caller.ended and caller.read(PLAIN[:FAREWELL_BYTES]) and not caller.ended:
                caller.read(PLAIN[:FAREWELL_BYTES])
        answered = self.sent if self._answered is None else self._answered
        is_complete = answered > 0 and self.sent - answered <= FAREWELL_BYTES
        return caller.ended and not caller.pending and is_complete

    def _observe_request(self, content: bytes) -> None:
        if not content:
            return
        self._far.observer = None
        self._first_bytes += content[: MAX_FIRST_BYTES - len(self._first_bytes)]
        self.observed = observe(self._first_bytes)
        if self.observed not in {"", "http2"} or len(self._first_bytes) == MAX_FIRST_BYTES:
            self._near.observer, self._first_bytes = None, b""

    def _observe_banner(self, content: bytes) -> None:
        if not content:
            return
        self._far.observer = None
        if is_banner(content):
            self._near.observer, self.observed = None, SERVER_FIRST

    # -- events ------------------------------------------------------------------------------------

    def on_events(self, end: _End, events: int) -> None:
        """Handle any events other than plain readability."""
        if events & BROKEN:
            self.far_left_first |= end is self._far and not end.ends
            error = self.io.failure(end.stream.socket)
            if not isinstance(error, BrokenPipeError):  # R4
                self.fail(f"the connection was reset: {error}")
                return
        if events & HUNG_UP:
            end.hung_up = end.sent_eof = True
        if events & WRITE:
            self._on_writable(end)
        if not self._ended and events & (READ | HUNG_UP):
            if end.mask & READ:
                self._relay(end)
            elif events & HUNG_UP:
                self._unwatch(end)  # epoll would keep reporting it
        self._settle()

    def resume(self, end: _End) -> None:
        """Continue with ``end`` after the fast path left work."""
        if self._ended:
            return
        if end.stream.more and not end.target.pending:
            self._relay(end)
        else:
            self._pass_end(end)
        self._settle()

    def _relay(self, end: _End) -> None:
        """Relay the available bytes of ``end``."""
        stream, target = end.stream, end.target
        try:
            while not target.pending:
                count = stream.read(PLAIN)
                if count:
                    end.bytes_read += count
                    if end.observer is not None:
                        end.observer(bytes(PLAIN[: min(count, MAX_FIRST_BYTES)]))
                    target.write(PLAIN[:count])
                if not stream.more:
                    break
        except OSError as error:
            self.fail(error_text(error))
            return
        self._pass_end(end)

    def _pass_end(self, end: _End) -> None:
        """After a read from ``end``, forward its EOF if it was reached."""
        other = end.other
        if end.stream.ended and not other.ends:
            other.ends = True
            if end is self._near:
                self._answered = self.sent
            self.far_left_first |= end is self._far and not end.ends
        try:
            for each in (
                other,
                end,
            ):  # the data that blocked close_notify to ``end`` may be read now
                if each.ends and not each.sent_eof:
                    self._send_eof(each)
        except OSError as error:
            self.fail(error_text(error))

    def _on_writable(self, end: _End) -> None:
        """``end`` is writable: flush it, then resume the other end."""
        try:
            if not end.stream.flush():
                return
            if end.ends and not end.sent_eof:
                self._send_eof(end)
        except OSError as error:
            self.fail(error_text(error))
            return
        if end.other.stream.more:
            self._relay(end.other)

    def _send_eof(self, end: _End) -> None:
        # received data must be read before TLS can send close_notify
        if end.stream.pending or end.stream.more:
            return
        end.sent_eof = True
        end.stream.end()

    # -- event masks -------------------------------------------------------------------------------

    def _settle(self) -> None:
        """Update the event masks; finish if both directions are done."""
        if self._ended:
            return
        near, far = self._near, self._far
        if near.sent_eof and far.sent_eof and not near.stream.pending and not far.stream.pending:
            self._finish("", cut_off=False)
            return
        self._watch(near)
        self._watch(far)

    def _watch(self, end: _End) -> None:
        stream = end.stream
        mask = WRITE if stream.pending else 0
        if not stream.ended and not end.target.pending:
            mask |= READ
        if end.watched:
            if mask != end.mask:
                self.io.change(stream.socket, mask)
        elif mask or not end.hung_up:
            self.io.watch(stream.socket, end.ready, mask)
            end.watched = True
        end.mask = mask

    def _unwatch(self, end: _End) -> None:
        if end.watched:
            self.io.forget(end.stream.socket)
            end.watched = False
            end.mask = 0

    # -- closing -----------------------------------------------------------------------------------

    def _check_idle(self) -> None:
        timeout = self._bounds.idle_timeout
        if self.last + timeout <= self.io.now:
            self.abort(f"idle for {timeout:g} seconds")
        else:
            self._timer = self.io.at(self.last + timeout, self._check_idle)

    def _finish(self, why: str, *, cut_off: bool) -> None:
        if self._ended:
            return
        self._ended = True
        if self._timer is not None:
            self._timer.cancel()
        self._over(why)
        for end in (self._near, self._far):
            self._unwatch(end)
            self.batch.bulk.forget(end)
            if cut_off:
                self.io.reset(end.stream.socket)
            else:
                end.stream.socket.close()
        # break reference cycles, which would hold OpenSSL's memory until the next collection
        del self._near.other, self._far.other, self._near, self._far
