"""Decides which side owns a node, and what the mirror does next about it. No I/O.

Invariants
    I1  A node changes sides only when its agent is alive in the gossip of the new side, and not
        in that of the old. No record that a token can write is enough.
    I2  Consul gets a copy only after the owner is recorded, and loses only such copies.
    I3  Consul gets no copy while it knows a member of that name. Its leader would delete the copy,
        and end the sessions on it.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Literal, NamedTuple, TypeAlias

from lictor.registry.model.migration.record import MIRROR_CHECK, Side
from lictor.registry.model.records import PASSING

from .records import AGENT_KEY, NodeRecords, lacks_marks

Presence: TypeAlias = Literal["alive", "gone", "unknown"]
"""An agent in one side's gossip. It is gone if it has failed or left."""


class Step(Enum):
    """What the mirror can do about a node."""

    NOTHING = auto()
    WAIT = auto()
    IMPORT = auto()
    """Update Lictor's copy."""
    DROP = auto()
    """Remove Lictor's copy."""
    CLAIM = auto()
    """Record Lictor as the owner."""
    PRUNE = auto()
    """Remove the former member from Consul's gossip."""
    EXPORT = auto()
    """Update Consul's copy."""
    WITHDRAW = auto()
    """Remove Consul's copy."""
    RESTORE_LIVENESS = auto()
    """Register ``serfHealth`` in Consul. If a pruned agent returns soon, Consul's leader can miss
    its join, and until its next full round the host could have no session."""
    GIVE_BACK = auto()
    """Remove what Consul's agent has not registered again, and record Consul as the owner."""


class Decision(NamedTuple):
    """The next step."""

    step: Step
    conflict: str = ""
    """Why the node is not on one side alone. During a swap, that lasts a few seconds."""


class Facts(NamedTuple):
    """What both sides know under one node name."""

    owner: Side | None
    in_lictor: NodeRecords | None
    in_consul: NodeRecords | None
    lictor_agent: Presence = "unknown"
    consul_agent: Presence = "unknown"
    agent_id: str = ""
    """The node ID of Lictor's agent."""
    joined_id: str = ""
    """The node ID of Consul's agent, if that is alive and not leaving at every server."""

    @property
    def lacks_liveness(self) -> bool:
        """Whether Consul has an agent's node without ``serfHealth``, and Lictor no such agent."""
        found = self.in_consul
        if found is None or found.liveness or self.lictor_agent == "alive":
            return False
        is_of_agent = AGENT_KEY in (found.node.meta or ()) or MIRROR_CHECK in found.checks
        return bool(found.node.id) and is_of_agent

    @property
    def is_consuls(self) -> bool:
        """Whether Consul owns the node, or is the only side that can."""
        return self.owner == "consul" or (self.owner is None and self.in_lictor is None)

    @property
    def needs_consul_agent(self) -> bool:
        """Whether the node may be moving, so that Consul's members must be read."""
        if self.is_consuls:
            return self.lictor_agent == "alive" or self.lacks_liveness
        source, copy = self.in_lictor, self.in_consul
        if self.owner is None or source is None or copy is None or copy.liveness:
            return True
        if not source.liveness:  # an external node, unless its agent has only just joined
            return self.lictor_agent == "alive"
        return self.lictor_agent != "alive" or MIRROR_CHECK not in copy.checks or lacks_marks(copy)


_BOTH_ALIVE = "its agent is alive in both Consul and Lictor; stop one of the two"
_BOTH_REGISTERED = "Consul and Lictor each have a node of this name; deregister one of the two"
_JOINING = "Consul's servers disagree on whether its agent is alive"
_NOT_REAPED = "Consul's leader still has its former agent as a member"


def decide(facts: Facts) -> Decision:
    """The next step. After a change of the owner or of gossip, decide again."""
    if facts.lacks_liveness and facts.in_consul and facts.in_consul.node.id == facts.joined_id:
        return Decision(Step.RESTORE_LIVENESS)
    return _for_consuls_node(facts) if facts.is_consuls else _for_lictors_node(facts)


def _for_consuls_node(facts: Facts) -> Decision:
    source = facts.in_consul
    if facts.owner is None or facts.lictor_agent != "alive":
        if source is not None:
            is_joining = facts.lacks_liveness and facts.consul_agent == "alive"
            return Decision(Step.IMPORT, _JOINING if is_joining and not facts.joined_id else "")
        return Decision(Step.DROP if facts.owner else Step.NOTHING)
    if facts.consul_agent == "alive" or (source is not None and source.liveness == PASSING):
        return Decision(Step.WAIT if source is None else Step.IMPORT, _BOTH_ALIVE)
    if _is_external_in_consul(facts):
        return Decision(Step.IMPORT, _BOTH_REGISTERED)
    return Decision(Step.CLAIM)


def _for_lictors_node(facts: Facts) -> Decision:
    if facts.consul_agent == "alive":
        return _for_returned_agent(facts)
    copy = facts.in_consul
    liveness = "" if copy is None else copy.liveness
    if facts.owner is None:
        is_moving = facts.lictor_agent == "alive" and not _is_external_in_consul(facts)
        if copy is None or (is_moving and liveness != PASSING):
            return Decision(Step.CLAIM)  # I2
        return Decision(Step.WAIT, _BOTH_REGISTERED)
    if facts.in_lictor is None and not (liveness and facts.lictor_agent == "alive"):
        return Decision(Step.WITHDRAW)
    if facts.consul_agent == "gone" and liveness != PASSING:
        return Decision(Step.PRUNE)  # I3
    return Decision(Step.WAIT, _NOT_REAPED) if liveness else Decision(Step.EXPORT)


def _for_returned_agent(facts: Facts) -> Decision:
    source, agent = facts.in_lictor, facts.lictor_agent
    if agent == "unknown" and source is not None:  # a new leader may not have all members yet
        if not source.liveness:
            return Decision(Step.WAIT, _BOTH_REGISTERED)
        agent = "alive" if source.liveness == PASSING else "gone"
    if agent == "alive":
        return Decision(Step.WAIT, _BOTH_ALIVE)
    if facts.in_consul is None or facts.in_consul.liveness != PASSING:
        return Decision(Step.WAIT, _JOINING)
    return Decision(Step.GIVE_BACK)


def _is_external_in_consul(facts: Facts) -> bool:
    """An agent that leaves can register its node once more, which then lacks ``serfHealth``."""
    found = facts.in_consul
    if found is None or found.liveness or facts.consul_agent != "unknown":
        return False
    return not found.node.id or found.node.id != facts.agent_id
