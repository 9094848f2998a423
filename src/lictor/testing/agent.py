"""One in-memory agent on 127.0.0.1. It serves xDS only if its settings include ``ports.grpc``."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

from .settings import dev_config, tune_raft

if TYPE_CHECKING:
    from lictor.runtime.interfaces import Runtime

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
    def address(self) -> str:
        """``host:port`` of the HTTP API."""
        return f"{self.http_host}:{self.http_port}"

    @property
    def http_url(self) -> str:
        """The base URL of the HTTP API, without a trailing slash."""
        return f"http://{self.address}"


@asynccontextmanager
async def running_agent(
    settings: Mapping[str, object] | None = None, *, runtime: Runtime | None = None
) -> AsyncIterator[TestAgent]:
    """An agent on the caller's loop, until the block ends.

    It logs warnings and worse, on stderr, unless the program has set up structlog by itself.
    """
    from lictor.daemon.assemble import start_agent
    from lictor.runtime.system import SystemDisk, system_runtime

    from .logs import AgentLog
    from .readiness import wait_for_setup, wait_for_sync

    owns_runtime, runtime = runtime is None, runtime or system_runtime()
    config, loop = dev_config(settings), asyncio.get_running_loop()
    try:
        with AgentLog(config.log_level, runtime.clock).context() as context:
            set_up = partial(wait_for_setup, clock=runtime.clock)  # the first sync needs its token
            starting = start_agent(config, runtime, embedded=True, tune=tune_raft, joined=set_up)
            agent = await loop.create_task(starting, context=context)
            try:
                await wait_for_sync(agent)
                yield TestAgent(*agent.http_addresses[0], *agent.dns_addresses[0])
            finally:
                await loop.create_task(agent.close(), context=context)
    finally:
        if owns_runtime and isinstance(runtime.disk, SystemDisk):
            runtime.disk.close()  # its threads must not be torn down with the interpreter


@contextmanager
def background_agent(settings: Mapping[str, object] | None = None) -> Iterator[TestAgent]:
    """An agent on a loop in a thread of its own, until the block ends."""
    import_module("lictor.daemon.assemble")  # slow on a busy host, so it is not timed
    import_module("lictor.daemon.server_role")
    started: Future[TestAgent] = Future()
    stop: Future[None] = Future()

    async def live() -> None:
        try:
            async with running_agent(settings) as agent:
                started.set_result(agent)
                await asyncio.wrap_future(stop)
        except Exception as error:
            if started.done():
                raise
            started.set_exception(error)

    thread = threading.Thread(target=lambda: asyncio.run(live()), name="lictor-agent", daemon=True)
    thread.start()
    try:
        if not wait([started], START_TIMEOUT).done:
            raise TimeoutError(f"the test agent did not start within {START_TIMEOUT:g} s")
        yield started.result()
    finally:
        stop.set_result(None)
        thread.join(START_TIMEOUT)
