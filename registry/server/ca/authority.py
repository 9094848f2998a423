"""The Connect CA on the leader: initializes the CA, signs leaf certificates and rotates roots.

All durable data is in the replicated state. The log rejects what a deposed leader decided.

Invariants
    I1  A private key is in the state's signers and in this package's objects, nowhere else.
    I2  The active root's signer has a key, unless Vault holds it. No other signer has one.
    I3  A secondary datacenter never creates a root. Its signer's key is that of an intermediate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine, Iterable, Mapping
from math import inf
from typing import Any, Final

import msgspec
import structlog

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates
from lictor.connect.ca.spiffe import AgentIdentity, ServiceIdentity
from lictor.connect.discovery.config_entries import IngressGateway
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.errors import InvalidRequest, Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.ca import PruneRoot, SetAuthority
from lictor.registry.model.operator.federation import SignedIntermediate, SignIntermediate
from lictor.registry.model.records import CAConfiguration, CARoot
from lictor.registry.model.responses import IssuedLeaf
from lictor.registry.server.federation.primary import Primary
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.state.commands.mesh.ca import has_own_ca
from lictor.registry.state.consul_owned import consul_owns, refuse_signing_when_stale
from lictor.registry.state.store import ONLY
from lictor.registry.state.table import Topic
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime

from .config import CONSUL, DEFAULTS, VAULT, spelled
from .delegation import requested_key, sign_intermediate
from .join import CAJoin
from .join_survey import Survey
from .metrics import AuthorityMetrics
from .own import OwnCA
from .rate_limit import SigningRateLimiter
from .roots import cross_signed_of, expiry_of, records_of, unused_roots
from .secondary import SecondaryCA, refuse_root_settings
from .store import NOT_READY, CAStore, Submit, Transport
from .validation import check_credential_files, checked, state_for_tests, with_current_key
from .vault import is_issued_by, renewal_time, time_left
from .vault_client import HTTPTransport
from .vault_config import own_token_file, read_vault

log = structlog.get_logger("connect")

RETRY: Final = 1.0
MAX_RETRY: Final = 60.0
"""First and longest retry interval, in seconds."""

INIT_WAIT: Final = 5.0
"""Seconds that a request waits for a new leader's first attempt to initialize the CA."""

ROOT_CHECK_INTERVAL: Final = 3600.0
"""Seconds between two checks of the roots."""

TOKEN_FILE_INTERVAL: Final = 5.0
"""Seconds between two looks at the file of Vault's token. Each request reads it too."""

