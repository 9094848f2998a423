"""Envoy as the sidecar of ``lictor run``."""

from __future__ import annotations

import asyncio
import json
import signal
from http import HTTPStatus
from typing import override

from lictor.connect.envoy.application import CLUSTER
from lictor.connect.envoy.parent import LEAVE, RETURN
from lictor.connect.envoy.thread import EnvoyThread
from lictor.connect.proxycfg.snapshot import Address
from lictor.run.credentials import agent_variables
from lictor.run.options import RunFailed
from lictor.run.waiting import Deadline

from .base import Sidecar
from .envoy_admin import ask_envoy, envoy_admin


class EnvoySidecar(Sidecar):
    """A sidecar that runs Envoy as a child process of ``lictor run``."""

    label = "Envoy"
    _envoy: EnvoyThread
    _admin = ""

    @override
    async def run(self, stopping: asyncio.Event) -> None:
        async with envoy_admin(self._runtime.clock, self._plan.proxy.admin) as self._admin:
            await self._run_envoy(stopping)

    async def _run_envoy(self, stopping: asyncio.Event) -> None:
        plan = self._plan
        flags = (f"-proxy-id={self._definition.proxy_id}", f"-admin-bind=unix://{self._admin}")
        variables = agent_variables(self._agent.address.settings)
        envoy = self._envoy = EnvoyThread([*flags, *plan.envoy_flags], variables, self._owned)
        envoy.exited.add_done_callback(lambda _: stopping.set())
        try:
            await stopping.wait()
            if envoy.exited.done():
                raise RunFailed(f"Envoy ended with status {envoy.exited.result()}")
        finally:
            envoy.send(signal.SIGTERM)
            await asyncio.wait([envoy.exited])

    @override
    async def dials(self, program: Address) -> bool:
        status, _, body = await ask_envoy(self._runtime.clock, self._admin, CLUSTER)
        clusters = json.loads(body).get("configs", ()) if status == HTTPStatus.OK else ()
        for each in clusters:
            bound = each["cluster"].get("upstream_bind_config", {}).get("source_address", {})
            if bound.get("address", "") == program.source:
                return True
        return False

    @override
    def send_callers_away(self) -> None:
        self._envoy.send(LEAVE)

    @override
    async def resume(self, deadline: Deadline) -> None:
        self._envoy.send(RETURN)
        await super().resume(deadline)

    @override
    async def _cut_off(self) -> None:
        self._envoy.send(signal.SIGTERM)  # run() sends one too, and the second ends the drain

    @override
    async def _listeners(self) -> str:
        closed = await super()._listeners()
        return closed and f"{closed} (it must reach the agent at -grpc-addr, with https:// for TLS)"
