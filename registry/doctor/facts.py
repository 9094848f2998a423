"""What the doctor knows about a datacenter, and the form of its findings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from lictor.connect.intentions.match import Rule
from lictor.connect.records import Record
from lictor.connect.traffic.telemetry import ProxyStatus
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.model.acl import ACLPolicy, BindingRule
from lictor.registry.model.federation import StreamReport
from lictor.registry.model.format_hold import FormatStatus
from lictor.registry.model.history import HistoryStatus
from lictor.registry.model.host_api import AgentCA, HostInfo
from lictor.registry.model.migration.api import MigrationStatus
from lictor.registry.model.operator.agents import AgentReport, SelfCheck, ServerReport
from lictor.registry.model.operator.mesh import Traffic
from lictor.registry.model.quota import QuotaStatus
from lictor.registry.model.records import (
    CRITICAL,
    PASSING,
    AnyConfigEntry,
    CheckServiceNode,
    KVEntry,
)
from lictor.registry.model.responses import CARoots
from lictor.registry.model.rotation import RotationProgress

Severity: TypeAlias = Literal["warning", "error"]


@dataclass(frozen=True, slots=True)
class Unknown:
    """Stands for a fact that could not be read, or does not apply."""

    reason: str


class Skipped(Exception):
    """A check cannot be made, or not be completed; the message says why."""


def known[T](fact: T | Unknown) -> T:
    """``fact``. Raises Skipped if it is unknown."""
    if isinstance(fact, Unknown):
        raise Skipped(fact.reason)
    return fact


def each_known[T](facts: Iterable[T | Unknown]) -> Iterator[T]:
    """The known ones of ``facts``. Raises Skipped after the last, if any is unknown."""
    reasons: dict[str, None] = {}
    for fact in facts:
        if isinstance(fact, Unknown):
            reasons[fact.reason] = None
        else:
            yield fact
    if reasons:
        raise Skipped("; ".join(reasons))


@dataclass(frozen=True, slots=True, kw_only=True)
class Datacenter:
    """A datacenter of the WAN pool, or a primary that is missing from it."""

    name: str
    status: Literal["alive", "unreachable", "failed", "missing"]
    """``unreachable``: gossip has a server alive, but no leader answers."""
    error: str = ""
    """Why it did not answer."""
    primary: str | Unknown
    streams: Sequence[StreamReport] | Unknown
    stopped_acls: StreamReport | None = None
    """What is public of a stream of ACLs that has stopped, if ``streams`` are unknown."""
    roots: CARoots | Unknown
    has_gateway: bool | Unknown
    """Whether it has a healthy mesh gateway."""
    default_policy: str | Unknown
    """Its ``acl.default_policy``; ``allow`` without ACLs."""


@dataclass(frozen=True, slots=True)
class Member:
    """An agent as gossip reports it."""

    name: str
    is_server: bool
    is_failed: bool
    version: str
    """The version of Consul that it tells clients."""
    release: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagedHosts:
    """The records of a cluster that manages its hosts."""

    ca: AgentCA
    local: Mapping[str, HostInfo]
    """The hosts of this datacenter, by name in lower case."""
    progress: RotationProgress | Unknown | None
    """``None`` if no rotation is in progress."""
    remote_servers: Sequence[HostInfo] = ()
    """The servers of the other datacenters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A datacenter as one token sees it."""

    now: float
    """Seconds since the Unix epoch."""
    node: str
    """The agent that was asked."""
    datacenter: str
    datacenters: Mapping[str, Datacenter] | Unknown
    """By name, including this one."""
    no_leader: str
    """The error of a read that needs the leader; empty if there is one."""
    agent: SelfCheck | Unknown
    servers: Sequence[ServerReport] | Unknown
    agents: Sequence[AgentReport] | Unknown
    """The servers and the client agents; a failed one is ``unreachable``."""
    members: Sequence[Member] | Unknown
    instances: Sequence[CheckServiceNode] | Unknown
    roots: CARoots | Unknown
    intentions: Sequence[Rule] | Unknown
    entries: Sequence[AnyConfigEntry] | Unknown
    default_allow: bool
    authorizer: Authorizer
    """That of the token; the other facts are filtered by it."""
    proxies: Sequence[ProxyStatus] | Unknown
    postdated_leaves: Mapping[str, tuple[float, bool]]
    """The agent's leaves that are not valid yet, by service: the start, and if another works."""
    history: HistoryStatus | Unknown
    traffic: Traffic | Unknown
    quota: QuotaStatus | Unknown
    is_remote: bool = False
    """Whether the agent that was asked is in another datacenter."""
    remote_instances: Mapping[str, Sequence[CheckServiceNode] | Unknown] = field(
        default_factory=dict
    )
    """Those of the other datacenters in which a call can end."""
    sync_keys: Sequence[KVEntry] | Unknown = ()
    """The keys of the Kubernetes syncs."""
    run_keys: Sequence[KVEntry] | Unknown = ()
    """The keys of the rolling restarts of ``lictor run``."""
    migration: MigrationStatus | Unknown = field(default_factory=MigrationStatus)
    format: FormatStatus | Unknown | None = None
    """``None`` under a leader that is too old to report it."""
    is_own_certificate_early: bool = False
    """Without a leader: whether the agent's clock is before its certificate. Both are public."""
    is_bootstrap_open: bool | Unknown = False
    policies: Sequence[ACLPolicy] | Unknown = ()
    kubernetes_rules: Sequence[BindingRule] | Unknown = ()
    """The binding rules of the auth methods of the type ``kubernetes``."""
    hosts: ManagedHosts | Unknown | None = None
    """``None`` if the cluster does not manage its hosts."""


class Finding(Record, frozen=True, kw_only=True):
    """One fault."""

    severity: Severity
    """How serious the fault is."""
    subject: str
    """What has the fault, such as a server or a service."""
    cause: str
    """What is wrong, in words."""
    fix: str
    """What to do about it."""
    target: str = ""
    """The service at which a denied call ends, if that is not the one in ``subject``."""


class CheckResult(Record, frozen=True, kw_only=True):
    """The outcome of one check."""

    code: str
    """Identifies the check, for scripts."""
    group: str
    """The part of the cluster that it looks at."""
    title: str
    """What holds if the check passes."""
    fault: str = ""
    """What is wrong, as a title. Only a check with findings has it."""
    status: Literal["ok", "warning", "error", "skipped"]
    """The worst of its findings, or that it could not run."""
    findings: tuple[Finding, ...]
    """The faults that it found."""
    omitted: int = 0
    """How many further findings are not listed."""
    reason: str = ""
    """Why it was skipped, or what it could not see besides its findings."""


def warning(subject: str, cause: str, fix: str) -> Finding:
    """A fault that does no harm yet."""
    return Finding(severity="warning", subject=subject, cause=cause, fix=fix)


def error(subject: str, cause: str, fix: str) -> Finding:
    """A fault that does harm now."""
    return Finding(severity="error", subject=subject, cause=cause, fix=fix)


def require_all_nodes(facts: Facts) -> None:
    """Raise Skipped unless the token reads every instance of each service that it may read."""
    if not facts.authorizer.allows_all("node", "", "read"):
        raise Skipped("the token cannot read all nodes, so any service may have hidden instances")


def is_healthy(instance: CheckServiceNode, *, only_passing: bool = False) -> bool:
    """Whether proxies and DNS send it traffic."""
    statuses = {check.status for check in instance.checks}
    return statuses <= {PASSING} if only_passing else CRITICAL not in statuses
