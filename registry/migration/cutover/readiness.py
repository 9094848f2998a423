"""What a cutover would leave behind in Consul."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from lictor.registry.compat.url import quoted
from lictor.registry.errors import Refused
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.state.store import State

MAX_LISTED: Final = 20

_LEFT: Final = 3
_FAILED: Final = 4


class Member(msgspec.Struct, frozen=True, rename="pascal"):
    """A member of Consul's gossip pool."""

    name: str
    status: int
    tags: dict[str, str] | None = None

    @property
    def is_server(self) -> bool:
        """Whether it is one of Consul's servers."""
        return (self.tags or {}).get("role") == "consul"


async def read_members(consul: ConsulClient) -> list[Member]:
    """The members of Consul's pool. Raises ``RegistryError``."""
    response = await consul.read("/v1/agent/members")
    try:
        members = msgspec.json.decode(response.body, type=list[Member])
    except msgspec.DecodeError as error:
        raise Refused(f"cannot read the members of Consul: {error}") from error
    if not any(member.is_server for member in members):
        raise Refused("the migration's token may not see the members of Consul")
    return members


def live_clients(members: Iterable[Member]) -> list[str]:
    """The names of Consul's client agents that may still serve requests."""
    return sorted(
        it.name for it in members if not it.is_server and it.status not in {_LEFT, _FAILED}
    )


def require_moved(members: Iterable[Member]) -> None:
    """Raise ``Refused`` while Consul has a live client agent."""
    if names := live_clients(members):
        raise Refused(_listing("These hosts still run Consul. Move or stop them first:", names))


def left_behind(state: State, members: Iterable[Member]) -> Iterator[str]:
    """What may go on using Consul: failed hosts, and the programs on its servers."""
    servers = set()
    for member in members:
        node = member.name.lower()
        if member.is_server:
            servers.add(node)
            for row in state.services.by("node", node):
                if row.service.name != "consul":
                    yield f"the service {quoted(row.service.id)} on Consul's server {member.name}"
        elif member.status == _FAILED:
            yield f"the host {member.name}, whose Consul agent has failed and may come back"
    for session in state.staged_sessions.rows.values():
        if session.node.lower() in servers:
            yield f"the session {quoted(session.name)} on Consul's server {session.node}"


def require_accepted(objections: Sequence[str], *, force: bool) -> None:
    """Raise ``Refused`` if there are ``objections``, unless the operator has accepted them."""
    if objections and not force:
        verdict = "Not everything would be taken over. Resolve this, or accept it with -force:"
        raise Refused(_listing(verdict, objections))


def _listing(verdict: str, items: Sequence[str]) -> str:
    more = [f"and {len(items) - MAX_LISTED} more"] if len(items) > MAX_LISTED else []
    return "\n\t* ".join([verdict, *(item[:300] for item in items[:MAX_LISTED]), *more])
