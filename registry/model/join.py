"""Joining a secondary datacenter that has its own records: the operator's choices, and the plan."""

from __future__ import annotations

from typing import Literal, TypeAlias

from .acl import BindingRule
from .records import Record
from .replication import Changes

Action: TypeAlias = Literal[
    "copy", "rename", "make-local", "receive", "replace", "overwrite", "drop", "undecided"
]
"""What a join does with a record. ``copy`` and ``rename`` write it to the primary, and ``receive``
takes it from there. ``replace``: the primary's version stays; ``overwrite``: the secondary's.
"""


class JoinChoices(Record, frozen=True, kw_only=True):
    """The operator's decisions."""

    keep: Literal["", "primary", "local"] = ""
    """The side that wins every conflict that the two lists do not name."""
    keep_local: tuple[str, ...] = ()
    keep_primary: tuple[str, ...] = ()
    """IDs of differences. An intention or entry that the primary lacks is then not copied."""
    tokens: Literal["", "local", "global"] = ""
    """What the global tokens that only the secondary has become. By default they stay global if
    they came from a primary, and become local if not.
    """


class Site(Record, frozen=True, kw_only=True):
    """What a join needs to know of a datacenter, besides the replicated records."""

    name: str
    primary: str
    has_acls: bool
    default_allow: bool
    """Whether a connection that no intention matches is allowed."""
    is_federated: bool = True
    """Whether it has the primary's intentions and config entries."""
    services: tuple[str, ...] = ()
    binding_rules: tuple[BindingRule, ...] = ()


class Difference(Record, frozen=True, kw_only=True):
    """A record that is not the same in both datacenters. It has no secret."""

    id: str
    """Such as ``service-defaults/web``, ``intention/web/db`` or ``policy/ops``."""
    where: Literal["local", "primary", "both"]
    action: Action
    detail: str = ""
    local: str = ""
    primary: str = ""
    """The two versions as JSON, if both exist and differ in effect."""


class Effect(Record, frozen=True, kw_only=True):
    """Something that would behave differently after the join."""

    datacenter: str
    kind: Literal["connection", "routing", "settings", "token", "login"]
    subject: str
    before: str
    after: str


class JoinPlan(Record, frozen=True, kw_only=True):
    """What a join would do, or has done."""

    datacenter: str
    primary_datacenter: str
    streams: tuple[str, ...]
    """Those that do not follow the primary yet. Without any there is nothing to do."""
    differences: tuple[Difference, ...]
    effects: tuple[Effect, ...]
    """The first of each datacenter and kind."""
    effect_count: int
    authority: tuple[str, ...]
    """How the CA differs, and what happens to it."""
    warnings: tuple[str, ...]
    problems: tuple[str, ...]
    """Why the join would be refused, apart from undecided conflicts."""
    replaced_local: Changes
    replaced_primary: Changes
    """The records that each side loses, whole, but without the secrets of tokens."""
    digest: str
    """Differs if the records of either side, or anything above, has changed."""
