"""What fills the state: its categories of tables, and its large owners.

As in the history, an owner is a name and not a token: records outlive the tokens that wrote them.
Owners are found by a scan when they are needed, so that a write keeps no account of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final, Literal, TypeAlias, get_args

from lictor.registry.limits.budget import metered
from lictor.registry.model.quota import StateOwner
from lictor.registry.state.history.fair_shares import equal_share
from lictor.registry.state.store import State

Category: TypeAlias = Literal["keys", "catalog", "sessions", "acl", "config"]
Name: TypeAlias = tuple[str, str]
"""The kind of an owner, with its name or with the key that is written."""

_CATEGORIES: Final[dict[str, Category]] = {
    "kv": "keys",
    "nodes": "catalog",
    "services": "catalog",
    "checks": "catalog",
    "coordinates": "catalog",
    "virtual-addresses": "catalog",
    "maintenance": "catalog",
    "sessions": "sessions",
    "acl-tokens": "acl",
    "acl-policies": "acl",
    "acl-roles": "acl",
    "acl-auth-methods": "acl",
    "acl-binding-rules": "acl",
    "token-versions": "acl",
    "hosts": "acl",
    "host-statuses": "acl",
    "removed-keys": "acl",
    "invitations": "acl",
}
"""By table. All others are ``config``."""

MAX_OWNERS: Final = 16
"""An owner is large if it has the state's size divided by this."""

MAX_PREFIX: Final = 256
"""Characters of a key in which a prefix can end."""


def category_sizes(state: State) -> dict[str, int]:
    """The bytes of each category. It reads no record."""
    sizes = dict.fromkeys(get_args(Category), 0)
    for table in state.tables:
        sizes[_CATEGORIES.get(table.name, "config")] += table.size_bytes + table.tombstone_bytes
    return sizes


def large_owners(state: State) -> tuple[StateOwner, ...]:
    """The large owners, the largest first. It reads every key, catalog record and token.

    The ``largest`` are those that would have to give way if the state were shared fairly in seven
    eighths of its size.
    """
    total = sum(category_sizes(state).values())
    min_bytes = max(1, total // MAX_OWNERS)
    sizes = {name: size for name, size in metered(_named(state).items()) if size >= min_bytes}
    sizes |= {("key", prefix): size for prefix, size in _large_prefixes(state, min_bytes)}
    of_small_owners = total - sum(sizes.values())
    share = equal_share([*sizes.values(), of_small_owners], total * 7 // 8)
    return tuple(
        StateOwner(kind=kind, name=name, size_bytes=size, largest=size > share)
        for (kind, name), size in Counter(sizes).most_common()
    )


def owner_of(state: State, owners: Iterable[StateOwner], name: Name) -> StateOwner | None:
    """The one of ``owners`` that a record with ``name`` belongs to."""
    kind, key = name
    if kind != "key":
        return next((each for each in owners if (each.kind, each.name) == name), None)
    above = (each for each in owners if each.kind == kind and key.startswith(each.name))
    owner = max(above, key=lambda each: len(each.name), default=None)
    if owner is not None and not owner.name:
        # A writer without a common prefix does not stop those who have one already.
        first, slash, _ = key.partition("/")
        if slash and state.kv.count_prefix(first + slash):
            return None
    return owner


def catalog_name(node: str, service: str = "") -> Name:
    """The owner of a catalog record or a session: its service, or else its node."""
    return ("service", service) if service else ("node", node)


def _named(state: State) -> Counter[Name]:
    sizes: Counter[Name] = Counter()
    for node in metered(state.nodes.rows.values()):
        sizes[catalog_name(node.name)] += state.nodes.size_of(node)
    for row in metered(state.services.rows.values()):
        sizes[catalog_name(row.node, row.service.name)] += state.services.size_of(row)
    for check in metered(state.checks.rows.values()):
        sizes[catalog_name(check.node, check.service_name)] += state.checks.size_of(check)
    for session in metered(state.sessions.rows.values()):
        sizes[catalog_name(session.node)] += state.sessions.size_of(session)
    for token in metered(state.tokens.rows.values()):
        if token.auth_method:
            sizes["auth-method", token.auth_method] += state.tokens.size_of(token)
    return sizes


def _large_prefixes(state: State, min_bytes: int) -> Iterator[tuple[str, int]]:
    """Each prefix up to a slash that has ``min_bytes`` outside the large prefixes below it."""
    kv = state.kv
    prefixes, sizes = [""], [0]  # of the current key, from the shortest

    def leave_prefix() -> Iterator[tuple[str, int]]:
        prefix, size = prefixes.pop(), sizes.pop()
        if size >= min_bytes:
            yield prefix, size
        elif sizes:
            sizes[-1] += size

    for key in metered(kv.prefix_keys("")):
        while not key.startswith(prefixes[-1]):
            yield from leave_prefix()
        while end := key.find("/", len(prefixes[-1]), MAX_PREFIX) + 1:
            prefixes.append(key[:end])
            sizes.append(0)
        sizes[-1] += kv.size_of(kv.rows[key])
    while prefixes:
        yield from leave_prefix()
