"""A service that takes part in the mesh by itself, beside sidecars of ours and a real agent."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest
from support.polling import attempts, wait_for
from support.processes import free_port
from support.sidecars import TIMEOUT, application, dial, forget_intention, intend, outcome

from lictor.connect.client import join

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

NATIVE_PORT = free_port()


@pytest.fixture(scope="module")
def agent(mesh_cluster):
    """The agent of the service ``echo``, which has a sidecar."""
    with application() as echo:
        mesh_cluster.serve("echo", echo.port)
        yield mesh_cluster.agent


@pytest.fixture(scope="module")
def local(mesh_cluster):
    """The port at which the sidecar of ``web`` calls ``native``, which a test serves itself."""
    port = free_port()
    mesh_cluster.serve("web", free_port(), upstreams={"native": port})
    return port


@asynccontextmanager
async def serving(agent, handler, local):
    """Serve ``native``, from when the sidecar of ``web`` reaches it."""
    async with join("native", agent.url) as mesh:
        await mesh.serve(handler, "127.0.0.1", NATIVE_PORT)
        await mesh.register(NATIVE_PORT, address="127.0.0.1")
        for _ in attempts("the sidecar knows of it", seconds=TIMEOUT):
            if await asyncio.to_thread(outcome, local) == b"ping":
                break
        yield


def flow_to(agent, destination):
    """The one flow to ``destination``; the servers write flows every ten seconds at most."""
    path = f"/v1/lictor/flows?destination={destination}"
    (flow,) = wait_for(f"a flow to {destination}", lambda: agent.get(path), seconds=20)
    return flow


async def echoed(reader, writer, content=b"ping"):
    writer.write(content)
    async with asyncio.timeout(TIMEOUT):
        return await reader.read(100)


async def ends(reader):
    async with asyncio.timeout(TIMEOUT):
        try:
            return await reader.read(100) == b""
        except OSError:
            return True


async def test_a_native_service_dials_a_sidecar(agent):
    async with join("web", agent.url) as mesh:
        reader, writer = await mesh.dial("echo")
        assert await echoed(reader, writer) == b"ping"
        assert mesh.peer_of(writer).service == "echo"
        writer.close()


async def test_a_denying_sidecar_closes_the_connection_after_the_handshake(agent):
    async with join("web", agent.url) as mesh:
        reader, writer = await mesh.dial("echo")
        assert await echoed(reader, writer) == b"ping"
        intend(agent, "web", "echo", "deny")
        assert await ends(reader)
        writer.close()
        reader, writer = await mesh.dial("echo")
        writer.write(b"ping")
        assert await ends(reader)
        writer.close()
        forget_intention(agent, "web", "echo")


async def test_a_sidecar_reports_who_called_it(mesh_cluster, agent):
    with application() as echo:
        sidecar = mesh_cluster.serve("tap", echo.port)
        async with join("web", agent.url) as mesh:
            for _ in range(2):
                reader, writer = await mesh.dial("tap")
                assert await echoed(reader, writer) == b"ping"
                writer.close()
        await asyncio.to_thread(sidecar.stop)
    wait_for("both calls, in any number of reports", lambda: flow_to(agent, "tap")["Count"] >= 2)
    flow = flow_to(agent, "tap")
    assert (flow["Source"], flow["Protocol"], flow["Count"]) == ("web", "tcp", 2)


async def test_a_native_service_accepts_a_sidecar_and_identifies_the_caller(agent, local):
    callers = []

    async def echo(reader, writer, peer):
        callers.append(peer.service)
        while content := await reader.read(100):
            writer.write(content)

    async with serving(agent, echo, local):
        assert set(callers) == {"web"}
    assert agent.get("/v1/agent/services?filter=Connect.Native==true") == {}
    flow = flow_to(agent, "native")
    assert (flow["Source"], flow["Allowed"]) == ("web", True)


async def test_a_native_service_disconnects_and_rejects_a_denied_sidecar(agent, local):
    callers = []

    async def echo(reader, writer, peer):
        callers.append(peer.service)
        while content := await reader.read(100):
            writer.write(content)

    def denied():
        with dial(local) as connected:
            connected.sendall(b"ping")
            assert connected.recv(100) == b"ping"
            intend(agent, "web", "native", "deny")
            with suppress(ConnectionResetError):
                assert connected.recv(100) == b""
        before = len(callers)
        assert outcome(local) is None
        assert len(callers) == before
        forget_intention(agent, "web", "native")

    async with serving(agent, echo, local):
        await asyncio.to_thread(denied)
