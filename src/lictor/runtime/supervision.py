"""Child processes that end with this process, however it ends.

Every child that Lictor starts gets a :class:`Supervision`. The caller still starts the child and
waits for it, so its pipes, terminal and exit status are the usual ones. One watchdog process
(``watchdog.py``), started with the first child, ends the trees that are left when this
process is gone.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Container, Mapping
from contextlib import suppress
from typing import Final, Self

from . import watchdog
from .watchdog import (
    KILL_TIMEOUT,
    NEVER,
    POLL,
    VARIABLE,
    Instruction,
    Orphans,
    ProcessTree,
    now,
    status_of,
)

GRACE: Final = 5.0
"""Seconds between SIGTERM and SIGKILL."""
SHELL: Final = "/bin/sh"
STAND_IN: Final = """trap "" HUP INT TERM; (
while read -r line && set -- "$@" "$line" && [ "${line#* inf }" != "$line" ]; do :; done
exec "$@") <&1 &"""
"""Collects the instructions that have no deadline, in a twentieth of the watchdog's memory. At any
other instruction, or at the end of the pipe, it becomes the watchdog and passes them on."""


class _Watchdog:
    """The pipe to the watchdog process. A dead watchdog is replaced at the next order."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._pipe: int | None = None
        self._instructions: dict[str, Instruction] = {}
        self.descriptors: list[int] = []
        self.group = 0

    def send(self, instruction: Instruction) -> None:
        """Raises OSError when there is no watchdog and none can be started."""
        with self._lock:
            if not self._write(instruction.line()):
                self._start()
                for each in (*self._instructions.values(), instruction):
                    self._write(each.line())
            self._instructions[instruction.token] = instruction

    def withdraw(self, token: str, *, last: Instruction | None = None) -> None:
        """Forget ``token``. The watchdog forgets it too, after it has carried out ``last``."""
        with self._lock:
            if self._instructions.pop(token, None):
                self._write(last.line() if last else f"{token}\n".encode())

    def _write(self, line: bytes) -> bool:
        if self._pipe is not None:
            try:
                os.write(self._pipe, line)  # shorter than PIPE_BUF, so whole or not at all
            except BrokenPipeError:
                os.close(self._pipe)
                self._pipe = None
        return self._pipe is not None

    def _start(self) -> None:
        source = os.open(watchdog.__file__, os.O_RDONLY)
        theirs, ours = os.pipe()
        command = [sys.executable, "-I", "-S", watchdog.__file__]
        if os.access(SHELL, os.X_OK) and os.access(kept := f"/dev/fd/{source}", os.R_OK):
            # by then, an upgrade may have replaced the file; its name only marks the process
            command = [SHELL, "-c", STAND_IN, "lictor-watchdog", *command[:-1], kept, command[-1]]
        try:
            process = subprocess.Popen(  # noqa: S603  (our own interpreter and file)
                command,
                stdin=theirs,
                stdout=theirs,  # for the shell, which takes stdin from a background job
                stderr=subprocess.DEVNULL,
                pass_fds=[source, *self.descriptors],
                cwd="/",
                env={name: value for name, value in os.environ.items() if name != VARIABLE},
                start_new_session=True,
            )
        except OSError:
            os.close(ours)
            raise
        finally:
            os.close(theirs)
            os.close(source)
        self._pipe, self.group = ours, process.pid
        threading.Thread(target=process.wait, name="watchdog", daemon=True).start()


_WATCHDOG: Final = _Watchdog()


def hold_until_children_end(descriptor: int) -> None:
    """Keep ``descriptor`` open while any child runs. Call this before the first one starts."""
    _WATCHDOG.descriptors.append(descriptor)


class Supervision:
    """Ties one child's process tree to the life of this process, and to a deadline.

    Start the child with :meth:`environment`, then call :meth:`started`. A ``with`` block that
    ends normally releases the tree; an exception has it ended. Times are those of
    :func:`~.watchdog.now`.

    Raises:
        OSError: the watchdog cannot be started.
    """

    def __init__(
        self, *, grace: float = GRACE, deadline: float = NEVER, sigterm: bool = True
    ) -> None:
        """``sigterm=False`` is for a child that notices our end by itself: it only gets SIGKILL."""
        self._instruction = Instruction(
            os.urandom(8).hex(), grace, deadline, signalled=int(not sigterm)
        )
        self._tree = ProcessTree(self._instruction.token)
        _WATCHDOG.send(
            self._instruction
        )  # before the child exists: the token finds it without a pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.release()
        else:
            self.abandon()

    def environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """``variables`` with the token that marks the child and its descendants."""
        tokens = filter(None, (os.environ.get(VARIABLE), self._instruction.token))
        return {**variables, VARIABLE: ",".join(tokens)}

    def include_orphans(self, own: Container[int]) -> None:
        """Count our future children, except ``own``, into the tree. The watchdog does not."""
        self._tree.orphans = Orphans(lambda pid, group: pid in own or group == _WATCHDOG.group)

    def started(self, pid: int) -> None:
        """Record the child's ``pid``."""
        status = status_of(pid)
        self._tree.pid, self._tree.started = pid, status.started if status else 0
        self._update(self._instruction._replace(pid=pid, started=self._tree.started))

    def extend(self, deadline: float) -> None:
        """Move the deadline. The watchdog enforces it even while this process is stopped."""
        if deadline != self._instruction.deadline:
            self._update(self._instruction._replace(deadline=deadline))

    def terminate(self, number: int = signal.SIGTERM) -> float:
        """Ask the tree to end; return when SIGKILL is due, which the watchdog sends, too."""
        deadline = min(self._instruction.deadline, now())
        self._tree.send(number)
        self._update(self._instruction._replace(deadline=deadline, signalled=1))
        return deadline + self._instruction.grace

    def is_running(self) -> bool:
        """Whether any process of the tree is left. Reads all of ``/proc``."""
        return self._tree.send(0)

    def parents(self) -> dict[int, int]:
        """The parent of each running process of the tree, by pid. Reads all of ``/proc``."""
        return {pid: status.parent for pid, status in self._tree.members().items()}

    def kill(self, child: subprocess.Popen[bytes]) -> bool:
        """Kill the tree of ``child``, and block until it is gone; return whether it is."""
        until = now() + KILL_TIMEOUT
        while self._tree.send(signal.SIGKILL):
            if now() > until:
                return False
            time.sleep(POLL / 5)
            child.poll()  # without /proc a zombie looks alive
        return True

    def release(self) -> None:
        """Stop supervising after the child has exited. A daemon that it started keeps running."""
        _WATCHDOG.withdraw(self._instruction.token)

    def abandon(self) -> None:
        """Have the watchdog end the tree now. Does not block."""
        deadline = min(self._instruction.deadline, now())
        _WATCHDOG.withdraw(
            self._instruction.token, last=self._instruction._replace(deadline=deadline)
        )

    def _update(self, instruction: Instruction) -> None:
        self._instruction = instruction
        # the child runs already, and its owner must go on watching it: the next order tries again
        with suppress(OSError):
            _WATCHDOG.send(instruction)
