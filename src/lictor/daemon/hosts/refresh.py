"""The loop that keeps a host's credentials current.

It asks the servers at the start, when the certificate is due, when the servers or their generation
change, and while the agent is cut off. It then confirms what it has stored and applied.
"""

from __future__ import annotations

import asyncio
from math import inf
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import InvalidConfig, Refused, RegistryError, Unavailable
from lictor.registry.hosts import agent_ca, renewal
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.hosts.messages import CredentialRequest, Grant
from lictor.registry.rpc.host_channel import Answerer
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime

from .local_host import LocalHost

log = structlog.get_logger("agent")

LOOK_INTERVAL: Final = 5.0
"""Seconds between two looks at the agent's own state."""

FIRST_RETRY: Final = 0.5
MAX_RETRY: Final = 60.0
SPREAD_PER_MEMBER: Final = 0.02
"""Seconds of jitter for each member, so that the leader serves about 50 hosts a second."""

QUIET_FAILURES: Final = 3
"""Not logged, since an agent usually starts before there is a leader."""
REMINDER_INTERVAL: Final = 3600.0

MAX_EXCHANGES: Final = 4
"""In one refresh. The last one finds nothing new, and so confirms."""

KEY_ANNOUNCEMENT: Final = 2.0
"""Seconds for all servers to learn of a new key and new tokens, before the host uses them."""
KEY_OVERLAP: Final = 3.0
"""Seconds for the requests with the former ones to end, before the host gives those up."""


