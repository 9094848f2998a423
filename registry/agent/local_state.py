"""The agent's local state: its services and checks, which are authoritative for the catalog.

Sans-IO: takes ``now`` (monotonic seconds) and returns events. ``agent.py`` drives it.

Invariants
    I1  every check with a service id names a registered service.
    I2  ``_by_service[s]`` has exactly the checks of service ``s``; node checks are under ``""``.
    I3  ``_queue`` has every deadline that a check has; an entry that disagrees with the check was
        moved or cancelled since, and is skipped.
    I4  a check's ``published`` differs from its ``record`` only in output, and only while
        ``publish_at`` is set.
"""

from __future__ import annotations

from collections import Counter, deque
from heapq import heapify, heappop, heappush
from random import Random
from typing import Final, Literal, TypeAlias

import msgspec

from lictor import phrases
from lictor.connect.records import READY_CHECK
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import (
    CRITICAL,
    NO_DEFINITION,
    NODE_MAINTENANCE,
    PASSING,
    SERVICE_MAINTENANCE_PREFIX,
    WARNING,
    HealthCheck,
    NodeService,
)

from .checks import alias
from .events import (
    CheckDeregistered,
    CheckRegistered,
    CheckUpdated,
    Event,
    ServiceCriticalTimeout,
    ServiceDeregistered,
    ServiceRegistered,
)
from .local_quota import LocalQuota, size_of_check, size_of_service

Source: TypeAlias = Literal["remote", "local"]
"""Where a registration came from: the HTTP API, or the configuration."""

MIN_DEREGISTER_AFTER: Final = 60.0
"""Lower bound of ``deregister_critical_service_after``, in seconds."""

MAINTENANCE_TYPE: Final = "maintenance"

MAX_ALIAS_ROUNDS: Final = 3
"""How often one change may re-evaluate the same alias check: aliases can form cycles."""

STALE_DEADLINE_SLACK: Final = 64
"""Stale deadline entries that are tolerated before the queue is rebuilt."""

MAX_ALIAS_OUTPUT: Final = 4096
"""Characters; aliases in a cycle would otherwise quote each other without end."""

PROGRAM_OUTPUTS: Final = 4
"""Failing outputs that a program's check publishes at once, when it is new or changes its status.

``lictor run`` reports that its program or sidecar starts or stops before it has a cause to report.
"""


class LocalService(msgspec.Struct, frozen=True, kw_only=True):
    """A service instance of this agent."""

    record: NodeService
    """Indexes are 0."""
    token: str = ""
    source: Source = "remote"
    sidecar: bool = False
    """Created by the agent for another instance, and removed with it."""
    inherited: tuple[str, ...] | None = None
    """Which of ``tags`` and ``meta`` a sidecar has from it; ``None`` if its file does not say."""
    origin: str = ""
    """Where the program that keeps it registered has its definition; see ``origins.py``."""


class LocalCheck:
    """A check of this agent. Only :class:`LocalState` modifies it."""

    __slots__ = (
        "critical_since", "failures", "give_up_at", "has_run", "last_output", "prompt_outputs",
        "publish_at", "published", "record", "rules", "source", "successes", "token", "ttl_at",
    )  # fmt: skip

    def __init__(
        self, record: HealthCheck, rules: CheckRules | None, token: str, source: Source
    ) -> None:
        self.record = record
        """The current state; indexes are 0."""
        self.published = record
        """The state to sync to the catalog."""
        self.rules = rules
        """``None`` for maintenance."""
        self.token = token
        self.source = source
        self.has_run = False
        self.last_output = ""
        """Of the last TTL update."""
        self.prompt_outputs = PROGRAM_OUTPUTS if record.name == READY_CHECK else 1
        """How many of its next failing outputs are not deferred."""
        self.critical_since: float | None = None
        self.ttl_at: float | None = None
        self.publish_at: float | None = None
        self.give_up_at: float | None = None
        self.successes = rules.success_before_passing if rules else 0
        self.failures = rules.failures_before_critical if rules else 0

    @property
    def ttl(self) -> float:
        """Seconds; 0 for a check that is not TTL."""
        return self.rules.ttl / NANOSECONDS if self.rules and self.record.type == "ttl" else 0.0


