"""Starts and supervises Envoy from a thread, so that a sidecar needs no further Python process.

``lictor connect envoy`` only prepares Envoy's start, and then exits, which frees its large modules.
That command fills memory files that this process has made, so a path such as ``/dev/fd/9`` names
the same file in this process, in the command and in Envoy.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final

from lictor.process.interpreter import python_command
from lictor.runtime.linux.memfd import memory_file

from .parent import FILES_VARIABLE, Envoy, supervise

MAX_FILES: Final = 16
"""The number of memory files that ``lictor connect envoy`` may fill.

The files hold the bootstrap, the secrets, the runtime values, the admin address and the command
line.
"""


class EnvoyThread:
    """Prepares Envoy with ``lictor connect envoy`` and ``flags``, and supervises it in a thread.

    The pid of the thread's current child process is kept in the set ``owned``.
    """

    def __init__(self, flags: Sequence[str], variables: Mapping[str, str], owned: set[int]) -> None:
        self._command = [*python_command(), "-m", "lictor.cli.main", "connect", "envoy", *flags]
        self._variables, self._owned, self._pid = variables, owned, 0
        self._signals: SimpleQueue[int] = SimpleQueue()
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGCHLD, self.send, signal.SIGCHLD)
        self.exited = loop.run_in_executor(None, self._run)
        """A future of Envoy's exit code, or of a signal's negated number. Never cancel it."""

    def send(self, number: int) -> None:
        """Pass the signal ``number`` to the thread that supervises Envoy."""
        self._signals.put(number)

    def _run(self) -> int:
        with ExitStack() as stack:
            stack.callback(self._own, 0)
            files = []
            for _ in range(MAX_FILES):
                files.append(memory_file("envoy"))
                stack.callback(os.close, files[-1])
            variables = {**os.environ, **self._variables, FILES_VARIABLE: json.dumps(files)}
            with closing(self._start(Envoy(self._command, "", variables), files)) as preparing:
                preparing.wait()
            if preparing.exit_code != 0:
                return preparing.exit_code or 0
            *launch, settings, timeout = json.loads(Path(f"/dev/fd/{files[0]}").read_bytes())
            with closing(self._start(Envoy(*launch), files[1:])) as envoy:
                return supervise(envoy, settings, timeout, gateway=False)

    def _start(self, child: Envoy, files: Sequence[int]) -> Envoy:
        child.receive, child.on_start = self._receive, self._own
        child.prepare = partial(_inherit, files)
        child.start()
        return child

    def _own(self, pid: int) -> None:
        self._owned.discard(self._pid)
        self._owned.add(pid)
        self._pid = pid

    def _receive(self, seconds: float) -> int:
        try:
            return self._signals.get(timeout=seconds or None)
        except Empty:
            return signal.SIGALRM


def _inherit(files: Sequence[int]) -> None:
    """In a new child, keep only ``files`` and stderr, which also serves as stdout."""
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    for each in (int(it.name) for it in Path("/proc/self/fd").iterdir()):
        with suppress(OSError):  # the descriptor of the listing is closed by now
            os.set_inheritable(each, each in {0, 1, 2, *files})
