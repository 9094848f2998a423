"""The CA of a secondary datacenter: it follows the primary's roots, and renews its intermediate."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

import structlog

from lictor.error_codes import ErrorCode
from lictor.registry.errors import InvalidRequest, Refused, RegistryError, Unavailable
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.ca import PruneRoot, SetAuthority
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.records import CAConfiguration, CARoot
from lictor.registry.model.responses import CARoots
from lictor.registry.queries.answer import Answer
from lictor.registry.server.federation.health import StreamHealth
from lictor.registry.server.federation.primary import Primary
from lictor.registry.state.commands.mesh.ca import has_own_ca, is_joining
from lictor.registry.state.store import ONLY
from lictor.runtime.backoff import Backoff

from .config import VAULT, plain, read
from .intermediate import Intermediate, IntermediateSteps, as_copy
from .roots import bridges_of, retirable_roots, unused_roots
from .store import CAStore
from .validation import checked, root_identity, root_settings, without_root_settings
from .vault import VaultCA, is_issued_by, is_named_as_primary, renewal_time, time_left

log = structlog.get_logger("connect")

RETRY: Final = 0.25
MAX_RETRY: Final = 5.0
"""First and longest retry interval, in seconds."""

WAIT: Final = 20.0
"""Seconds for which a read of the primary's roots blocks."""
PATIENCE: Final = 10.0
"""Seconds after that until the primary counts as unreachable."""

OWN_CA: Final = "this datacenter has a CA of its own; see `lictor operator federation join`"


