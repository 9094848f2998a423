"""Consul's records in Lictor's form, and the changes that make Lictor's equal to them. Pure."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from lictor.registry.compat.url import quoted
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ACLPolicy, ACLToken
from lictor.registry.model.hosts import REPLICATION_POLICY
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.federation.replicated_changes import Row, portable
from lictor.registry.state.commands.federation.replication import BUILT_IN
from lictor.registry.state.store import State

_NOUNS: Final = {
    "tokens": "ACL token",
    "policies": "ACL policy",
    "roles": "ACL role",
    "auth_methods": "auth method",
    "binding_rules": "binding rule",
    "intentions": "the intentions of",
    "config_entries": "config entry",
    "queries": "prepared query",
    "ca_roots": "CA root",
    "ca_signers": "the key of CA root",
    "ca_config": "the CA configuration",
    "ca_trust": "the CA's serial number",
}


class Copy(NamedTuple):
    """What Lictor should have."""

    tables: Mapping[str, Mapping[Hashable, Any]]
    """By their names in ``State``: all records, by key. Other tables stay as they are."""
    losses: Sequence[Loss] = ()


def copy_of(imported: State, losses: Sequence[Loss], *names: str) -> Copy:
    """The named tables of ``imported``."""
    return Copy({name: dict(getattr(imported, name).rows) for name in names}, losses)


def changed_rows(copy: Copy, state: State) -> list[Row]:
    """What to write and to delete in ``state``."""
    rows: list[Row] = []
    for name, wanted in copy.tables.items():
        present = getattr(state, name).rows
        for key, record in metered(wanted.items()):
            if (old := present.get(key)) is None:
                # Consul's clock may be behind, and Lictor would delete the token again
                if not (name == "tokens" and 0 < record.expires_at <= state.time):
                    rows.append((name, key, record))
            elif portable(old) != portable(record):
                rows.append((name, key, record))
        rows += deleted_rows(name, wanted, state)
    return rows


def deleted_rows(name: str, wanted: Collection[Hashable], state: State) -> list[Row]:
    """The deletions that leave the table ``name`` with the ``wanted`` keys and Lictor's own."""
    return [
        (name, key, None)
        for key, record in metered(getattr(state, name).rows.items())
        if key not in wanted and not is_own(state, record)
    ]


def revoked_rows(secret: str, state: State) -> list[Row]:
    """The deletion of the token ``secret``."""
    revoked = stored_token(state, secret)
    return [] if revoked is None else [("tokens", revoked.accessor_id, None)]


def is_own(state: State, record: object) -> bool:
    """Whether it is built in, or serves the hosts that Lictor manages."""
    if isinstance(record, ACLToken):
        accessor = record.accessor_id
        return accessor in BUILT_IN or bool(state.hosts.count("token", accessor))
    if isinstance(record, ACLPolicy):
        return record.id in BUILT_IN or (
            record.name == REPLICATION_POLICY and bool(state.hosts.rows)
        )
    return False


def described(rows: Sequence[Row], state: State) -> Iterator[str]:
    """A line for each row. None has a secret, or the ID of a query."""
    for table, key, record in metered(rows):
        old = getattr(state, table).rows.get(key)
        if old is None and record is None:
            continue
        name = "/".join(key) if isinstance(key, tuple) else str(key)
        if table in {"policies", "roles", "queries", "intentions"}:
            name = (record or old).name
        subject = f"{_NOUNS[table]} {quoted(name)}" if name else _NOUNS[table]
        if old is None or record is None:
            yield f"{subject}: only in {'Consul' if old is None else 'Lictor'}"
        else:
            yield f"{subject}: not the same on both sides"
