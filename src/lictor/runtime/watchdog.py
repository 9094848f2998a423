"""The watchdog process: ends a process's children when that process dies or misses a deadline.

``supervision.py`` starts it and writes one :class:`Instruction` a line to its stdin. The end of
that pipe is how it learns that the owner is gone, by SIGKILL too. It runs by path, without
``site``, and so imports only the standard library.

A child's tree is its process group, its descendants, and every process that has the child's
token in :data:`VARIABLE`, which finds orphans that left the group. Without Linux's ``/proc``
only the group is known, or the child alone where it leads none.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

VARIABLE: Final = "LICTOR_SUPERVISED"
"""The tokens of all supervised ancestors, separated by commas."""
NEVER: Final = float("inf")
POLL: Final = 0.05
"""Seconds between two polls of a tree that is ending."""
MAX_WAIT: Final = 0.25
"""Maximum seconds of one wait: timeouts do not advance while the machine is suspended."""
KILL_TIMEOUT: Final = 10.0
"""Seconds for which SIGKILL is repeated. What is left then belongs to another user, or hangs."""

_CLOCK: Final[int | None] = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
"""``None`` on Windows, where only the client runs."""


def now() -> float:
    """Seconds on a monotonic clock that all processes share, and that counts a suspend."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)  # noqa: TID251


class Status(NamedTuple):
    """What ``/proc/<pid>/stat`` says of a process."""

    parent: int
    group: int
    started: int
    """Ticks since boot. With the pid it names one process, also after the pid is reused."""
    running: bool


def status_of(pid: int) -> Status | None:
    """The status of ``pid``; ``None`` when there is no such process, or no ``/proc``."""
    fields = _read(pid, "stat").rpartition(b")")[2].split()
    if not fields:
        return None
    # a process whose first thread has exited reads as a zombie while its other threads run
    running = fields[0] not in {b"Z", b"X"} or int(fields[17]) > 1
    return Status(int(fields[1]), int(fields[2]), int(fields[19]), running)