class SecondaryCA:
    """The stream ``ca``. It does nothing while the datacenter has a CA of its own."""

    def __init__(
        self,
        store: CAStore,
        primary: Primary,
        *,
        datacenter: str,
        initial: CAConfiguration,
        on_attempt: Callable[[], None],
    ) -> None:
        """``initial`` is from the server's files. ``on_attempt`` is called after each round."""
        self.health = StreamHealth("ca", store.runtime.clock)
        self.steps = IntermediateSteps(store, primary, datacenter)
        self.recheck = asyncio.Event()
        """Set it after a change of the CA's state."""
        self.store = store
        self._clock = store.runtime.clock
        self._primary = primary
        self._initial = initial
        self._on_attempt = on_attempt

    @property
    def is_following(self) -> bool:
        """Whether the roots are the primary's, or will be once it answers."""
        return not has_own_ca(self.store.state)

    @property
    def waiting_for(self) -> str:
        """Why there is no intermediate yet."""
        cause = self.health.status.last_error_message or "no answer yet"
        return f"waiting for an intermediate from {self._primary.datacenter}: {cause}"

    def configuration(self) -> CAConfiguration:
        """The stored configuration, or else that of the files, without the settings of a root."""
        desired = without_root_settings(self.store.config or self._initial)
        checked(desired.provider, desired.config)
        return desired

    async def run(self) -> None:
        """Follow the primary until cancelled."""
        self.health.reset()
        if self.is_following and (ignored := root_settings(self._initial.config)):
            log.warning("ca settings have no effect in a secondary", keys=",".join(ignored))
        backoff, index = Backoff(RETRY, MAX_RETRY), 0
        while True:
            if (joins := is_joining(self.store.state)) or not self.is_following:
                if not joins:  # otherwise the join reports
                    self.health.failed(Refused(OWN_CA), "not-federated")
                self.recheck.clear()
                await self.recheck.wait()
                index = 0
                continue
            try:
                index = await self._round(index)
            except RegistryError as error:
                self.health.failed(error)
                self._on_attempt()
                index = 0  # the primary may come back with lower indexes
                await self._clock.sleep(backoff.next())
            else:
                backoff.reset()

    async def _round(self, index: int) -> int:
        """Follow the primary's roots once they are past ``index``; return the next index."""
        answer = await self._read(index)
        if answer is None:
            return 0
        roots: CARoots = answer.value
        async with self.store.changing:
            if is_joining(self.store.state) or not self.is_following:
                return 0
            if obstacle := self._obstacle(roots):
                is_new = not self.store.state.ca_roots.rows
                code = ErrorCode.REFUSED if roots.active_root_id else ErrorCode.NO_PRIMARY_CA
                self.health.failed(Refused(obstacle, code=code), "failing" if is_new else "halted")
            else:
                await self._follow(roots)
                self.health.succeeded(answer.index)
        self._on_attempt()
        return max(answer.index, 1)

    async def _read(self, index: int) -> Answer | None:
        """The primary's roots; ``None`` if the state here has changed first."""
        if not index:
            self.recheck.clear()
        wait = WAIT
        if (active := self.store.active()) is not None and self.health.state == "replicating":
            now = self._clock.wall()
            due = renewal_time(active[1].intermediate, active[0].root_cert, now=now)
            wait = min(wait, max(due - now, RETRY))
        primary = self.steps.primary_servers()
        reading = asyncio.ensure_future(primary.read(ReadCARoots(), index=index, wait=wait))
        reading.add_done_callback(self._on_answer)
        try:
            until = self._clock.now() + PATIENCE + (wait if index else 0)
            if not await self._clock.wait(self.recheck, until=until):
                raise Unavailable(f"{self._primary.datacenter} does not answer")
            if not reading.done():
                return None
            self.recheck.clear()
            return reading.result()
        finally:
            reading.cancel()

    def _on_answer(self, reading: asyncio.Future[Answer]) -> None:
        if not reading.cancelled():
            reading.exception()  # mark it retrieved, in case nobody waits any more
            self.recheck.set()

    def _obstacle(self, roots: CARoots) -> str:
        """Why ``roots`` must not be followed; empty if they may."""
        name, state = self._primary.datacenter, self.store.state
        if not roots.active_root_id:
            return f"{name} has no CA"
        trust = state.ca_trust.rows.get(ONLY)
        if (
            trust
            and state.ca_roots.rows
            and trust.cluster_id != _active(roots).external_trust_domain
        ):
            return (
                f"{name} has the trust domain {roots.trust_domain}, and this datacenter has"
                f" {trust.cluster_id}.consul"
            )
        return ""

    async def _follow(self, roots: CARoots) -> None:
        store, theirs, listed = self.store, _active(roots), roots.roots or ()
        if (active := store.active()) is not None:
            # first, because the primary's leaves need them even if no intermediate is signed
            await self.steps.trust(listed)
        desired, now = self.configuration(), self._clock.wall()
        found = await self._held(desired, theirs)
        if found is None or now >= renewal_time(found.certificate, theirs.root_cert, now=now):
            found = await self._obtain(desired, theirs)
        signing = (active[0].id, active[1].intermediate) if active else None
        if signing != (found.root.id, found.certificate):
            await self.steps.install(desired, found, trusted=listed)
        state = store.state
        unused = unused_roots(state, now=self._clock.wall(), leaf_ttl=store.settings().leaf_ttl)
        unused |= {signer.root for signer in state.ca_signers.rows.values() if signer.is_copy}
        unused |= retirable_roots(state, theirs, now=self._clock.wall())
        for root in sorted(unused - {root.id for root in listed}):
            await store.submit(PruneRoot(root), SERVER)
            log.info("ca root pruned", root=root)

    def _is_of_primary(self, vault: VaultCA, certificate: str, root: CARoot) -> bool:
        """Whether an engine that is not in use here has the primary's intermediate."""
        in_use = self.store.active_vault()
        if in_use is not None and in_use.config.intermediate == vault.config.intermediate:
            return False
        if self.store.active() is None:  # ``root`` is the primary's own record
            return certificate in (root.intermediate_certs or ())
        return is_issued_by(certificate, root.root_cert) and is_named_as_primary(certificate)

    async def _held(self, desired: CAConfiguration, root: CARoot) -> Intermediate | None:
        """The intermediate that the provider of ``desired`` has, if ``root`` signed it."""
        certificate, key, active = "", "", self.store.active()
        if desired.provider == VAULT:
            vault = self.store.vault_for(desired)
            certificate = await vault.intermediate()
            if is_issued_by(certificate, certificate):
                path = vault.config.intermediate.path
                raise Refused(
                    f"Vault: the intermediate engine {path} holds a root",
                    code=ErrorCode.VAULT_FAILED,
                )
            if self._is_of_primary(vault, certificate, root):
                path = vault.config.intermediate.path
                raise Refused(
                    f"Vault: the intermediate engine {path} is the primary datacenter's",
                    code=ErrorCode.VAULT_FAILED,
                )
            if certificate and active is None:
                await vault.prepare_intermediate()
        elif active is not None and active[1].private_key:
            certificate, key = active[1].intermediate, active[1].private_key
        is_under = is_issued_by(certificate, root.root_cert)
        return Intermediate(root, certificate, key) if is_under else None

    async def _obtain(self, desired: CAConfiguration, root: CARoot) -> Intermediate:
        """A new intermediate, once the proxies here can verify the leaves that it will sign."""
        found = await self.steps.obtain(desired, root.external_trust_domain)
        active, now = self.store.active(), self._clock.wall()
        if active is not None and not any(
            is_issued_by(bridge, active[0].root_cert) and time_left(bridge, now=now) > 0
            for bridge in bridges_of(found.root)
        ):
            await self.store.introduce(as_copy(found.root))
        return found

    async def configure(
        self, desired: CAConfiguration, current: CAConfiguration, origin: Origin
    ) -> None:
        """Apply ``desired``, which is valid. Another provider or kind of key needs the primary.

        The caller holds ``store.changing``.
        """
        store = self.store
        store.forget_requests()
        root, signer = store.require_active()
        rekeys = root_identity(read(desired.config)) != root_identity(read(current.config))
        found = await self._held(desired, root)
        if found is None or rekeys:
            found = await self._obtain(desired, root)
        elif desired.provider == VAULT:
            await store.vault_for(desired).prepare_intermediate()
        if found.certificate != signer.intermediate:
            await self.steps.install(desired, found, origin=origin)
        elif not await store.submit(SetAuthority(desired, current.modify_index), origin):
            raise Refused("CA configuration was changed meanwhile; try again")


def refuse_root_settings(config: Mapping[str, Any] | None, cluster_id: str) -> None:
    """Raise ``InvalidRequest`` if ``config`` has settings that only the primary can apply."""
    given = config or {}
    names = [
        key
        for key in root_settings(given)
        if plain(key) != "clusterid" or str(given[key]).lower() != cluster_id
    ]
    if names:
        raise InvalidRequest(
            f"{' and '.join(names)} cannot be set in a secondary datacenter, which has the roots "
            "and the trust domain of the primary"
        )


def _active(roots: CARoots) -> CARoot:
    return next(root for root in roots.roots or () if root.id == roots.active_root_id)
