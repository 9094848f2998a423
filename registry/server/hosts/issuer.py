"""Answers the hosts' requests for credentials, from this server's state.

The leader answers, and a follower refers to it. Without a leader any server renews the hosts that
it knows. A secondary's leader relays to the primary what changes a host's record, or is news to it.

Invariants
    I1  Only the primary's leader says that a key has no record, unless it is a removed key.
    I2  Tokens are sent only for an invitation or a replaced key, until the host has confirmed them.
    I3  A secondary hands out a new key's credentials only after it has replicated them.
    I4  A host causes few writes: one new key for each root, and statuses only as time passes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address
from typing import Final, Protocol

import structlog
from msgspec.structs import replace

from lictor import phrases
from lictor.connect.ca.clock_skew import CLOCK_SKEW
from lictor.error_codes import ErrorCode
from lictor.raft.errors import HandingOver, NotLeader
from lictor.registry.backend.membership import MembershipView
from lictor.registry.errors import NoLeader, Overloaded, Refused, Unavailable
from lictor.registry.hosts import agent_ca
from lictor.registry.hosts.identity import key_id
from lictor.registry.hosts.messages import (
    AskLeader,
    CalledBack,
    CredentialRequest,
    Grant,
    Placement,
)
from lictor.registry.membership.addresses import parse_address
from lictor.registry.membership.errors import InvalidAddress
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.hosts import ConfirmHostKey, ReplaceHostKey, SetHostStatuses
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.hosts import (
    Host,
    HostStatus,
    HostTrust,
    invitation_id,
    new_tokens,
    service_tokens,
)
from lictor.registry.rpc.host_channel import Proven
from lictor.registry.rpc.protocol import Write
from lictor.registry.server.server import Server
from lictor.registry.state.commands.hosts.lookup import host_with_key, trust_of
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime

from . import applicants, grants

log = structlog.get_logger("server")

MAX_RELAYS: Final = 16
"""Requests that a secondary's leader has open at the primary."""

STATUSES_PER_TTL: Final = 100
"""How often a host can report a later expiry within a certificate's lifetime."""

CALL_BACK_TIMEOUT: Final = 2.0
REPLICATION_WAIT: Final = 5.0
REPLICATION_POLL: Final = 0.1
"""Seconds."""


class OwnHost(Protocol):
    """The agent that the server runs in."""

    @property
    def generation(self) -> int:
        """That of its own credentials."""

    @property
    def gossip_keys(self) -> Sequence[bytes]:
        """Its live keyring."""

    @property
    def placement(self) -> Placement:
        """Its own, without addresses."""

    def wan_members(self) -> Sequence[Member]:
        """The servers of all datacenters."""

    def ask_primary(self, request: CredentialRequest) -> Awaitable[Grant]:
        """Relay ``request``, signed with its own key."""


