"""What a cutover would leave behind in Consul."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from lictor.error_codes import ErrorCode
from lictor.registry.compat.url import quoted
from lictor.registry.errors import Refused
from lictor.registry.migration.catalog.swaps import stranded_hosts
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.migration.hosts import consul_hosts
from lictor.registry.migration.start.preflight import SPLIT_ADVICE, named
from lictor.registry.model.migration.api import MigratingHost
from lictor.registry.state.store import State

MAX_LISTED: Final = 20


async def read_members(consul: ConsulClient) -> Sequence[MigratingHost]:
    """Consul's agents. Raises ``RegistryError``, also if ACLs have hidden them."""
    members = await consul_hosts(consul)
    if not any(member.server for member in members):
        raise Refused("the migration's token may not see the members of Consul")
    return members


def live_clients(members: Iterable[MigratingHost]) -> list[str]:
    """The names of Consul's client agents that may still serve requests."""
    return [member.name for member in members if member.alive and not member.server]


def require_moved(members: Iterable[MigratingHost]) -> None:
    """Raise ``Refused`` while Consul has a live client agent."""
    if names := live_clients(members):
        reason = f"these hosts still run Consul's agent: {named(names)}. Move or stop them first"
        raise Refused(reason, code=ErrorCode.CONFLICT)


def require_no_server_sessions(state: State, members: Iterable[MigratingHost]) -> None:
    """Raise ``Refused`` if a program on one of Consul's servers could keep its locks there."""
    servers = {member.name.lower() for member in members if member.server}
    sessions = [
        f"the session {quoted(session.name)} on {session.node}"
        for session in state.staged_sessions.rows.values()
        if session.node.lower() in servers
    ]
    if sessions:
        verdict = (
            "Programs on Consul's servers have sessions, whose locks would get a second holder. "
            f"Stop them and destroy the sessions, or {SPLIT_ADVICE}:"
        )
        raise Refused(_listing(verdict, sessions))


def left_behind(state: State, members: Iterable[MigratingHost]) -> Iterator[str]:
    """What may go on using Consul: stopped hosts, and the services on its servers."""
    for name in stranded_hosts(state):
        yield (
            f"the host {name}, which had services and runs neither agent; start Lictor's agent "
            "there, or retire the host with `lictor migrate accept`"
        )
    for member in members:
        if member.server:
            for row in state.services.by("node", member.name.lower()):
                if row.service.name != "consul":
                    yield (
                        f"the service {quoted(row.service.id)} on Consul's server {member.name}, "
                        f"which would leave the catalog; {SPLIT_ADVICE}"
                    )
        elif not member.alive:
            yield f"the host {member.name}, whose Consul agent has failed and may come back"


def require_accepted(objections: Sequence[str], *, force: bool) -> None:
    """Raise ``Refused`` if there are ``objections``, unless the operator has accepted them."""
    if objections and not force:
        verdict = "Not everything would be taken over. Resolve this, or accept it with -force:"
        raise Refused(_listing(verdict, objections))


def _listing(verdict: str, items: Sequence[str]) -> str:
    more = [f"and {len(items) - MAX_LISTED} more"] if len(items) > MAX_LISTED else []
    return "\n  ".join([verdict, *(item[:300] for item in items[:MAX_LISTED]), *more])
