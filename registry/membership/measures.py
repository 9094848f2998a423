"""What the gossip cores and their driver measure, besides packets and members."""

from __future__ import annotations

from enum import Enum


class Occurrence(Enum):
    """Something that is counted; the value is its label."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    """Like the two before: such a message was accepted."""
    DEGRADED_PROBE = "degraded-probe"
    """A probe got more time because the local health is poor."""
    DEGRADED_TIMEOUT = "degraded-timeout"
    """A suspicion ran out with fewer confirmations than expected."""
    USER_EVENT = "user-event"
    TCP_ACCEPT = "tcp-accept"
    TCP_CONNECT = "tcp-connect"


class Duration(Enum):
    """Something that is timed, in seconds."""

    GOSSIP = "gossip"
    PROBE = "probe"
    PUSH_PULL = "push-pull"
    ADJUSTMENT = "coordinate-adjustment"
    """How far an ack moved the local coordinate."""


class Size(Enum):
    """The bytes of a Serf message, by direction."""

    RECEIVED = "in"
    SENT = "out"


class Queue(Enum):
    """The length of a queue of Serf broadcasts."""

    INTENT = "intent"
    EVENT = "event"
    QUERY = "query"


Measure = Occurrence | Duration | Size | Queue
