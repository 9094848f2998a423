"""The Connect CA on the leader: initializes the CA, signs leaf certificates and rotates roots.

All durable data is in the replicated state. The log rejects what a deposed leader decided.

Invariants
    I1  A private key is in the state's signers and in this module's locals, nowhere else.
    I2  The active root's signer has a key, unless Vault holds it. No other signer has one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine, Mapping
from math import inf
from typing import Any, Final

import msgspec
import structlog

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates
from lictor.connect.ca.spiffe import AgentIdentity, ServiceIdentity
from lictor.connect.discovery.config_entries import IngressGateway
from lictor.registry.errors import InvalidRequest, Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands import (
    SERVER,
    Origin,
    PruneRoot,
    SetAuthority,
    TrustRoots,
)
from lictor.registry.model.operator import SignedIntermediate, SignIntermediate
from lictor.registry.model.records import CAConfiguration, CARoot
from lictor.registry.model.responses import IssuedLeaf
from lictor.registry.server.federation.primary import Primary
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.state.store import ONLY
from lictor.registry.state.table import Topic
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime, uuid4

from .config import CONSUL, DEFAULTS, VAULT, ProviderConfig, read, spelled
from .delegation import sign_intermediate
from .metrics import AuthorityMetrics
from .rate_limit import SigningRateLimiter
from .roots import cross_signed_of, expiry_of, instant, records_of, unused_roots
from .secondary import TRUST_DELAY, SecondaryCA, refuse_root_settings
from .store import NOT_READY, CAStore, Submit, Transport
from .validation import check_credential_files, checked, root_identity, settings_of, state_for_tests
from .vault import check_root, is_issued_by, renewal_time, time_left
from .vault_client import HTTPTransport, VaultError
from .vault_config import read_vault, unknown_keys

log = structlog.get_logger("connect")

RETRY: Final = 1.0
MAX_RETRY: Final = 60.0
"""First and longest retry interval, in seconds."""

INIT_WAIT: Final = 5.0
"""Seconds that a request waits for a new leader's first attempt to initialize the CA."""

ROOT_CHECK_INTERVAL: Final = 3600.0
"""Seconds between two checks of the roots."""

WARN_BELOW: Final = 28 * 24 * 3600
"""Remaining root lifetime, in seconds, below which a warning is logged daily."""

NO_CROSS_SIGNING: Final = (
    "The current CA Provider does not support cross-signing. You can try again with"
    " ForceWithoutCrossSigningSet but this may cause disruption - see documentation for more."
)


