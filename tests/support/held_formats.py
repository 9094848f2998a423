"""Simulated clusters whose data has the format hold of an earlier release."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.cluster import SetAutopilot, SetFormat
from lictor.registry.model.format_hold import MARKED_FORMAT
from lictor.registry.server import format_gate
from lictor.registry.server.operations.format_hold import FormatEndpoint
from lictor.registry.state.commands.autopilot import KEY
from lictor.registry.state.commands.format_hold import marked

from .polling import eventually


@contextmanager
def format_unrecorded() -> Iterator[None]:
    """A server that begins to lead meanwhile records no format, so an older one can be held."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FormatEndpoint, "lead", lambda _: None)
        yield


async def hold_at(server, version: int) -> None:
    """Write what a release of format ``version`` wrote for a hold, in ``server``'s datacenter."""
    if version > MARKED_FORMAT:
        await server.write(SetFormat(version, hold=True), SERVER)
        return
    await eventually(lambda: server.machine.state.autopilot.rows)
    settings = server.machine.state.autopilot.rows[KEY]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(format_gate, "_keeping_hold", lambda command, _: command)
        await server.write(
            SetAutopilot(marked(settings, holds=True), settings.modify_index), SERVER
        )


async def form_held(cluster, version: int, servers: int = 1, **settings) -> None:
    """Form a cluster that is held at format ``version``."""
    with format_unrecorded():
        await cluster.form(servers, **settings)
        await hold_at(cluster.servers[cluster.names[0]], version)
