"""The merge of a secondary's records into the primary's: what the ACLs and the mesh share. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final, Literal

import msgspec

from lictor.connect.discovery.gateway_entries import InlineCertificate
from lictor.registry.config_entries.as_written import bare
from lictor.registry.model.join import Action, Difference, JoinChoices
from lictor.registry.state.commands.federation.replicated_changes import Row
from lictor.registry.state.commands.mesh.route_age import put_with_age
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import plain

NOT_SHOWN: Final = frozenset(
    {"CreateIndex", "ModifyIndex", "SecretID", "EmptyLists", "Verbatim", "CreatedAt"}
    | {"LegacyID", "LegacyCreateTime", "LegacyUpdateTime"}
)
"""Secrets, and bookkeeping that always differs and would bury the difference that matters."""


def put(state: State, name: str, record: Any) -> None:
    """Write a record to the table ``name`` of a state that only a plan uses."""
    put_with_age(Transaction(state), getattr(state, name), record)


def is_same(ours: Any, theirs: Any) -> bool:
    """Whether two records are equal, apart from their indexes and what is only read back."""
    return bool(bare(plain(ours, 0, 0)) == bare(plain(theirs, 0, 0)))


@dataclass
class Merge:
    """The merge so far. ``merged`` begins equal to ``theirs``, and ends as the primary will be."""

    ours: State
    theirs: State
    merged: State
    datacenter: str
    choices: JoinChoices
    differences: list[Difference] = field(default_factory=list)
    written: list[Row] = field(default_factory=list)
    """What is written to the primary."""
    replaced_local: list[Row] = field(default_factory=list)
    replaced_primary: list[Row] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    seen: set[str] = field(default_factory=set)
    """The lower-cased IDs of the records that a choice may name."""

    def __post_init__(self) -> None:
        self._named: dict[str, Action] = {
            **{id_.lower(): "overwrite" for id_ in self.choices.keep_local},
            **{id_.lower(): "replace" for id_ in self.choices.keep_primary},
        }

    def choice(self, id_: str) -> Action | None:
        """``overwrite`` or ``replace``, if the operator has named this record."""
        self.seen.add(id_.lower())
        return self._named.get(id_.lower())

    def conflict(self, id_: str, ours: Any, theirs: Any, detail: str = "") -> bool:
        """Note a conflict; return whether our version wins. Until it is decided, it does not."""
        defaults: dict[str, Action] = {"local": "overwrite", "primary": "replace", "": "undecided"}
        action = self.choice(id_) or defaults[self.choices.keep]
        self.in_both(id_, action, ours, theirs, detail)
        return action == "overwrite"

    def in_both(self, id_: str, action: Action, ours: Any, theirs: Any, detail: str = "") -> None:
        """Note a record that has two versions."""
        self.differences.append(
            Difference(
                id=id_,
                where="both",
                action=action,
                detail=detail,
                local=_shown(ours),
                primary=_shown(theirs),
            )
        )

    def alike(self, id_: str, detail: str) -> None:
        """Note a record whose two versions have the same effect. The primary's stays."""
        self.differences.append(Difference(id=id_, where="both", action="replace", detail=detail))

    def only(
        self, where: Literal["local", "primary"], id_: str, action: Action, detail: str = ""
    ) -> None:
        """Note a record that one side lacks."""
        self.differences.append(Difference(id=id_, where=where, action=action, detail=detail))

    def write(self, name: str, record: Any) -> None:
        """Plan to write a record to the primary's table ``name``."""
        put(self.merged, name, record)
        self.written.append((name, None, record))


def _shown(record: Any) -> str:
    document = {k: v for k, v in msgspec.to_builtins(record).items() if k not in NOT_SHOWN}
    if isinstance(record, InlineCertificate):
        for name in ("Certificate", "PrivateKey"):  # one file often holds both
            document[name] = f"(SHA-256 {sha256(document[name].encode()).hexdigest()[:12]})"
    return msgspec.json.format(msgspec.json.encode(document, order="deterministic")).decode()