class CAManager:
    """Runs the cluster's CA while this server leads."""

    def __init__(
        self,
        machine: FSM,
        runtime: Runtime,
        submit: Submit,
        *,
        datacenter: str,
        provider: str = "",
        config: Mapping[str, Any] | None = None,
        metrics: AuthorityMetrics,
        transport: Transport = HTTPTransport,
        primary: Primary | None = None,
    ) -> None:
        """``submit`` replicates a command; ``config`` initializes the CA of a new cluster.

        ``primary`` is ``None`` unless this is a secondary datacenter.
        """
        self._machine = machine
        self._runtime = runtime
        self._clock = runtime.clock
        self._submit = submit
        self._datacenter = datacenter
        self._provider = provider or CONSUL
        self._config = spelled(config or {})
        self._metrics = metrics
        self._store = CAStore(machine, runtime, submit, transport)
        self._turns = SigningRateLimiter(runtime.clock)
        self._warned_at = 0.0
        self._signers_index = 0
        self._recheck = asyncio.Event()
        """Set after a change, or a snapshot restore, which may leave no CA."""
        self._attempted = asyncio.Event()
        """Set once this term's leader has tried to initialize the CA, with or without success."""
        self._routine = LeaderRoutine("authority")
        self._following = LeaderRoutine("secondary-ca")
        self.secondary: SecondaryCA | None = None
        if primary is not None:
            self.secondary = SecondaryCA(
                self._store,
                primary,
                datacenter=datacenter,
                initial=self._initial(),
                on_attempt=self._attempted.set,
            )
        self.health = self.secondary.health if self.secondary else None
        """The status of the stream ``ca``; ``None`` in the primary."""
        machine.listen(self._follow)

    def lead(self) -> None:
        """Start the routine that initializes the CA and prunes its roots."""
        self._attempted.clear()
        self._routine.begin(self._run)
        if self.secondary is not None:
            self._following.begin(self.secondary.run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        self._metrics.root_lifetime = None
        return _all_of(self._routine.end(), self._following.end())

    def _follower(self) -> SecondaryCA | None:
        """The secondary's CA, unless the datacenter is its own authority."""
        return self.secondary if self.secondary and self.secondary.is_following else None

    def _not_ready(self) -> Refused:
        follower = self._follower()
        return Refused(f"{NOT_READY}; {follower.waiting_for}" if follower else NOT_READY)

    def _follow(self, topics: set[Topic]) -> None:
        signers = self._machine.state.ca_signers
        if self.secondary is not None and (not topics or signers.index != self._signers_index):
            self._signers_index = signers.index
            self.secondary.recheck.set()
            self._recheck.set()
        elif not topics:
            self._recheck.set()

    async def _await_initialization(self) -> None:
        if self._store.active() is None:
            await self._clock.wait(self._attempted, until=self._clock.now() + INIT_WAIT)

    # -- signing ----------------------------------------------------------------------------------

    def _ingress_hosts(self, service: str) -> frozenset[str] | None:
        entry = self._machine.state.config_entries.rows.get(("ingress-gateway", service.lower()))
        return entry.host_names if isinstance(entry, IngressGateway) else None

    async def sign(self, request_pem: str, accessor: str = "") -> IssuedLeaf:
        """Sign a leaf certificate for the CSR ``request_pem``, in the share of token ``accessor``.

        Raises:
            Refused: the CSR is invalid, or the CA is not initialized.
            Overloaded: the signing rate limit is exceeded.
        """
        await self._await_initialization()
        trust = self._machine.state.ca_trust.rows.get(ONLY)
        if trust is None or self._store.active() is None:
            raise self._not_ready()
        given = self._store.settings()
        try:
            request, identity = rules.check_request(
                request_pem,
                cluster_id=trust.cluster_id,
                datacenter=self._datacenter,
                ingress_hosts=self._ingress_hosts,
            )
            async with self._turns.turn(
                accessor, per_second=given.csr_max_per_second, at_once=given.csr_max_concurrent
            ):
                vault = self._store.active_vault()
                if vault is None:
                    leaf, chain, root, index = await self._sign_here(
                        request, identity, trust.cluster_id
                    )
                else:
                    root, signer = self._store.require_active()
                    issuers = (root.root_cert, *(root.intermediate_certs or ())[-1:])
                    left = time_left(*issuers, now=self._store.now())
                    leaf, issuer = await vault.sign(request_pem, request, identity, left=left)
                    if not is_issued_by(issuer, root.root_cert):
                        self._recheck.set()
                        raise Refused("Vault's intermediate is not signed by the active root")
                    chain = (issuer, *cross_signed_of(root, signer))
                    _, _, index = await self._store.serial(trust.cluster_id)
        except rules.NotSigned as error:
            self._metrics.refused += 1
            raise Refused(str(error)) from error
        except RegistryError:
            self._metrics.refused += 1
            raise
        self._metrics.signed += 1
        service = identity.service if isinstance(identity, ServiceIdentity) else ""
        agent = identity.agent if isinstance(identity, AgentIdentity) else ""
        return IssuedLeaf(
            serial_number=certificates.serial_text(leaf.serial),
            cert_pem=leaf.certificate + "".join(chain),
            service=service,
            service_uri=leaf.uri if service else "",
            agent=agent,
            agent_uri=leaf.uri if agent else "",
            valid_after=instant(leaf.validity.not_before),
            valid_before=instant(leaf.validity.not_after),
            root_id=root.id,
            not_before=leaf.validity.not_before,
            not_after=leaf.validity.not_after,
            create_index=index,
            modify_index=index,
        )

    async def _sign_here(
        self, request: certificates.Request, identity: rules.LeafIdentity, cluster_id: str
    ) -> tuple[rules.Leaf, tuple[str, ...], CARoot, int]:
        """A leaf from the built-in provider, with its chain, its root and its index."""
        _, serial, index = await self._store.serial(cluster_id)
        root, signer = self._store.require_active()  # it may have changed meanwhile
        if signer.provider:
            raise Refused("the CA provider has just changed; try again")
        own = rules.Root(signer.intermediate or root.root_cert, signer.private_key)
        ttl = self._store.settings().leaf_ttl
        leaf = rules.sign(own, request, identity, serial=serial, now=self._store.now(), ttl=ttl)
        issuers = (signer.intermediate,) if signer.intermediate else ()
        return leaf, (*issuers, *cross_signed_of(root, signer)), root, index

    async def sign_intermediate(self, order: SignIntermediate, accessor: str) -> SignedIntermediate:
        """Sign the intermediate of a secondary datacenter; raises as :meth:`sign`."""
        await self._await_initialization()
        return await sign_intermediate(self._store, order, accessor)

    # -- changing ---------------------------------------------------------------------------------

    async def configure(self, desired: CAConfiguration, origin: Origin = SERVER) -> None:
        """Apply the ``desired`` configuration; rotate the root if its key or certificate differs.

        The old root cross-signs the new one for a week, so that old and new leaves trust each
        other.

        Raises:
            Refused: the configuration is invalid, or was changed concurrently.
        """
        await self._await_initialization()
        async with self._store.changing:
            current = self._machine.state.ca_config.rows.get(ONLY)
            if current is None:
                raise self._not_ready()
            desired = await self._validated(desired, current)
            if follower := self._follower():
                await follower.configure(desired, current, origin)
            else:
                await self._configure_own(desired, current, origin)
            self._recheck.set()

    async def _validated(
        self, desired: CAConfiguration, current: CAConfiguration
    ) -> CAConfiguration:
        """``desired`` with the provider's state, if it is valid and Vault accepts its token."""
        if self._follower():
            refuse_root_settings(desired.config, self._store.state.ca_trust.rows[ONLY].cluster_id)
        if desired.state and desired.state != current.state:
            raise InvalidRequest(
                "Bad request: Provider State is read-only. It must be omitted"
                " or identical to the current value"
            )
        desired = msgspec.structs.replace(desired, state=state_for_tests(desired) or current.state)
        checked(desired.provider, desired.config)
        if desired.provider == VAULT:
            check_credential_files(desired.config, self._config)
            if (
                desired.provider != current.provider
                or read_vault(desired.config).token != read_vault(current.config).token
            ):
                await self._store.vault_for(desired).client.check_token()
        return desired

    async def _configure_own(
        self, desired: CAConfiguration, current: CAConfiguration, origin: Origin
    ) -> None:
        """Apply ``desired`` in a datacenter that is its own authority."""
        given, expected = read(desired.config), current.modify_index
        rekeys = root_identity(given) != root_identity(read(current.config))
        if desired.provider == VAULT:  # also if unchanged: Vault may have a new root
            command = await self._vault_change(desired, expected, rekeys=rekeys)
        elif rekeys or desired.provider != current.provider:
            command = await self._rotation(desired, given, expected)
        elif desired.config != current.config:
            command = SetAuthority(desired, expected)
        else:
            return
        before = self._store.active()
        if not await self._submit(command, origin):
            raise Refused("CA configuration was changed meanwhile; try again")
        if command.root is not None and (before is None or before[0].id != command.root.id):
            log.info("root rotated", root=command.root.id, provider=desired.provider)

    async def _rotation(
        self, desired: CAConfiguration, given: ProviderConfig, expected: int
    ) -> SetAuthority:
        """The command that installs a new root of our own, cross-signed by the old one."""
        cluster_id = self._machine.state.ca_trust.rows[ONLY].cluster_id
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
        cluster_id = self._machine.state.ca_trust.rows[ONLY].cluster_id
        vault = self._store.vault_for(desired)
        root = rules.Root(await vault.ensure_root(cluster_id, self._store.label()), "")
        now = self._store.now()
        check_root(root.certificate, now=now)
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
        records = records_of(root, cluster_id, cross_signed=cross_signed, intermediate=intermediate)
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
            await self._submit(TrustRoots(records_of(new, cluster_id)[:1]), SERVER)
            await self._clock.sleep(TRUST_DELAY)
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
            return await self._runtime.disk.run_aside(
                lambda: rules.new_root(
                    settings, cluster_id=cluster_id, label=label, serial=serial, now=now
                )
            )
        except certificates.Unusable as error:
            message = f"error generating CA root certificate: error generating CA: {error}"
            raise Refused(message) from error

    # -- routine ----------------------------------------------------------------------------------

    async def _run(self) -> None:
        with self._clock.notify_jumps(self._recheck):
            await self._maintain()

    async def _maintain(self) -> None:
        backoff = Backoff(RETRY, MAX_RETRY)
        while True:
            self._recheck.clear()
            try:
                if self.secondary is None:
                    try:
                        await self._initialize()
                    finally:
                        self._attempted.set()
                await self._backdate_root()
                await self._check_roots()
                due = await self._check_vault()
            except RegistryError as error:
                log.warning("connect ca not ready", error=str(error))
                await self._clock.sleep(RETRY)
                until = self._clock.now() + backoff.next() - RETRY
                await self._clock.wait(self._recheck, until=until)
            else:
                if due < inf:
                    await self._clock.sleep(RETRY)  # bounds the requests to Vault
                until = min(due, self._clock.now() + ROOT_CHECK_INTERVAL)
                await self._clock.wait(self._recheck, until=until)
                backoff.reset()

    def _initial(self) -> CAConfiguration:
        """The configuration in the server's files."""
        return CAConfiguration(
            provider=self._provider,
            config={**DEFAULTS, **self._config},
            state=None,
            force_without_cross_signing=False,
            create_index=0,
            modify_index=0,
        )

    async def _initialize(self) -> None:
        """Initialize the CA if there is none."""
        if self._machine.state.ca_config.rows.get(ONLY) is not None:
            return
        desired = self._initial()
        config = dict(desired.config or {})
        desired_id = str(config.pop("ClusterID", "")).lower() or uuid4(self._runtime.rng)
        desired = msgspec.structs.replace(desired, config=config)
        given = checked(desired.provider, config)
        cluster_id, _, _ = await self._store.serial(desired_id)
        if desired.provider == VAULT:
            command = await self._vault_change(desired, 0)
        else:
            root = await self._new_root(cluster_id, given)
            command = SetAuthority(desired, 0, *records_of(root, cluster_id))
        if await self._submit(command, SERVER) and command.root is not None:
            log.info("ca root created", root=command.root.id, provider=desired.provider)

    async def _backdate_root(self) -> None:
        """Replace a generated root that is not valid yet: the clock was ahead when it was made."""
        async with self._store.changing:
            active, now = self._store.active(), self._store.now()
            if active is None or not rules.is_postdated(active[0].root_cert, now=now):
                return
            old, signer = active
            if signer.provider or signer.intermediate or self._store.settings().root_certificate:
                log.warning("ca root is not valid yet", root=old.id, not_before=old.not_before)
                return
            state = self._machine.state
            current = state.ca_config.rows[ONLY]
            cluster_id, serial, _ = await self._store.serial(old.external_trust_domain)
            own = rules.Root(old.root_cert, signer.private_key)
            root = rules.backdated(own, cluster_id=cluster_id, serial=serial, now=now)
            chain = cross_signed_of(old, signer)
            chain = tuple(each for each in chain if not rules.is_postdated(each, now=now))
            records = records_of(root, cluster_id, cross_signed=chain)
            if await self._submit(SetAuthority(current, current.modify_index, *records), SERVER):
                log.warning("ca root was not valid yet; reissued it", old=old.id, root=root.id)

    async def _check_vault(self) -> float:
        """Renew Vault's token and intermediate when they are due; return the next such instant."""
        async with self._store.changing:
            vault = self._store.active_vault()
            if vault is None:
                return inf
            current = self._machine.state.ca_config.rows[ONLY]
            root, signer = self._store.require_active()
            token_due = await vault.keep_token_valid(now=self._clock.now())
            if signer.intermediate:  # the root engine is not in use
                now = self._clock.wall()
                left = await vault.remove_replaced(root.external_trust_domain, now=now) - now
                return min(token_due, self._clock.now() + min(left, ROOT_CHECK_INTERVAL))
            if await vault.root() != root.root_cert:
                raise Refused("Vault has another root; write the CA configuration again to use it")
            cluster_id, intermediate = root.external_trust_domain, await vault.intermediate()
            now = self._clock.wall()
            if now >= renewal_time(intermediate, root.root_cert, now=now):
                await vault.prepare_intermediate()
                intermediate = await vault.new_intermediate(
                    cluster_id,
                    self._store.label(),
                    root=root.root_cert,
                    current=intermediate,
                    now=now,
                )
            if (intermediate,) != (root.intermediate_certs or ())[-1:]:
                records = records_of(
                    rules.Root(root.root_cert, ""),
                    cluster_id,
                    cross_signed=cross_signed_of(root, signer),
                    intermediate=intermediate,
                )
                if await self._submit(
                    SetAuthority(current, current.modify_index, *records), SERVER
                ):
                    log.info("ca intermediate renewed", key=records[0].signing_key_id)
            due = renewal_time(intermediate, root.root_cert, now=now)
            left = min(due, await vault.remove_replaced(cluster_id, now=now)) - self._clock.wall()
            return min(token_due, self._clock.now() + min(left, ROOT_CHECK_INTERVAL))

    async def _check_roots(self) -> None:
        """Prune roots whose leaves have all expired; warn if the active root expires soon."""
        state, now, active = self._machine.state, self._clock.wall(), self._store.active()
        if not self._follower():  # that keeps what the primary lists
            for root in sorted(
                unused_roots(state, now=now, leaf_ttl=self._store.settings().leaf_ttl)
            ):
                await self._submit(PruneRoot(root), SERVER)
                log.info("ca root pruned", root=root)
        if active is None:
            return
        left = expiry_of(active[0]) - now
        self._metrics.root_lifetime = left
        if left < WARN_BELOW and abs(now - self._warned_at) >= 24 * 3600:
            self._warned_at = now
            log.warning("root expires soon", root=active[0].id, days=round(left / 86400, 1))


async def _all_of(*endings: Awaitable[None]) -> None:
    for ending in endings:
        await ending