class LocalState:
    """The services and checks of one agent."""

    def __init__(
        self,
        node: str,
        *,
        output_deferral: float = 300.0,
        discard_output: bool = False,
        rng: Random | None = None,
        memory_bytes: int = 0,
    ) -> None:
        self.quota = LocalQuota(memory_bytes)
        self.node = node
        self.discard_output = discard_output
        """Whether check output is dropped."""
        self.output_deferral = output_deferral
        """Seconds for which a change of only the output is deferred; 0 publishes at once.

        With an rng the delay is jittered, and at least half of this.
        """
        self._rng = rng
        self.services: dict[str, LocalService] = {}
        self.checks: dict[str, LocalCheck] = {}
        self.first_probes: set[str] = set()
        """The checks that are being probed because the agent has started."""
        self._by_service: dict[str, dict[str, None]] = {}
        self._aliases: dict[str, str] = {}  # check id -> id of the local service it follows
        self._followers: dict[str, dict[str, None]] = {}  # the reverse mapping
        self._queue: list[tuple[float, str]] = []

    def checks_of(self, service_id: str) -> list[LocalCheck]:
        """The checks of an instance, or of the node for ``""``, oldest first."""
        return [self.checks[check_id] for check_id in self._by_service.get(service_id, ())]

    def has_result(self, check: LocalCheck) -> bool:
        """Whether the status of ``check`` is more than the one that every check starts with."""
        return any(each.has_run or each.rules is None for each in self._causes(check))

    def awaits_first_probe(self, check_id: str) -> bool:
        """Whether the status of a check comes only from ``first_probes`` that have not ended."""
        if not self.first_probes or check_id not in self.checks:
            return False
        causes = self._causes(self.checks[check_id])
        return all(not it.has_run and it.record.check_id in self.first_probes for it in causes)

    def _causes(self, check: LocalCheck) -> list[LocalCheck]:
        """The checks that keep an alias from passing; otherwise ``check`` itself."""
        followed = self._aliases.get(check.record.check_id)
        targets = [] if followed is None else [*self.checks_of(followed), *self.checks_of("")]
        causes = [each for each in targets if each is not check and each.record.status != PASSING]
        return causes or [check]

    # Registration

    def add_service(self, service: LocalService, *, now: float) -> list[Event]:
        """Register or replace an instance."""
        self.services[service.record.id] = service
        size_bytes = size_of_service(service.record, service.token)
        self.quota.put(("service", service.record.id), service.token, size_bytes)
        return [ServiceRegistered(service.record.id), *self._follow(service.record.id, now)]

    def change_service(self, service: LocalService, *, now: float) -> list[Event]:
        """Replace an instance, and give its checks its new tags."""
        for check in self.checks_of(service.record.id):
            self._copy_tags(check, service.record.tags)
        return self.add_service(service, now=now)

    def _copy_tags(self, check: LocalCheck, tags: tuple[str, ...] | None) -> None:
        if check.record.service_tags != tags:
            check.record = msgspec.structs.replace(check.record, service_tags=tags)
            check.published = msgspec.structs.replace(check.published, service_tags=tags)
            size_bytes = size_of_check(check.record, check.rules, check.token)
            self.quota.put(("check", check.record.check_id), check.token, size_bytes)

    def remove_service(self, service_id: str, *, now: float) -> list[Event]:
        """Remove an instance and its checks, if it exists."""
        if service_id not in self.services:
            return []
        events: list[Event] = []
        for check in self.checks_of(service_id):  # I1
            events += self._drop_check(check)
        del self.services[service_id]
        self.quota.discard(("service", service_id))
        return [*events, ServiceDeregistered(service_id), *self._follow(service_id, now)]

    def add_check(
        self,
        record: HealthCheck,
        rules: CheckRules | None,
        *,
        now: float,
        token: str = "",
        source: Source = "remote",
    ) -> list[Event]:
        """Register a check, or replace it and retain its health. Its service must exist (I1)."""
        old = self.checks.get(record.check_id)
        if old is not None:
            record = msgspec.structs.replace(
                record, status=old.record.status, output=old.record.output
            )
            self._take_from_service(old)
        check = LocalCheck(record, rules, token, source)
        if old is not None:
            check.has_run, check.last_output = old.has_run, old.last_output
            check.critical_since = old.critical_since
            if old.rules == rules:  # otherwise the retained output is that of another probe
                check.prompt_outputs = old.prompt_outputs
        self.checks[record.check_id] = check
        self.quota.put(("check", record.check_id), token, size_of_check(record, rules, token))
        self._by_service.setdefault(record.service_id, {})[record.check_id] = None
        self._unfollow(record.check_id)
        if rules and record.type == "alias" and not rules.alias_node:
            self._aliases[record.check_id] = rules.alias_service
            self._followers.setdefault(rules.alias_service, {})[record.check_id] = None
        if check.ttl:
            self._restart_ttl(check, now)
        self._note_health(check, now)
        own: list[Event] = [CheckRegistered(record.check_id)]
        if record.check_id in self._aliases:
            own += self._evaluate(record.check_id, now)
            if old is None:  # a new check's first output is never deferred
                check.published, check.publish_at = check.record, None
        return own + self._follow(record.service_id, now)

    def remove_check(self, check_id: str, *, now: float) -> list[Event]:
        """Remove a check, if it exists."""
        check = self.checks.get(check_id)
        if check is None:
            return []
        return [*self._drop_check(check), *self._follow(check.record.service_id, now)]

    def set_token(self, kind: Literal["service", "check"], id_: str, token: str) -> bool:
        """Replace only the token of a service or check; return whether it had another."""
        if kind == "check":
            before, self.checks[id_].token = self.checks[id_].token, token
        elif (before := self.services[id_].token) != token:
            self.services[id_] = msgspec.structs.replace(self.services[id_], token=token)
        return before != token

    def _drop_check(self, check: LocalCheck) -> list[Event]:
        check_id = check.record.check_id
        del self.checks[check_id]
        self.quota.discard(("check", check_id))
        self._unfollow(check_id)
        self._take_from_service(check)
        return [CheckDeregistered(check_id)]

    def _take_from_service(self, check: LocalCheck) -> None:
        ids = self._by_service[check.record.service_id]
        del ids[check.record.check_id]
        if not ids:
            del self._by_service[check.record.service_id]

    def _unfollow(self, check_id: str) -> None:
        target = self._aliases.pop(check_id, None)
        if target is not None:
            del self._followers[target][check_id]
            if not self._followers[target]:
                del self._followers[target]

    # Results

    def report(self, check_id: str, status: str, output: str, *, now: float) -> list[Event]:
        """Record the result of an active check; it applies once its threshold is reached.

        Source: thresholds of Consul. A new check's first result applies at once.
        """
        check = self.checks.get(check_id)
        if check is None or check.rules is None:
            return []
        rules = check.rules
        if status == CRITICAL:
            check.failures, check.successes = check.failures + 1, 0
            if check.failures < rules.failures_before_critical:
                warns = 0 < rules.failures_before_warning <= check.failures
                return self._set(check, WARNING, output, now) if warns else []
        else:
            check.successes, check.failures = check.successes + 1, 0
            if check.successes < rules.success_before_passing:
                return []
        return self._set(check, status, output, now)

    def renew(self, check_id: str, status: str, output: str, *, now: float) -> list[Event]:
        """Update a TTL check and restart its timer; raises KeyError if there is no such check."""
        check = self.checks[check_id]
        if not check.ttl:
            raise KeyError(check_id)
        check.last_output = output
        self._restart_ttl(check, now)
        return self._set(check, status, output, now)

    def restore(
        self, check_id: str, status: str, output: str, *, remaining: float, now: float
    ) -> list[Event]:
        """Restore the persisted state of a TTL check, with ``remaining`` seconds to live."""
        check = self.checks.get(check_id)
        if check is None or not check.ttl or remaining <= 0:
            return []
        check.last_output = output
        check.ttl_at = now + min(remaining, check.ttl)
        self._schedule(check.ttl_at, check_id)
        events = self._set(check, status, output, now)
        # as for a new alias
        check.published, check.publish_at = check.record, None
        return events

    def _restart_ttl(self, check: LocalCheck, now: float) -> None:
        check.ttl_at = now + check.ttl
        self._schedule(check.ttl_at, check.record.check_id)

    def _set(self, check: LocalCheck, status: str, output: str, now: float) -> list[Event]:
        changed = self._assign(check, status, output, now)
        return [*changed, *self._follow(check.record.service_id, now)] if changed else []

    def _assign(self, check: LocalCheck, status: str, output: str, now: float) -> list[Event]:
        """Change a check, and leave the aliases that follow it to the caller."""
        before, check.has_run = check.record, True
        output = "" if self.discard_output else output
        if (before.status, before.output) == (status, output):
            return []
        check.record = msgspec.structs.replace(before, status=status, output=output)
        self._note_health(check, now)
        # a new check is critical already, so its first failure changes only the output
        is_failure = status != PASSING and bool(output)
        gives_cause = is_failure and (check.prompt_outputs > 0 or not check.published.output)
        if status != before.status:
            check.prompt_outputs = PROGRAM_OUTPUTS if before.name == READY_CHECK else 0
        elif gives_cause:
            check.prompt_outputs = max(check.prompt_outputs - 1, 0)
        if before.type == "alias" and status != PASSING:
            gives_cause |= alias.cause(output) != alias.cause(check.published.output)
        published = status != before.status or gives_cause or self.output_deferral <= 0
        if published:
            check.published, check.publish_at = check.record, None
        elif check.publish_at is None:
            spread = self._rng.uniform(0.5, 1.0) if self._rng else 1.0
            check.publish_at = now + self.output_deferral * spread
            self._schedule(check.publish_at, before.check_id)
        return [CheckUpdated(before.check_id, published)]

    def _note_health(self, check: LocalCheck, now: float) -> None:
        """Track since when a check is critical, and when its service is to be deregistered."""
        if check.record.status != CRITICAL:
            check.critical_since = check.give_up_at = None
            return
        if check.critical_since is None:
            check.critical_since = now
        timeout = check.rules.deregister_critical_service_after if check.rules else 0
        if timeout > 0 and check.record.service_id:
            wait = max(timeout / NANOSECONDS, MIN_DEREGISTER_AFTER)
            check.give_up_at = check.critical_since + wait
            self._schedule(check.give_up_at, check.record.check_id)

    # Aliases

    def _follow(self, service_id: str, now: float) -> list[Event]:
        """Bring the aliases up to date after something about ``service_id`` changed."""
        events: list[Event] = []
        rounds: Counter[str] = Counter()
        changed = deque([service_id] if self._aliases else [])
        while changed:
            current = changed.popleft()
            followers = self._followers.get(current, {}) if current else self._aliases
            for check_id in followers:
                if rounds[check_id] < MAX_ALIAS_ROUNDS:
                    rounds[check_id] += 1
                    updates = self._evaluate(check_id, now)
                    if updates:
                        events += updates
                        changed.append(self.checks[check_id].record.service_id)
        return events

    def _evaluate(self, check_id: str, now: float) -> list[Event]:
        check, target = self.checks[check_id], self._aliases[check_id]
        if target not in self.services:
            verdict = alias.missing(target, "")
        else:
            followed = (*self.checks_of(""), *self.checks_of(target))
            verdict = alias.follow(each.record for each in followed if each is not check)
        return self._assign(check, verdict.status, verdict.output[:MAX_ALIAS_OUTPUT], now)

    # Time

    def next_deadline(self) -> float | None:
        """When :meth:`expire` next has work; ``None`` while nothing has a deadline."""
        while self._queue:
            if self._is_current(self._queue[0]):
                return self._queue[0][0]
            heappop(self._queue)  # I3: superseded
        return None

    def _is_current(self, entry: tuple[float, str]) -> bool:
        """Whether a queue entry is still a deadline of its check."""
        at, check_id = entry
        check = self.checks.get(check_id)
        return check is not None and at in {check.ttl_at, check.publish_at, check.give_up_at}

    def _schedule(self, at: float, check_id: str) -> None:
        """Queue a check's deadline."""
        if len(self._queue) > STALE_DEADLINE_SLACK + 6 * len(
            self.checks
        ):  # a check has at most three
            self._queue = [*set(filter(self._is_current, self._queue))]
            heapify(self._queue)
        heappush(self._queue, (at, check_id))

    def expire(self, *, now: float) -> list[Event]:
        """Do everything that is due at or before ``now``, oldest first."""
        events: list[Event] = []
        while (at := self.next_deadline()) is not None and at <= now:
            _, check_id = heappop(self._queue)
            check = self.checks[check_id]
            if at == check.ttl_at:
                check.ttl_at = None
                events += self._set(check, CRITICAL, _expired(check.last_output), now)
                check.prompt_outputs = max(check.prompt_outputs, 1)  # the expiry names no cause
            if at == check.publish_at:
                check.published, check.publish_at = check.record, None
                events.append(CheckUpdated(check_id, published=True))
            if at == check.give_up_at:
                check.give_up_at = None
                events.append(ServiceCriticalTimeout(check.record.service_id, check_id))
        return events

    # Maintenance

    def start_maintenance(
        self, service_id: str, reason: str, *, now: float, token: str = ""
    ) -> list[Event]:
        """Enable maintenance mode for an instance, or for ``""`` the node; idempotent."""
        check_id = maintenance_id(service_id)
        if check_id in self.checks:
            return []
        service = self.services[service_id].record if service_id else None
        record = HealthCheck(
            node=self.node,
            check_id=check_id,
            name=f"{'Service' if service else 'Node'} {phrases.MAINTENANCE_CHECK}",
            status=CRITICAL,
            notes=reason or _default_reason("service" if service else "node"),
            output="",
            service_id=service_id,
            service_name=service.name if service else "",
            service_tags=service.tags if service else None,
            type=MAINTENANCE_TYPE,
            definition=NO_DEFINITION,
            create_index=0,
            modify_index=0,
        )
        return self.add_check(record, None, now=now, token=token, source="local")

    def stop_maintenance(self, service_id: str, *, now: float) -> list[Event]:
        """Disable maintenance mode; idempotent."""
        return self.remove_check(maintenance_id(service_id), now=now)

    # Aggregated health

    def health_of(self, service_id: str) -> tuple[str, list[HealthCheck]]:
        """The aggregated status of an instance, and the checks that determine it."""
        checks = [each.record for each in (*self.checks_of(""), *self.checks_of(service_id))]
        return aggregate(checks), checks


def _expired(last_output: str) -> str:
    if not last_output:
        return "TTL expired"
    return f"TTL expired; the last output was: {last_output}"


def _default_reason(what: str) -> str:
    return f"This {what} was put into maintenance without a reason."


def maintenance_id(service_id: str) -> str:
    """The id of the maintenance check of an instance, or for ``""`` of the node."""
    return f"{SERVICE_MAINTENANCE_PREFIX}{service_id}" if service_id else NODE_MAINTENANCE


def aggregate(checks: list[HealthCheck]) -> str:
    """The worst status of ``checks``: maintenance, else critical, warning, passing."""
    if any(check.type == MAINTENANCE_TYPE for check in checks):
        return MAINTENANCE_TYPE
    statuses = {check.status for check in checks}
    return next((status for status in (CRITICAL, WARNING) if status in statuses), PASSING)
