"""Runs a pod's sidecar: finds its service's name, logs in, and serves the kubelet's probes."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
from contextlib import aclosing, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from lictor.client.core.login import log_out
from lictor.client.errors import ClientError
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.admin import TIMEOUT, AdminServer
from lictor.connect.units.model import PROBE_PORT, Unit
from lictor.run.agent import AgentLink
from lictor.run.login_file import logged_in
from lictor.run.options import LoginPlan, RunFailed
from lictor.run.registration import register_again
from lictor.run.waiting import Deadline
from lictor.runtime.interfaces import Runtime
from lictor.sync.pods.names import AUTH_METHOD, TOKEN_FOLDER, UID_META

from .network import Sockets
from .probes import Probes
from .sidecar import Sidecar, agent_address, read_table, run_process

LEAVE_TIMEOUT: Final = 8.0
"""Seconds that a stopping sidecar has to deregister its service and to log out."""


def run(settings: Unit, sockets: Sockets) -> None:
    """Run the pod's sidecar until the kubelet stops it, after the application has ended."""
    run_process(partial(_serve, settings, sockets), LEAVE_TIMEOUT)


async def _serve(unit: Unit, sockets: Sockets, runtime: Runtime, stop: asyncio.Event) -> None:
    declared = unit.pod.probes if unit.pod else ()
    probes, deadline = Probes(runtime, unit.address, declared), Deadline(runtime.clock, 0)
    everywhere = Address(host="", port=PROBE_PORT, dual_stack=True)
    timeout = TIMEOUT + max((probe.timeout for probe in declared), default=0)
    plan = LoginPlan(
        method=AUTH_METHOD,
        bearer_token_file=f"{TOKEN_FOLDER}/token",
        meta={"pod": os.environ["POD_NAME"], UID_META: os.environ["POD_UID"]},
    )

    async def name() -> str:
        nonlocal unit
        with suppress(FileNotFoundError, KeyError):
            unit = replace(unit, name=read_table().names[unit.container])
            return ""
        return "Lictor's agent on this node to list the pod"

    with closing(AdminServer(everywhere, probes.get, timeout)) as server:
        await server.bind([])
        server.start()
        await deadline.wait(name)
        await _log_out_former(unit, runtime)
        try:
            async with (
                logged_in(agent_address(unit), runtime, plan, deadline) as (login, address),
                asyncio.TaskGroup() as tasks,
            ):
                sidecar = Sidecar(agent := AgentLink(address, runtime), runtime, unit, sockets)
                move = partial(register_again, agent, sidecar.instance.kept)
                renewing = tasks.create_task(login.keep_renewed(move))
                probes.is_ready = sidecar.is_serving
                await sidecar.run(stop)
                renewing.cancel()
        except RunFailed as error:
            sys.exit(f"Error: {error}")


async def _log_out_former(unit: Unit, runtime: Runtime) -> None:
    """Log out any ACL token that a killed sidecar of this pod has left behind.

    If the logout fails, the token still expires.
    """
    for path in Path(tempfile.gettempdir()).glob("lictor-run-*/token"):  # noqa: ASYNC240 - in memory
        with suppress(ClientError):
            async with aclosing(AgentLink(agent_address(unit, str(path)), runtime)) as agent:
                await agent.driver.run(log_out())
        shutil.rmtree(path.parent)
