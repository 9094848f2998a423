"""Remote exec: what a job reports, and when reporting stops."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from support.catalog import SESSION, node, session

from lictor.registry.agent.exec_process import KILLED, NOT_STARTED, RealCommands
from lictor.registry.agent.remote_exec import (
    CHUNK_BYTES,
    MAX_JOBS,
    MAX_OUTPUT,
    Job,
    Output,
    RemoteExec,
)
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import LockKey
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.questions.kv import ListKeys

from .harness import FakeClock, FakeRegistry, settle

PAYLOAD = json.dumps({"Prefix": "_rexec", "Session": SESSION}).encode()


def test_partial_chunks_are_delayed_and_silence_sends_a_heartbeat():
    output = Output(silence=2, now=10)
    assert (output.next_deadline(), output.chunk(now=11.9)) == (12, None)
    assert output.chunk(now=12) == b""
    output.add(b"a", now=13)
    output.add(b"b", now=13.4)
    assert (output.next_deadline(), output.chunk(now=13.4)) == (13.5, None)
    assert output.chunk(now=13.5) == b"ab"
    output.add(b"x" * (CHUNK_BYTES + 1), now=14)
    assert output.is_full
    assert len(output.chunk(now=14) or b"") == CHUNK_BYTES
    assert output.next_deadline() == 14.5


@pytest.mark.parametrize("size", [MAX_OUTPUT // 2 + 1, CHUNK_BYTES])
def test_excess_output_is_dropped_with_one_notice(size):
    output = Output(silence=2, now=0)
    for _ in range(MAX_OUTPUT // size + 2):
        output.add(b"x" * size, now=0)
    received = b""
    while chunk := output.rest(now=0):
        received += chunk
    assert received.count(b"bytes are shown)\n") == 1
    assert received.endswith(b"bytes are shown)\n")
    assert received.count(b"x") == MAX_OUTPUT


class Scripted:
    """A command that writes and ends when the test says so."""

    def __init__(self) -> None:
        self.jobs = []
        self.writes: asyncio.Queue[bytes | int] = asyncio.Queue()

    async def run(self, job, take):
        self.jobs.append(job)
        while isinstance(output := await self.writes.get(), bytes):
            await take(output)
        return output


class ExecHarness:
    def __init__(self) -> None:
        self.clock = FakeClock()
        self.registry = FakeRegistry(self.clock)
        self.commands = Scripted()
        self.exec = RemoteExec("n1", self.registry, self.clock, self.commands)

    async def ask(self, job: object) -> None:
        held = session(SESSION, "n2", lock_delay=0, behavior="delete", ttl="15s", node_checks=())
        await self.registry.write(RegisterEntity(node("n2", address="10.0.0.2")))
        await self.registry.write(CreateSession(held))
        await self.registry.write(
            LockKey(f"_rexec/{SESSION}/job", json.dumps(job).encode(), SESSION)
        )
        self.exec.handle_event(PAYLOAD)
        await settle()

    async def stored(self) -> dict[str, bytes]:
        found = await self.registry.read(ListKeys(f"_rexec/{SESSION}/n1/"))
        return {entry.key.rpartition("/n1/")[2]: entry.value or b"" for entry in found.value}


async def test_a_job_reports_ack_output_and_exit_code():
    world = ExecHarness()
    await world.ask({"Command": "uptime", "Wait": 2_000_000_000})
    assert world.commands.jobs == [Job(command="uptime")]
    assert await world.stored() == {"ack": b""}
    await world.commands.writes.put(b"one\n")
    await world.clock.advance(0.5)
    assert await world.stored() == {"ack": b"", "out/00000": b"one\n"}
    await world.clock.advance(2)
    assert (await world.stored())["out/00001"] == b""
    await world.commands.writes.put(b"two")
    await world.commands.writes.put(3)
    await settle()
    assert await world.stored() == {
        "ack": b"", "out/00000": b"one\n", "out/00001": b"", "out/00002": b"two", "exit": b"3",
    }  # fmt: skip
    entries = (await world.registry.read(ListKeys("_rexec/"))).value
    assert {entry.session for entry in entries} == {SESSION}


async def test_a_command_continues_after_the_requester_has_gone():
    world = ExecHarness()
    await world.ask({"Args": ["make", "all"]})
    await world.registry.write(DestroySession(SESSION))
    for _ in range(4):
        await world.commands.writes.put(b"x" * CHUNK_BYTES)
    await settle()
    assert world.commands.writes.empty()
    assert not await world.stored()
    assert world.exec._running
    await world.commands.writes.put(0)
    await settle()
    assert not world.exec._running


async def test_a_fast_command_waits_for_slow_servers():
    world = ExecHarness()
    await world.ask({"Script": "ZWNobw=="})
    assert world.commands.jobs == [Job(script=b"echo")]
    written = asyncio.Event()
    before = world.registry.write

    async def slow(command, origin=None):
        await written.wait()
        return await before(command)

    world.registry.write = slow
    for _ in range(10):
        await world.commands.writes.put(b"x" * CHUNK_BYTES)
    await settle()
    assert world.commands.writes.qsize() >= 6
    written.set()
    await world.commands.writes.put(0)
    await settle()
    await settle()
    assert sum(map(len, (await world.stored()).values())) == 10 * CHUNK_BYTES + 1


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"x",
        b"{}",
        b'{"Prefix": "../..", "Session": "x"}',
        b'{"Prefix": "\xff", "Session": "x"}',
        PAYLOAD,
    ],
)
async def test_a_malformed_job_is_not_run(payload):
    world = ExecHarness()
    world.exec.handle_event(payload)
    await settle()
    assert not world.commands.jobs
    assert not world.registry.commands
    assert not world.exec._running


async def test_concurrent_jobs_are_limited():
    world = ExecHarness()
    await world.ask({"Command": "sleep"})
    for _ in range(MAX_JOBS + 5):
        world.exec.handle_event(PAYLOAD)
    await settle()
    assert len(world.commands.jobs) == MAX_JOBS
    await world.exec.close()


async def ran(job):
    output = bytearray()

    async def take(data):
        output.extend(data)

    code = await RealCommands().run(job, take)
    return code, bytes(output)


async def test_commands_are_run_by_the_shell_scripts_as_files_and_arguments_as_they_are():
    assert await ran(Job(command="echo a; echo b >&2; exit 3")) == (3, b"a\nb\n")
    assert await ran(Job(args=("printf", "%s|", "a  b", "$HOME"))) == (0, b"a  b|$HOME|")
    assert await ran(Job(command="kill -9 $$")) == (KILLED, b"")
    assert await ran(Job(args=("/nonexistent",))) == (NOT_STARTED, b"")
    code, output = await ran(Job(script=b"echo $0; exit 4"))
    assert code == 4
    assert b"rexec" in output
    assert not Path(output.decode().strip()).exists()  # noqa: ASYNC240  (one look)
