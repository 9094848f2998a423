"""Asks the agents that a data directory remembers, while no agent runs on it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from lictor.registry.cluster.pools import LAN_MEMBERS
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.membership.config import lan
from lictor.registry.membership.errors import MalformedMessage, MembershipError
from lictor.registry.membership.events import Member
from lictor.registry.membership.keyring import Keyring
from lictor.registry.membership.pool import Pool
from lictor.registry.membership.snapshot import SnapshotFile
from lictor.runtime.interfaces import Runtime

FILE: Final = f"serf/{LAN_MEMBERS}"
TIMEOUT: Final = 1.0
"""Seconds by which a host that is down delays the result."""


def former_members(runtime: Runtime, data_dir: Path) -> dict[str, str]:
    """The name at each gossip address, live members first."""
    known = SnapshotFile(runtime, data_dir / FILE).read()
    return {Listen(it.host, it.port).text: it.name for it in known.members} if known else {}


async def ask_for_members(
    config: AgentConfig, runtime: Runtime, keyring: Keyring | None, addresses: Sequence[str]
) -> dict[str, list[Member]]:
    """The live members at each address that answers; none where the gossip key differs."""
    answers: dict[str, list[Member]] = {}
    pool = Pool(
        lan(),
        runtime,
        name=config.node_name,
        tags={},
        keyring=keyring,
        address=config.listeners.serf_lan.host,
        port=0,
        advertise=(config.advertise_lan, None),
        events=lambda _: None,
    )

    async def ask(address: str) -> None:
        with suppress(OSError, MembershipError):  # no answer
            try:
                async with runtime.clock.timeout(TIMEOUT):
                    answers[address] = await pool.members_at(address)
            except MalformedMessage:
                answers[address] = []

    if addresses:
        await pool.start()
        try:
            await asyncio.gather(*map(ask, addresses))
        finally:
            await pool.close()
    return answers
