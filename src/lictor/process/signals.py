"""Signal handling for commands: termination and reload."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from threading import Thread, get_ident
from typing import TYPE_CHECKING, Final

from .crashes import report

if TYPE_CHECKING:
    from sys import UnraisableHookArgs

RESEND_DELAY: Final = 0.01
"""Seconds before a signal is sent again after its KeyboardInterrupt was swallowed."""


class SignalHandler:
    """Raises KeyboardInterrupt for SIGINT and SIGTERM; the interrupt can be deferred."""

    def __init__(self) -> None:
        self._held = False
        self._pending = False
        self._in_hook = False
        self.number = int(signal.SIGINT)
        """The last signal received."""

    def interrupt(self, number: int, *_: object) -> None:
        """The signal handler."""
        self.number = number
        if not self._held:
            raise KeyboardInterrupt
        self._pending = True

    def repeat(self, hook: Callable[[UnraisableHookArgs], None], lost: UnraisableHookArgs) -> None:
        """Resend a signal whose interrupt was ``lost``, as in a destructor; else call ``hook``."""
        if lost.exc_type is not KeyboardInterrupt:
            hook(lost)
            return
        self._in_hook = True
        try:
            Thread(target=self._resend, args=(get_ident(),), daemon=True).start()
        finally:
            self._in_hook = False

    def _resend(self, thread: int) -> None:
        time.sleep(RESEND_DELAY)
        while self._in_hook:  # Python drops an exception that is raised in the hook itself
            time.sleep(RESEND_DELAY)
        signal.pthread_kill(thread, self.number)

    def ignore(self) -> None:
        """Ignore further signals, because shutdown has begun."""
        self._held = True

    @contextmanager
    def deferred(self) -> Iterator[None]:
        """Defer an interrupt until the block ends, so that the caller knows what it started."""
        self._held = True
        try:
            yield
        finally:
            self._held = False
        if self._pending:
            self._pending = False
            raise KeyboardInterrupt


@contextmanager
def termination_interrupts(*, hangup: bool = False) -> Iterator[SignalHandler]:
    """Inside the block SIGTERM raises KeyboardInterrupt, as SIGINT does.

    With ``hangup`` so does SIGHUP, unless it is ignored, as under ``nohup``.
    """
    numbers = [signal.SIGINT, signal.SIGTERM]
    if hangup and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        numbers.append(signal.SIGHUP)
    interrupts = SignalHandler()
    before = {}
    hook = sys.unraisablehook
    with suppress(ValueError):  # only the main thread can install handlers
        for number in numbers:
            before[number] = signal.signal(number, interrupts.interrupt)
        sys.unraisablehook = partial(interrupts.repeat, hook)
    try:
        yield interrupts
    finally:
        sys.unraisablehook = hook
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def until_interrupted() -> Iterator[None]:
    """Run the block until it finishes or is interrupted; neither is an error.

    An interrupt can arrive anywhere, so library code may fail while it unwinds. That is reported,
    and still counts as the interrupt.
    """
    with suppress(KeyboardInterrupt), termination_interrupts():
        try:
            yield
        except Exception as error:
            cause: BaseException | None = error
            while cause is not None and not isinstance(cause, KeyboardInterrupt):
                cause = cause.__context__
            if cause is None:
                raise
            report(error)


@contextmanager
def reloads_blocked() -> Iterator[None]:
    """Block SIGHUP until :func:`unblock_reloads` is called or the block ends."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def unblock_reloads() -> None:
    """Unblock SIGHUP once its handler is installed; a pending signal is delivered."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP})
