"""The config watcher: keeps a proxy's snapshot current with blocking queries to the agent.

It watches what it and the builder read (:mod:`.watch_set`). While the agent is down the last policy
applies; the proxy fails closed as :mod:`.credential_grace` decides.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any, Final

import msgspec

from lictor import phrases
from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.config_entries import MeshSettings
from lictor.connect.discovery.support import DataPlane
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.intentions.match import providers_in
from lictor.registry.compat import mapstructure
from lictor.runtime.interfaces import Clock, uuid4
from lictor.runtime.logs.library_log import LibraryLog

from . import agent_responses as api
from . import external
from .agent_api import (
    ALLOW_LAST_KNOWN,
    FORBIDDEN,
    GRACE,
    MAX_BACKOFF,
    POLL_INTERVAL,
    Agent,
    AgentFailure,
    AgentRefusal,
    Question,
    Reply,
)
from .builder import assemble
from .chain_updates import ChainUpdates
from .credential_grace import FAIL_CLOSED_AFTER, Closure, Staleness
from .credential_monitor import CredentialMonitor
from .distrust import distrusted
from .key_sets import KeySets, LoadKeys
from .neighbors import Neighbors
from .rejections import IntentionsHidden, may_be_outage
from .snapshot import Bounds, Snapshot
from .spec import QUERY, ProxySpec, spec_of
from .unsupported import restricted, unreadable
from .watch_set import COALESCE, WatchSet
from .watches import (
    AgentResponses,
    addresses_question,
    chain_question,
    defaults_question,
    instances_questions,
)

DEFAULT_POLICY_INTERVAL: Final = 60.0
"""Seconds between polls of the default policy, which changes when the agent restarts."""
JWT_WAIT: Final = 3.0
"""Seconds that a snapshot waits for a new JWT provider's keys, so that no valid token fails."""
EXPOSED_CHECKS_INTERVAL: Final = 1.0
DEFAULT: Final = "default policy"
PROXY_DEFAULTS: Final = Question("/v1/config/proxy-defaults/global", optional=True)
MESH: Final = Question("/v1/config/mesh/mesh", optional=True)
ROOTS: Final = Question("/v1/agent/connect/ca/roots")


