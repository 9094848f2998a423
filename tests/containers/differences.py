"""Which differences between a stack without labels and with labels are accepted."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

MANUAL = "docs/reference/docker.md"
DIFFERENCES = "differences-from-a-stack-without-the-mesh"
RESTART_SECONDS = 2.0
"""By how much the mesh may prolong the interruption by a restart."""


class Fact(Enum):
    """A circumstance of a call that can justify a difference."""

    WITHIN_MESH = auto()
    """Both the caller and the callee are labelled."""
    UNLABELLED_CALLER = auto()
    """A container without labels calls a port that is not public."""
    CLOSED = auto()
    """Another container calls a port in ``lictor.closed``."""
    PRIVATE_UDP = auto()
    DECLARED_ON_LOOPBACK = auto()
    STOPPED_REPLICA = auto()
    """The call goes to the declared port of a stopped container, while another replica runs."""
    ENVOY_OR_IPV6 = auto()
    """The call passes a callee's Envoy, or it passes any proxy over IPv6."""
    RESTART = auto()
    """The observation is the length of an interruption, such as ``1.5 s``."""


@dataclass(frozen=True)
class Question:
    """Something that a program observes, in words that are the same in both runs."""

    text: str
    facts: frozenset[Fact] = frozenset()


Observations = dict[Question, str]


@dataclass(frozen=True)
class Accepted:
    """One kind of difference. ``without`` and ``labelled`` are regular expressions."""

    fact: Fact
    without: str
    labelled: str
    reason: str
    anchor: str = DIFFERENCES
    """The section of :data:`MANUAL` that gives the reason."""


ACCEPTED = (
    Accepted(
        Fact.WITHIN_MESH,
        "refused",
        "reset|503",
        "The proxy accepts a connection before it knows that the call fails.",
    ),
    Accepted(
        Fact.UNLABELLED_CALLER,
        ".*",
        "no answer",
        "Only public ports are open to a container outside the mesh.",
    ),
    Accepted(Fact.CLOSED, ".*", "no answer|reset", "The label closes the port.", "ports"),
    Accepted(Fact.PRIVATE_UDP, ".*", "no answer", "UDP is dropped, unless its port is public."),
    Accepted(
        Fact.DECLARED_ON_LOOPBACK,
        "refused",
        r"the (container|service) at its port",
        "The proxy reaches the declared port also if it listens only on loopback.",
    ),
    Accepted(
        Fact.STOPPED_REPLICA,
        "no answer",
        "another replica at its port",
        "At the declared port, another replica answers for a container that is gone.",
    ),
    Accepted(
        Fact.ENVOY_OR_IPV6,
        "the caller.*",
        "the fixed address",
        "Only the built-in proxy shows a caller's address, and only with IPv4.",
    ),
)


def faults(without: Mapping[Question, str], labelled: Mapping[Question, str]) -> list[str]:
    """The differences that no row of :data:`ACCEPTED` covers.

    A question that follows from an answer, such as the caller's address, can be missing in one
    run. The answer itself then differs.
    """
    return [
        f"{question.text}: without labels {before!r}, with labels {after!r}"
        for question, before in without.items()
        if (after := labelled.get(question, before)) != before
        and not (Fact.RESTART in question.facts and _delay(before, after) <= RESTART_SECONDS)
        and not any(
            row.fact in question.facts
            and re.fullmatch(row.without, before)
            and all(re.fullmatch(row.labelled, each) for each in after.split(" or "))
            for row in ACCEPTED
        )
    ]


def _delay(without: str, labelled: str) -> float:
    return float(labelled.removesuffix(" s")) - float(without.removesuffix(" s"))
