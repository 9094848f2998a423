"""The config watcher: keeps a proxy's snapshot current with blocking queries to the agent.

The set of watches (:func:`~.agent_api.watch`) follows from the registration and the discovery
chains. While the agent is down the last policy applies; after ``fail_closed_after`` seconds new
connections are denied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final, TypeAlias

import msgspec
import structlog

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.config_entries import MeshSettings
from lictor.connect.discovery.support import DataPlane
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.intentions.match import providers_in
from lictor.registry.compat import mapstructure
from lictor.runtime.interfaces import Clock, uuid4

from . import agent_responses as api
from . import external, mesh_gateways
from .agent_api import (
    GRACE,
    MAX_BACKOFF,
    POLL_INTERVAL,
    Agent,
    AgentFailure,
    AgentRefusal,
    Question,
    Reply,
    watch,
)
from .builder import assemble
from .chain_updates import ChainUpdates
from .key_sets import KeySets, LoadKeys
from .snapshot import Bounds, Snapshot
from .spec import QUERY, ProxySpec, spec_of
from .unsupported import restricted, unreadable
from .watches import (
    AgentResponses,
    addresses_question,
    chain_question,
    defaults_question,
    gateway_datacenters,
    instances_questions,
    query_question,
)

OnReply: TypeAlias = Callable[[Reply], None]

FAIL_CLOSED_AFTER: Final = 3600.0
"""Seconds; long enough to repair an agent, far shorter than a leaf's lifetime."""
COALESCE: Final = 0.01
"""Seconds within which updates are coalesced into one snapshot."""
DEFAULT_POLICY_INTERVAL: Final = 60.0
"""Seconds between polls of the default policy, which changes only when the agent restarts."""
JWT_WAIT: Final = 3.0
"""Seconds that a snapshot waits for a new JWT provider's keys, so that no valid token fails."""
EXPOSED_CHECKS_INTERVAL: Final = 1.0
FORBIDDEN: Final = 403
DEFAULT: Final = "default policy"
PROXY_DEFAULTS: Final = Question("/v1/config/proxy-defaults/global", optional=True)
MESH: Final = Question("/v1/config/mesh/mesh", optional=True)
ROOTS: Final = Question("/v1/agent/connect/ca/roots")


