"""Operator requests about the health of agents and the cost of their callers."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from lictor.registry.model.agent_health import AgentHealth
from lictor.registry.model.records import Record

from .base import OperatorRequest

IN_USE: Final = " (as loaded)"
"""Follows the path of a certificate that is still in use, although its file has changed."""


class SelfCheck(Record, frozen=True, kw_only=True):
    """What an agent knows about its own exposure, for ``lictor doctor``."""

    open_server_port: str = ""
    """Why other hosts reach the server port unauthenticated; empty if they do not."""
    open_api: str = ""
    """An address at which other hosts can write without a token; empty if there is none."""
    anonymous_scripts: bool = False
    """Unused. Only agents of 0.6.0 and earlier set it."""
    connect_enabled: bool = False
    certificates: dict[str, int] = msgspec.field(default_factory=dict)
    """By file, when its certificate or CA expires, as a Unix time; 0 if it is unreadable."""
    foreign_agents: dict[str, str] = msgspec.field(default_factory=dict)
    """By name and address, why it has recently refused an agent of another cluster."""
    diverged: tuple[str, ...] = ()
    """The directories in which it has set aside a log that conflicted with the leader's."""
    certificate_starts: dict[str, int] = msgspec.field(default_factory=dict)
    """By file, when its TLS certificate begins."""
    reset_file: str = ""
    """The path of a server's file that allows another ACL bootstrap; empty if it has none."""
    issued_certificates: tuple[str, ...] = ()
    """Those of ``certificates`` that the cluster has issued, and so renews."""
    primary: str = ""
    """The datacenter that a server takes for the primary."""


class ServerReport(Record, frozen=True, kw_only=True):
    """One Raft member as the leader sees it now."""

    name: str
    address: str
    voter: bool
    serf_status: str
    reachable: bool
    healthy: bool
    reason: str = ""
    """Why it is unhealthy."""
    entries_behind: int = 0
    storage_fault: str = ""
    format_version: int = 0
    self_check: SelfCheck | None = None
    """``None`` if it did not answer."""
    answers_raft: bool = False
    """Whether Raft's own connection works. ``reachable`` is about that for RPC."""

    @property
    def is_lagging(self) -> bool:
        """Whether it is unhealthy only because it does not keep up."""
        return not self.healthy and not self.storage_fault and self.serf_status == "alive"


class AgentReport(Record, frozen=True, kw_only=True):
    """What the leader knows about one agent's health."""

    node: str
    state: Literal["reported", "denied", "silent", "pending", "older", "unreachable"]
    """A client agent is ``pending`` until its report is overdue, and then ``silent``.

    One of release 0.5.0 or earlier is ``older``: the servers refuse it.
    """
    self_check: SelfCheck | None = None
    """Only of a client agent; a server's is in its :class:`ServerReport`."""
    health: AgentHealth | None = None
    is_leader: bool = False
    clock_offset: float | None = None
    """Seconds by which its clock is ahead of the leader's, if it has not been set since the leader
    last read it; ``None`` if the leader never has."""
    release: str = ""
    """According to the leader's gossip; empty if it is not known."""


class Agents(msgspec.Struct, frozen=True):
    """The servers, then the client agents."""

    agents: tuple[AgentReport, ...]


class CallerCost(Record, frozen=True, kw_only=True):
    """What one caller has cost one agent on one route. It has an accessor ID or an address."""

    accessor_id: str
    """The accessor ID of the caller's token."""
    address: str
    """The caller's address, if it has no token."""
    route: str
    """An HTTP method and path, or ``RPC`` and the name of a call."""
    cost_seconds: float
    """An estimate of the time that the agent worked for it."""
    requests: int
    """How many requests it sent."""
    body_bytes: int
    """The bytes of its large writes."""
    queued: int
    """How often its work had to wait."""
    rejected: int
    """How many of its requests were turned away."""


class AgentCallers(Record, frozen=True, kw_only=True):
    """The costliest callers of one agent during the last ``seconds``, costliest first."""

    node: str
    """The agent that reports."""
    seconds: float
    """The period that the report covers."""
    callers: tuple[CallerCost, ...]
    """One row for each caller and route, costliest first."""
    error: str
    """Why that server gave no report; empty if it did."""


class ReadServers(OperatorRequest, frozen=True, tag="ReadServers"):
    """Read every server's health and self-check."""

    result = list[ServerReport]


class ReadCallers(OperatorRequest, frozen=True, tag="ReadCallers"):
    """Read every server's costliest callers. Any server answers, and asks the others."""

    result = list[AgentCallers]

    limit: int
    node: str = ""
    """If set, only the receiving server reports, under this name."""


class ReportAgent(OperatorRequest, frozen=True, tag="ReportAgent"):
    """Give the leader a client agent's health."""

    result = bool

    node: str
    self_check: SelfCheck | None = None
    health: AgentHealth | None = None

    @property
    def is_empty(self) -> bool:
        """Whether it says only that the agent's token was denied, which needs no token."""
        return self.self_check is None and self.health is None


class ListAgents(OperatorRequest, frozen=True, tag="ListAgents"):
    """Read the health of every server and live client agent."""

    result = Agents

    local: bool = False
    """Only that of the receiving server."""
