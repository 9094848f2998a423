"""A real agent inside your tests: started in milliseconds, on free ports, nothing left behind.

With pytest the fixture is there by itself::

    def test_lookup(lictor_agent):
        client = consul.Consul(port=lictor_agent.http_port)
        client.kv.put("a", "1")

In asynchronous code::

    async with lictor.testing.running_agent() as agent:
        ...

The agent keeps everything in memory, listens on 127.0.0.1 and takes the same settings as a
configuration file. It serves xDS only if they include ``ports.grpc``.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from lictor.registry.config import AgentConfig
    from lictor.runtime.interfaces import Runtime

try:
    import pytest
except ImportError:  # the agent works without pytest; only the fixture needs it
    pytest = None  # type: ignore[assignment]

START_TIMEOUT = 30.0
"""Seconds an agent may take to answer; it takes well under one."""


@dataclass(frozen=True, slots=True)
class TestAgent:
    """The addresses of a running agent."""

    __test__ = False

    http_host: str
    http_port: int
    dns_host: str
    dns_port: int

    @property
    def http_url(self) -> str:
        """The base URL of the HTTP API, without a trailing slash."""
        return f"http://{self.http_host}:{self.http_port}"


def dev_config(settings: Mapping[str, object] | None = None) -> AgentConfig:
    """An in-memory agent's configuration on free ports; ``settings`` by path (``dns_config.x``).

    Raises:
        InvalidConfig: a setting is unknown or has a value that it cannot have.
    """
    import msgspec

    from lictor.registry.config import Listen, load
    from lictor.runtime.system import system_runtime

    def nothing(path: object) -> Any:
        raise FileNotFoundError(path)

    config = load(
        flags={"log_level": "WARN", "ports.grpc": -1, **(settings or {})},
        dev=True,
        read=nothing,
        names=nothing,
        hostname="test",
        rng=system_runtime().rng,
    ).config
    free = (Listen("127.0.0.1", 0),)
    return msgspec.structs.replace(
        config,
        listeners=msgspec.structs.replace(
            config.listeners, http=free, dns=free, rpc=free[0], serf_lan=free[0], serf_wan=free[0]
        ),
    )


def _write_stderr(line: str) -> None:
    sys.stderr.write(line + "\n")


@asynccontextmanager
async def running_agent(
    settings: Mapping[str, object] | None = None, *, runtime: Runtime | None = None
) -> AsyncIterator[TestAgent]:
    """An agent on the caller's loop, until the block ends.

    It logs warnings and worse, on stderr, unless the program has set up structlog by itself.
    """
    import structlog

    from lictor.cli.daemon.assemble import start_agent
    from lictor.cli.daemon.logs import LOGS
    from lictor.runtime.system import SystemDisk, system_runtime

    owns_runtime, runtime = runtime is None, runtime or system_runtime()
    if not structlog.is_configured():
        LOGS.configure("WARN", json=False, wall=runtime.clock.wall, write=_write_stderr)
    agent = await start_agent(dev_config(settings), runtime)
    try:
        yield TestAgent(*agent.http_addresses[0], *agent.dns_addresses[0])
    finally:
        await agent.close()
        if owns_runtime and isinstance(runtime.disk, SystemDisk):
            runtime.disk.close()  # its threads must not be torn down with the interpreter


@contextmanager
def background_agent(settings: Mapping[str, object] | None = None) -> Iterator[TestAgent]:
    """An agent on a loop in a thread of its own, until the block ends."""
    ready: list[TestAgent | BaseException] = []
    started = threading.Event()
    loop = asyncio.new_event_loop()
    stop = asyncio.Event()

    async def live() -> None:
        try:
            async with running_agent(settings) as agent:
                ready.append(agent)
                started.set()
                await stop.wait()
        except BaseException as error:
            ready.append(error)
            started.set()
            raise

    def run() -> None:
        try:
            loop.run_until_complete(live())
        except Exception:  # noqa: BLE001  # raised by background_agent
            assert ready
        finally:
            loop.close()

    thread = threading.Thread(target=run, name="lictor-agent", daemon=True)
    thread.start()
    if not started.wait(START_TIMEOUT):
        message = f"the agent did not answer within {START_TIMEOUT:.0f} s"
        raise TimeoutError(message)
    if isinstance(ready[0], BaseException):
        raise ready[0]
    try:
        yield ready[0]
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join(START_TIMEOUT)


if pytest is not None:

    @pytest.fixture
    def lictor_agent() -> Iterator[TestAgent]:
        """A pytest fixture: a new agent for each test."""
        with background_agent() as agent:
            yield agent
