"""Keeps an agent's ``AgentHealth`` current. A client agent also sends it to the leader."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import islice
from math import inf
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.backend.interface import Backend
from lictor.registry.errors import PermissionDenied, RegistryError
from lictor.registry.model.agent_health import (
    MAX_CONDITIONS,
    MAX_DNS_RULES,
    MAX_LEAVES,
    MAX_TOKENS,
    MAX_UNCONFIRMED,
    AgentHealth,
    LoggedCondition,
    Measurements,
    ReadRule,
    SyncFault,
    report_interval,
    token_mark,
)
from lictor.registry.model.operator.agents import ReportAgent, SelfCheck
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.queries.token_resolver import Granted
from lictor.runtime.conditions import Conditions
from lictor.runtime.interfaces import Clock

from .acl.tokens import AgentTokens
from .mesh.leaf_certs import LeafCerts
from .sync.anti_entropy import AntiEntropy
from .sync.unconfirmed import UnconfirmedInstances

log = structlog.get_logger("agent")

POLLS: Final = 6
"""How often it polls for a change within one interval; a change is reported early."""

NODE_DENIED: Final = SyncFault(kind="denied", detail="it has no agent token with node:write")

CLOCK_STEP: Final = 10.0
"""Seconds. A larger step of the clock is a change."""

MAX_RULE_NAME: Final = 128
MAX_FOREIGN_AGENTS: Final = 4


def dns_health(authorizer: Authorizer) -> AgentHealth:
    """What DNS finds with a token that has this authorizer."""
    rules: list[ReadRule] = []
    for resource in ("service", "node"):
        if not authorizer.allows_any(resource, "read"):
            return AgentHealth(dns_fault=f"its DNS token may read no {resource}")
        if not (readable := authorizer.readable(resource)).has_all():
            rules += (
                ReadRule(resource=resource, name=name, is_prefix=is_prefix, allows=allows)
                for name, is_prefix, allows in readable.rules
            )
    if len(rules) > MAX_DNS_RULES or any(len(each.name) > MAX_RULE_NAME for each in rules):
        return AgentHealth(dns_unknown="the DNS token has too many rules")
    return AgentHealth(dns_rules=tuple(rules))


class HealthReporter:
    """The health of one agent."""

    def __init__(
        self,
        servers: Backend,
        clock: Clock,
        *,
        sync: AntiEntropy,
        leaves: LeafCerts,
        unconfirmed: UnconfirmedInstances,
        find_open: Callable[[str], Awaitable[dict[str, str] | None]],
        tokens: AgentTokens | None,
        serves_dns: bool,
        self_check: Callable[[], SelfCheck] | None,
    ) -> None:
        """``tokens`` is ``None`` without ACLs, ``self_check`` on a server, which is asked."""
        self.conditions = Conditions(clock.now)
        self.measure: Callable[[], Measurements | None] = lambda: None
        """Set once gossip runs."""
        self._servers = servers
        self._clock = clock
        self._sync = sync
        self._leaves = leaves
        self._unconfirmed = unconfirmed
        self._find_open = find_open
        self._open: dict[str, str] | None = None
        self._tokens = tokens
        self._self_check = self_check
        self._serves_dns = serves_dns
        self._is_denied = False
        unknown = "the DNS token has not been checked yet" if serves_dns and tokens else ""
        self._dns = AgentHealth(dns_unknown=unknown)
        self._due = -inf

    def health(self) -> AgentHealth:
        """The current health."""
        active = self.conditions.active()
        conditions = (
            LoggedCondition(
                message=each.message,
                is_error=each.is_error,
                lines=each.lines,
                seconds=round(each.last - each.since),
                detail=each.detail,
            )
            for each in active[:MAX_CONDITIONS]
        )
        leaves = sorted(self._leaves.postdated().items())[:MAX_LEAVES]
        ages = self._unconfirmed.ages()
        return replace(
            self._dns,
            unconfirmed=tuple((id_[:MAX_RULE_NAME], age) for id_, age in ages[:MAX_UNCONFIRMED]),
            unconfirmed_omitted=len(ages[MAX_UNCONFIRMED:]),
            postdated_leaves=tuple((name, int(start), works) for name, (start, works) in leaves),
            conditions=tuple(conditions),
            leaf_roots=self._leaves.root_ids(),
            tokens=self._token_uses(),
            measured=self.measure(),
            open_programs=self._open,
            omitted=max(0, len(active) - MAX_CONDITIONS),
            sync=self._sync.fault or (NODE_DENIED if self._is_denied else None),
        )

    def _token_uses(self) -> dict[str, str]:
        if (tokens := self._tokens) is None:
            return {}
        kinds = {
            "its default token": [tokens.default],
            "its agent token": [tokens.agent],
            "its DNS token": [tokens.dns],
            "its replication token": [tokens.replication] if self._self_check is None else [],
            "services in its files": [tokens.registration],
            "a registered service": self._unconfirmed.registration_tokens(),
            "a proxy or a native service": self._leaves.watcher_tokens(),
        }
        uses: dict[str, str] = {}
        for use, secrets in kinds.items():
            for secret in filter(None, dict.fromkeys(secrets)):
                uses.setdefault(secret, use)
        return {token_mark(secret): use for secret, use in islice(uses.items(), MAX_TOKENS)}

    def request(self) -> None:
        """Check and report soon: a token or the leader has changed."""
        self._due = -inf

    async def run(self) -> None:
        """Check and report until cancelled."""
        reported: object = None
        while True:
            interval = report_interval(self._sync.cluster_size)
            await self._clock.sleep(interval / POLLS)
            if self._clock.now() < self._due and self._summary() == reported:
                continue
            self._due = self._clock.now() + interval
            self._open = await self._find_open(self._sync.node.address)
            try:
                await self.check_tokens()
                await self._check_instances()
                reported = self._summary()
                await self._report()
            except RegistryError as error:  # the doctor notices the silence
                log.debug("agent health not reported", error=str(error))
                reported = self._summary()

    async def check_tokens(self) -> None:
        """Read the permissions of the agent's tokens. Raises RegistryError if no server answers."""
        if self._tokens is None:
            return
        self._tokens.reread()
        authorizer = await self._authorizer(self._tokens.agent) or await self._recover(self._tokens)
        self._is_denied = authorizer is None or not authorizer.allows(
            "node", self._sync.node.name, "write"
        )
        if not self._serves_dns:
            return
        if self._tokens.dns != self._tokens.agent:
            authorizer = await self._authorizer(self._tokens.dns)
        if authorizer is None:
            self._dns = AgentHealth(dns_fault="its DNS token is unknown, deleted or expired")
            return
        self._dns = dns_health(authorizer)
        if self._dns.dns_fault and not self._tokens.dns:
            cause = "it has no DNS token, and the anonymous token may not read the catalog"
            self._dns = AgentHealth(dns_fault=cause)

    async def _check_instances(self) -> None:
        if self._tokens is None:
            return
        before = dict(self._unconfirmed.ages())
        try:
            await self._unconfirmed.check(self._authorizer)
        except RegistryError as error:  # as under a rate limit; the report must still be sent
            log.debug("tokens of instances not checked", error=str(error))
        if new := [id_ for id_, _ in self._unconfirmed.ages() if id_ not in before]:
            log.warning("no token may confirm the health", service=new[0], instances=len(new))

    async def _recover(self, tokens: AgentTokens) -> Authorizer | None:
        """Replace an agent token that an earlier release persisted, and that no longer exists."""
        configured = tokens.unordered_agent
        authorizer = await self._authorizer(configured) if configured else None
        if authorizer is not None and configured == tokens.unordered_agent:
            log.warning("persisted agent token no longer exists; using acl.tokens.agent")
            await tokens.change("agent", configured)
        return authorizer

    async def _authorizer(self, secret: str) -> Authorizer | None:
        """That of a token; ``None`` if it does not exist."""
        try:
            granted: Granted = (await self._servers.with_token(secret).read(ReadRights())).value
        except PermissionDenied:
            return None
        return granted.authorizer

    async def _report(self) -> None:
        """Send the report with the agent token, or else only the fact that it is denied."""
        if self._self_check is None:
            return
        node, check = self._sync.node.name, self._self_check()
        foreign = dict(list(check.foreign_agents.items())[:MAX_FOREIGN_AGENTS])
        report = ReportAgent(node, replace(check, foreign_agents=foreign), self.health())
        if self._is_denied:
            await self._servers.with_token("").operate(ReportAgent(node))
        else:
            token = "" if self._tokens is None else self._tokens.agent
            await self._servers.with_token(token).operate(report)

    def _summary(self) -> object:
        """What must differ for a report to be sent early."""
        health = self.health()
        epoch = round((self._clock.wall() - self._clock.now()) / CLOCK_STEP)
        sync = health.sync and (health.sync.kind, health.sync.instances)
        messages = [each.message for each in health.conditions]
        leaves = bool(health.postdated_leaves), health.leaf_roots
        return messages, sync, health.dns_fault, leaves, len(health.unconfirmed), epoch