class Refresher:
    """Drives one host's side of the channel. ``own_server`` answers first, if there is one."""

    def __init__(self, host: LocalHost, runtime: Runtime, own_server: Answerer | None) -> None:
        self._host = host
        self._clock = runtime.clock
        self._rng = runtime.rng
        self._own_server = own_server
        self._woken = asyncio.Event()
        self._is_wanted = True
        self._seen: tuple[int, frozenset[str]] = (0, frozenset())
        self._backoff = Backoff(FIRST_RETRY, MAX_RETRY)
        self._not_before = -inf
        self._epoch = self._clock.wall() - self._clock.now()
        self._failures = 0
        self._remind_at = -inf

    def wake(self) -> None:
        """Look now whether there is a reason to ask."""
        self._woken.set()

    def request(self) -> None:
        """Ask as soon as the backoff allows."""
        self._is_wanted = True
        self.wake()

    async def run(self) -> str:
        """Run until the cluster says that this host is removed; return a message about that."""
        clock = self._clock
        with clock.notify_jumps(self._woken):
            while True:
                self._woken.clear()
                self._host.review_connections()
                self._notice_servers()
                self._notice_clock()
                until = clock.now() + LOOK_INTERVAL
                if not self._has_reason():
                    self._backoff.reset()
                elif clock.now() < self._not_before:
                    until = min(until, self._not_before)
                elif refusal := await self._attempt():
                    return refusal
                else:
                    continue
                await clock.wait(self._woken, until=until)

    def _notice_servers(self) -> None:
        """A change in gossip that the credentials do not reflect ends a long backoff."""
        servers, held = self._host.servers(), self._host.held
        generation = max((each.host_generation for each in servers), default=0)
        addresses = frozenset(each.rpc_address for each in servers)
        if generation and (generation, addresses) != self._seen:
            self._seen = generation, addresses
            is_known = held is not None and addresses.issubset(held.grant.placement.servers)
            self._is_wanted |= generation != self._host.generation or not is_known
            self._backoff.reset()
            self._not_before = min(self._not_before, self._clock.now() + FIRST_RETRY)

    def _notice_clock(self) -> None:
        """A step of the clock ends the backoff: the wrong time may have caused the failures."""
        before, self._epoch = self._epoch, self._clock.wall() - self._clock.now()
        if abs(self._epoch - before) > MAX_RETRY:
            self._backoff.reset()
            self._not_before = -inf

    def _has_reason(self) -> bool:
        host = self._host
        return (
            self._is_wanted
            or host.held is None
            or renewal.is_due(host.held, self._clock.wall())
            or any(each.host_generation > host.generation for each in host.servers())
            or host.is_cut_off
            or host.is_behind_primary
        )

    async def _attempt(self) -> str:
        """Refresh once; return the cluster's refusal if it means that this host is removed."""
        clock, pause = self._clock, self._backoff.next()
        if self._own_server is None:
            await clock.sleep(self._rng.uniform(0, SPREAD_PER_MEMBER * self._host.members))
        self._is_wanted = False
        try:
            await self._refresh(is_retry=pause > FIRST_RETRY)
        except Exception as error:  # noqa: BLE001 - it is logged; renewals must go on
            if self._means_removal(error):
                await self._remember_removal()
                return (
                    f"{error}. To add it again, empty its data directory and enroll it with a new "
                    "invitation."
                )
            if _is_forgotten(error):
                return str(error)
            self._is_wanted = True
            self._report(error)
        else:
            self._failures, self._remind_at = 0, -inf
        if not self._has_reason():
            pause = FIRST_RETRY
        self._not_before = clock.now() + pause * self._rng.uniform(0.5, 1.0)
        return ""

    def _means_removal(self, error: Exception) -> bool:
        """An unknown host that has never had a grant may still be waiting for its adoption."""
        code = error.code if isinstance(error, Refused) else None
        was_member = self._host.held is not None
        return code is ErrorCode.HOST_REMOVED or (code is ErrorCode.NOT_FOUND and was_member)

    async def _remember_removal(self) -> None:
        if (held := self._host.held) is not None:
            try:
                await self._host.store(replace(held, is_removed=True))
            except OSError as error:
                log.warning("removal not recorded in the data directory", error=str(error))

    def _report(self, error: Exception) -> None:
        self._failures += 1
        is_expected = isinstance(error, RegistryError | OSError)
        if self._clock.now() < self._remind_at or (
            is_expected and self._failures <= QUIET_FAILURES
        ):
            return
        self._remind_at = self._clock.now() + REMINDER_INTERVAL
        if is_expected:
            log.warning("host credentials not refreshed", error=str(error))
        else:
            log.error("host credentials not refreshed", exc_info=error)

    async def _refresh(self, *, is_retry: bool) -> None:
        host = self._host
        if host.held is not None:
            await host.store(renewal.rescued(host.held, wall=self._clock.wall()))
            if is_retry and host.is_behind_primary:
                await self._catch_up_with_primary(host.held)
        for _ in range(MAX_EXCHANGES):
            held, grant = await self._fetch()
            kept = await self._accept(held, grant)
            if not grant.is_from_leader:
                raise Unavailable("no leader can record this host's credentials")
            if renewal.needs_new_key(kept):
                await self._replace_key(kept)
            elif grant.is_confirmed and _confirmation(kept) == _confirmation(held):
                return
        raise Unavailable("the servers have not recorded this host's credentials")

    async def _fetch(self) -> tuple[Credentials, Grant]:
        """A grant, and the credentials that it was asked with."""
        held = self._host.current()
        generation, expiry = _confirmation(held)
        request = replace(
            self._host.request(held), generation=generation, certificate_expires_at=expiry
        )
        try:
            grant = await self._ask(held, request)
        except Refused as error:
            is_forgotten = _is_forgotten(error)
            if is_forgotten and held.enrollment is not None:
                return await self._enroll_again(held)
            if held.enrollment is not None or not (is_forgotten or self._means_removal(error)):
                raise
            configured = self._host.configured()  # `lictor init` may have added the host again
            if configured.adopted_key_id == held.adopted_key_id:
                raise
            return configured, await self._ask(configured, self._host.request(configured))
        if held.enrollment is not None and 0 < held.grant.enrolled_at < grant.enrolled_at:
            return await self._enroll_again(held)  # the reply with the new tokens was lost
        return held, grant

    async def _enroll_again(self, held: Credentials) -> tuple[Credentials, Grant]:
        """:meth:`_fetch` for a host that a restore has forgotten. It keeps its key."""
        try:
            request = replace(self._host.request(held), application=self._host.application())
            grant = await self._ask(held, request)
        except (InvalidConfig, Refused) as error:
            raise Refused(
                "the servers were restored from a snapshot that is older than this host, and it "
                f"cannot enroll again: {error}. Start it with a valid invitation.",
                code=ErrorCode.HOST_FORGOTTEN,
            ) from error
        log.info("enrolled again after a restore")
        return replace(held, next_key="", key_root_id=grant.signing_key_id), grant

    async def _ask(self, held: Credentials, request: CredentialRequest) -> Grant:
        if held.is_removed:
            raise Refused("this host was removed from the cluster", code=ErrorCode.HOST_REMOVED)
        addresses = await self._host.server_addresses(held)
        return await self._host.channel(held).ask(addresses, request, local=self._own_server)

    async def _catch_up_with_primary(self, held: Credentials) -> None:
        """A datacenter that has missed a rotation cannot replicate the news of it."""
        try:
            grant = await self._host.ask_primary(self._host.request(held))
            await self._accept(held, grant)
        except Unavailable as error:  # this datacenter renews by itself
            log.debug("no credentials from the primary datacenter", error=str(error))

    async def _accept(self, held: Credentials, grant: Grant) -> Credentials:
        kept = renewal.accept(held, grant, wall=self._clock.wall(), spread=self._rng.random())
        await self._host.set_gossip_keys(grant)  # first: a stored generation says that it has them
        await self._host.store(kept)
        self._host.review_connections()
        if kept.grant.certificate != held.grant.certificate:
            log.info("certificate renewed", expires_at=agent_ca.inspect(kept.chain).expires_at)
        await self._host.rejoin(grant.placement)
        return kept

    async def _replace_key(self, held: Credentials) -> None:
        held = replace(held, next_key=held.next_key or agent_ca.make_key())
        await self._host.store(held)
        request = replace(self._host.request(held), next_key=agent_ca.public_key_of(held.next_key))
        try:
            grant = await self._ask(held, request)
        except Refused as error:
            if error.code is not ErrorCode.CONFLICT:
                raise
            # It enrolled at a secondary that had not heard of the new root yet.
            await self._host.store(
                replace(held, next_key="", key_root_id=held.grant.signing_key_id)
            )
            return
        if not grant.certificate:
            raise Unavailable("the cluster lacks its CA's key")
        await self._clock.sleep(KEY_ANNOUNCEMENT)
        new = replace(held, key=held.next_key, next_key="", key_root_id=grant.signing_key_id)
        await self._accept(new, grant)
        log.info("host key and tokens replaced")
        await self._clock.sleep(KEY_OVERLAP)


def _is_forgotten(error: Exception) -> bool:
    return isinstance(error, Refused) and error.code is ErrorCode.HOST_FORGOTTEN


def _confirmation(held: Credentials) -> tuple[int, int]:
    """The generation and the expiry that the holder of ``held`` reports."""
    expiry = 0 if renewal.needs_new_key(held) else agent_ca.inspect(held.chain).expires_at
    return held.grant.generation, expiry
