"""Finds the writes that reached Consul after the switch. No I/O.

Consul's copies of the sessions are no longer renewed, so they end, and release or delete their
keys and prepared queries. Tokens expire too. None of that is a client's write.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from lictor.registry.compat.durations import parse
from lictor.registry.compat.url import quoted
from lictor.registry.model.migration.cutover import CutoverRecord, checksum
from lictor.registry.snapshots.consul.fields import Raw, text

from . import snapshot

MAX_NAME: Final = 200
UNRENEWED_TTLS: Final = 6
"""A session lasts two TTLs without a renewal, and each new leader of Consul starts those anew."""

_TOKEN: Final = "an ACL token"  # noqa: S105 - no secret
_QUERY: Final = "a prepared query"
_TABLES: Final = {
    b"acl-policies": "an ACL policy",
    b"acl-roles": "an ACL role",
    b"acl-auth-methods": "an auth method",
    b"acl-binding-rules": "a binding rule",
    b"connect-intentions": "an intention",
    b"config-entries": "a config entry",
}


def late_writes(record: CutoverRecord, archive: bytes, *, age: float) -> list[str]:
    """A line for each record that a client has changed or renewed. Raises ``Refused``.

    ``archive`` is a snapshot from ``age`` seconds after the switch.
    """
    scan = _Scan(record, age)
    visitors: snapshot.Visitors = {
        snapshot.KEY: scan.key,
        snapshot.TOMBSTONE: scan.tombstone,
        snapshot.SESSION: scan.session,
        snapshot.TOKEN: partial(scan.counted, _TOKEN),
        snapshot.QUERY: partial(scan.counted, _QUERY),
        snapshot.TABLE_INDEX: scan.table,
    }
    snapshot.visit(archive, visitors)
    changed = scan.changed + [kind for kind, count in scan.missing.items() if count]
    uses = [f"{what} was changed" for what in changed]
    uses += [f"{what} was renewed" for what in scan.renewed]
    return [f"{use} in Consul after the switch" for use in dict.fromkeys(uses)]


class _Scan:
    def __init__(self, record: CutoverRecord, age: float) -> None:
        self._age = age
        self._index = record.baseline.index
        self._locks = record.locks
        self.changed: list[str] = []
        self.renewed: list[str] = []
        self.missing = {_TOKEN: record.baseline.tokens, _QUERY: record.baseline.queries}

    def key(self, raw: Raw) -> None:
        if raw[b"ModifyIndex"] > self._index:
            content = checksum(raw[b"Value"], raw[b"Flags"], raw[b"LockIndex"])
            if raw[b"Session"] or self._locks.get(text(raw[b"Key"])) != content:
                self.changed.append(f"the key {_name(raw[b'Key'])}")

    def tombstone(self, raw: Raw) -> None:
        if raw[b"ModifyIndex"] > self._index and text(raw[b"Key"]) not in self._locks:
            self.changed.append(f"the key {_name(raw[b'Key'])}")

    def session(self, raw: Raw) -> None:
        what, ttl = f"a session of the node {_name(raw[b'Node'])}", parse(text(raw[b"TTL"]) or "0s")
        if raw[b"ModifyIndex"] > self._index:
            self.changed.append(what)
        elif ttl and self._age > ttl * UNRENEWED_TTLS:
            self.renewed.append(what)

    def counted(self, kind: str, raw: Raw) -> None:
        self.missing[kind] -= snapshot.is_lasting(raw)
        if raw[b"ModifyIndex"] > self._index:
            self.changed.append(kind)

    def table(self, raw: Raw) -> None:
        if raw[b"Key"] in _TABLES and raw[b"Value"] > self._index:
            self.changed.append(_TABLES[raw[b"Key"]])


def _name(raw: bytes) -> str:
    return quoted(text(raw)[:MAX_NAME])
