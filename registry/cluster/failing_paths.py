"""An agent's failed connections as it reports them, with the members that they were for."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal, TypeAlias

from msgspec.structs import replace

from lictor.registry.membership.addresses import Address
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.membership.pool import Pool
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


def pool_paths(
    pool: Pool, failures: Mapping[Port, Mapping[Address, Failure]], *, now: float
) -> tuple[FailingPath, ...]:
    """The first few of ``failures``, and then of the live members that UDP does not reach."""
    blocked = {
        address: Failure("no answer over UDP", is_stalled=False, since=since, last=now)
        for address, since in pool.udp_blocked().items()
    }
    members = pool.members() if blocked or any(failures.values()) else ()
    by_udp = failing_paths({"gossip": blocked}, members, now=now)
    live = (replace(each, is_udp=True) for each in by_udp if each.is_alive)
    return (*failing_paths(failures, members, now=now), *live)[:MAX_PATHS]


def with_wan_paths(
    lan: tuple[FailingPath, ...], wan: Iterable[FailingPath]
) -> tuple[FailingPath, ...]:
    """The paths of both pools. Each pool has at least half of the room."""
    marked = [replace(each, is_wan=True) for each in wan]
    del marked[max(MAX_PATHS // 2, MAX_PATHS - len(lan)) :]
    return (*lan[: MAX_PATHS - len(marked)], *marked)
