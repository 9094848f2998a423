"""The Connect CA on the leader: initializes the CA, signs leaf certificates and rotates roots.

All durable data is in the replicated state. The log rejects what a deposed leader decided.

Invariants
    I1  A private key is in the state's signers and in this module's locals, nowhere else.
    I2  The active root's signer has a key, unless Vault holds it. No other signer has one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping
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
    AnyCommand,
    Origin,
    PruneRoot,
    SetAuthority,
    TakeSerial,
)
from lictor.registry.model.records import CAConfiguration, CARoot, CASigner
from lictor.registry.model.responses import IssuedLeaf
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.state.store import ONLY
from lictor.registry.state.table import Topic
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime, uuid4

from .config import CONSUL, DEFAULTS, VAULT, ProviderConfig, read, spelled
from .metrics import AuthorityMetrics
from .rate_limit import SigningRateLimiter
from .roots import cross_signed_of, expiry_of, instant, records_of, supersedes
from .validation import check_credential_files, checked, root_identity, settings_of, state_for_tests
from .vault import VaultCA, check_root, is_issued_by, renewal_time, time_left
from .vault_client import HTTPTransport, Send, VaultClient, VaultError
from .vault_config import VaultConfig, read_vault, unknown_keys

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

LABEL_DIGITS: Final = "0123456789abcdefghijklmnopqrstuvwxyz"
NOT_READY: Final = "CA is uninitialized and unable to sign certificates yet: provider is nil"
NO_CROSS_SIGNING: Final = (
    "The current CA Provider does not support cross-signing. You can try again with"
    " ForceWithoutCrossSigningSet but this may cause disruption - see documentation for more."
)

Submit = Callable[[AnyCommand, Origin], Awaitable[object]]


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
        transport: Callable[[VaultConfig, Runtime], Send] = HTTPTransport,
    ) -> None:
        """``submit`` replicates a command; ``config`` initializes the CA of a new cluster."""
        self._machine = machine
        self._runtime = runtime
        self._clock = runtime.clock
        self._submit = submit
        self._datacenter = datacenter
        self._provider = provider or CONSUL
        self._config = spelled(config or {})
        self._metrics = metrics
        self._transport = transport
        self._vaults: list[tuple[dict[str, Any] | None, VaultCA]] = []
        """The providers of the last two configurations, with their tokens: active and wanted."""
        self._turns = SigningRateLimiter(runtime.clock)
        self._changing = asyncio.Lock()
        self._warned_at = 0.0
        self._recheck = asyncio.Event()
        """Set after a change, or a snapshot restore, which may leave no CA."""
        self._attempted = asyncio.Event()
        """Set once this term's leader has tried to initialize the CA, with or without success."""
        self._routine = LeaderRoutine("authority")
        machine.listen(self._follow)

    def lead(self) -> None:
        """Start the routine that initializes the CA and prunes its roots."""
        self._attempted.clear()
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        self._metrics.root_lifetime = None
        return self._routine.end()

    def _follow(self, topics: set[Topic]) -> None:
        if not topics:
            self._recheck.set()

    async def _await_initialization(self) -> None:
        if self._active() is None:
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
        if trust is None or self._active() is None:
            raise Refused(NOT_READY)
        given = self._given()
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
                vault = self._active_vault()
                if vault is None:
                    leaf, chain, root, index = await self._sign_here(
                        request, identity, trust.cluster_id
                    )
                else:
                    root, signer = self._require_active()
                    issuers = (root.root_cert, *(root.intermediate_certs or ())[-1:])
                    left = time_left(*issuers, now=self._now())
                    leaf, issuer = await vault.sign(request_pem, request, identity, left=left)
                    if not is_issued_by(issuer, root.root_cert):
                        self._recheck.set()
                        raise Refused("Vault's intermediate is not signed by the active root")
                    chain = (issuer, *cross_signed_of(root, signer))
                    _, _, index = await self._serial(trust.cluster_id)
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
        _, serial, index = await self._serial(cluster_id)
        root, signer = self._require_active()  # it may have changed meanwhile
        if signer.provider:
            raise Refused("the CA provider has just changed; try again")
        own, ttl = rules.Root(root.root_cert, signer.private_key), self._given().leaf_ttl
        leaf = rules.sign(own, request, identity, serial=serial, now=self._now(), ttl=ttl)
        return leaf, cross_signed_of(root, signer), root, index

    # -- changing ---------------------------------------------------------------------------------

    async def configure(self, desired: CAConfiguration, origin: Origin = SERVER) -> None:
        """Apply the ``desired`` configuration; rotate the root if its key or certificate differs.

        The old root cross-signs the new one for a week, so that old and new leaves trust each
        other.

        Raises:
            Refused: the configuration is invalid, or was changed concurrently.
        """
        await self._await_initialization()
        async with self._changing:
            current = self._machine.state.ca_config.rows.get(ONLY)
            if current is None:
                raise Refused(NOT_READY)
            if desired.state and desired.state != current.state:
                raise InvalidRequest(
                    "Bad request: Provider State is read-only. It must be omitted"
                    " or identical to the current value"
                )
            desired = msgspec.structs.replace(
                desired, state=state_for_tests(desired) or current.state
            )
            given = checked(desired.provider, desired.config)
            expected, is_switch = current.modify_index, desired.provider != current.provider
            rekeys = root_identity(given) != root_identity(read(current.config))
            if desired.provider == VAULT:  # also if unchanged: Vault may have a new root
                check_credential_files(desired.config, self._config)
                if (
                    is_switch
                    or read_vault(desired.config).token != read_vault(current.config).token
                ):
                    await self._vault_for(desired).client.check_token()
                command = await self._vault_change(desired, expected, rekeys=rekeys)
            elif is_switch or rekeys:
                command = await self._rotation(desired, given, expected)
            elif desired.config != current.config:
                command = SetAuthority(desired, expected)
            else:
                return
            before = self._active()
            if not await self._submit(command, origin):
                raise Refused("CA configuration was changed meanwhile; try again")
            self._recheck.set()
            if command.root is not None and (before is None or before[0].id != command.root.id):
                log.info("root rotated", root=command.root.id, provider=desired.provider)

    async def _rotation(
        self, desired: CAConfiguration, given: ProviderConfig, expected: int
    ) -> SetAuthority:
        """The command that installs a new root of our own, cross-signed by the old one."""
        cluster_id = self._machine.state.ca_trust.rows[ONLY].cluster_id
        root = await self._new_root(cluster_id, given)
        active = self._active()
        if active is not None and active[0].id == root.id and not active[1].provider:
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
        vault = self._vault_for(desired)
        root = rules.Root(await vault.ensure_root(cluster_id, self._label()), "")
        now = self._now()
        check_root(root.certificate, now=now)
        # first, because a new intermediate replaces the one that may be signing now
        cross_signed = await self._cross_signed(root, desired, cluster_id)
        await vault.prepare_intermediate()
        intermediate = await vault.intermediate()
        if rekeys or now >= renewal_time(intermediate, root.certificate, now=now):
            intermediate = await vault.new_intermediate(
                cluster_id, self._label(), root=root.certificate, current=intermediate, now=now
            )
        records = records_of(root, cluster_id, cross_signed=cross_signed, intermediate=intermediate)
        return SetAuthority(desired, expected, *records)

    async def _cross_signed(
        self, new: rules.Root, desired: CAConfiguration, cluster_id: str
    ) -> tuple[str, ...]:
        """``new`` signed by the active root, if there is one and that can or must be done."""
        active = self._active()
        if active is None:
            return ()
        old, signer = active
        if old.id == new.id:
            return cross_signed_of(old, signer)
        try:
            if (vault := self._active_vault()) is not None:
                signed = await vault.cross_sign(new.certificate)
                if not is_issued_by(signed, old.root_cert):
                    raise VaultError("Vault no longer signs with the active root")
                return (signed,)
            _, serial, _ = await self._serial(cluster_id)
            own = rules.Root(old.root_cert, signer.private_key)
            return (
                rules.cross_sign(
                    own, new.certificate, cluster_id=cluster_id, serial=serial, now=self._now()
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
        _, serial, _ = await self._serial(cluster_id)
        settings, label, now = settings_of(given), self._label(), self._now()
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

    async def _initialize(self) -> None:
        """Initialize the CA if there is none."""
        if self._machine.state.ca_config.rows.get(ONLY) is not None:
            return
        config = {**DEFAULTS, **self._config}
        desired_id = str(config.pop("ClusterID", "")).lower() or uuid4(self._runtime.rng)
        desired = CAConfiguration(
            provider=self._provider,
            config=config,
            state=None,
            force_without_cross_signing=False,
            create_index=0,
            modify_index=0,
        )
        given = checked(desired.provider, config)
        cluster_id, _, _ = await self._serial(desired_id)
        if desired.provider == VAULT:
            command = await self._vault_change(desired, 0)
        else:
            root = await self._new_root(cluster_id, given)
            command = SetAuthority(desired, 0, *records_of(root, cluster_id))
        if await self._submit(command, SERVER) and command.root is not None:
            log.info("ca root created", root=command.root.id, provider=desired.provider)

    async def _backdate_root(self) -> None:
        """Replace a generated root that is not valid yet: the clock was ahead when it was made."""
        async with self._changing:
            active, now = self._active(), self._now()
            if active is None or not rules.is_postdated(active[0].root_cert, now=now):
                return
            old, signer = active
            if signer.provider or self._given().root_certificate:
                log.warning("ca root is not valid yet", root=old.id, not_before=old.not_before)
                return
            state = self._machine.state
            current = state.ca_config.rows[ONLY]
            cluster_id, serial, _ = await self._serial(old.external_trust_domain)
            own = rules.Root(old.root_cert, signer.private_key)
            root = rules.backdated(own, cluster_id=cluster_id, serial=serial, now=now)
            chain = cross_signed_of(old, signer)
            chain = tuple(each for each in chain if not rules.is_postdated(each, now=now))
            records = records_of(root, cluster_id, cross_signed=chain)
            if await self._submit(SetAuthority(current, current.modify_index, *records), SERVER):
                log.warning("ca root was not valid yet; reissued it", old=old.id, root=root.id)

    async def _check_vault(self) -> float:
        """Renew Vault's token and intermediate when they are due; return the next such instant."""
        async with self._changing:
            vault = self._active_vault()
            if vault is None:
                return inf
            current = self._machine.state.ca_config.rows[ONLY]
            root, signer = self._require_active()
            token_due = await vault.keep_token_valid(now=self._clock.now())
            if await vault.root() != root.root_cert:
                raise Refused("Vault has another root; write the CA configuration again to use it")
            cluster_id, intermediate = root.external_trust_domain, await vault.intermediate()
            now = self._clock.wall()
            if now >= renewal_time(intermediate, root.root_cert, now=now):
                await vault.prepare_intermediate()
                intermediate = await vault.new_intermediate(
                    cluster_id, self._label(), root=root.root_cert, current=intermediate, now=now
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
        state = self._machine.state
        now = self._clock.wall()
        leaf_ttl = self._given().leaf_ttl
        log_time = max(now, state.time / 1e9)  # it stays ahead after the clock was set back
        active = self._active()
        for signer in list(state.ca_signers.rows.values()):
            gone, root = signer.rotated_out_at, state.ca_roots.rows.get(signer.root)
            # some TLS libraries try only the first root of a name, even if it is not valid yet
            is_redundant = root and active and supersedes(active[0], root)
            if gone and (is_redundant or log_time - gone / 1e9 > 2 * leaf_ttl):
                await self._submit(PruneRoot(signer.root), SERVER)
                log.info("ca root pruned", root=signer.root)
        if active is None:
            return
        left = expiry_of(active[0]) - now
        self._metrics.root_lifetime = left
        if left < WARN_BELOW and abs(now - self._warned_at) >= 24 * 3600:
            self._warned_at = now
            log.warning("root expires soon", root=active[0].id, days=round(left / 86400, 1))

    # -- parts ------------------------------------------------------------------------------------

    def _active(self) -> tuple[CARoot, CASigner] | None:
        state = self._machine.state
        for root in state.ca_roots.rows.values():
            if root.active:
                signer = state.ca_signers.rows.get(root.id)
                return (
                    (root, signer) if signer and (signer.private_key or signer.provider) else None
                )
        return None

    def _require_active(self) -> tuple[CARoot, CASigner]:
        if (active := self._active()) is None:
            raise Refused(NOT_READY)
        return active

    def _active_vault(self) -> VaultCA | None:
        current = self._machine.state.ca_config.rows.get(ONLY)
        return self._vault_for(current) if current and current.provider == VAULT else None

    def _vault_for(self, desired: CAConfiguration) -> VaultCA:
        found = next((vault for config, vault in self._vaults if config == desired.config), None)
        if found is None:
            config = read_vault(desired.config)
            client = VaultClient(config, self._runtime, self._transport(config, self._runtime))
            found = VaultCA(config, read(desired.config), client)
            self._vaults = [*self._vaults[-1:], (desired.config, found)]
        return found

    def _given(self) -> ProviderConfig:
        current = self._machine.state.ca_config.rows.get(ONLY)
        return read(current.config) if current else ProviderConfig()

    async def _serial(self, cluster_id: str) -> tuple[str, int, int]:
        found: Any = await self._submit(TakeSerial(cluster_id), SERVER)
        name, serial, index = found
        return str(name), int(serial), int(index)

    def _now(self) -> int:
        return int(self._clock.wall())

    def _label(self) -> str:
        return "".join(self._runtime.rng.choice(LABEL_DIGITS) for _ in range(8))
