"""The roots of a datacenter that is its own authority: the first one, and each rotation."""

from __future__ import annotations

from math import inf
from typing import Final

import msgspec
import structlog

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.ca import SetAuthority
from lictor.registry.model.records import CAConfiguration
from lictor.registry.state.store import ONLY
from lictor.runtime.interfaces import uuid4

from .config import VAULT, ProviderConfig, read
from .roots import cross_signed_of, is_due, records_of
from .store import CAStore
from .validation import checked, root_identity, settings_of, without_root_settings
from .vault import check_root, is_issued_by, renewal_time
from .vault_client import VaultError
from .vault_config import unknown_keys

log = structlog.get_logger("connect")

NO_CROSS_SIGNING: Final = (
    "the old CA cannot cross-sign the new root, so connections may fail until every proxy has a "
    "new certificate; set ForceWithoutCrossSigning to accept that"
)

MIN_RENEWED_TTL: Final = 86_400
"""Seconds. Shorter roots are not renewed: each would stay trusted for twice a leaf's life."""

MAX_INHERITED: Final = 8
"""Retired roots that a new root lists again, for a secondary that has missed rotations."""


class OwnCA:
    """Creates and rotates roots. Its methods raise ``RegistryError``."""

    def __init__(self, store: CAStore) -> None:
        self._store = store
        self.is_root_needed = False
        """Set when a secondary asks a promoted datacenter for an intermediate."""

    async def initialize(self, desired: CAConfiguration) -> None:
        """Initialize the CA with ``desired`` if there is none."""
        if self._store.state.ca_config.rows.get(ONLY) is not None:
            return
        config = dict(desired.config or {})
        desired_id = str(config.pop("ClusterID", "")).lower() or uuid4(self._store.runtime.rng)
        desired = msgspec.structs.replace(desired, config=config)
        given = checked(desired.provider, config)
        cluster_id, _, _ = await self._store.serial(desired_id)
        if desired.provider == VAULT:
            command = await self._vault_change(desired, 0)
        else:
            root = await self._new_root(cluster_id, given)
            command = SetAuthority(desired, 0, *records_of(root, cluster_id))
        if await self._store.submit(command, SERVER) and command.root is not None:
            log.info("ca root created", root=command.root.id, provider=desired.provider)

    async def backdate_root(self) -> None:
        """Replace a generated root that is not valid yet: the clock was ahead when it was made."""
        async with self._store.changing:
            active, now = self._store.active(), self._store.now()
            if active is None or not rules.is_postdated(active[0].root_cert, now=now):
                return
            old, signer = active
            if signer.provider or signer.intermediate or self._store.settings().root_certificate:
                log.warning("ca root is not valid yet", root=old.id, not_before=old.not_before)
                return
            state = self._store.state
            current = state.ca_config.rows[ONLY]
            cluster_id, serial, _ = await self._store.serial(old.external_trust_domain)
            own = rules.Root(old.root_cert, signer.private_key)
            root = rules.backdated(own, cluster_id=cluster_id, serial=serial, now=now)
            chain = cross_signed_of(old, signer)
            chain = tuple(each for each in chain if not rules.is_postdated(each, now=now))
            records = records_of(root, cluster_id, cross_signed=chain)
            if await self._store.submit(
                SetAuthority(current, current.modify_index, *records), SERVER
            ):
                log.warning("ca root was not valid yet; reissued it", old=old.id, root=root.id)

    async def configure(
        self,
        desired: CAConfiguration,
        current: CAConfiguration,
        origin: Origin,
        *,
        rotates: bool = False,
    ) -> None:
        """Apply ``desired``, which is valid. The caller holds ``store.changing``."""
        given, expected = read(desired.config), current.modify_index
        rekeys = rotates or root_identity(given) != root_identity(read(current.config))
        if desired.provider == VAULT:  # also if unchanged: Vault may have a new root
            command = await self._vault_change(desired, expected, rekeys=rekeys)
        elif rekeys or desired.provider != current.provider:
            command = await self._rotation(desired, given, expected)
        elif desired.config != current.config:
            command = SetAuthority(desired, expected)
        else:
            return
        before = self._store.active()
        if not await self._store.submit(command, origin):
            raise Refused("CA configuration was changed meanwhile; try again")
        if command.root is not None and (before is None or before[0].id != command.root.id):
            log.info("root rotated", root=command.root.id, provider=desired.provider)

    async def rotate(self, expected: str, origin: Origin, *, closes_connections: bool) -> None:
        """Replace the root with the ID ``expected``, if it is active, and mark all for retirement.

        The caller holds ``store.changing``.
        """
        old, _ = self._store.require_active()
        if old.id != expected:
            return
        current, given = self._store.state.ca_config.rows[ONLY], self._store.settings()
        if current.provider == VAULT:
            raise InvalidRequest(
                "Vault has the root's key; to rotate it, give `lictor connect ca set-config` "
                "a new RootPKIPath"
            )
        if given.root_certificate:
            raise InvalidRequest(
                "the root is from the setting RootCert; to rotate it, give "
                "`lictor connect ca set-config` another, or an empty one"
            )
        desired = without_root_settings(current)  # a supplied PrivateKey is replaced too
        trusted = self._store.state.ca_roots.rows
        replaces = tuple(dict.fromkeys([*trusted, *old.replaces[:MAX_INHERITED]]))
        command = await self._rotation(desired, read(desired.config), current.modify_index)
        assert command.root is not None
        epoch = old.connection_epoch + int(closes_connections)
        root = msgspec.structs.replace(command.root, replaces=replaces, connection_epoch=epoch)
        if not await self._store.submit(msgspec.structs.replace(command, root=root), origin):
            raise Refused("CA configuration was changed meanwhile; try again")
        log.info("root rotated", root=root.id, provider=current.provider)

    async def renew_root(self) -> None:
        """Replace a generated root that is near its end, or past it."""
        async with self._store.changing:
            active, current = self._store.active(), self._store.config
            if active is None or current is None or active[1].provider or active[1].intermediate:
                return
            given = self._store.settings()
            if given.private_key or 0 < given.root_ttl < MIN_RENEWED_TTL:
                return
            if is_due(active[0], now=self._store.now()):
                await self.configure(current, current, SERVER, rotates=True)

    async def _rotation(
        self, desired: CAConfiguration, given: ProviderConfig, expected: int
    ) -> SetAuthority:
        """The command that installs a new root of our own, cross-signed by the old one."""
        cluster_id = self._store.state.ca_trust.rows[ONLY].cluster_id
        root = await self._new_root(cluster_id, given)
        active = self._store.active()
        if (
            active is not None
            and active[0].id == root.id
            and not (active[1].provider or active[1].intermediate)
        ):
            return SetAuthority(desired, expected)
        cross_signed = await self._cross_signed(root, desired, cluster_id)
        return SetAuthority(
            desired, expected, *records_of(root, cluster_id, cross_signed=cross_signed)
        )

    async def _vault_change(
        self, desired: CAConfiguration, expected: int, *, rekeys: bool = False
    ) -> SetAuthority:
        """Set up Vault for ``desired``; return the command that makes its root the active one."""
        if ignored := unknown_keys(desired.config):
            log.warning("settings have no effect with vault", keys=",".join(ignored))
        cluster_id = self._store.state.ca_trust.rows[ONLY].cluster_id
        vault = self._store.vault_for(desired)
        active = self._store.active_vault()
        if active is None or active.config.intermediate != vault.config.intermediate:
            await vault.check_intermediate_engine(cluster_id)
        root = rules.Root(await vault.ensure_root(cluster_id, self._store.label()), "")
        now = self._store.now()
        check_root(root.certificate, now=now)
        parents = await vault.parents(root.certificate)
        # first, because a new intermediate replaces the one that may be signing now
        cross_signed = await self._cross_signed(root, desired, cluster_id)
        await vault.prepare_intermediate()
        intermediate = await vault.intermediate()
        if rekeys or now >= renewal_time(intermediate, root.certificate, now=now):
            intermediate = await vault.new_intermediate(
                cluster_id,
                self._store.label(),
                root=root.certificate,
                current=intermediate,
                now=now,
            )
        records = records_of(
            root, cluster_id, cross_signed=cross_signed, intermediate=intermediate, parents=parents
        )
        return SetAuthority(desired, expected, *records)

    async def _cross_signed(
        self, new: rules.Root, desired: CAConfiguration, cluster_id: str
    ) -> tuple[str, ...]:
        """``new`` signed by the active root, if there is one and that can or must be done."""
        active = self._store.active()
        if active is None:
            return ()
        old, signer = active
        if old.id == new.id:
            return cross_signed_of(old, signer)
        if signer.intermediate:  # it cannot sign a CA, so the proxies learn of the root first
            await self._store.introduce(records_of(new, cluster_id)[0])
            return ()
        try:
            if (vault := self._store.active_vault()) is not None:
                signed = await vault.cross_sign(new.certificate)
                if not is_issued_by(signed, old.root_cert):
                    raise VaultError("Vault no longer signs with the active root")
                return (signed,)
            _, serial, _ = await self._store.serial(cluster_id)
            own = rules.Root(old.root_cert, signer.private_key)
            return (
                rules.cross_sign(
                    own,
                    new.certificate,
                    cluster_id=cluster_id,
                    serial=serial,
                    now=self._store.now(),
                ),
            )
        except (certificates.Unusable, VaultError) as error:
            if not desired.force_without_cross_signing:
                cause = f" {error}" if isinstance(error, VaultError) else ""
                raise Refused(NO_CROSS_SIGNING + cause) from error
            log.warning("root not cross-signed", error=str(error))
            return ()

    async def _new_root(self, cluster_id: str, given: ProviderConfig) -> rules.Root:
        """Generate a root, off the event loop: an RSA key takes long."""
        _, serial, _ = await self._store.serial(cluster_id)
        settings, label, now = settings_of(given), self._store.label(), self._store.now()
        try:
            return await self._store.runtime.disk.run_aside(
                lambda: rules.new_root(
                    settings, cluster_id=cluster_id, label=label, serial=serial, now=now
                )
            )
        except certificates.Unusable as error:
            message = f"the root certificate was not created: {error}"
            raise Refused(message) from error

    async def replace_intermediate(self) -> float:
        """After a promotion, rotate to a root of our own once one is needed.

        Nobody renews the intermediate. Waiting leaves the way back open, and keeps one server that
        lacks ``primary_datacenter`` from ending the federation when it leads.

        Returns the seconds until the next call.
        """
        async with self._store.changing:
            active, current = self._store.active(), self._store.config
            if active is None or current is None or not active[1].intermediate:
                self.is_root_needed = False
                return inf
            life = certificates.validity_of(certificates.read_certificate(active[1].intermediate))
            left = life.not_after - life.ca_lifetime / 4 - self._store.runtime.clock.wall()
            if left > 0 and not self.is_root_needed:
                return left
            await self.configure(without_root_settings(current), current, SERVER, rotates=True)
            return 0.0