def _read(pid: int, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:  # noqa: PTH123  (pathlib is slow to import)
            return file.read()
    except OSError:
        return b""


def _processes() -> Iterator[tuple[int, Status]]:
    for name in os.listdir("/proc"):  # noqa: PTH208
        if name.isdigit() and (status := status_of(int(name))):
            yield int(name), status


class Orphans:
    """The processes that this one adopts from now on, as a subreaper or as process 1.

    ``is_own`` tells those that it has started itself, by their pid and process group.
    """

    def __init__(self, is_own: Callable[[int, int], bool]) -> None:
        self._is_own = is_own
        self._earlier = {(pid, it.started) for pid, it in _processes() if it.parent == os.getpid()}

    def include(self, pid: int, status: Status) -> bool:
        """Whether ``pid`` is one of them. A watchdog is adopted too, but does not count."""
        return (
            status.parent == os.getpid()
            and not self._is_own(pid, status.group)
            and (pid, status.started) not in self._earlier
            and os.fsencode(__file__) not in _read(pid, "cmdline").split(b"\0")
        )


class ProcessTree:
    """A child and all that it started. ``pid`` is 0 until the child exists."""

    def __init__(self, token: str) -> None:
        self.token = token
        self.pid = 0
        self.started = 0
        self.orphans: Orphans | None = None
        """Further members. The token misses a server that overwrites its environment."""
        self._seen: set[tuple[int, int]] = set()
        """Members found earlier: one whose parent has exited since is no longer a descendant."""

    def send(self, number: int) -> bool:
        """Send a signal to every member, or with 0 none; return whether there are any."""
        if status_of(os.getpid()) is None:
            return self.pid > 0 and (_send(-self.pid, number) or _send(self.pid, number))
        members = {pid: status.group for pid, status in self.members().items()}
        if self.pid in members.values():
            _send(-self.pid, number)  # at once, so that no fork slips through
        for pid, group in members.items():
            if group != self.pid:
                _send(pid, number)
        return bool(members)

    def members(self) -> dict[int, Status]:
        """The status of each running member, by pid."""
        table = dict(_processes())
        reused = self.pid in table and table[self.pid].started != self.started
        root = self.pid if self.pid and not reused else -1
        children: dict[int, list[int]] = {}
        found = []
        for pid, status in table.items():
            children.setdefault(status.parent, []).append(pid)
            known = root in {pid, status.group} or (pid, status.started) in self._seen
            if (
                known
                or self._is_marked(pid)
                or (self.orphans and self.orphans.include(pid, status))
            ):
                found.append(pid)
        for pid in found:
            found += children.pop(pid, ())
        self._seen = {(pid, table[pid].started) for pid in found}
        return {pid: table[pid] for pid in found if table[pid].running}

    def _is_marked(self, pid: int) -> bool:
        value = (b"\0" + _read(pid, "environ")).partition(f"\0{VARIABLE}=".encode())[2]
        return self.token.encode() in value.partition(b"\0")[0].split(b",")


def _send(target: int, number: int) -> bool:
    """Signal a pid, or a group given as its negative; return whether it exists."""
    try:
        os.kill(target, number)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


class Instruction(NamedTuple):
    """The watchdog's instructions for one child. A line with only the token withdraws them."""

    token: str
    grace: float
    """Seconds between SIGTERM and SIGKILL."""
    deadline: float = NEVER
    """When SIGTERM is due, by :func:`now`."""
    pid: int = 0
    started: int = 0
    signalled: int = 0
    """1 once the owner has asked the child to end: only SIGKILL is left to send."""

    def line(self) -> bytes:
        """The order as it is written to the pipe."""
        return " ".join(map(str, self)).encode() + b"\n"


class _Child:
    """One child under the watchdog. Once it is ending, no order postpones that."""

    def __init__(self, instruction: Instruction) -> None:
        self.instruction = instruction
        self._tree = ProcessTree(instruction.token)
        self._kill_at = NEVER

    def due(self, *, orphaned: bool) -> float:
        return -NEVER if orphaned or self._kill_at < NEVER else self.instruction.deadline

    def end(self) -> bool:
        """Take the next step to end the tree; return whether it is over."""
        instruction, tree, instant = self.instruction, self._tree, now()
        tree.pid, tree.started = instruction.pid, instruction.started
        ask = self._kill_at == NEVER and not instruction.signalled
        self._kill_at = min(self._kill_at, min(instant, instruction.deadline) + instruction.grace)
        number = signal.SIGKILL if instant >= self._kill_at else signal.SIGTERM if ask else 0
        return not tree.send(number) or instant > self._kill_at + KILL_TIMEOUT


def _obey(line: bytes, children: dict[str, _Child]) -> None:
    token, *fields = line.decode().split()
    if not fields:
        children.pop(token, None)
        return
    instruction = Instruction(token, float(fields[0]), float(fields[1]), *map(int, fields[2:]))
    children.setdefault(token, _Child(instruction)).instruction = instruction


def watch(pipe: int, earlier: list[str]) -> None:
    """Obey the ``earlier`` lines and ``pipe``, until the pipe has ended and every child with it."""
    children: dict[str, _Child] = {}
    for each in earlier:
        _obey(each.encode(), children)
    unread, orphaned = b"", False
    while children or not orphaned:
        due = min((child.due(orphaned=orphaned) for child in children.values()), default=NEVER)
        wait = None if due == NEVER else min(max(due - now(), POLL), MAX_WAIT)
        while select.select([] if orphaned else [pipe], [], [], wait)[0]:
            chunk = os.read(pipe, 1 << 16)
            *lines, unread = (unread + chunk).split(b"\n")
            orphaned, wait = not chunk, 0.0
            for line in lines:
                _obey(line, children)
        for token, child in list(children.items()):
            if child.due(orphaned=orphaned) <= now() and child.end():
                del children[token]


def main() -> None:
    """Detach from the owner, so that killing the owner's tree spares the watchdog, and watch."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    with suppress(OSError):  # if fork fails, stay the owner's child
        if os.fork():
            return
    watch(0, sys.argv[2:])


if __name__ == "__main__":
    main()
