"""``serve_asgi`` with worker processes."""

import asyncio
import os
import signal
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import httpx
import psutil
import pytest
from support.polling import eventually
from support.processes import MESH, new_agent

from lictor.client import AsyncClient
from lictor.connect.client import MeshTransport, join, serve_asgi

PATIENCE = 120

APP = """
import os
from lictor.connect.client import caller, current_mesh

async def app(scope, receive, send):
    assert current_mesh().identity.endswith("/api") and caller(scope).service == "web"
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"%d" % os.getpid()})
"""

PROGRAM = """
import asyncio, signal, sys, uvloop
from lictor.connect.client import join, serve_asgi
from served import app

async def main(workers=int(sys.argv[2]) or None):
    stopping = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    async with join("api", sys.argv[1]) as mesh:
        served = "served:app" if workers else app
        listener = await serve_asgi(mesh, served, "127.0.0.1", 0, workers=workers, lifespan="off")
        await mesh.register(listener.address[1], address="127.0.0.1", ttl=120)
        await stopping.wait()

uvloop.run(main())
"""


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    agent = new_agent(tmp_path_factory.mktemp("workers"), name="workers", arguments=[MESH])
    agent.start()
    yield agent
    agent.stop()


@pytest.fixture
def module(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "served.py").write_text(APP)
    return tmp_path / "served.py"


@pytest.fixture
async def http(agent):
    async with (
        join("web", agent.url) as web,
        httpx.AsyncClient(transport=MeshTransport(web), timeout=PATIENCE) as client,
    ):
        yield client


async def pid(http, **headers):
    return int((await http.post("http://api.mesh/", headers=headers)).raise_for_status().text)


async def new_pid(http, *known):
    async def another():
        with suppress(httpx.ConnectError, httpx.ConnectTimeout):  # it is still starting
            return {await pid(http, connection="close")} - set(known)

    return (await eventually(another, within=PATIENCE, interval=0.25)).pop()


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@asynccontextmanager
async def program(agent, module, workers):
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", PROGRAM, agent.url, str(workers)),
        env=os.environ | {"PYTHONPATH": str(module.parent)},
        process_group=0,
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()


@asynccontextmanager
async def busy(http):
    """Eight callers, none of whose requests may fail. Yields the processes that have answered."""
    seen, done = set(), asyncio.Event()

    async def call():
        while not done.is_set():
            seen.add(await pid(http))

    async with asyncio.TaskGroup() as callers:
        for _ in range(8):
            callers.create_task(call())
        yield seen
        done.set()


async def test_a_worker_is_replaced_on_a_reload_and_when_it_dies(agent, module, http):
    async with join("api", agent.url) as mesh:
        workers = await serve_asgi(mesh, "served:app", "127.0.0.1", 0, workers=1, lifespan="off")
        await mesh.register(workers.address[1], address="127.0.0.1")
        first = await new_pid(http, os.getpid())

        module.write_text("raise SystemExit(1)")
        with pytest.raises(RuntimeError, match="startup failed"):
            await workers.reload()
        assert await new_pid(http) == first

        module.write_text(APP)
        await workers.reload()
        await eventually(lambda: has_ended(first), within=PATIENCE)
        os.kill(second := await new_pid(http), signal.SIGKILL)
        third = await new_pid(http, second)
    assert has_ended(third)
    with pytest.raises(RuntimeError, match="closed"):
        await workers.reload()


async def test_workers_end_when_their_parent_is_killed(agent, module, http):
    async with program(agent, module, 1) as parent, AsyncClient(agent.address) as client:
        worker = await new_pid(http)
        parent.kill()
        await parent.wait()
        await eventually(lambda: has_ended(worker), within=PATIENCE)
        await client.agent.deregister(*agent.get("/v1/agent/services"))


@pytest.mark.parametrize("load", [False, pytest.param(True, marks=pytest.mark.release)])
async def test_workers_are_recycled(agent, module, http, load):
    options = {"workers": 2 if load else 1, "lifespan": "off", "limit_max_requests": 1 + 99 * load}
    async with join("api", agent.url) as mesh:
        workers = await serve_asgi(mesh, "served:app", "127.0.0.1", 0, **options)
        await mesh.register(workers.address[1], address="127.0.0.1")
        first = await new_pid(http)
        if load:
            async with busy(http) as seen:
                await workers.reload()
                await eventually(lambda: len(seen) > 8, within=PATIENCE)
        await eventually(lambda: has_ended(first), within=PATIENCE)


@pytest.mark.release  # the short form is in tests/connect/client/test_asgi.py
@pytest.mark.parametrize("workers", [0, 2])
async def test_a_graceful_stop_fails_no_request(agent, module, http, workers):
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(program(agent, module, 0))
        await new_pid(http)
        seen = await stack.enter_async_context(busy(http))
        for number in (signal.SIGINT, signal.SIGTERM) * 3:
            async with program(agent, module, workers) as process:
                seen.clear()
                await eventually(lambda: len(seen) > 1, within=PATIENCE)
                os.killpg(process.pid, number)  # as a terminal and systemd do
                assert await process.wait() == 0
