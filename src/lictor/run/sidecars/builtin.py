"""The built-in proxy as the sidecar of ``lictor run``."""

from __future__ import annotations

import asyncio
from contextlib import closing
from typing import override

from msgspec.structs import replace

from lictor.connect.proxy.parent.supervisor import Process
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.access_log import AccessLogFailed, AccessLogger
from lictor.connect.sidecar.admin import serve_admin
from lictor.connect.sidecar.proxy import Proxy, log_agent_status
from lictor.connect.sidecar.workers import Workers
from lictor.run.options import RunFailed
from lictor.run.waiting import Deadline
from lictor.runtime.tasks import TaskSet

from .base import Sidecar


class BuiltinSidecar(Sidecar):
    """A sidecar that runs the built-in proxy inside the process of ``lictor run``."""

    _proxy: Proxy | None = None
    _workers: Workers | None = None

    @override
    async def run(self, stopping: asyncio.Event) -> None:
        plan = replace(self._plan.proxy, proxy=self._definition.proxy_id)
        self._workers = self._workers or Workers(plan.workers, grace=plan.drain_timeout + 1.0)
        workers, exits = self._workers, TaskSet()

        async def start(
            talk: asyncio.Protocol, *, number: int
        ) -> tuple[Process, asyncio.WriteTransport]:
            process, link = await workers.start(talk, number=number)
            exits.start(self._own(process))
            return process, link

        try:
            logger = AccessLogger(self._runtime.clock, plan.access_log)
        except AccessLogFailed as error:
            raise RunFailed(f"cannot write the access log: {error}") from error
        with closing(logger):
            proxy = Proxy(
                self._agent.http, self._runtime, plan, start, logger, on_status=log_agent_status
            )
            admin = None
            if plan.admin:
                admin = await serve_admin(plan.admin, proxy.feed, proxy.supervisor)
            self._proxy = proxy
            try:
                await proxy.run(stopping)
            finally:
                self._proxy = None
                if admin is not None:
                    admin.close()

    @override
    async def _cut_off(self) -> None:
        if self._proxy is not None:
            self._proxy.supervisor.drain(0.0)

    @override
    async def dials(self, program: Address) -> bool:
        snapshot = self._proxy.feed.snapshot if self._proxy else None
        is_known = snapshot and snapshot.public and snapshot.public.app.source == program.source
        return bool(is_known) and not await self._listeners()

    async def _own(self, process: Process) -> None:
        self._owned.add(process.pid)
        await process.wait()
        self._owned.discard(process.pid)

    @override
    async def wait_until_ready(self, deadline: Deadline) -> None:
        async def started() -> str:
            return "" if self._proxy else self.label

        await deadline.wait(started)
        assert self._proxy is not None
        await self._wait_for(self._proxy.feed, deadline)

    @override
    async def _listeners(self) -> str:
        if self._proxy is None:
            return self.label
        supervisor, version = self._proxy.supervisor, self._proxy.feed.status().version
        workers = supervisor.configured.values()
        if supervisor.ready and all(each.version >= version for each in workers):
            return await super()._listeners()
        return ": ".join([self.label, *sorted({it for w in workers for it in w.failing.values()})])
