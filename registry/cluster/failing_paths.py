"""An agent's failed connections as it reports them, with the members that they were for. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal, TypeAlias

from lictor.registry.membership.addresses import Address
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.model.agent_health import MAX_PATHS, FailingPath
from lictor.registry.model.server_tags import server_info
from lictor.runtime.conditions import redacted
from lictor.runtime.logs.path_failures import Failure

Port: TypeAlias = Literal["server", "gossip"]


def addresses_of(member: Member) -> dict[Port, Address]:
    """Where ``member`` listens for other agents."""
    found: dict[Port, Address] = {"gossip": (member.address, member.port)}
    if (info := server_info(member.name, member.address, member.tags)) is not None:
        found["server"] = (info.address, info.port)
    return found


def failing_paths(
    failures: Mapping[Port, Mapping[Address, Failure]], members: Iterable[Member], *, now: float
) -> tuple[FailingPath, ...]:
    """The first few of ``failures``: those of live members, then the latest."""
    hosts = {host for each in failures.values() for host, _ in each}
    there = (each for each in members if each.address in hosts)
    live_last = sorted(there, key=lambda each: each.status is MemberStatus.ALIVE)
    owners = {address: each for each in live_last for address in addresses_of(each).values()}
    paths = []
    for port, each in failures.items():
        for (host, number), failure in each.items():
            member = owners.get((host, number))
            path = FailingPath(
                peer=member.name if member else "",
                is_alive=member is not None and member.status is MemberStatus.ALIVE,
                port=port,
                address=f"[{host}]:{number}" if ":" in host else f"{host}:{number}",
                error=redacted(failure.error),
                is_stalled=failure.is_stalled,
                seconds=int(failure.last - failure.since),
                age=int(now - failure.last),
            )
            paths.append(path)
    return tuple(sorted(paths, key=lambda it: (not it.is_alive, it.age))[:MAX_PATHS])
