"""The child processes of ``lictor run``, and its duties as process 1."""

from __future__ import annotations

import asyncio
import ctypes
import os
import resource
import signal
import sys
import threading
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import structlog

from lictor.process.errors import Failure
from lictor.process.subprocess_runner import CannotStart, Subprocess
from lictor.runtime.interfaces import Clock

from .options import NOT_EXECUTABLE, NOT_FOUND, RunFailed

REAP_INTERVAL: Final = 0.5
PR_SET_CHILD_SUBREAPER: Final = 36
"""Source: prctl(2)."""
SI_KERNEL: Final = 0x80
"""Source: sigaction(2)."""
FROM_TERMINAL: Final = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH})
"""A terminal sends these to the program too, which decides what they mean."""
SHELLS: Final = frozenset({"sh", "ash", "bash", "busybox", "dash", "ksh", "ksh93", "mksh", "zsh"})
FILE_LIMIT: Final = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""The soft limit that our children get. The built-in proxy raises the limit of this process."""

log = structlog.get_logger("run")


class Child:
    """The supervised program, whose pid is in ``owned`` until it is reaped. Raises RunFailed.

    It gets our standard streams and terminal.
    """

    def __init__(
        self,
        command: Sequence[str],
        variables: Mapping[str, str],
        owned: set[int],
        *,
        grace: float,
        descriptors: Sequence[int] = (),
    ) -> None:
        mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, FROM_TERMINAL)  # a child inherits it
        try:
            self._process = Subprocess(
                command,
                shell=False,
                variables=variables,
                grace=grace,
                inherits_stdin=True,
                descriptors=descriptors,
                siblings=owned,
                prepare=_restore_file_limit,
            )
        except CannotStart as error:
            code = NOT_FOUND if isinstance(error.__cause__, FileNotFoundError) else NOT_EXECUTABLE
            message = str(error).removeprefix("Error ")
            import shutil  # loads the compression libraries

            if code == NOT_FOUND and shutil.which(command[0]):
                message += "; its interpreter is missing, so check its #! line and its line endings"
            raise RunFailed(message, code=code) from error
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        self.pid = self._process.pid
        owned.add(self.pid)
        self.exited = asyncio.get_running_loop().run_in_executor(None, self._process.exit_code)
        """Its exit code, or the negative number of the signal that killed it. Never cancel it."""
        self.exited.add_done_callback(lambda _: owned.discard(self.pid))

    def send(self, number: int) -> None:
        """Signal the process alone: a server stops its own workers in the right order."""
        self._process.send(number)

    async def tree(self) -> dict[int, int]:
        """It and all that it started, if they still run: the parent of each, by pid."""
        return await asyncio.to_thread(self._process.parents)

    async def end_tree(self, number: int) -> None:
        """Signal all its processes, kill them after the grace period, and wait for their end."""
        try:
            await asyncio.to_thread(self._process.stop, number=number)
        except Failure as failure:
            log.warning("processes are left", error=str(failure))
        else:
            await asyncio.to_thread(self._process.wait)  # ends its supervision
        await asyncio.wait([self.exited])


def _restore_file_limit() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)  # prlimit may have lowered it
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(FILE_LIMIT, hard), hard))


def send(pid: int, number: int) -> None:
    """Signal ``pid``, unless it has exited or belongs to another user."""
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def is_shell(pid: int) -> bool:
    """Whether ``pid`` is known to be a shell."""
    try:
        return Path(f"/proc/{pid}/exe").readlink().name.removesuffix(" (deleted)") in SHELLS
    except OSError:
        return False


def ignores(pid: int, number: int) -> bool:
    """Whether ``pid`` ignores a signal, as a script's background job does INT and QUIT."""
    try:
        status = Path(f"/proc/{pid}/status").read_bytes()
    except OSError:
        return False
    mask = status.partition(b"\nSigIgn:")[2].partition(b"\n")[0]
    return bool(int(mask or b"0", 16) >> (number - 1) & 1)


def inherited_descriptors(*, withheld: Sequence[str]) -> list[int]:
    """The descriptors above 2 that we were started with, except those of the ``withheld`` files."""
    secrets = []
    for path in filter(None, withheld):
        with suppress(OSError):  # then no descriptor has that name
            secrets.append(Path(path).stat())
    found = []
    for number in (int(each.name) for each in Path("/proc/self/fd").iterdir()):
        with suppress(OSError):  # that of the listing is closed by now
            is_secret = any(os.path.samestat(os.fstat(number), each) for each in secrets)
            if number not in {0, 1, 2} and os.get_inheritable(number) and not is_secret:
                found.append(number)
    return found


def adopt_orphans() -> None:
    """Become the parent of our descendants whose own parent exits, as process 1 does."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)):
        log.warning("a daemon may outlive the program", error=os.strerror(ctypes.get_errno()))


async def reap_orphans(clock: Clock, owned: Container[int]) -> None:
    """Reap the children that we adopt, until cancelled. Others wait for ``owned``."""
    while True:
        _reap(owned)
        await clock.sleep(REAP_INTERVAL)


def _reap(owned: Container[int]) -> None:
    flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
    with suppress(ChildProcessError):  # there are none
        while (found := os.waitid(os.P_ALL, 0, flags)) and found.si_pid not in owned:
            os.waitid(os.P_PID, found.si_pid, os.WEXITED | os.WNOHANG)


def receive_terminal_signals(handle: Callable[[int, bool], None]) -> None:
    """Call ``handle`` with each of :data:`FROM_TERMINAL`, and whether the terminal sent it.

    A signal handler does not learn the sender. Call this before any other thread starts.
    """
    loop = asyncio.get_running_loop()

    def receive() -> None:
        with suppress(RuntimeError):  # the loop has closed, and the process is exiting
            while received := signal.sigwaitinfo(FROM_TERMINAL):
                loop.call_soon_threadsafe(handle, received.si_signo, received.si_code == SI_KERNEL)

    signal.pthread_sigmask(signal.SIG_BLOCK, FROM_TERMINAL)
    threading.Thread(target=receive, daemon=True).start()


def exit_as(code: int) -> NoReturn:
    """Exit with ``code``, or die by the signal ``-code``, so that a shell's loop ends at Ctrl-C."""
    if code >= 0:
        sys.exit(code)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # keep the program's core file
    if -code != signal.SIGKILL:
        signal.signal(-code, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {-code})
    signal.raise_signal(-code)
    sys.exit(128 - code)  # process 1 survives its own signals
