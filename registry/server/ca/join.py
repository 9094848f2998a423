"""Moves a datacenter with a CA of its own, or of an earlier primary, to the primary's trust domain.

1. The proxies are told to trust the primary's roots and trust domain too, and confirm that.
2. An intermediate of the primary is installed, and the agents replace their leaves.
3. Once every earlier leaf has expired, the earlier trust domain is dropped, like its root.

The phase is in the table ``ca-domains``, so any leader resumes it.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from math import inf
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.connect.ca.spiffe import trust_domain
from lictor.connect.traffic.telemetry import REPORT_INTERVAL, trust_digest
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.ca import SetTrustDomains
from lictor.registry.model.records import CADomains, CARoot
from lictor.registry.model.responses import RENEWAL_PERIOD, CARoots
from lictor.registry.state.commands.mesh.ca import has_own_ca
from lictor.registry.state.store import ONLY

from .config import CONSUL
from .join_survey import Survey
from .secondary import SecondaryCA
from .store import CAStore
from .validation import root_settings

log = structlog.get_logger("connect")

POLL: Final = 1.0
RETRY: Final = 5.0
"""Seconds between two looks at a change that is under way, and after a failure."""

TRUST_PERIOD: Final = 2 * REPORT_INTERVAL
"""Minimum seconds of the first phase under one leader.

Every proxy reports meanwhile, and native services and gRPC clients, which do not confirm, catch up.
"""

ABSENCE: Final = 120.0
"""Seconds for which the first phase waits for a failed node that has mesh services."""

EXPIRY_CHECK: Final = 3600.0
NO_CA: Final = "the primary datacenter has no CA"


@dataclass(frozen=True, slots=True)
class CADifferences:
    """What a join would do to the CA, as sentences for the operator."""

    trust_domain: str
    primary_trust_domain: str
    changes: tuple[str, ...] = ()
    """Empty if the datacenter follows the primary's CA already."""
    obstacles: tuple[str, ...] = ()
    """Why :meth:`CAJoin.join` would refuse to begin."""


