"""Busy Python programs fit the defaults of their agent, which goes on answering its operator."""

import asyncio
import subprocess
import sys

import pytest
from support import processes
from support.soak import SOAK

from lictor.client import AsyncClient, Client

pytestmark = pytest.mark.timeout(600)

WORKERS, WATCHES = 33, 20
OPTIONS = {} if SOAK else {"timeout": 300}
"""Outside a soak other tests share the machine, and the time in a queue says nothing."""

SERVER = f"""
import dataclasses, os, sys, threading
from lictor.client import Client

@dataclasses.dataclass
class Pool:
    size: int = 1

def work():
    changed = threading.Semaphore(0)
    for _ in range({WATCHES}):
        c.settings("app", Pool, on_change=lambda _: changed.release())
    os.write(1, b"+")
    sys.stdin.read()
    return all(changed.acquire(timeout=90) for _ in range({WATCHES}))

c = Client(sys.argv[1], **{OPTIONS})
for _ in range({WORKERS}):
    if not os.fork():
        try:
            os._exit(0 if work() else 1)
        finally:
            os.write(1, b"-")
sys.exit(any([os.wait()[1] for _ in range({WORKERS})]))
"""


@pytest.fixture(scope="module")
def own_agent(tmp_path_factory):
    agent = processes.lictor(tmp_path_factory.mktemp("agent"))
    agent.start()
    yield agent
    agent.stop()


def assert_is_unharmed(agent):
    command = [*processes.lictor_command(), "members", f"-http-addr={agent.address}"]
    assert "alive" in subprocess.check_output(command, text=True, timeout=120)
    with Client(agent.address) as c:
        assert b"http_refused_connections" not in c.http.get("/v1/agent/metrics").body


async def test_gathered_reads(own_agent):
    async with AsyncClient(own_agent.address, **OPTIONS) as c:
        await c.kv.put("a", "1")
        reads = asyncio.gather(*(c.kv.get("a") for _ in range(10_000)))
        await asyncio.to_thread(assert_is_unharmed, own_agent)
        assert {each.text for each in await reads} == {"1"}


def test_many_workers_with_many_watches(own_agent):
    command = [sys.executable, "-P", "-c", SERVER, own_agent.address]
    with Client(own_agent.address) as c:
        c.kv.put("app/size", "1")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
            assert server.stdout.read(WORKERS) == b"+" * WORKERS
            assert_is_unharmed(own_agent)
            c.kv.put("app/size", "2")
    assert server.returncode == 0
