"""Import of sessions, and of the keys and prepared queries that may belong to them.

Consul writes the sessions first.
"""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.registry.model.prepared_query import PreparedQuery
from lictor.registry.model.records import KVEntry, Session
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from .fields import Raw, fit, incomplete, left_out, text, texts

_KEY_FIELDS: Final = frozenset(
    field.encode_name.encode() for field in msgspec.structs.fields(KVEntry)
)
_VALUE: Final = bytes | None
_NO_SESSION: Final = "its session is not imported"


class KVImporter:
    """Imports sessions, keys and prepared queries."""

    def __init__(self, state: State, losses: list[Loss]) -> None:
        self._state = state
        self._losses = losses
        self._lost_sessions: set[str] = set()

    def session(self, raw: Raw) -> None:
        """A session."""
        stored = texts(raw)
        name = f"{stored['Node']}/{stored['Name']}"
        fields, foreign, _, unknown = fit(stored, Session)
        if foreign:
            self._lost_sessions.add(stored["ID"])
            self._losses.append(Loss("session", name, left_out(foreign)))
            return
        if unknown:
            self._losses.append(Loss("session", name, incomplete(unknown)))
        legacy_checks = fields.pop("Checks", None)
        fields["NodeChecks"] = fields.get("NodeChecks") or legacy_checks
        for check in fields.setdefault("ServiceChecks", None) or ():
            check.setdefault("Namespace", "")
        self._state.sessions.extend([msgspec.convert(fields, Session)])

    def key(self, raw: Raw) -> None:
        """A key. Most of a large snapshot is keys, so only their further fields are examined."""
        key, session = text(raw[b"Key"]), text(raw[b"Session"])
        foreign: list[str] = []
        problems: list[str] = []
        if further := raw.keys() - _KEY_FIELDS:
            _, foreign, _, problems = fit(
                {text(at): texts(raw[at]) for at in sorted(further)}, KVEntry
            )
        if not foreign and key in self._state.kv.rows:
            foreign = ["another key has the same name when decoded as UTF-8"]
        if foreign:
            self._losses.append(Loss("key", key, left_out(foreign)))
            return
        if key.encode() != raw[b"Key"]:
            problems.append("bytes of its name that are not UTF-8 are replaced")
        if session in self._lost_sessions:
            problems.append(f"its lock is released, as {_NO_SESSION}")
            session = ""
        if problems:
            self._losses.append(Loss("key", key, incomplete(problems)))
        entry = KVEntry(
            lock_index=raw[b"LockIndex"],
            key=key,
            flags=raw[b"Flags"],
            value=msgspec.convert(raw[b"Value"] or None, _VALUE),
            session=session,
            create_index=raw[b"CreateIndex"],
            modify_index=raw[b"ModifyIndex"],
        )
        self._state.kv.extend([entry])

    def query(self, raw: Raw) -> None:
        """A prepared query."""
        fields, foreign, removed, unknown = fit(texts(raw), PreparedQuery)
        query = msgspec.convert(fields, PreparedQuery)
        name = query.name or f"for the service {query.service.service}"
        if query.session in self._lost_sessions:
            foreign.append(_NO_SESSION)
        if foreign:
            self._losses.append(Loss("prepared query", name, left_out(foreign)))
            return
        if removed or unknown:
            self._losses.append(Loss("prepared query", name, incomplete(removed + unknown)))
        self._state.queries.extend([query])
