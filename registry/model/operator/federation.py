"""Operator requests that replicate, join and promote datacenters."""

from __future__ import annotations

from typing import override

import msgspec

from lictor.registry.model.commands.base import Origin
from lictor.registry.model.federation import FederationStatus, StreamState
from lictor.registry.model.join import JoinChoices, JoinPlan, Site
from lictor.registry.model.promotion import PromotionResult, Standing
from lictor.registry.model.records import CARoot, Record

from .base import OperatorRequest


class Replication(Record, frozen=True, kw_only=True):
    """The status of ACL replication from another datacenter."""

    source: str = ""
    """The source datacenter; empty if replication is off."""
    is_running: bool = False
    indexes: dict[str, int] = msgspec.field(default_factory=dict)
    """The source's index up to which each kind of record is replicated."""
    last_success: int = 0
    """Seconds since the Unix epoch; 0: never."""
    last_error: int = 0
    """Seconds since the Unix epoch; 0: never."""
    last_error_message: str = ""
    primary_datacenter: str = ""
    """Set in a secondary, also without ACLs."""
    without_tokens: bool = False
    state: StreamState = "starting"
    """That of the ACL stream that ``last_error`` is from."""
    last_error_code: str = ""
    """The error code of ``last_error_message``."""


class SignedIntermediate(Record, frozen=True, kw_only=True):
    """An intermediate CA certificate, as PEM, and the root that signed it."""

    certificate: str
    root: CARoot


class ReadReplication(OperatorRequest, frozen=True, tag="ReadReplication"):
    """Read the ACL replication status."""

    result = Replication


class SignIntermediate(OperatorRequest, frozen=True, tag="SignIntermediate"):
    """Have the CA sign a secondary's intermediate."""

    result = SignedIntermediate

    request: str
    """The CSR, as PEM."""
    datacenter: str
    """The caller's, for the log."""
    ttl: float = 0.0
    """Seconds. The CA's own ``IntermediateCertTTL`` is the default and the limit."""


class ReadFederation(OperatorRequest, frozen=True, tag="ReadFederation"):
    """Read the status of replication from the primary."""

    result = FederationStatus


class ReadStanding(OperatorRequest, frozen=True, tag="ReadStanding"):
    """Read which primary this datacenter follows, and how far."""

    result = Standing

    stale: bool = False
    """Answer from this server's state, without asking the leader or the primary."""


class Promote(OperatorRequest, frozen=True, tag="Promote"):
    """Make this datacenter the primary."""

    result = PromotionResult

    force: bool
    origin: Origin


class DescribeSite(OperatorRequest, frozen=True, tag="DescribeSite"):
    """Describe this datacenter to one that joins."""

    result = Site


class PlanJoin(OperatorRequest, frozen=True, tag="PlanJoin"):
    """Compare this secondary datacenter with the primary."""

    result = JoinPlan

    primary_token: str
    choices: JoinChoices

    @override
    def __repr__(self) -> str:
        return "PlanJoin(...)"


class JoinPrimary(OperatorRequest, frozen=True, tag="JoinPrimary"):
    """Carry out the plan that has ``digest``. Result: that ``JoinPlan``."""

    result = JoinPlan

    primary_token: str
    choices: JoinChoices
    digest: str
    accepts_changes: bool
    origin: Origin

    @override
    def __repr__(self) -> str:
        return f"JoinPrimary(digest={self.digest!r})"