class CAJoin:
    """The leader's side of the change; ``CAManager.join``.

    It also runs without a ``secondary``: a datacenter may be promoted during the change.
    """

    def __init__(self, store: CAStore, secondary: SecondaryCA | None, survey: Survey) -> None:
        self.recheck = asyncio.Event()
        """Set it after a restore."""
        self._store = store
        self._clock = store.runtime.clock
        self._secondary = secondary
        self._survey = survey
        self._announced = ("", 0.0)
        """The digest of what the proxies are to trust, and since when this leader has asked."""
        self._renewed_at: float | None = None
        """When the second phase ends."""
        self._others_lag_at = -inf
        """When another datacenter of our trust domain was last seen without the new one."""

    async def differences(self, theirs: CARoots | None = None) -> CADifferences:
        """What :meth:`join` would change. Raises ``RegistryError`` if the primary cannot tell."""
        return await self._differences(theirs or await self._primary_roots())

    async def join(self, origin: Origin) -> None:
        """Begin the change, unless there is nothing to change or it is under way.

        It goes on in the background: the stream ``ca`` is ``starting``, with what it waits for as
        its message, and then ``replicating``.

        Raises:
            RegistryError: there are obstacles, or the primary signs no intermediate. Nothing has
                changed then.
        """
        secondary, store = self._require_secondary(), self._store
        theirs = await self._primary_roots()
        found = await self._differences(theirs)
        if found.obstacles:
            raise Refused("; ".join(found.obstacles))
        async with store.changing:
            if not found.changes or self._is_settled(theirs):
                return
            ours, target = self._cluster_id(), _active(theirs).external_trust_domain
            old = self._domains() or CADomains(first=ours)
            if old.joining == target:
                return
            # a trial; not in Vault, where a new key may replace the one that signs
            await secondary.steps.obtain(
                replace(secondary.configuration(), provider=CONSUL), target
            )
            accepted = tuple(sorted({*old.accepted, ours, target}))
            await self._write(replace(old, accepted=accepted, joining=target), origin)
            secondary.health.waiting("joining: the proxies are told of the primary's roots")
            log.info("joining the primary's ca", old=found.trust_domain, new=theirs.trust_domain)

    async def run(self) -> None:
        """Take the change through its phases, until cancelled."""
        self._announced, self._renewed_at = ("", 0.0), None
        with self._clock.notify_jumps(self.recheck):
            while True:
                self.recheck.clear()
                try:
                    pause = await self._step()
                except RegistryError as error:
                    pause = RETRY
                    if self._secondary is not None and self._joining():
                        self._secondary.health.failed(error.reworded(f"joining: {error}"))
                    else:
                        log.warning("former trust domain not dropped", error=str(error))
                until = self._clock.now() + pause if pause < inf else None
                await self._clock.wait(self.recheck, until=until)

    # -- the dry run ------------------------------------------------------------------------------

    async def _differences(self, theirs: CARoots) -> CADifferences:
        ours = trust_domain(self._cluster_id()) if self._store.active() else ""
        if self._is_settled(theirs):
            rest = ("the agents finish replacing their leaves",) if self._joining() else ()
            return CADifferences(ours, theirs.trust_domain, rest)
        if not theirs.active_root_id:
            return CADifferences(ours, "", obstacles=(NO_CA,))
        store, new = self._store, theirs.trust_domain
        changes = [
            f"the root {root.id} of the primary is trusted"
            for root in theirs.roots
            if root.id not in store.state.ca_roots.rows
        ]
        if ours != new:
            changes.append(f"the trust domain changes from {ours} to {new}")
            changes += [
                f"it waits until {name}, which has the same trust domain, is joined too"
                for name in await self._survey.unprepared_datacenters(ours, new)
            ]
        changes.append("leaves are signed by an intermediate under the primary's root")
        root, signer = store.require_active()
        if signer.private_key and not signer.intermediate:
            changes.append(f"the private key of the root {root.id} is erased here")
        if settings := root_settings(store.config.config if store.config else None):
            changes.append(f"the CA configuration loses {', '.join(settings)}")
        if ours != new or root.id not in {each.id for each in theirs.roots}:
            hours = 2 * store.settings().leaf_ttl / 3600
            changes.append(f"every leaf is replaced; earlier ones are trusted for {hours:g} h more")
        return CADifferences(ours, new, tuple(changes))

    def _is_settled(self, theirs: CARoots) -> bool:
        """Whether the stream ``ca`` follows ``theirs`` by itself."""
        if self._store.active() is None:
            return True
        is_same = trust_domain(self._cluster_id()) == theirs.trust_domain
        return is_same and not has_own_ca(self._store.state)

    # -- the phases -------------------------------------------------------------------------------

    async def _step(self) -> float:
        """Do what is due; return the seconds until the next look."""
        if not self._joining():
            return await self._drop_former()
        if self._secondary is None:
            await self._end("this datacenter is no longer a secondary")
            return 0.0
        theirs = await self._primary_roots()
        if not theirs.active_root_id:
            raise Refused(NO_CA, code=ErrorCode.NO_PRIMARY_CA)
        if theirs.trust_domain != trust_domain(self._joining()):
            await self._end("the primary's trust domain has changed")
        elif awaited := await self._advance(theirs):
            self._secondary.health.waiting(f"joining: {awaited}")
            return POLL
        else:
            await self._end()
        return 0.0

    async def _advance(self, theirs: CARoots) -> str:
        """Go on with the first two phases; return what they wait for."""
        async with self._store.changing:
            await self._require_secondary().steps.trust(theirs.roots)
        if not self._is_settled(theirs):
            ours = self._store.require_active()[0]
            if (ours.id, trust_domain(self._cluster_id())) == (
                theirs.active_root_id,
                theirs.trust_domain,
            ):
                await self._switch(theirs)  # both were set up with the same root and cluster ID
                return ""
            if awaited := await self._prepare(theirs):
                return awaited
            await self._switch(theirs)
        now = self._clock.now()
        self._renewed_at = self._renewed_at or now + RENEWAL_PERIOD
        return "the agents replace their leaves" if now < self._renewed_at else ""

    async def _prepare(self, theirs: CARoots) -> str:
        """What is awaited until leaves of the primary's work everywhere; empty if nothing."""
        store, survey = self._store, self._survey
        ours, domains = trust_domain(self._cluster_id()), self._domains()
        is_renamed = ours != theirs.trust_domain
        roots = (root.root_cert for root in store.state.ca_roots.rows.values())
        digest = trust_digest(roots, map(trust_domain, domains.accepted if domains else ()))
        if digest != self._announced[0]:
            self._announced = (digest, self._clock.now())
        if is_renamed and (names := await survey.unprepared_datacenters(ours, theirs.trust_domain)):
            self._others_lag_at = self._clock.now()
            return f"waiting for the join of {', '.join(names)}, in the same trust domain"
        now, since = self._clock.now(), self._announced[1]
        if now < max(since, self._others_lag_at) + TRUST_PERIOD:
            return "the proxies are told of the primary's roots"
        if proxies := survey.unconfirmed_proxies(digest):
            return f"waiting for these proxies to trust the primary's roots: {proxies}"
        if now < since + ABSENCE and (nodes := survey.failed_mesh_nodes(store.state)):
            return f"waiting up to {ABSENCE:g} s for these failed nodes: {nodes}"
        return ""

    async def _switch(self, theirs: CARoots) -> None:
        """Sign with an intermediate of the primary from now on."""
        secondary, root = self._require_secondary(), _active(theirs)
        async with self._store.changing:
            desired = secondary.configuration()
            found = await secondary.steps.obtain(desired, root.external_trust_domain)
            if found.root.id != root.id:
                raise Refused("the primary has just rotated its root")
            await secondary.steps.install(desired, found, trusted=theirs.roots)

    async def _end(self, failure: str = "") -> None:
        """Begin the third phase, in which the time of the other trust domains runs out."""
        self._renewed_at = None
        async with self._store.changing:
            if (domains := self._domains()) is not None:
                await self._write(replace(domains, joining=""), SERVER)
        if failure:
            log.warning("ca join abandoned", reason=failure)
        else:
            log.info("joined the primary's ca", trust_domain=trust_domain(self._cluster_id()))

    async def _drop_former(self) -> float:
        """Stop accepting other trust domains if their leaves have expired; as :meth:`_step`."""
        store = self._store
        if (domains := self._domains()) is None or not domains.accepted:
            return inf
        log_time = max(self._clock.wall(), store.state.time / 1e9)
        left = domains.written_at / 1e9 + 2 * store.settings().leaf_ttl - log_time
        if left > 0:
            return min(left + POLL, EXPIRY_CHECK)
        async with store.changing:
            if self._domains() is domains:
                await self._write(replace(domains, accepted=()), SERVER)
                for each in sorted(set(domains.accepted) - {self._cluster_id()}):
                    log.info("former trust domain dropped", trust_domain=trust_domain(each))
        return 0.0

    # -- parts ------------------------------------------------------------------------------------

    async def _write(self, domains: CADomains, origin: Origin) -> None:
        await self._store.submit(SetTrustDomains(domains), origin)
        self.recheck.set()
        if self._secondary is not None:
            self._secondary.recheck.set()

    async def _primary_roots(self) -> CARoots:
        return await self._require_secondary().steps.fetch_roots()

    def _require_secondary(self) -> SecondaryCA:
        if self._secondary is None:
            raise Refused("this is the primary datacenter")
        return self._secondary

    def _domains(self) -> CADomains | None:
        return self._store.state.ca_domains.rows.get(ONLY)

    def _joining(self) -> str:
        return domains.joining if (domains := self._domains()) else ""

    def _cluster_id(self) -> str:
        return self._store.require_active()[0].external_trust_domain


def _active(roots: CARoots) -> CARoot:
    return next(root for root in roots.roots if root.id == roots.active_root_id)
