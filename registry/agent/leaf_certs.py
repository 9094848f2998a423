"""Leaf certificate cache: issued on first request and renewed before expiry.

Private keys are generated here and given only to the service. One task watches the CA roots and one
renews; both start with the first leaf.

Invariants
    I1  At most one signing request per service is in flight.
    I2  A returned leaf was valid when it was fetched; it is renewed at a random moment between
        60 and 90% of its lifetime, or up to 30 s after its root was rotated out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

import structlog

from lictor.registry.errors import Refused, RegistryError
from lictor.registry.model.questions import Question, ReadCARoots
from lictor.registry.model.responses import CARoots, IssuedLeaf
from lictor.registry.queries.answer_cache import Answer
from lictor.runtime.interfaces import Runtime

from .responses import Leaf

log = structlog.get_logger("connect")

RENEW_FROM, RENEW_UNTIL = 0.6, 0.9
"""Fractions of a leaf's lifetime. Source: Consul's agent cache."""

ROOT_JITTER: Final = 30.0
"""Seconds over which agents spread renewals after a root rotation; also the retry step."""

MAX_RETRY: Final = 10
"""Maximum retry backoff, in steps of ``ROOT_JITTER``."""

RECHECK: Final = 3600.0
"""Maximum seconds between readings of the wall clock, which may jump."""

FORGET_AFTER: Final = 72 * 3600.0
"""Seconds after which an unused leaf is no longer renewed."""

DEFAULT_WAIT: Final = 300.0
MAX_WAIT: Final = 600.0
MAX_LEAVES: Final = 10_000
"""Limit on cached leaves, since callers choose the service names."""

NO_NAME: Final = "URI must be either service or agent"


class Servers(Protocol):
    """The part of the ``Backend`` that the leaf cache uses."""

    async def read(self, question: Question, *, index: int = 0, wait: float = 0.0) -> Answer:
        """The answer to ``question``, once its index exceeds ``index``."""

    async def sign_leaf(self, request: str, *, token: str = "") -> IssuedLeaf:
        """Have the certificate authority sign a CSR."""


@dataclass
class _Entry:
    """One service's leaf and when it is due."""

    service: str
    token: str
    names: tuple[str, ...] = ()
    """The DNS SANs that are asked for."""
    leaf: Leaf | None = None
    root: str = ""
    fetched_at: float = 0.0
    """By the monotonic clock, as is ``used_at``."""
    used_at: float = 0.0
    expires: float = 0.0
    """By the wall clock, as is ``renew_at``."""
    renew_at: float = 0.0
    failures: int = 0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class LeafCerts:
    """The leaf certificates of one agent."""

    def __init__(
        self, runtime: Runtime, servers: Servers, *, datacenter: str, make_key: Callable[[], str]
    ) -> None:
        """``make_key`` gives a new private key as PEM."""
        self._clock = runtime.clock
        self._rng = runtime.rng
        self._servers = servers
        self._datacenter = datacenter
        self._make_key = make_key
        self._entries: dict[tuple[str, tuple[str, ...]], _Entry] = {}
        self._rescheduled = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    async def close(self) -> None:
        """Stop renewing."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks.clear()

    def lifetimes(self) -> list[float]:
        """Seconds until each leaf expires; below 0 for one that could not be renewed."""
        now = self._clock.wall()
        return [entry.expires - now for entry in self._entries.values() if entry.leaf]

    async def get(
        self,
        service: str,
        *,
        index: int = 0,
        wait: float = 0.0,
        token: str = "",
        names: tuple[str, ...] = (),
    ) -> tuple[Leaf, bool, float]:
        """The leaf of ``service``, whether it was a cache hit, and its age in seconds.

        With an ``index`` it blocks for at most ``wait`` seconds until the leaf's index exceeds it;
        a request that blocked counts as a miss. ``names`` are DNS SANs, for an ingress gateway.

        Raises:
            RegistryError: no valid leaf is cached, and signing failed.
        """
        if not service:
            raise Refused(NO_NAME)
        entry = self._entries.get((service, names))
        if entry is None:
            if len(self._entries) >= MAX_LEAVES:
                raise Refused("this agent caches too many leaf certificates")
            entry = self._entries[service, names] = _Entry(service, token, names)
        entry.used_at = self._clock.now()
        if token:
            entry.token = token
        known = self._valid(entry) is not None
        if not known:
            try:
                await self._fetch(entry, unless=self._valid)
            except RegistryError:
                if entry.leaf is None and not entry.turn.locked():
                    self._entries.pop((service, names), None)
                raise
        self._begin()
        if index:
            known = not await self._wait(entry, index, wait) and known
        leaf = entry.leaf
        assert leaf is not None
        return leaf, known, self._clock.now() - entry.fetched_at

    async def _wait(self, entry: _Entry, index: int, wait: float) -> bool:
        """Wait for a leaf above ``index``; return whether there was anything to wait for."""
        waited = False
        until = self._clock.now() + (min(wait, MAX_WAIT) if wait > 0 else DEFAULT_WAIT)
        while entry.leaf is not None and entry.leaf.modify_index <= index:
            waited = True
            if not await self._clock.wait(entry.changed, until=until):
                break
        return waited

    def _valid(self, entry: _Entry) -> Leaf | None:
        return entry.leaf if entry.expires > self._clock.wall() else None

    # -- fetching ---------------------------------------------------------------------------------

    async def _fetch(self, entry: _Entry, *, unless: Callable[[_Entry], Leaf | None]) -> None:
        """Have a new leaf signed, ``unless`` one exists once the entry's lock is acquired."""
        async with entry.turn:
            if unless(entry) is not None:
                return
            key, request = await self._request(entry.service, entry.names)
            issued = await self._servers.sign_leaf(request, token=entry.token)
            entry.leaf = Leaf(
                serial_number=issued.serial_number,
                cert_pem=issued.cert_pem,
                private_key_pem=key,
                service=issued.service,
                service_uri=issued.service_uri,
                valid_after=issued.valid_after,
                valid_before=issued.valid_before,
                create_index=issued.create_index,
                modify_index=issued.modify_index,
            )
            life = issued.not_after - issued.not_before
            part = RENEW_FROM + (RENEW_UNTIL - RENEW_FROM) * self._rng.random()
            entry.root = issued.root_id
            entry.expires = issued.not_after
            entry.renew_at = issued.not_before + life * part
            entry.fetched_at = self._clock.now()
            entry.failures = 0
            changed, entry.changed = entry.changed, asyncio.Event()
            changed.set()
            self._rescheduled.set()

    async def _request(self, service: str, names: tuple[str, ...]) -> tuple[str, str]:
        """A new private key and CSR for ``service``, both PEM."""
        from lictor.connect.ca import certificates, spiffe  # saves 7 MB without a mesh
        from lictor.connect.ca.authority import leaf_name

        roots: CARoots = (await self._servers.read(ReadCARoots())).value
        if not roots.active_root_id:
            raise Refused("CA is uninitialized and unable to sign certificates yet")
        identity = spiffe.ServiceIdentity(roots.trust_domain, self._datacenter, service)
        if "/" in service:  # Consul does not escape it, and then finds no identity
            beyond = identity.uri.replace("%2F", "/")
            raise Refused(f"SPIFFE ID is not in the expected format: {beyond}")
        key = self._make_key()
        request = certificates.make_request(
            certificates.read_key(key), uri=identity.uri, name=leaf_name(identity), dns=names
        )
        return key, request

    # -- renewing ---------------------------------------------------------------------------------

    def _begin(self) -> None:
        if self._tasks:
            return
        loop = asyncio.get_running_loop()
        for duty in (self._renew_when_due, self._follow_roots):
            self._tasks.append(loop.create_task(duty()))

    async def _renew_when_due(self) -> None:
        while True:
            self._rescheduled.clear()
            now, wall = self._clock.now(), self._clock.wall()
            for entry in [e for e in self._entries.values() if e.leaf and e.renew_at <= wall]:
                if now - entry.used_at > FORGET_AFTER:
                    del self._entries[entry.service, entry.names]
                else:
                    await self._renew(entry)
            nearest = min(
                (e.renew_at - wall for e in self._entries.values() if e.leaf), default=1e9
            )
            until = self._clock.now() + max(0.0, min(nearest, RECHECK))
            await self._clock.wait(self._rescheduled, until=until)

    async def _renew(self, entry: _Entry) -> None:
        due = entry.renew_at
        try:
            await self._fetch(entry, unless=lambda e: e.leaf if e.renew_at != due else None)
        except RegistryError as error:
            step = min(entry.failures, MAX_RETRY)
            entry.failures += 1
            entry.renew_at = self._clock.wall() + ROOT_JITTER * (step + self._rng.random())
            log.warning(
                "leaf certificate renewal failed",
                service=entry.service,
                error=str(error),
                hours_left=round((entry.expires - self._clock.wall()) / 3600, 1),
            )

    async def _follow_roots(self) -> None:
        index = 0
        while True:
            try:
                answer = await self._servers.read(ReadCARoots(), index=index, wait=MAX_WAIT)
            except RegistryError as error:
                log.warning("failed to read CA roots", error=str(error))
                await self._clock.sleep(ROOT_JITTER * self._rng.random() + 1.0)
                continue
            index = answer.index
            active = answer.value.active_root_id
            for entry in self._entries.values():
                if entry.leaf is not None and active and entry.root != active:
                    soon = self._clock.wall() + ROOT_JITTER * self._rng.random()
                    entry.renew_at = min(entry.renew_at, soon)
                    self._rescheduled.set()