log = LibraryLog("proxy", fallback="lictor.mesh")


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the watcher, for operators and readiness checks."""

    version: int
    """Of the newest snapshot; 0 while there is none."""
    ready: bool
    """Whether there is a snapshot, and the agent accepts the credential."""
    failing: dict[str, str]
    """The error of each failing watch."""
    denials: dict[str, str] = msgspec.field(default_factory=dict)
    """Those of ``failing`` that a missing permission causes."""
    stale: float
    """Seconds for which the policy could not be confirmed; 0 while it is fresh."""
    closed: str
    """Why the proxy fails closed; empty otherwise."""
    unsupported: tuple[str, ...] = ()
    """A sentence for each setting that the data plane lacks."""
    rejected: tuple[str, ...] = ()
    """A sentence for each part of the configuration that is invalid, or cannot work."""
    credential_error: str = ""
    """Why the token or a certificate is rejected; empty otherwise."""


class ConfigWatcher:
    """Maintains the snapshot of one proxy.

    ``proxy`` is the id of a registration to watch, or a fixed definition. ``publish`` receives
    every snapshot, with increasing versions. ``load_keys`` is for a data plane that does not load
    the keys of JWT providers itself. ``built_in`` says whether the data plane is the built-in
    proxy.

    ``fail_closed_after`` is the limit of :class:`~.credential_grace.Staleness`. With a rejected
    credential, the proxy fails closed after ``credential_grace`` seconds.
    """

    def __init__(
        self,
        agent: Agent,
        clock: Clock,
        rng: Random,
        proxy: str | ProxySpec,
        publish: Callable[[Snapshot], None],
        *,
        bounds: Bounds | None = None,
        fail_closed_after: float | None = None,
        credential_grace: float = FAIL_CLOSED_AFTER,
        on_status: Callable[[str, AgentFailure | None], None] = lambda _, __: None,
        load_keys: LoadKeys | None = None,
        built_in: bool = True,
    ) -> None:
        self._agent = agent
        self._clock = clock
        self._rng = rng
        self._proxy = proxy
        self._publish = publish
        self._bounds = bounds or Bounds()
        self._staleness = Staleness(fail_closed_after)
        self._on_status = on_status
        """Called when a watch starts failing, and with ``None`` when it recovers."""
        self._watches = WatchSet(agent, clock, rng, self._on_watch_status)
        self._monitor = CredentialMonitor(agent, clock, self._watches, credential_grace)
        self._responses = AgentResponses(
            self._watches, spec=None if isinstance(proxy, str) else proxy
        )
        self._data_plane = DataPlane.BUILT_IN if built_in else DataPlane.ENVOY
        self._chains: dict[Question, ChainUpdates] = {}
        self._neighbors = Neighbors()
        self._settled = False
        self.is_loaded = False
        """As :attr:`settled`, except for the watches that fail."""
        self.loaded_version = 0
        """That of the first snapshot for which :attr:`is_loaded` held; 0 before."""
        self._key_sets = KeySets(load_keys, clock, self._on_keys) if load_keys else None
        self._keys_failing: dict[str, str] = {}
        self._awaits_provider = False
        self._jwt_due: float | None = None
        """While JWT providers or their keys are awaited: until when."""
        self._polling_default: asyncio.Task[None] | None = None
        """Runs while the agent sends no default policy with the intentions."""
        self._awaits_probe = False
        self._reconnected = asyncio.Event()
        """Set when the default policy can first be probed, or the agent may have restarted."""
        self._version = 0
        self._last: Snapshot | None = None
        self._unsupported: tuple[str, ...] = ()
        self._rejected: tuple[str, ...] = ()
        self._distrusted: tuple[str, ...] = ()

    @property
    def snapshot(self) -> Snapshot | None:
        """The latest snapshot; ``None`` until all required responses have arrived."""
        return self._last

    @property
    def settled(self) -> bool:
        """Whether the latest snapshot includes a response to every watch."""
        return self._settled

    def status(self) -> Status:
        """The current status."""
        now, stale_since = self._clock.now(), self._staleness.since
        return Status(
            version=self._version,
            ready=self._last is not None and not self._monitor.rejection,
            failing=self._watches.errors | self._keys_failing,
            denials=self._watches.denials,
            stale=0.0 if stale_since is None else now - stale_since,
            closed=self._closed(now) or (self._last.policy.closed if self._last else ""),
            unsupported=self._unsupported,
            rejected=self._rejected + self._distrusted,
            credential_error=self._monitor.rejection,
        )

    def refetch_keys(self, provider: str) -> None:
        """Load the keys of a JWT provider early, because none of them verified a token."""
        if self._key_sets is not None:
            self._key_sets.refetch(provider)

    def want(self, spec: ProxySpec) -> None:
        """Replace the proxy definition. Only for a watcher that was given a fixed one."""
        self._responses.spec = spec
        self._settled = False
        self._watches.changed.set()

    def set_neighbors(self, neighbors: Neighbors) -> None:
        """Replace the containers that a transparent proxy's application can call."""
        if neighbors != self._neighbors:
            self._neighbors, self.is_loaded = neighbors, False
            self._watches.changed.set()

    async def run(self) -> None:
        """Watch the agent until cancelled."""
        watches = self._watches
        async with watches.group:
            # the xDS server checks a registered proxy, but not the services that a gateway acts for
            in_gateway = self._data_plane is DataPlane.ENVOY and not isinstance(self._proxy, str)
            watches.group.create_task(self._monitor.follow(rechecks=in_gateway))
            while True:
                watches.begin_pass()
                # read once, or a deadline could fall between two readings
                now = self._clock.now()
                self._read(now)
                until = self._jwt_awaited_until(now)
                rejected = self._monitor.closure
                made = assemble(  # also while it is held back, to keep its watches
                    self._responses,
                    version=self._version,
                    closed=self._closed(now),
                    bounds=self._bounds,
                    is_revoked=rejected is not None and rejected.at <= now,
                )
                self._check_trust(made)
                watches.sweep()
                if until is None:
                    self._refresh(made)
                self._settled = until is None and watches.answered
                self.is_loaded = until is None and watches.attempted
                if self.is_loaded and not self.loaded_version:
                    self.loaded_version = self._version
                deadlines = [each.deadline for each in self._chains.values()]
                until = min(filter(None, (until or self._closes_at(now), *deadlines)), default=None)
                if await self._clock.wait(watches.changed, until=until):
                    await self._clock.sleep(COALESCE)

    # -- responses ---------------------------------------------------------------------------------

    def _read(self, now: float) -> None:
        """Read what the snapshot needs, all at once, so that the requests run in parallel.

        If the proxy's service changes, the responses for the old one apply until they are replaced.
        """
        known, watches = self._responses, self._watches
        known.roots = watches.read(ROOTS, api.CARoots)
        if isinstance(self._proxy, str):
            registration = Question(
                f"/v1/agent/service/{self._proxy}", (("as-registered", ""),), by_hash=True
            )
            known.spec = watches.read_with(registration, _spec)
            if known.spec is None:
                self._monitor.update("", (registration,))
        if known.spec is None:
            return
        if self._awaits_probe and known.roots is not None:
            self._awaits_probe = False
            self._reconnected.set()
        service, known.neighbors = known.spec.service, known.spec.neighbors or self._neighbors
        leaf = Question(f"/v1/agent/connect/ca/leaf/{service}")
        known.leaf = watches.read(leaf, api.LeafCert) or known.leaf
        rules = Question("/v1/connect/intentions/match", (("by", "destination"), ("name", service)))
        self._read_policy(rules, now)
        self._monitor.update(service, (rules, leaf))
        known.service_defaults = self._defaults_of(service) or known.service_defaults
        known.proxy_defaults = watches.read(PROXY_DEFAULTS, api.ProxyDefaultsEntry)
        known.mesh = watches.read_with(MESH, _mesh_settings)
        own = chain_question(service)  # only its protocol counts
        response = watches.read(own, api.ChainResponse)
        known.chains = {own: response.chain} if response else {}
        if isinstance(self._proxy, str):
            self._read_exposed_checks(self._proxy)
            self._read_callable_services(service)
        self._read_upstreams(now)

    def _defaults_of(self, service: str) -> api.ServiceDefaultsEntry | None:
        return self._watches.read(defaults_question(service), api.ServiceDefaultsEntry)

    def _read_policy(self, question: Question, now: float) -> None:
        """The intentions, and the JWT providers that they name, with their keys."""
        known, watches = self._responses, self._watches
        if (rules := watches.read_with(question, _intentions)) is not None:
            known.rules, known.rules_index, default_policy = rules
            self._take_default(default_policy)
        if (since := watches.unconfirmed.get(question)) is not None:
            self._staleness.inherited(since)
        if failure := watches.failing.get(question):
            self._staleness.failed(is_outage=may_be_outage(failure), now=now)
        elif rules is not None and since is None:
            if self._staleness.since is not None:
                self._reconnected.set()
            self._staleness.confirmed()
        used = (providers_in(each.jwt, each.permissions) for each in known.rules or ())
        names = sorted({name.lower() for each in used for name in each})
        providers = [watches.entry("jwt-provider", name, JWTProvider) for name in names]
        known.jwt_providers = tuple(each for found in providers for each in found or ())
        self._awaits_provider = None in providers
        if self._key_sets is not None:
            self._key_sets.follow(watches.group, known.jwt_providers)
            known.key_sets = self._key_sets.keys

    def _read_exposed_checks(self, proxy_id: str) -> None:
        known = self._responses
        path = f"/v1/lictor/exposed-checks/{proxy_id}"
        question = Question(path, every=EXPOSED_CHECKS_INTERVAL, optional=True)
        known.exposed_checks = self._watches.responses.get(question, known.exposed_checks)
        # also once it is switched off, until the agent has stopped using the listeners
        if known.settings.expose.checks or known.exposed_checks.paths:
            self._watches.read(question, api.ExposedChecks)

    def _read_callable_services(self, service: str) -> None:
        known = self._responses
        if not known.transparent:
            return
        question = Question(f"/v1/internal/ui/service-topology/{service}")
        followed = known.neighbors.followed
        if followed == ():
            known.callable_services = ()
        elif topology := self._watches.read(question, api.Topology):
            known.callable_services = tuple(
                each
                for each in topology.upstreams or ()
                if followed is None or each.name in followed
            )
        known.destinations = {
            each.name: external.addresses(entry.destination)
            for each in known.callable_services
            if not each.instance_count and (entry := self._defaults_of(each.name))
        }

    def _read_upstreams(self, now: float) -> None:
        known, watches, transparent = self._responses, self._watches, self._responses.transparent
        before, self._chains = self._chains, {}
        for upstream in known.upstreams:
            if upstream.kind == QUERY:
                known.query_result(upstream)
                continue
            question = chain_question(upstream.name, upstream.datacenter)
            if response := watches.read(question, api.ChainResponse):
                chains = self._chains[question] = before.get(question) or ChainUpdates(
                    response.chain
                )
                chains.update(response.chain, watches, now, transparent=transparent)
                known.chains[question] = chains.current
                for chain in filter(None, (chains.current, chains.warming)):
                    for each in instances_questions(chain, transparent=transparent).values():
                        known.instances(each)
            if transparent and known.datacenter and known.is_local(upstream):
                known.instances(addresses_question(upstream.name, known.datacenter))

    def _on_watch_status(self, question: Question, failure: AgentFailure | None) -> None:
        self._on_status(question.path, failure)

    def _on_keys(self) -> None:
        assert self._key_sets is not None
        before = self._keys_failing
        now = {f"keys of jwt-provider {name}": why for name, why in self._key_sets.failing.items()}
        self._keys_failing = now
        for what in sorted(before.keys() ^ now.keys()):
            self._on_status(what, AgentFailure(now[what]) if what in now else None)
        self._watches.changed.set()

    # -- the default policy ------------------------------------------------------------------------

    def _take_default(self, policy: str) -> None:
        """Use the ``policy`` that came with the intentions, or poll if there was none."""
        if policy:
            self._responses.default_allow = policy == "allow"
            if self._polling_default is not None:
                self._polling_default.cancel()
                self._polling_default = None
        elif self._polling_default is None:
            self._polling_default = self._watches.group.create_task(self._learn_default())

    async def _learn_default(self) -> None:
        """Poll the default intention policy of Consul, or of an agent of Lictor 0.6.0.

        If the token cannot read the agent's settings, infer it by authorizing an unknown service.
        """
        failing = False
        while True:
            if self._monitor.rejection:
                await self._clock.sleep(POLL_INTERVAL)
                continue
            self._reconnected.clear()
            try:
                allow = await self._default_allow()
            except AgentFailure as failure:
                if not failing:
                    self._on_status(DEFAULT, failure)
                failing = True
                await self._clock.sleep(MAX_BACKOFF)
                continue
            if failing:
                self._on_status(DEFAULT, None)
            failing = False
            if allow is not None and allow != self._responses.default_allow:
                self._responses.default_allow = allow
                self._watches.changed.set()
            pause = POLL_INTERVAL if allow is None else DEFAULT_POLICY_INTERVAL
            await self._clock.wait(self._reconnected, until=self._clock.now() + pause)

    async def _default_allow(self) -> bool | None:
        try:
            reply = await self._agent.request("GET", "/v1/agent/self", {}, timeout=GRACE)
        except AgentRefusal as refusal:
            if refusal.status != FORBIDDEN:
                raise
            return await self._probe_default()
        settings = reply.decode(dict[str, Any]).get("DebugConfig") or {}
        if policy := settings.get("DefaultIntentionPolicy"):
            return bool(policy == "allow")
        return not settings.get("ACLsEnabled") or settings.get("ACLDefaultPolicy") != "deny"

    async def _probe_default(self) -> bool | None:
        spec, roots = self._responses.spec, self._responses.roots
        if spec is None or roots is None:
            self._awaits_probe = True
            return None
        unknown = ServiceIdentity(roots.trust_domain, "none", uuid4(self._rng))
        body = {"Target": spec.service, "ClientCertURI": unknown.uri, "ClientCertSerial": ""}
        reply = await self._agent.request(
            "POST",
            "/v1/agent/connect/authorize",
            ALLOW_LAST_KNOWN if self._responses.default_allow is None else {},
            body=msgspec.json.encode(body),
            timeout=GRACE,
        )
        verdict = reply.decode(dict[str, Any])
        # a wildcard rule decided, so the default matters only if HTTP permissions fall through
        return bool(verdict["Authorized"]) and not str(verdict["Reason"]).startswith("Matched")

    def _check_trust(self, made: Snapshot | None) -> None:
        """Log each upstream in another trust domain; a failed handshake does not name the cause."""
        if made is None:
            return
        before, self._distrusted = self._distrusted, tuple(distrusted(made, self._watches))
        for what in (each for each in self._distrusted if each not in before):
            log.warning("upstream is not trusted", proxy=made.proxy_id, problem=what)

    def _report(self, made: Snapshot | None, unsupported: tuple[str, ...]) -> None:
        """Update the lists for :class:`Status`, and log what is new in them."""
        # the subclasses are failures of the request, not of its response
        invalid = (str(why) for why in self._watches.failing.values() if type(why) is AgentFailure)
        of_chains = (problem for each in self._chains.values() for problem in each.rejected)
        rejected = (*of_chains, *invalid, *(unreadable(made) if made else ()))
        for what in (each for each in unsupported if each not in self._unsupported):
            log.warning("unsupported setting", setting=what)
        for what in (each for each in rejected if each not in self._rejected):
            log.error("configuration rejected", problem=what)
        self._unsupported, self._rejected = unsupported, tuple(dict.fromkeys(rejected))

    # -- the snapshot ------------------------------------------------------------------------------

    def _refresh(self, made: Snapshot | None) -> None:
        """Publish ``made`` if it is new."""
        if made and made.policy.closed and not (self._last and self._last.policy.closed):
            log.error("failed closed", service=made.service, reason=made.policy.closed)
        made, unsupported = restricted(made, self._data_plane) if made else (None, ())
        self._report(made, unsupported)
        if made is None or made == self._last:
            return
        self._version += 1
        self._last = msgspec.structs.replace(made, version=self._version)
        self._publish(self._last)

    def _jwt_awaited_until(self, now: float) -> float | None:
        """Until when the next snapshot waits for JWT providers or keys; ``None`` if it does not."""
        if not self._awaits_provider and not (self._key_sets and self._key_sets.pending):
            self._jwt_due = None
        elif self._jwt_due is None:
            self._jwt_due = now + JWT_WAIT
        return self._jwt_due if self._jwt_due is not None and now < self._jwt_due else None

    def _closures(self) -> list[Closure]:
        return [each for each in (self._monitor.closure, self._staleness.closure) if each]

    def _closes_at(self, now: float) -> float | None:
        """When the proxy will fail closed; ``None`` if it will not, or already has."""
        return min((each.at for each in self._closures() if each.at > now), default=None)

    def _closed(self, now: float) -> str:
        return next((each.reason for each in self._closures() if each.at <= now), "")


def _spec(reply: Reply) -> ProxySpec:
    return spec_of(reply.decode(api.AgentService))


def _intentions(reply: Reply) -> tuple[tuple[api.IntentionEntry, ...], int, str]:
    """The rules, the index at which they were read, and the default policy."""
    if reply.is_filtered:
        raise IntentionsHidden(f"{phrases.PERMISSION_DENIED}: ACLs hide some of the intentions")
    found = reply.decode(dict[str, tuple[api.IntentionEntry, ...] | None])
    rules = tuple(rule for of_name in found.values() for rule in of_name or ())
    return rules, int(reply.index or 0), reply.default_policy


def _mesh_settings(reply: Reply) -> MeshSettings:
    try:  # earlier releases stored its blocks as they were written, in any letter case
        return mapstructure.decode(reply.decode(dict[str, Any]), MeshSettings, strict=False)
    except mapstructure.Undecodable as error:
        raise AgentFailure(f"the mesh entry is invalid: {error}") from error
