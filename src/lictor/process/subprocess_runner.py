"""Runs the user's child command for ``lock``, ``watch`` and ``run``."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Final

from lictor.runtime.os_text import os_reason
from lictor.runtime.supervision import GRACE, Supervision
from lictor.runtime.watchdog import NEVER, POLL, now

from .errors import Failure

WAIT_INTERVAL: Final = 0.1
"""Seconds per wait. An unbounded wait would miss a signal delivered just before it, or to another
thread."""


class CannotStart(Failure):
    """The program does not exist or is not executable."""


class Subprocess:
    """A child process whose process tree is terminated with this process, or at ``deadline``.

    With a terminal it stays in our process group, as with Consul's CLI, because only the foreground
    group may read from the terminal. Otherwise it gets its own group.

    With ``shell``, ``words`` are joined and run by the user's shell; without, they are the argv.
    With ``inherits_stdin`` it reads our stdin, and without a terminal still has its own group.
    It inherits ``descriptors``, and ``prepare`` runs in it. With ``siblings``, the pids of our
    other children, the orphans that we adopt belong to its tree.
    """

    def __init__(
        self,
        words: Sequence[str],
        *,
        shell: bool,
        variables: Mapping[str, str],
        stdin: int | None = subprocess.DEVNULL,
        grace: float = GRACE,
        deadline: float = NEVER,
        inherits_stdin: bool = False,
        descriptors: Sequence[int] = (),
        siblings: Container[int] | None = None,
        prepare: Callable[[], None] | None = None,
    ) -> None:
        shares_group = stdin is None or has_terminal()
        arguments = (
            [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(words)] if shell else words
        )
        self._grace = grace
        try:
            with ExitStack() as failing:
                self._supervision = Supervision(grace=grace, deadline=deadline)
                failing.enter_context(self._supervision)
                if siblings is not None:
                    self._supervision.include_orphans(siblings)
                self._process = subprocess.Popen(  # noqa: S603  (to run what the user typed is the task)
                    list(arguments),
                    stdin=None if inherits_stdin else stdin,
                    env=self._supervision.environment({**os.environ, **variables}),
                    process_group=None if shares_group else 0,
                    pass_fds=descriptors,
                    preexec_fn=prepare,
                )
                failing.pop_all()
        except (OSError, ValueError) as error:
            reason = os_reason(error) if isinstance(error, OSError) else str(error)
            message = f"Error starting {arguments[0]}: {reason}"
            raise CannotStart(message) from error
        self._supervision.started(self._process.pid)

    @property
    def pid(self) -> int:
        """The child's process ID."""
        return self._process.pid

    def send(self, number: int) -> None:
        """Signal the child alone, unless it has exited."""
        self._process.send_signal(number)

    def exit_code(self) -> int:
        """Block until the child exits; negative for a signal. Its tree stays supervised."""
        return self._process.wait()

    def feed(self, text: bytes) -> None:
        """Write ``text`` to the child's stdin and close it; a child need not read it."""
        stdin = self._process.stdin
        if stdin is None:
            raise RuntimeError("the child was started without a pipe")
        with suppress(BrokenPipeError):
            stdin.write(text)
        with suppress(BrokenPipeError):
            stdin.close()

    def extend(self, deadline: float) -> None:
        """Move the deadline at which the watchdog terminates the child."""
        self._supervision.extend(deadline)

    def has_ended(self) -> bool:
        """Wait briefly for the child to exit; return whether it has.

        Defer interrupts meanwhile. A KeyboardInterrupt inside ``Popen.wait`` can leave its lock
        held, and the child then seems to run for ever.
        """
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(WAIT_INTERVAL)
        return self._process.returncode is not None

    def wait(self) -> str | None:
        """Wait for the child to exit; return how it failed, or None on success.

        A child that exits may leave a daemon behind. If a signal killed it, its tree is stopped.
        """
        while not self.has_ended():
            pass
        code = self._process.returncode
        if code < 0 and self._supervision.is_running():
            self.stop()
        self._supervision.release()
        if code == 0:
            return None
        if code > 0:
            return f"exit status {code}"
        return f"signal: {signal.strsignal(-code) or -code}".lower()

    def stop(
        self, log: Callable[[str], None] = lambda _: None, *, number: int = signal.SIGTERM
    ) -> None:
        """Signal the process tree, kill it after the grace period, and wait for it to exit.

        ``log`` reports each step after it is taken, because output may block or fail.
        """
        pid = self._process.pid
        kill_at = self._supervision.terminate(number)
        try:
            log(f"Sending SIGTERM to the child, process {pid}")
        finally:
            while self.is_running() and now() < kill_at:
                time.sleep(POLL)
            stubborn = self.is_running()
            gone = not stubborn or self._supervision.kill(self._process)
        if stubborn:
            log(f"The child still runs after {self._grace:g}s")
            log(f"Sending SIGKILL to the child, process {pid}")
        if not gone:
            raise Failure(f"Error killing child pid {pid}: some of its processes cannot be killed")

    def parents(self) -> dict[int, int]:
        """The parent of each running process of the tree, by pid. Needs Linux."""
        return self._supervision.parents()

    def is_running(self) -> bool:
        """Whether the child or any process of its tree is left."""
        return self._process.poll() is None or self._supervision.is_running()


def has_terminal() -> bool:
    """Whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True