log = structlog.get_logger("proxy")


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the watcher, for operators and readiness checks."""

    version: int
    """Of the newest snapshot; 0 while there is none."""
    ready: bool
    failing: dict[str, str]
    """The error of each failing watch."""
    stale: float
    """Seconds for which the policy could not be confirmed; 0 while it is fresh."""
    closed: str
    """Why the proxy fails closed; empty otherwise."""
    unsupported: tuple[str, ...] = ()
    """A sentence for each setting that the data plane lacks."""
    rejected: tuple[str, ...] = ()
    """A sentence for each invalid part of the configuration, which is not applied."""


class ConfigWatcher:
    """Maintains the snapshot of one proxy.

    ``proxy`` is the id of a registration to watch, or a fixed definition. ``publish`` receives
    every snapshot, with increasing versions. ``load_keys`` is for a data plane that does not load
    the keys of JWT providers itself. Without ``default_allow``, the agent is asked for the default
    policy. ``built_in`` says whether the data plane is the built-in proxy.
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
        fail_closed_after: float = FAIL_CLOSED_AFTER,
        on_status: Callable[[str, AgentFailure | None], None] = lambda _, __: None,
        load_keys: LoadKeys | None = None,
        default_allow: bool | None = None,
        built_in: bool = True,
    ) -> None:
        self._agent = agent
        self._clock = clock
        self._rng = rng
        self._proxy = proxy
        self._publish = publish
        self._bounds = bounds or Bounds()
        self._fail_closed_after = fail_closed_after
        self._on_status = on_status
        """Called when a watch starts failing, and with ``None`` when it recovers."""
        self._responses = AgentResponses(spec=None if isinstance(proxy, str) else proxy)
        self._responses.default_allow = default_allow
        self._data_plane = DataPlane.BUILT_IN if built_in else DataPlane.ENVOY
        self._chains = ChainUpdates(self._responses)
        self._failing: dict[Question, AgentFailure] = {}
        self._unanswered: set[Question] = set()
        self._settled = False
        self._rules: Question | None = None
        self._stale_since: float | None = None
        self._changed = asyncio.Event()
        self._watches: dict[Question, asyncio.Task[None]] = {}
        self._key_sets = KeySets(load_keys, clock, self._on_keys) if load_keys else None
        self._keys_failing: dict[str, str] = {}
        self._jwt_due: float | None = None
        """While JWT providers or their keys are awaited: until when."""
        self._version = 0
        self._last: Snapshot | None = None
        self._unsupported: tuple[str, ...] = ()
        self._rejected: tuple[str, ...] = ()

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
        now = self._clock.now()
        return Status(
            version=self._version,
            ready=self._last is not None,
            failing={each.path: str(why) for each, why in self._failing.items()}
            | self._keys_failing,
            stale=0.0 if self._stale_since is None else now - self._stale_since,
            closed=self._closed(now) or (self._last.policy.closed if self._last else ""),
            unsupported=self._unsupported,
            rejected=self._rejected,
        )

    def want(self, wanted: ProxySpec) -> None:
        """Replace the proxy definition. Only for a watcher that was given a fixed one."""
        self._responses.spec = wanted
        self._settled = False
        self._changed.set()

    async def run(self) -> None:
        """Watch the agent until cancelled."""
        async with asyncio.TaskGroup() as group:
            if self._responses.default_allow is None:
                group.create_task(self._learn_default())
            while True:
                self._changed.clear()
                # read once, or a deadline could fall between two readings
                now = self._clock.now()
                self._chains.promote(self._failing, now)
                self._follow(group)
                until = self._jwt_awaited_until(now)
                if until is None:
                    self._refresh(now)
                    if self._gateway_questions().keys() - self._watches.keys():
                        self._follow(group)
                self._settled = until is None and not self._unanswered
                deadlines = (until or self._closes_at(now), self._chains.deadline)
                until = min(filter(None, deadlines), default=None)
                if await self._clock.wait(self._changed, until=until):
                    await self._clock.sleep(COALESCE)

    # -- watches -----------------------------------------------------------------------------------

    def _follow(self, group: asyncio.TaskGroup) -> None:
        """Start and cancel watches to match the current set."""
        questions = self._questions()
        for question in [one for one in self._watches if one not in questions]:
            self._watches.pop(question).cancel()
            self._failing.pop(question, None)
            self._unanswered.discard(question)
            self._responses.forget(question)
            self._chains.forget(question)
        for question, on_reply in questions.items():
            if question not in self._watches:
                self._unanswered.add(question)
                self._watches[question] = group.create_task(self._watch(question, on_reply))
        if self._key_sets is not None:
            self._key_sets.follow(group, filter(None, self._responses.jwt_providers.values()))
            self._responses.key_sets = self._key_sets.keys

    def _questions(self) -> dict[Question, OnReply]:
        responses = self._responses
        questions: dict[Question, OnReply] = {ROOTS: self._on_roots}
        if isinstance(self._proxy, str):
            path = f"/v1/agent/service/{self._proxy}"
            questions[Question(path, by_hash=True)] = self._on_registration
        wanted = responses.spec
        if wanted is None:
            return questions
        service = wanted.service
        questions[Question(f"/v1/agent/connect/ca/leaf/{service}")] = self._on_leaf
        self._rules = Question(
            "/v1/connect/intentions/match", (("by", "destination"), ("name", service))
        )
        questions[self._rules] = self._on_rules
        questions[defaults_question(service)] = self._on_service_defaults
        questions[PROXY_DEFAULTS] = self._on_proxy_defaults
        questions[MESH] = self._on_mesh
        own = chain_question(service)
        questions[own] = partial(self._on_chain, own)
        for question in self._provider_questions():
            questions[question] = partial(self._on_provider, question)
        # also once it is switched off, until the agent has stopped using the listeners
        exposing = responses.settings.expose.checks or responses.exposed_checks.paths
        if exposing and isinstance(self._proxy, str):
            path = f"/v1/lictor/exposed-checks/{self._proxy}"
            questions[Question(path, every=EXPOSED_CHECKS_INTERVAL, optional=True)] = (
                self._on_exposed_checks
            )
        if responses.transparent and isinstance(self._proxy, str):
            questions[Question(f"/v1/internal/ui/service-topology/{service}")] = self._on_topology
            for each in responses.callable_services:
                if not each.instance_count:
                    question = defaults_question(each.name)
                    questions.setdefault(question, partial(self._on_destination, question))
        return questions | self._upstream_questions() | self._gateway_questions()

    def _gateway_questions(self) -> dict[Question, OnReply]:
        questions: dict[Question, OnReply] = {}
        for datacenter in gateway_datacenters(self._last) if self._last else ():
            names = mesh_gateways.names_question(datacenter)
            questions[names] = partial(self._on_gateway_names, names)
            for name in self._responses.gateway_names.get(names, ()):
                one = mesh_gateways.instances_question(name, datacenter)
                questions[one] = partial(self._on_instances, one)
        return questions

    def _provider_questions(self) -> list[Question]:
        rules = self._responses.rules or ()
        names = {name.lower() for one in rules for name in providers_in(one.jwt, one.permissions)}
        return [
            Question(f"/v1/config/jwt-provider/{name}", (("durations", "text"),), optional=True)
            for name in sorted(names)
        ]

    def _upstream_questions(self) -> dict[Question, OnReply]:
        responses, transparent = self._responses, self._responses.transparent
        questions: dict[Question, OnReply] = {}
        for upstream in responses.upstreams:
            if upstream.kind == QUERY:
                question = query_question(upstream.name)
                questions[question] = partial(self._on_query, question)
                continue
            question = chain_question(upstream.name, upstream.datacenter)
            questions[question] = partial(self._on_chain, question)
            for chain in self._chains.watched(question):
                for one in instances_questions(chain, transparent=transparent).values():
                    questions[one] = partial(self._on_instances, one)
            if transparent and responses.datacenter and responses.is_local(upstream):
                one = addresses_question(upstream.name, responses.datacenter)
                questions[one] = partial(self._on_instances, one)
        return questions

    async def _watch(self, question: Question, on_reply: OnReply) -> None:
        def received(reply: Reply) -> None:
            on_reply(reply)
            self._unanswered.discard(question)
            if self._failing.pop(question, None) is not None:
                self._on_status(question.path, None)
            if question == self._rules:
                self._stale_since = None
            self._changed.set()

        def failed(failure: AgentFailure) -> None:
            if question not in self._failing:
                self._on_status(question.path, failure)
                self._changed.set()
            self._failing[question] = failure
            if question == self._rules and self._stale_since is None:
                self._stale_since = self._clock.now()
                self._changed.set()

        await watch(self._agent, self._clock, self._rng, question, received, failed)

    # -- responses ---------------------------------------------------------------------------------

    def _on_registration(self, reply: Reply) -> None:
        self._responses.spec = spec_of(reply.decode(api.AgentService))

    def _on_roots(self, reply: Reply) -> None:
        self._responses.roots = reply.decode(api.CARoots)

    def _on_leaf(self, reply: Reply) -> None:
        self._responses.leaf = reply.decode(api.LeafCert)

    def _on_service_defaults(self, reply: Reply) -> None:
        self._responses.service_defaults = reply.decode(api.ServiceDefaultsEntry)

    def _on_proxy_defaults(self, reply: Reply) -> None:
        self._responses.proxy_defaults = reply.decode(api.ProxyDefaultsEntry)

    def _on_mesh(self, reply: Reply) -> None:
        entry = reply.decode(dict[str, Any])
        try:  # earlier releases stored its blocks as they were written, in any letter case
            self._responses.mesh = mapstructure.decode(entry, MeshSettings, strict=False)
        except mapstructure.Undecodable as error:
            raise AgentFailure(f"the mesh entry is invalid: {error}") from error

    def _on_rules(self, reply: Reply) -> None:
        found = reply.decode(dict[str, tuple[api.IntentionEntry, ...] | None])
        self._responses.rules = tuple(rule for rules in found.values() for rule in rules or ())
        self._responses.rules_index = int(reply.index or 0)

    def _on_provider(self, question: Question, reply: Reply) -> None:
        missing = reply.body == b"{}"
        self._responses.jwt_providers[question] = None if missing else reply.decode(JWTProvider)

    def _on_keys(self) -> None:
        assert self._key_sets is not None
        before = self._keys_failing
        now = {f"keys of jwt-provider {name}": why for name, why in self._key_sets.failing.items()}
        self._keys_failing = now
        for what in sorted(before.keys() ^ now.keys()):
            self._on_status(what, AgentFailure(now[what]) if what in now else None)
        self._changed.set()

    def _on_topology(self, reply: Reply) -> None:
        self._responses.callable_services = reply.decode(api.Topology).upstreams or ()

    def _on_destination(self, question: Question, reply: Reply) -> None:
        entry = reply.decode(api.ServiceDefaultsEntry)
        self._responses.destinations[question] = external.addresses(entry.destination)

    def _on_exposed_checks(self, reply: Reply) -> None:
        self._responses.exposed_checks = reply.decode(api.ExposedChecks)

    def _on_chain(self, question: Question, reply: Reply) -> None:
        chain, responses = reply.decode(api.ChainResponse).chain, self._responses
        upstreams = (each for each in responses.upstreams if each.kind != QUERY)
        if any(question == chain_question(one.name, one.datacenter) for one in upstreams):
            self._chains.offer(question, chain, self._clock.now())
        else:  # the proxy's own chain, of which only the protocol counts
            responses.chains[question] = chain

    def _on_instances(self, question: Question, reply: Reply) -> None:
        self._responses.instances[question] = reply.decode(tuple[api.ServiceEntry, ...])

    def _on_gateway_names(self, question: Question, reply: Reply) -> None:
        self._responses.gateway_names[question] = tuple(reply.decode(dict[str, Any]))

    def _on_query(self, question: Question, reply: Reply) -> None:
        self._responses.queries[question] = reply.decode(api.QueryResult)

    # -- the default policy ------------------------------------------------------------------------

    async def _learn_default(self) -> None:
        """Poll the default intention policy.

        If the token cannot read the agent's settings, infer it by authorizing an unknown service.
        """
        failing = False
        while True:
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
                self._changed.set()
            await self._clock.sleep(POLL_INTERVAL if allow is None else DEFAULT_POLICY_INTERVAL)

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
        wanted, roots = self._responses.spec, self._responses.roots
        if wanted is None or roots is None:
            return None
        unknown = ServiceIdentity(roots.trust_domain, "none", uuid4(self._rng))
        body = {"Target": wanted.service, "ClientCertURI": unknown.uri, "ClientCertSerial": ""}
        reply = await self._agent.request(
            "POST",
            "/v1/agent/connect/authorize",
            {},
            body=msgspec.json.encode(body),
            timeout=GRACE,
        )
        verdict = reply.decode(dict[str, Any])
        # a wildcard rule decided, so the default matters only if HTTP permissions fall through
        return bool(verdict["Authorized"]) and not str(verdict["Reason"]).startswith("Matched")

    def _report(self, made: Snapshot | None, unsupported: tuple[str, ...]) -> None:
        """Update the lists for :class:`Status`, and log what is new in them."""
        # the subclasses are failures of the request, not of its response
        invalid = (str(why) for why in self._failing.values() if type(why) is AgentFailure)
        rejected = (*self._chains.rejected, *invalid, *(unreadable(made) if made else ()))
        for what in (each for each in unsupported if each not in self._unsupported):
            log.warning("unsupported setting", setting=what)
        for what in (each for each in rejected if each not in self._rejected):
            log.error("configuration rejected", problem=what)
        self._unsupported, self._rejected = unsupported, tuple(dict.fromkeys(rejected))

    # -- the snapshot ------------------------------------------------------------------------------

    def _refresh(self, now: float) -> None:
        """Publish a snapshot if there is a new one."""
        closed = self._closed(now)
        made = assemble(self._responses, version=self._version, closed=closed, bounds=self._bounds)
        made, unsupported = restricted(made, self._data_plane) if made else (None, ())
        self._report(made, unsupported)
        if made is None or made == self._last:
            return
        self._version += 1
        self._last = msgspec.structs.replace(made, version=self._version)
        self._publish(self._last)

    def _jwt_awaited_until(self, now: float) -> float | None:
        """Until when the next snapshot waits for JWT providers or keys; ``None`` if it does not."""
        known = self._responses.jwt_providers
        if all(each in known for each in self._provider_questions()) and not (
            self._key_sets and self._key_sets.pending
        ):
            self._jwt_due = None
        elif self._jwt_due is None:
            self._jwt_due = now + JWT_WAIT
        return self._jwt_due if self._jwt_due is not None and now < self._jwt_due else None

    def _closes_at(self, now: float) -> float | None:
        """When the proxy will fail closed; ``None`` if it already has."""
        if self._stale_since is None or not self._fail_closed_after:
            return None
        at = self._stale_since + self._fail_closed_after
        return at if at > now else None

    def _closed(self, now: float) -> str:
        since = self._stale_since
        if since is None or not self._fail_closed_after or now < since + self._fail_closed_after:
            return ""
        return f"the agent has confirmed no intention for {self._fail_closed_after:g} seconds"
