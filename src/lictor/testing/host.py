"""The machine of one server of a test cluster: its ports, its data and its thread.

Each run of the server has an event loop in a thread of its own. To freeze the server is to block
that thread, and nothing of a killed server outlives its loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, closing, suppress
from contextvars import Context
from dataclasses import replace
from functools import partial
from inspect import CORO_CREATED, getcoroutinestate
from typing import Any, Final, cast

from lictor.daemon.assemble import start_agent
from lictor.daemon.lifecycle import RunningAgent
from lictor.raft.storage.memory import MemoryStorage
from lictor.registry.config import AgentConfig
from lictor.registry.server.server import Server
from lictor.runtime.system import SystemClock, SystemDisk, system_runtime
from lictor.runtime.tasks import TaskSet

from .agent import START_TIMEOUT
from .logs import AgentLog
from .network import Address, Port, ServerNetwork
from .settings import tune_raft

PORTS: Final = ("http", "dns", "server", "serf_lan", "serf_wan")


class Down(Exception):
    """The server ended before it could answer."""


class Host:
    """What outlives a crash: the configuration, the ports, the Raft log and the data directory."""

    def __init__(self, config: AgentConfig, ports: Mapping[str, Port]) -> None:
        self.config = config
        self.name = config.node_name
        self.ports = ports
        self.storage = MemoryStorage()
        self.cut_off: frozenset[Address] = frozenset()
        """The addresses beyond a partition. Replaced whole, as the server's thread reads it."""
        self.run: Run | None = None
        """The latest run, which may have ended."""

    @property
    def peer_addresses(self) -> frozenset[Address]:
        """Where other servers reach this one."""
        listeners = self.config.listeners
        found = (listeners.rpc, listeners.serf_lan, listeners.serf_wan)
        return frozenset((each.host, each.port) for each in found if each is not None)

    def start(self) -> Run:
        """Start the server's Raft and gossip; :meth:`Run.serve` starts the rest."""
        self.run = run = Run(self, is_first=self.run is None)
        run.start()
        return run


