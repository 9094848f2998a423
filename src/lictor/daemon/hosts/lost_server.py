"""Keeps a lost server from starting after its hosts have followed a rebuilt cluster.

Only servers change the gossip key. So if no server runs, and the hosts have another key, other
servers have given it to them. A rehearsed restore has no hosts, and so stops nothing. Nothing is
recorded: a server that only missed a rotation starts as soon as another one answers.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from lictor.registry.config import AgentConfig
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.keyring import Keyring
from lictor.runtime.interfaces import Runtime

from .former_members import FILE, ask_for_members, former_members

MAX_CLIENTS: Final = 8
"""Client agents that are asked; the file has the live ones first."""


async def refuse_if_replaced(
    config: AgentConfig, runtime: Runtime, keyring: Keyring | None, held: Credentials | None
) -> None:
    """Call it before Raft and gossip start. Raises MembershipError."""
    if not config.server or held is None:
        return
    names, join = former_members(runtime, Path(config.data_dir)), held.grant.placement.join
    servers = [address for address in names if address in join]
    clients = [address for address in names if address not in join][:MAX_CLIENTS]
    answers = await ask_for_members(config, runtime, keyring, servers + clients if clients else [])
    if answers and not any(members or address in join for address, members in answers.items()):
        moved = ", ".join(names[address] for address in answers)
        raise MembershipError(
            f"no other server answers, and the gossip key has changed on {moved}. If the cluster "
            "was rebuilt, this server would start a second one: empty its data directory. "
            f"Otherwise start the other servers, or delete {config.data_dir}/{FILE}."
        )
