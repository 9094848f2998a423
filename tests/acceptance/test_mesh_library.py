"""A service that takes part in the mesh by itself, beside sidecars of ours and a real agent."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress

import pytest
from support.polling import attempts

from acceptance import processes
from acceptance.beside import has_root, running
from acceptance.processes import free_port
from acceptance.sidecars import (
    PATIENCE,
    Sidecar,
    application,
    dial,
    forget_intention,
    intend,
    outcome,
    register,
)
from lictor.connect.client import join

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

MESH = "-hcl=connect { enabled = true }"


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    directory = tmp_path_factory.mktemp("agent")
    yield from running(processes.lictor, directory, MESH, ready=has_root)


class World:
    """``echo`` and ``web`` have sidecars; ``native`` is served by the test itself."""

    def __init__(self, agent, directory):
        self.agent = agent
        self.native = free_port()
        self.local = free_port()
        self._directory = directory
        self._stack = ExitStack()
        echo = self._stack.enter_context(application())
        self._serve("echo", echo.port)
        self._serve("web", free_port(), upstreams={"native": self.local})

    def _serve(self, name, port, **options):
        register(self.agent, name, port, **options)
        sidecar = Sidecar(self.agent, [f"-sidecar-for={name}"], self._directory)
        sidecar.start()
        self._stack.callback(sidecar.stop)
        return sidecar

    def flow(self, destination):
        """The one flow to ``destination``; the servers write flows every ten seconds at most."""
        for _ in attempts(f"a flow to {destination}", seconds=20):
            if found := self.agent.get(f"/v1/lictor/flows?destination={destination}"):
                break
        (flow,) = found
        return flow

    @contextmanager
    def tapped(self, name):
        """The sidecar of another echo."""
        with application() as echo:
            yield self._serve(name, echo.port)

    def close(self):
        self._stack.close()

    def join(self, service):
        return join(service, f"http://{self.agent.address}")

    @asynccontextmanager
    async def serving(self, handler):
        async with self.join("native") as mesh:
            await mesh.serve(handler, "127.0.0.1", self.native)
            await mesh.register(self.native, address="127.0.0.1")
            yield mesh


@pytest.fixture(scope="module")
def world(agent, tmp_path_factory):
    made = World(agent, tmp_path_factory.mktemp("sidecars"))
    yield made
    made.close()


async def said_back(reader, writer, content=b"ping"):
    writer.write(content)
    async with asyncio.timeout(PATIENCE):
        return await reader.read(100)


async def ends(reader):
    async with asyncio.timeout(PATIENCE):
        try:
            return await reader.read(100) == b""
        except OSError:
            return True


async def test_it_dials_a_sidecar(world):
    async with world.join("web") as mesh:
        reader, writer = await mesh.dial("echo")
        assert await said_back(reader, writer) == b"ping"
        assert mesh.peer_of(writer).service == "echo"
        writer.close()


async def test_a_denying_sidecar_closes_the_connection_after_the_handshake(world):
    async with world.join("web") as mesh:
        reader, writer = await mesh.dial("echo")
        assert await said_back(reader, writer) == b"ping"
        intend(world.agent, "web", "echo", "deny")
        assert await ends(reader)
        writer.close()
        reader, writer = await mesh.dial("echo")
        writer.write(b"ping")
        assert await ends(reader)
        writer.close()
        forget_intention(world.agent, "web", "echo")


async def test_a_sidecar_reports_who_called_it(world):
    with world.tapped("tap") as sidecar:
        async with world.join("web") as mesh:
            for _ in range(2):
                reader, writer = await mesh.dial("tap")
                assert await said_back(reader, writer) == b"ping"
                writer.close()
        await asyncio.to_thread(sidecar.stop)
    flow = world.flow("tap")
    assert (flow["Source"], flow["Protocol"], flow["Count"]) == ("web", "tcp", 2)


async def test_it_serves_a_sidecar_and_knows_who_calls(world):
    callers = []

    async def echo(reader, writer, peer):
        callers.append(peer.service)
        while content := await reader.read(100):
            writer.write(content)

    async with world.serving(echo):
        for _ in attempts("the sidecar knows of it", seconds=PATIENCE):
            if await asyncio.to_thread(outcome, world.local) == b"ping":
                break
    assert set(callers) == {"web"}
    assert world.agent.get("/v1/agent/services?filter=Connect.Native==true") == {}
    flow = world.flow("native")
    assert (flow["Source"], flow["Allowed"]) == ("web", True)


async def test_it_cuts_a_sidecar_off_and_lets_it_in_no_more(world):
    callers = []

    async def echo(reader, writer, peer):
        callers.append(peer.service)
        while content := await reader.read(100):
            writer.write(content)

    def denied():
        with dial(world.local) as connected:
            connected.sendall(b"ping")
            assert connected.recv(100) == b"ping"
            intend(world.agent, "web", "native", "deny")
            with suppress(ConnectionResetError):
                assert connected.recv(100) == b""
        before = len(callers)
        assert outcome(world.local) is None
        assert len(callers) == before
        forget_intention(world.agent, "web", "native")

    async with world.serving(echo):
        for _ in attempts("the sidecar knows of it", seconds=PATIENCE):
            if await asyncio.to_thread(outcome, world.local) == b"ping":
                break
        await asyncio.to_thread(denied)
