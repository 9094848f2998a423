"""The agents of each side, as the plan and the status list them."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.model.migration.api import MigratingHost

from .consul import ConsulClient


class _ConsulMember(msgspec.Struct, rename="pascal"):
    name: str
    address: str = msgspec.field(name="Addr")
    status: int
    tags: dict[str, str]


def hosts_of(members: Iterable[Member | _ConsulMember]) -> tuple[MigratingHost, ...]:
    """The ``members`` that have not left, by name."""
    return tuple(
        MigratingHost(
            name=member.name,
            address=member.address,
            server=member.tags.get("role") == "consul",
            alive=member.status != MemberStatus.FAILED,
        )
        for member in sorted(members, key=lambda each: each.name)
        if member.status != MemberStatus.LEFT
    )


async def consul_hosts(consul: ConsulClient) -> tuple[MigratingHost, ...]:
    """Consul's agents. Raises ``RegistryError``."""
    return hosts_of(await consul.read_json("/v1/agent/members", list[_ConsulMember]))