WARN_BELOW: Final = 28 * 24 * 3600
"""Remaining root lifetime, in seconds, below which a warning is logged daily."""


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
        survey: Survey | None = None,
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
        self._store = CAStore(machine, runtime, submit, transport, self._config)
        self._own = OwnCA(self._store)
        self._turns = SigningRateLimiter(runtime.clock)
        self._warned_at = 0.0
        self._signers_index = 0
        self._recheck = asyncio.Event()
        """Set after a change, or a snapshot restore, which may leave no CA."""
        self._attempted = asyncio.Event()
        """Set once this term's leader has tried to initialize the CA, with or without success."""
        self._routine = LeaderRoutine("authority")
        self._following = LeaderRoutine("secondary-ca")
        self._joining = LeaderRoutine("ca-join")
        self._token_file = LeaderRoutine("vault-token-file")
        self._survey = survey
        self.set_primary(primary)
        machine.listen(self._follow)

    def set_primary(self, primary: Primary | None) -> None:
        """Follow ``primary``, or nobody. The routines must be stopped."""
        self.secondary: SecondaryCA | None = None
        if primary is not None:
            self.secondary = SecondaryCA(
                self._store,
                primary,
                datacenter=self._datacenter,
                initial=self._initial(),
                on_attempt=self._attempted.set,
            )
        self.health = self.secondary.health if self.secondary else None
        """The status of the stream ``ca``; ``None`` in the primary."""
        self.join = CAJoin(self._store, self.secondary, self._survey) if self._survey else None
        """The change to the primary's trust domain; ``None`` without a ``survey``."""

    @property
    def is_initializing(self) -> bool:
        """Whether this leader has yet to try to set up the built-in provider."""
        return self._provider != VAULT and not self._attempted.is_set()

    def lead(self) -> None:
        """Start the routine that initializes the CA and prunes its roots."""
        self._attempted.clear()
        self._own.is_root_needed = False
        self._metrics.intermediate_lifetime = self._intermediate_lifetime
        self._routine.begin(self._run)
        if self._config.get("TokenFile"):
            self._token_file.begin(self._watch_token_file)
        if self.secondary is not None:
            self._following.begin(self.secondary.run)
        if self.join is not None:
            self._joining.begin(self.join.run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        self._metrics.root_lifetime = self._metrics.intermediate_lifetime = None
        routines = (self._routine, self._following, self._joining, self._token_file)
        return _all_of(*(routine.end() for routine in routines))

    def _intermediate_lifetime(self) -> float | None:
        """Seconds until the intermediate that signs leaves expires; ``None`` if a root signs."""
        active = self._store.active()
        if active is None or not (active[1].provider or active[1].intermediate):
            return None
        return time_left(*(active[0].intermediate_certs or ())[-1:], now=self._clock.wall())

    def _follower(self) -> SecondaryCA | None:
        """The secondary's CA, unless the datacenter is its own authority."""
        return self.secondary if self.secondary and self.secondary.is_following else None

    def _not_ready(self) -> Refused:
        follower = self._follower()
        return Refused(f"{NOT_READY}; {follower.waiting_for}" if follower else NOT_READY)

    def _follow(self, topics: set[Topic]) -> None:
        if self.join is not None and not topics:
            self.join.recheck.set()
        signers = self._machine.state.ca_signers
        if self.secondary is not None and (not topics or signers.index != self._signers_index):
            self._signers_index = signers.index
            self.secondary.recheck.set()
            self._recheck.set()
        elif not topics or ("migration",) in topics:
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
        refuse_signing_when_stale(self._machine.state)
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
                    now = self._store.now()
                    left = time_left(*issuers, now=now)
                    leaf, issuer = await vault.sign(
                        request_pem, request, identity, left=left, now=now
                    )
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
            valid_after=rfc3339(leaf.validity.not_before),
            valid_before=rfc3339(leaf.validity.not_after),
            root_id=root.id,
            not_before=leaf.lifetime_start,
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
        if has_own_ca(self._store.state):
            return await sign_intermediate(self._store, order, accessor)
        if self.secondary is not None:
            raise Refused(f"{self._datacenter} is a secondary datacenter itself")
        requested_key(self._store, order)
        self._own.is_root_needed = True
        self._recheck.set()
        raise Refused(f"{self._datacenter} was promoted, and is creating a root of its own")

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
                await self._own.configure(desired, current, origin)
            self._recheck.set()

    async def rotate(self, expected: str, origin: Origin, *, closes_connections: bool) -> None:
        """Create a new root with the current settings; see :meth:`OwnCA.rotate`."""
        await self._await_initialization()
        async with self._store.changing:
            self._require_own_roots()
            await self._own.rotate(expected, origin, closes_connections=closes_connections)
            self._recheck.set()

    async def retire(self, roots: Iterable[str], origin: Origin) -> None:
        """Stop trusting the inactive roots with these IDs."""
        self._require_own_roots()
        for root in roots:
            if root in self._store.state.ca_roots.rows:
                await self._submit(PruneRoot(root), origin)
                log.info("ca root retired", root=root)

    def _require_own_roots(self) -> None:
        if self._follower():
            raise InvalidRequest(f"{self._datacenter} has the primary's roots; rotate them there")

    async def _validated(
        self, desired: CAConfiguration, current: CAConfiguration
    ) -> CAConfiguration:
        """``desired`` with the state and the key that it omits, if it is valid, also for Vault."""
        if self._follower():
            refuse_root_settings(desired.config, self._store.state.ca_trust.rows[ONLY].cluster_id)
        if desired.state and desired.state != current.state:
            raise InvalidRequest(
                "State belongs to the CA provider, and cannot be changed; remove it"
            )
        desired = msgspec.structs.replace(desired, state=state_for_tests(desired) or current.state)
        active = self._store.active()
        desired = with_current_key(desired, current, active[0] if active else None)
        checked(desired.provider, desired.config)
        if desired.provider == VAULT:
            check_credential_files(desired.config, self._config)
            wanted, client = read_vault(desired.config), self._store.vault_for(desired).client
            if client.login:
                client.login.allow_retry()
            stored = read_vault(current.config) if current.provider == VAULT else None
            if not stored or (wanted.token, wanted.token_file) != (stored.token, stored.token_file):
                if wanted.token and (path := own_token_file(wanted, self._config)):
                    raise Refused(
                        f"the leader takes this Vault's token from {path}; put the token there, "
                        "and give that path as TokenFile in place of Token"
                    )
                await client.check_token()
        return desired

    # -- routine ----------------------------------------------------------------------------------

    async def _run(self) -> None:
        with self._clock.notify_jumps(self._recheck):
            await self._maintain()

    async def _watch_token_file(self) -> None:
        """Have a new token renewed by its own TTL, which may end before the next check."""
        while True:
            await self._clock.sleep(TOKEN_FILE_INTERVAL)
            vault = self._store.active_vault()
            if vault is not None and vault.client.has_new_token():
                self._recheck.set()

    async def _maintain(self) -> None:
        backoff = Backoff(RETRY, MAX_RETRY)
        while True:
            self._recheck.clear()
            if consul_owns(self._machine.state):  # it renews and prunes the roots
                self._attempted.set()
                await self._recheck.wait()
                continue
            try:
                if self.secondary is None:
                    try:
                        await self._own.initialize(self._initial())
                    finally:
                        self._attempted.set()
                await self._own.backdate_root()
                await self._own.renew_root()
                await self._check_roots()
                due = await self._check_vault()
                if self.secondary is None:  # last: if it fails, the intermediate goes on signing
                    due = min(due, await self._own.replace_intermediate() + self._clock.now())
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

    async def _check_vault(self) -> float:
        """Renew Vault's token and intermediate when they are due; return the next such instant."""
        async with self._store.changing:
            vault = self._store.active_vault()
            if vault is None:
                return await self._keep_initial_token()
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
            parents, bridges = await vault.parents(root.root_cert), cross_signed_of(root, signer)
            if (*parents, *bridges, intermediate) != root.intermediate_certs:
                records = records_of(
                    rules.Root(root.root_cert, ""),
                    cluster_id,
                    cross_signed=bridges,
                    parents=parents,
                    intermediate=intermediate,
                )
                if await self._submit(
                    SetAuthority(current, current.modify_index, *records), SERVER
                ):
                    log.info("ca intermediate renewed", key=records[0].signing_key_id)
            due = renewal_time(intermediate, root.root_cert, now=now)
            left = min(due, await vault.remove_replaced(cluster_id, now=now)) - self._clock.wall()
            return min(token_due, self._clock.now() + min(left, ROOT_CHECK_INTERVAL))

    async def _keep_initial_token(self) -> float:
        """Renew the Vault token of a new secondary, which may wait long for the primary."""
        if self.secondary is None or self._store.config is not None or self._provider != VAULT:
            return inf
        vault = self._store.vault_for(self.secondary.configuration())
        return await vault.keep_token_valid(now=self._clock.now())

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
