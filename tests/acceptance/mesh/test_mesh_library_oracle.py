"""A service of ours without a proxy, in the mesh of a real Consul: its agent, its sidecars."""

from __future__ import annotations

import asyncio
import json
from contextlib import ExitStack

import pytest
from support import processes
from support.agent_pair import has_root, running
from support.polling import attempts
from support.processes import MESH, consul_binary, free_port
from support.sidecars import TIMEOUT, Sidecar, application, outcome, register

from lictor.connect.client import NotReached, join

pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.slow,
    pytest.mark.needs_consul,
]


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    directory = tmp_path_factory.mktemp("consul")
    mesh = MESH
    yield from running(processes.consul, directory, mesh, ready=has_root)


@pytest.fixture(scope="module")
def sidecars(agent, tmp_path_factory):
    """Consul's own: of ``echo``, and of ``web``, which calls ``native`` at the port yielded."""
    directory = tmp_path_factory.mktemp("sidecars")
    local = free_port()
    with ExitStack() as stack:
        echo = stack.enter_context(application())
        for name, port, upstreams in (
            ("echo", echo.port, {}), ("web", free_port(), {"native": local})
        ):  # fmt: skip
            register(agent, name, port, upstreams=upstreams)
            sidecar = Sidecar(agent, [f"-sidecar-for={name}"], directory, [consul_binary()])
            sidecar.start()
            stack.callback(sidecar.stop)
        yield local


def intend(agent, source, destination, action):
    body = {"SourceName": source, "DestinationName": destination, "Action": action}
    answer = agent.request("POST", "/v1/connect/intentions", json.dumps(body))
    return json.loads(answer.body)["ID"]


async def answered(mesh, service):
    """The other end's answer, once it is there to give one."""
    for _ in attempts(f"{service} answers", seconds=TIMEOUT):
        try:
            reader, writer = await mesh.dial(service)
        except NotReached:  # its sidecar does not listen yet
            continue
        writer.write(b"ping")
        found = await reader.read(100)
        writer.close()
        if found:
            break
    return found


async def test_a_native_service_dials_consuls_sidecar(agent, sidecars):
    async with join("web", f"http://{agent.address}") as mesh:
        assert await answered(mesh, "echo") == b"ping"


async def test_a_native_service_accepts_and_then_denies_consuls_sidecar(agent, sidecars):
    callers = []

    async def echo(reader, writer, caller):
        callers.append(caller.service)
        writer.write(await reader.read(100))
        await writer.drain()

    async with join("native", f"http://{agent.address}") as mesh:
        listener = await mesh.serve(echo, "127.0.0.1", 0)
        await mesh.register(listener.address[1], address="127.0.0.1")
        for _ in attempts("the sidecar finds it", seconds=TIMEOUT):
            if await asyncio.to_thread(outcome, sidecars) == b"ping":
                break
        assert set(callers) == {"web"}
        rule = intend(agent, "web", "native", "deny")
        for _ in attempts("web is denied", seconds=TIMEOUT):
            if await asyncio.to_thread(outcome, sidecars) is None:
                break
        before = len(callers)  # the deny may have cut the last connection after its admission
        assert await asyncio.to_thread(outcome, sidecars) is None
        assert len(callers) == before
        agent.request("DELETE", f"/v1/connect/intentions/{rule}")
