"""A reply under construction: its sections and its cache dependencies."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import msgspec

from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer

from .codec.names import Name
from .codec.records import Record
from .codec.wire import NOERROR


class Cut(msgspec.Struct, frozen=True):
    """One truncation of the answer section."""

    kept: int
    """Answers that remain."""
    rule: str


@dataclass(slots=True)
class Reply:
    """The resolver's result for one question."""

    rcode: int = NOERROR
    authoritative: bool = True
    answers: list[Record] = field(default_factory=list)
    authority: list[Record] = field(default_factory=list)
    additional: list[Record] = field(default_factory=list)
    outside: bool = False
    """Whether to forward the query to a recursor, if there is one."""
    exists: bool = False
    """Whether the name exists even if a recursor denies it, since we have names below it."""
    trimmed: bool = False
    """Whether the limits on section sizes apply."""
    truncated: bool = False
    """Whether answers were omitted."""
    cuts: list[Cut] = field(default_factory=list)
    incomplete: bool = False
    """Whether it is still too large after Consul's limits, so that the client needs TCP."""
    scope: int = 0
    """Scope prefix length of the EDNS client subnet, in bits."""
    reason: str = ""
    """Why the reply is empty or an error."""
    absent_from: Question | None = None
    """A listing that alone decides this NXDOMAIN: it lacks the first label of the name."""
    depends_on: list[Answer] = field(default_factory=list)
    """The reply is valid while all of these are live."""
    missing: set[tuple[Name, int]] = field(default_factory=set)
    """Out-of-zone CNAME targets and types, whose records a recursor may supply."""
    listed_aliases: dict[tuple[Name, int], Sequence[Record]] = field(default_factory=dict)
    """Records of in-zone CNAME targets that are lists of instances, by target and type."""
    uncacheable: bool = False
    """Whether it depends on data whose changes are not reported to us, so cannot be cached."""
    second: int = 0
    """The Unix time that it contains, as an SOA serial; 0 if none."""
    orders: int = 1
    """How many instances it lists in shuffled order."""
    address_records: Callable[[], Sequence[bytes]] | None = None
    """Returns the encoded address records of all those instances, including the truncated ones."""
