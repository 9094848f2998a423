"""Which processes of a program get which signal, and when. The processes are a model."""

import asyncio
from signal import SIGINT, SIGKILL, SIGTERM

import pytest
from support.mesh.agent import LoopClock
from support.scenarios import in_world

from lictor.run import stopping


class Program:
    """Each of ``kinds`` is the child of the one before it, and is named by its kind.

    A ``script`` dies of a signal. A ``trap`` (a shell) and a ``wrapper`` wait for their child.
    A ``server`` stops its children within a second, and a ``database`` once it has no clients.
    """

    def __init__(self, kinds):
        self.loop, self.pid, self.events = asyncio.get_running_loop(), kinds[0], []
        self.began, self.exited = self.loop.time(), self.loop.create_future()
        self.parents = dict(zip(kinds, ["run", *kinds], strict=False))

    async def tree(self):
        return dict(self.parents)

    def send(self, number):
        self.signal(self.pid, number)

    def signal(self, pid, number):
        self.events.append((round(self.loop.time() - self.began), pid, number))
        if pid == "script":
            del self.parents[pid]
            self.exited.set_result(-number)
        elif pid in {"server", "background"}:
            self.loop.call_later(1, self.exit)

    def exit(self):
        self.parents.clear()
        if not self.exited.done():
            self.exited.set_result(0)

    async def close_connections(self):
        if "database" in self.parents:
            self.signal("clients", None)
            self.loop.call_later(9, self.exit)
        return "database" in self.parents

    async def end_tree(self, number):
        for pid in self.parents:
            self.signal(pid, number)


@pytest.mark.parametrize(
    ("kinds", "then"),
    [
        ("server worker", []),
        ("script server worker", [(0, "server", SIGINT)]),
        ("script trap server worker", [(0, "trap", SIGINT), (0, "server", SIGINT)]),
        ("script background", [(0, "background", SIGTERM)]),
        ("trap server worker", [(10, "server", SIGINT)]),
        ("wrapper server", [(10, "server", SIGINT)]),
        ("database", [(10, "clients", None)]),
        ("script database", [(0, "database", SIGINT), (10, "clients", None)]),
        ("trap database", [(10, "database", SIGINT), (20, "clients", None)]),
        ("hung", [(10, "hung", SIGKILL)]),
        ("trap hung", [(10, "hung", SIGINT), (20, "trap", SIGKILL), (20, "hung", SIGKILL)]),
    ],
)
@in_world()
async def test_each_process_gets_one_signal_before_a_kill(world, *, monkeypatch, kinds, then):
    program = Program(kinds.split())
    monkeypatch.setattr(stopping, "send", program.signal)
    monkeypatch.setattr(stopping, "is_shell", lambda pid: pid in {"script", "trap"})
    monkeypatch.setattr(stopping, "ignores", lambda pid, _: pid == "background")
    stop = stopping.ProgramStop(program, LoopClock(), number=SIGINT, timeout=10)
    await stop.run(program.close_connections)
    assert program.events == [(0, program.pid, SIGINT), *then]
