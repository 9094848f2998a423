"""What the doctor knows about a datacenter, and the form of its findings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, TypeAlias, TypeVar

from lictor.connect.intentions.match import Rule
from lictor.connect.records import Record
from lictor.connect.telemetry import ProxyStatus
from lictor.registry.model.operator import SelfCheck, ServerReport
from lictor.registry.model.records import AnyConfigEntry, CheckServiceNode
from lictor.registry.model.responses import CARoots

T = TypeVar("T")

Severity: TypeAlias = Literal["warning", "error"]


@dataclass(frozen=True, slots=True)
class Unknown:
    """Stands for a fact that could not be read, or does not apply."""

    reason: str


class Skipped(Exception):
    """A check cannot be made; the message says why."""


def known(fact: T | Unknown) -> T:
    """``fact``. Raises Skipped if it is unknown."""
    if isinstance(fact, Unknown):
        raise Skipped(fact.reason)
    return fact


@dataclass(frozen=True, slots=True)
class Member:
    """An agent as gossip reports it."""

    name: str
    is_server: bool
    is_failed: bool
    version: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A datacenter as one token sees it."""

    now: float
    """Seconds since the Unix epoch."""
    node: str
    """The agent that was asked."""
    no_leader: str
    """The error of a read that needs the leader; empty if there is one."""
    agent: SelfCheck | Unknown
    servers: Sequence[ServerReport] | Unknown
    members: Sequence[Member] | Unknown
    instances: Sequence[CheckServiceNode] | Unknown
    roots: CARoots | Unknown
    intentions: Sequence[Rule] | Unknown
    entries: Sequence[AnyConfigEntry] | Unknown
    default_allow: bool
    readable_intentions: frozenset[str]
    """The upstreams and gateways' services whose intentions the token can read."""
    routed: frozenset[str] | Unknown
    """Services that config entries lead elsewhere, in lower case; they need no instances."""
    proxies: Sequence[ProxyStatus] | Unknown
    postdated_leaves: Mapping[str, tuple[float, bool]]
    """The agent's leaves that are not valid yet, by service: the start, and if another works."""


class Finding(Record, frozen=True, kw_only=True):
    """One fault."""

    severity: Severity
    subject: str
    cause: str
    fix: str


class CheckResult(Record, frozen=True, kw_only=True):
    """The outcome of one check."""

    code: str
    group: str
    title: str
    """What holds if the check passes."""
    status: Literal["ok", "warning", "error", "skipped"]
    findings: tuple[Finding, ...]
    omitted: int = 0
    """Further findings, which are not listed."""
    reason: str = ""
    """Why it was skipped."""


def warning(subject: str, cause: str, fix: str) -> Finding:
    """A fault that does no harm yet."""
    return Finding(severity="warning", subject=subject, cause=cause, fix=fix)


def error(subject: str, cause: str, fix: str) -> Finding:
    """A fault that does harm now."""
    return Finding(severity="error", subject=subject, cause=cause, fix=fix)