class Issuer:
    """The hosts' channel of one server."""

    def __init__(
        self, server: Server, runtime: Runtime, membership: MembershipView, own: OwnHost
    ) -> None:
        self._server = server
        self._clock = runtime.clock
        self._network = runtime.network
        self._rng = runtime.secure_rng
        self._membership = membership
        self._own = own
        self._relays = asyncio.Semaphore(MAX_RELAYS)

    @property
    def _state(self) -> State:
        return self._server.machine.state

    async def answer(self, proven: Proven) -> Grant | AskLeader | CalledBack:
        """The credentials of the host that has made this request.

        Raises:
            Refused: it gets none.
            RegistryError: this server cannot tell now.
        """
        server = self._server
        if proven.request.call_back:
            return await self._call_back(proven)
        if not server.raft.is_leader:
            if server.leader_address:
                return AskLeader(address=server.leader_address)
            return self._without_leader(proven)
        try:
            await server.confirm()
            return await self._as_leader(proven)
        except (NotLeader, HandingOver) as error:
            raise NoLeader(phrases.NO_LEADER) from error

    async def _call_back(self, proven: Proven) -> CalledBack:
        """Connect, and send nothing. A member can cause as much by gossiping an address."""
        if proven.relay_key or self._host(proven.request.public_key) is None:
            raise Unavailable("this server has no record of the host")
        try:
            host, port = parse_address(proven.request.call_back, 0)
            if _is_local(host) and host != proven.source:
                raise Unavailable("the address is not that of another host")
            transport, _ = await self._network.connect_stream(
                asyncio.Protocol, host, port, timeout=CALL_BACK_TIMEOUT
            )
        except OSError, InvalidAddress, ValueError:
            return CalledBack(is_connected=False)
        transport.close()
        return CalledBack(is_connected=True)

    def _without_leader(self, proven: Proven) -> Grant:
        request = proven.request
        host = self._host(request.public_key)
        if host is None or proven.relay_key or request.application or request.next_key:
            raise NoLeader(phrases.NO_LEADER)
        self._require_caught_up()
        return self._grant(host, proven)

    async def _as_leader(self, proven: Proven) -> Grant:
        request, own = proven.request, self._own.placement
        self._trust()
        if proven.relay_key:
            relay = self._host(proven.relay_key)
            if relay is None or not relay.server or own.datacenter != own.primary_datacenter:
                raise Unavailable("only a recorded server relays, and only to the primary")
        if key_id(request.public_key) in self._state.removed_keys.rows:
            raise Refused("this host was removed from the cluster", code=ErrorCode.HOST_REMOVED)
        applicants.check_repetition(self._state, request)  # I2
        if request.application is not None and not proven.relay_key:
            request = applicants.with_name_checked(
                self._state, request, own.datacenter, self._membership.lan_members()
            )
        if own.datacenter == own.primary_datacenter:
            await self._change_record(request, own.datacenter)
            upstream, is_latest = None, True
        else:
            upstream = await self._relay(request) if self._needs_primary(request) else None
            is_latest = upstream is not None and upstream.generation == self._trust().generation
        is_confirmed = await self._record_status(request, own.datacenter)
        if not is_latest:
            self._require_caught_up()
        host = self._recorded(request.next_key or request.public_key)  # after the last wait
        grant = self._grant(host, proven)
        if upstream is not None:
            grant = replace(grant, tokens=upstream.tokens, replaced_tokens=upstream.replaced_tokens)
        return replace(grant, is_from_leader=True, is_latest=is_latest, is_confirmed=is_confirmed)

    # -- in the primary ----------------------------------------------------------------------------

    async def _change_record(self, request: CredentialRequest, primary: str) -> None:
        key = key_id(request.public_key)
        if request.application is not None and self._host(request.public_key) is None:
            await self._enroll(request, primary)
        is_unknown = self._host(request.public_key) is None
        if is_unknown and self._trust().has_forgotten(request.enrolled_at):
            raise Refused(
                "the servers were restored from a snapshot that is older than this host",
                code=ErrorCode.HOST_FORGOTTEN,
            )
        if is_unknown and self._predates_records(request):
            raise Unavailable(
                "the cluster has no host with this key, and none as old: the host was removed, or "
                "the servers were rebuilt without their snapshot (docs/guides/hosts.md)"
            )
        host = self._recorded(request.public_key)
        if request.next_key and (new_key := key_id(request.next_key)) != host.key_id:
            if key != host.key_id:
                raise Refused("another copy of this host has replaced its key")
            if host.key_root_id == self._trust().signing_key_id:  # I4
                raise Refused("this host needs no new key", code=ErrorCode.CONFLICT)
            tokens = new_tokens(
                self._rng, replication=host.server, services=service_tokens(host.tokens)
            )
            await self._write(ReplaceHostKey(host.datacenter, host.name, key, new_key, tokens))
        elif _finishes_replacement(host, request):
            await self._write(ConfirmHostKey(host.datacenter, host.name, key))

    def _predates_records(self, request: CredentialRequest) -> bool:
        """A host stops if it is told that it is unknown. A wrong rebuild must not stop them all."""
        issued_at = request.certificate_expires_at - self._trust().certificate_ttl
        return all(0 < issued_at < each.enrolled_at for each in self._state.hosts.rows.values())

    async def _enroll(self, request: CredentialRequest, primary: str) -> None:
        write = applicants.enrollment(self._state, request, now=self._clock.wall())
        tokens = new_tokens(
            self._rng,
            replication=write.server and write.datacenter != primary,
            services=self._state.invitations.rows[invitation_id(write.secret_hash)].services,
        )
        if await self._write(replace(write, tokens=tokens)):
            log.info("host enrolled", host=write.name, datacenter=write.datacenter)

    # -- in a secondary ----------------------------------------------------------------------------

    def _needs_primary(self, request: CredentialRequest) -> bool:
        host = self._host(request.public_key)
        return (
            host is None
            or bool(request.application or request.next_key)
            or _finishes_replacement(host, request)
            or request.generation > self._trust().generation
        )

    async def _relay(self, request: CredentialRequest) -> Grant:
        if self._relays.locked():
            raise Overloaded("too many hosts are waiting for the primary datacenter")
        if (asker := self._host(request.public_key)) is None or not asker.server:
            request = replace(request, primary_servers=())  # only a server is believed
        async with self._relays:
            upstream = await self._own.ask_primary(request)
        key = request.next_key or request.public_key

        def is_replicated() -> bool:
            host = self._host(key)
            here = grants.secrets_of(self._state, host) if host else {}
            return host is not None and upstream.tokens.items() <= here.items()

        await self._wait_for(is_replicated)  # I3; without token replication they never arrive
        return upstream

    async def _wait_for(self, condition: Callable[[], bool]) -> None:
        until = self._clock.now() + REPLICATION_WAIT
        while not condition() and self._clock.now() < until:
            await self._clock.sleep(REPLICATION_POLL)

    # -- in both -----------------------------------------------------------------------------------

    async def _record_status(self, request: CredentialRequest, datacenter: str) -> bool:
        """Store what a host of this datacenter confirms; return whether that is up to date."""
        host, generation = self._recorded(request.public_key), self._trust().generation
        expiry = request.certificate_expires_at
        if host.datacenter != datacenter or host.key_id != key_id(request.public_key):
            return False
        if request.generation != generation or not 0 < expiry < agent_ca.LAST_EXPIRY:
            return False
        known = self._state.host_statuses.rows.get(host.name.lower()) or HostStatus(name=host.name)
        status = replace(known, generation=generation, certificate_expires_at=expiry)
        if generation != known.generation or self._is_news(expiry, known.certificate_expires_at):
            await self._write(SetHostStatuses(datacenter, (status,)))
        return True

    def _is_news(self, expiry: int, known: int) -> bool:
        """Whether ``expiry`` is possible, and clearly later than ``known`` or corrects it (I4)."""
        ttl = self._trust().certificate_ttl
        latest = self._clock.wall() + ttl + CLOCK_SKEW
        return expiry <= latest and (known > latest or expiry >= known + ttl / STATUSES_PER_TTL)

    def _grant(self, host: Host, proven: Proven) -> Grant:
        own, state = self._own, self._state
        lan = [each for each in self._membership.lan_members() if each.status is MemberStatus.ALIVE]
        wan = [each for each in own.wan_members() if each.status is MemberStatus.ALIVE]
        return grants.grant(
            state,
            host,
            proven.request,
            placement=grants.placement(state, host, own.placement, lan=lan, wan=wan),
            source=proven.source,
            members={each.name: each.address for each in lan},
            live_keys=own.gossip_keys,
            own_generation=own.generation,
            now=self._clock.wall(),
        )

    def _host(self, public_key: bytes) -> Host | None:
        return host_with_key(self._state, key_id(public_key))

    def _recorded(self, public_key: bytes) -> Host:
        if (host := self._host(public_key)) is not None:
            return host
        if self._own.placement.datacenter != self._own.placement.primary_datacenter:  # I1
            raise Unavailable("this datacenter has not replicated the host's record yet")
        raise Refused("the cluster has no host with this key", code=ErrorCode.NOT_FOUND)

    def _trust(self) -> HostTrust:
        if (trust := trust_of(self._state)) is None:
            raise Unavailable("it has no records of hosts yet", code=ErrorCode.HOSTS_UNMANAGED)
        return trust

    def _require_caught_up(self) -> None:
        """An old state may have a host that was removed before our keyring was replaced."""
        if self._trust().generation < self._own.generation:
            raise Unavailable("its records of hosts are not up to date")

    async def _write(self, command: AnyCommand) -> object:
        return await self._server.execute_here(Write(command, SERVER))


def _finishes_replacement(host: Host, request: CredentialRequest) -> bool:
    uses_new_key = host.key_id == key_id(request.public_key)
    return bool(host.former_key_id and uses_new_key and request.certificate_expires_at)


def _is_local(host: str) -> bool:
    """Whether only this server's own machine or link has ``host``. Raises ValueError for a name."""
    address = ip_address(host)
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_link_local or address.is_unspecified
