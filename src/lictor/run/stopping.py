"""Stops the program and its children, and uses SIGKILL only when nothing else is left to try.

A server stops its own workers in the right order, so a signal goes to a parent before its children.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

import structlog

from lictor.runtime.interfaces import Clock

from .processes import Child, ignores, is_shell, send

POLL_INTERVAL: Final = 0.05
ADVICE: Final = "choose another -stop-signal, or raise -stop-timeout"

log = structlog.get_logger("run")


class ProgramStop:
    """One stop of ``program`` with the signal ``number``. Each step gets ``timeout`` seconds."""

    def __init__(self, program: Child, clock: Clock, *, number: int, timeout: float) -> None:
        self._program = program
        self._clock = clock
        self._number = number
        self._timeout = timeout
        self._signalled = {program.pid}

    async def run(self, close_connections: Callable[[], Awaitable[bool]]) -> None:
        """Return when no process is left. ``close_connections`` returns whether there were any."""
        program = self._program
        if program.exited.done() and program.exited.result() == 0 and await program.tree():
            log.warning("ending what the program has left; a server must stay in the foreground")
        program.send(self._number)
        if not await self._ends_gracefully(close_connections):
            log.warning("killing a process that did not stop in time", pid=program.pid, fix=ADVICE)
        await program.end_tree(signal.SIGKILL)

    async def _ends_gracefully(self, close_connections: Callable[[], Awaitable[bool]]) -> bool:
        if await self._ends():
            return True
        if self._signal(_through_shells(self._signalled, await self._program.tree())):
            fix = "let the script start its server with exec"
            log.warning("signalled the children of a script that did not stop", fix=fix)
            if await self._ends():
                return True
        had_connections = await close_connections()
        had_children = self._signal(tree := await self._program.tree())
        if had_children and not had_connections:
            log.warning("signalled the children of a program that did not stop", fix=ADVICE)
        return not tree or ((had_connections or had_children) and await self._ends())

    async def _ends(self) -> bool:
        """Wait for the program, and then for what it leaves. Each new orphan is signalled."""
        program, clock = self._program, self._clock
        await asyncio.wait([program.exited], timeout=self._timeout)
        if not program.exited.done():
            return False
        until = clock.now() + self._timeout
        while tree := await program.tree():
            orphans = {pid for pid, parent in tree.items() if parent not in tree}
            self._signal(_through_shells(orphans - self._signalled, tree))
            if clock.now() >= until:
                return False
            await clock.sleep(POLL_INTERVAL)
        return True

    def _signal(self, pids: Iterable[int]) -> bool:
        """Signal those of ``pids`` that have had no signal; return whether there are any."""
        new = [pid for pid in pids if pid not in self._signalled]
        for pid in new:
            send(pid, self._signal_for(pid))
        self._signalled.update(new)
        return bool(new)

    def _signal_for(self, pid: int) -> int:
        """A wrapper that died of the stop signal has not delivered it. Other leftovers get TERM."""
        exited, number = self._program.exited, self._number
        if not exited.done():
            return number
        is_undelivered = exited.result() in {-number, 128 + number}
        return number if is_undelivered and not ignores(pid, number) else signal.SIGTERM


def _through_shells(pids: Iterable[int], tree: Mapping[int, int]) -> list[int]:
    """``pids`` and, for each shell among them, its children. A shell forwards no signal itself."""
    found = [pid for pid in pids if pid in tree]
    for pid in found:  # it grows
        if is_shell(pid):
            found += [it for it, parent in tree.items() if parent == pid and it not in found]
    return found
