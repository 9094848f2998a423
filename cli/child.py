"""A user's own command, started for them by ``lock`` and ``watch``."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from .errors import Failure, go_error

KILL_AFTER = 5.0
"""Seconds a child is given to end by itself once it was told to."""

LOOK_UP = 0.25
"""Seconds of one wait. One without an end would sleep through a signal that came just before it,
or to another thread."""


class CannotStart(Failure):
    """There is no such program, or it may not be run."""


class Child:
    """One running command, whose children end with it.

    It is in our process group where there is a terminal, as with Consul's tool: only the group in
    the foreground may read from that. Otherwise it has one of its own.

    With ``shell`` the words are one command line for the user's shell, as they are documented
    to be; without, they are a program and its arguments.
    """

    def __init__(
        self,
        words: Sequence[str],
        *,
        shell: bool,
        variables: Mapping[str, str],
        stdin: int | None = subprocess.DEVNULL,
    ) -> None:
        arguments = (
            [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(words)] if shell else words
        )
        try:
            self._process = subprocess.Popen(  # noqa: S603  (to run what the user typed is the task)
                list(arguments),
                stdin=stdin,
                env={**os.environ, **variables},
                process_group=None if stdin is None or _has_terminal() else 0,
            )
        except OSError as error:
            reason = f"fork/exec {arguments[0]}: {go_error(error)}"
            raise CannotStart(f"Error starting handler: {reason}") from error

    def feed(self, text: bytes) -> None:
        """Write ``text`` to the child's stdin and close it; a child need not read it."""
        stdin = self._process.stdin
        if stdin is None:
            raise RuntimeError("the child was started without a pipe")
        with suppress(BrokenPipeError):
            stdin.write(text)
        with suppress(BrokenPipeError):
            stdin.close()

    def wait(self) -> str | None:
        """Wait for the end; return what went wrong, in the words of Go, or None."""
        while (code := self._process.returncode) is None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(LOOK_UP)
        if code == 0:
            return None
        if code > 0:
            return f"exit status {code}"
        return f"signal: {signal.strsignal(-code) or -code}".lower()

    def stop(self, say: Callable[[str], None]) -> None:
        """Ask the child to end, and after a while make it; ``say`` hears of each step."""
        pid = self._process.pid
        say(f"Terminating child pid {pid}")
        self.tell(signal.SIGTERM)
        try:
            self._process.wait(KILL_AFTER)
        except subprocess.TimeoutExpired:
            say(f"Child did not exit after grace period of {KILL_AFTER:g}s")
            say(f"Killing child pid {pid}")
            self.tell(signal.SIGKILL)

    def tell(self, number: int) -> None:
        """Send the signal ``number`` to the child and its children."""
        with suppress(ProcessLookupError):
            group = os.getpgid(self._process.pid)
            if group == self._process.pid:
                os.killpg(group, number)
                return
        if self._process.poll() is None:
            for pid in _family(self._process.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, number)


def _has_terminal() -> bool:
    """Whether somebody could type what a child reads from ``/dev/tty``."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True


def _family(pid: int) -> list[int]:
    """The process ``pid`` and, where the system tells, all that it started."""
    found = [pid]
    for each in found:
        for listed in Path(f"/proc/{each}/task").glob("*/children"):
            with suppress(OSError):
                found += map(int, listed.read_text().split())
    return found