class Run:
    """A server from its start to its end. Its methods are for other threads."""

    def __init__(self, host: Host, *, is_first: bool) -> None:
        self.host = host
        self._is_first = is_first
        self._network = ServerNetwork(
            {port.number: port for port in host.ports.values()}, lambda peer: peer in host.cut_off
        )
        self._log = AgentLog(host.config.log_level, SystemClock(), node=host.name)
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._main, name=f"lictor-{host.name}", daemon=True)
        self._started: Future[RunningAgent] = Future()
        self._may_serve = asyncio.Event()
        self._serving: Future[None] = Future()
        self._ended: Future[None] = Future()
        self._stop = asyncio.Event()
        self._context = Context()
        self._calls = TaskSet()
        self._is_closing = False
        self._life: asyncio.Task[Any] | None = None
        self._is_killed = False
        self._thawed = threading.Event()
        self._thawed.set()

    @property
    def is_running(self) -> bool:
        """Whether it has neither been killed nor left the cluster."""
        return not self._is_killed and not self._ended.done()

    @property
    def is_frozen(self) -> bool:
        """Whether its thread is blocked."""
        return not self._thawed.is_set()

    def start(self) -> None:
        """Start the thread, and wait for Raft and gossip. Raises what ``start_agent`` does."""
        self._thread.start()
        self._await_start(self._started)

    def serve(self) -> None:
        """Start anti-entropy, HTTP and DNS. Raises what ``start_agent`` does."""
        self._soon(self._may_serve.set)
        self._await_start(self._serving)

    def _await_start(self, step: Future[Any]) -> None:
        with suppress(Down):
            self._wait(step)
            return
        self.join()  # raises the cause

    def call[T](self, action: Callable[[RunningAgent], Awaitable[T]]) -> T:
        """The result of ``action``, which runs on the server's loop.

        Raises:
            Down: the server has ended.
        """
        result: Future[T] = Future()

        async def run() -> None:
            try:
                result.set_result(await action(self._started.result()))
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                result.set_exception(error)

        self._soon(lambda: self._calls.start(run()))
        self._wait(result)
        return result.result()

    def break_cut_connections(self) -> None:
        """Apply a new partition. A frozen server does that first when it is thawed."""
        done: Future[None] = Future()
        self._soon(self._network.break_cut_connections)
        self._soon(lambda: done.set_result(None))
        if not self.is_frozen:
            with suppress(Down):
                self._wait(done)

    def freeze(self) -> None:
        """Block the thread. The kernel still accepts connections."""
        if self.is_frozen:
            return
        blocked: Future[None] = Future()

        def block() -> None:
            blocked.set_result(None)
            thawed.wait()
            if self._is_killed:
                self._crash()  # before it can answer what has arrived meanwhile

        self._thawed = thawed = threading.Event()
        self._soon(block)
        self._wait(blocked)

    def thaw(self) -> None:
        """Let the thread continue."""
        self._thawed.set()

    def kill(self) -> None:
        """Begin a crash; :meth:`join` waits for its end."""
        self._is_killed = True
        self._soon(self._crash)
        self.thaw()

    def join(self) -> None:
        """Wait until the thread has ended; raise the error that it ended with, once."""
        if self._thread.ident is None:
            self._loop.close()
            return
        self._thread.join(START_TIMEOUT)
        if self._thread.is_alive():
            raise TimeoutError(f"{self.host.name} did not stop within {START_TIMEOUT:.0f} s")
        ended, self._ended = self._ended, Future()
        self._ended.set_result(None)
        ended.result()

    def _soon(self, action: Callable[[], object]) -> None:
        with suppress(RuntimeError):  # the loop is closed, which `_wait` reports
            self._loop.call_soon_threadsafe(action, context=self._context)

    def _wait(self, result: Future[Any]) -> None:
        wait([result, self._ended], START_TIMEOUT, FIRST_COMPLETED)
        if result.done():
            return
        if self._ended.done():
            raise Down(f"{self.host.name} is not running")
        raise TimeoutError(f"{self.host.name} did not answer within {START_TIMEOUT:.0f} s")

    # -- in the server's thread --------------------------------------------------------------------

    def _crash(self) -> None:
        if self._log.is_muted or self._is_closing:  # it would cancel the clean-up
            return
        self._log.is_muted = True
        self._loop.set_exception_handler(lambda *_: None)  # results that a crash leaves unread
        for task in asyncio.all_tasks() - {self._life}:  # so that none reacts to the broken streams
            if getcoroutinestate(cast("Coroutine[Any, Any, Any]", task.get_coro())) != CORO_CREATED:
                task.cancel()  # one that has not begun may own an accepted socket
        self._network.go_down()
        self._may_serve.set()
        self._stop.set()

    def _main(self) -> None:
        try:
            with ExitStack() as cleanup:
                for port in self.host.ports.values():
                    cleanup.callback(port.hold)
                self._context = cleanup.enter_context(self._log.context())
                disk = cleanup.enter_context(closing(SystemDisk()))
                runner = cleanup.enter_context(asyncio.Runner(loop_factory=lambda: self._loop))
                runner.run(self._live(disk), context=self._context)
        except BaseException as error:  # noqa: BLE001 - raised in the test's thread
            self._ended.set_exception(error)
        else:
            self._ended.set_result(None)

    async def _joined(self, agent: RunningAgent) -> None:
        self._started.set_result(agent)
        await self._may_serve.wait()

    async def _live(self, disk: SystemDisk) -> None:
        self._life = asyncio.current_task()
        runtime = replace(system_runtime(batched_udp=False), disk=disk, network=self._network)
        try:
            agent = await start_agent(
                self.host.config,
                runtime,
                storage=lambda _: self.host.storage,
                stop=self._stop.set,
                embedded=True,
                tune=partial(tune_raft, is_first_start=self._is_first),
                joined=self._joined,
            )
            self._serving.set_result(None)
            await self._stop.wait()
            if not self._is_killed:  # /v1/agent/leave
                with suppress(asyncio.CancelledError):  # by a kill meanwhile
                    await agent.leave()
            self._is_closing = True
            if self._is_killed:
                await server_of(agent).raft.halt()
                await self._network.close()
            await agent.close()
        finally:
            self._is_closing = True
            await self._network.close()


def server_of(agent: RunningAgent) -> Server:
    """The server role of ``agent``."""
    assert isinstance(agent.server, Server)
    return agent.server
