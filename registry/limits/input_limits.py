"""Limits on what one API request may hold. ``docs/reference/limits.md`` lists them for users.

Each is above what real clients send, and low enough that the work which has to run on the event
loop (proposing, applying and reading back the result) takes about a tenth of a second.

They are checked where a request enters. Nothing checks them while the log is applied or stored
state is opened: what an earlier release accepted stays valid.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from lictor.registry.errors import TooLarge

KIB: Final = 1024
MIB: Final = 1024 * KIB


@dataclass(frozen=True, slots=True)
class Limit:
    """An upper bound: ``what`` may have at most ``maximum`` of ``unit``."""

    what: str
    maximum: int
    unit: str

    def exceeded(self, where: str = "") -> str:
        """The error message; ``where`` names the field."""
        location = f" ({where})" if where else ""
        return f"{self.what}{location} exceeds the limit of {self.maximum} {self.unit}"

    def check(self, amount: int, where: str = "") -> None:
        """Raise :class:`TooLarge` if ``amount`` exceeds the limit."""
        if amount > self.maximum:
            raise TooLarge(self.exceeded(where))


# -- HTTP -----------------------------------------------------------------------------------------

HEAD: Final = Limit("Request line and headers", MIB + 4 * KIB, "bytes")
"""Source: Go, ``DefaultMaxHeaderBytes`` plus its read-ahead."""
HEADER_LINES: Final = Limit("Request headers", 4096, "lines")
CACHE_DIRECTIVES: Final = Limit("Cache-Control header", 256, "directives")
PATH: Final = Limit("Request path", 256 * KIB, "bytes")
QUERY_PARAMETERS: Final = Limit("Query string", 2000, "parameters")
BODY: Final = Limit("Request body", 8 * MIB, "bytes")
QUEUED_BODIES: Final = Limit("Queue of large request bodies", 256 * MIB, "bytes")
KV_VALUE: Final = Limit("KV value", 512 * KIB, "bytes")
"""The default of ``limits.kv_max_value_size``."""
TXN_BODY: Final = Limit("Transaction body", 512 * KIB, "bytes")
"""The default of ``limits.txn_max_req_len``."""

# -- JSON -----------------------------------------------------------------------------------------

JSON_VALUES: Final = Limit("JSON body", 200_000, "values")
JSON_DEPTH: Final = Limit("JSON nesting", 200, "levels")
ITEMS: Final = Limit("List or map", 10_000, "items")
NAME: Final = Limit("Name, ID or duration", 1024, "characters")

# -- catalog, sessions, transactions --------------------------------------------------------------

CHECKS: Final = Limit("List of checks", 1024, "checks")
CHECK_COPIES: Final = Limit("Service tags times checks", 4 * MIB, "bytes")
"""Every check of a service repeats its tags, in the catalog and in each health response."""
UPSTREAMS: Final = Limit("List of upstreams", 2048, "upstreams")
TXN_OPERATIONS: Final = Limit("Transaction", 128, "operations")
"""Source: Consul."""

# -- expressions ----------------------------------------------------------------------------------

FILTER: Final = Limit("Filter or selector", 8 * KIB, "bytes")
FILTER_DEPTH: Final = Limit("Filter nesting", 64, "levels")
UNICODE_CLASSES: Final = Limit("Regular expression syntax", 64, "Unicode classes")
"""Each ``\\pL`` takes a fifth of a millisecond to compile, and the call cannot be interrupted."""
PREPARED_QUERY: Final = Limit("Prepared query", 32 * KIB, "bytes")
"""A template is rendered for every DNS question that it matches."""

# -- ACLs -----------------------------------------------------------------------------------------

RULES: Final = Limit("ACL rules", 512 * KIB, "characters")
RULE_TOKENS: Final = Limit("ACL rule syntax", 40_000, "tokens")
"""Words, strings, escapes and brackets. A rule of the usual form is one token."""
RULE_DEPTH: Final = Limit("ACL rule nesting", 100, "levels")
LINKS: Final = Limit("Policies, roles or service identities", 1024, "items")
IDENTITIES: Final = Limit("Node identities or templated policies", 256, "items")
AUTHORIZATIONS: Final = Limit("Authorization request", 64, "items")
"""Source: Consul."""

# -- service mesh ---------------------------------------------------------------------------------

SOURCES: Final = Limit("Intention sources", 20_000, "sources")
ROUTES: Final = Limit("Routes or splits", 2048, "items")
GATEWAY_SERVICES: Final = Limit("Services of a config entry", 2048, "services")
MATCHED: Final = Limit("Intention match for several names", 20_000, "intentions")
PROXY_CONFIG: Final = Limit("Config of proxy-defaults", 256, "keys")
"""They are searched for the protocol once for every service of a chain or a gateway."""
DRAFT_ENTRIES: Final = Limit("Intention plan", 1000, "entries")
FLOWS: Final = Limit("Flow report", 4096, "flows")

_LISTS: Final = {
    **dict.fromkeys(("checks", "nodechecks", "servicechecks"), CHECKS),
    **dict.fromkeys(("upstreams", "overrides"), UPSTREAMS),
    **dict.fromkeys(("policies", "roles", "serviceidentities"), LINKS),
    **dict.fromkeys(("nodeidentities", "templatedpolicies"), IDENTITIES),
    **dict.fromkeys(("routes", "splits"), ROUTES),
    **dict.fromkeys(("services", "listeners"), GATEWAY_SERVICES),
    "sources": SOURCES,
}

_NAMES: Final = frozenset(
    {
        "name", "id", "node", "nodename", "service", "serviceid", "servicename", "checkid",
        "servicesubset", "defaultsubset", "sourcename", "destinationname", "namespace",
        "datacenter", "address", "protocol", "ttl", "connecttimeout", "requesttimeout",
        "idletimeout", "overrideconnecttimeout", "bindname",
    }
)  # fmt: skip
"""Fields whose text is repeated for every check, source or route beside it, or parsed later."""

_OPAQUE: Final = frozenset({"config", "meta", "legacymeta", "arguments", "add", "set"})
"""Fields of config entries whose keys are the user's own."""


def _plain(field: str) -> str:
    return field.replace("_", "").lower()


def of_collection(field: str) -> Limit:
    """The limit of the list or map in ``field``, which may have any spelling."""
    return _LISTS.get(_plain(field), ITEMS)


def of_text(field: str) -> Limit | None:
    """The limit of the string in ``field``; ``None`` where only the body's size bounds it."""
    return NAME if _plain(field) in _NAMES else None


def unicode_classes(text: str) -> int:
    """How many Unicode classes the regular expressions in ``text`` have at most."""
    return text.count("\\p") + text.count("\\P")


def check_copies(tags: Sequence[str] | None, checks: int) -> None:
    """Raise :class:`TooLarge` if ``tags``, repeated for each of ``checks``, exceed the limit."""
    if tags and checks > 1:
        CHECK_COPIES.check((sum(map(len, tags)) + 3 * len(tags)) * checks)  # as JSON


def check_entry(document: object) -> None:
    """Raise :class:`TooLarge` if a config entry exceeds a limit. Lists of one name are summed."""
    _check_field(document, "", Counter())


def _check_field(value: object, field: str, counted: Counter[str]) -> None:
    if isinstance(value, str):
        if len(value) > NAME.maximum and (limit := of_text(field)) is not None:
            limit.check(len(value), field)
    elif isinstance(value, list):
        name = _plain(field)
        counted[name] += len(value)
        of_collection(field).check(counted[name] if name in _LISTS else len(value), field)
        for item in value:
            _check_field(item, field, counted)
    elif isinstance(value, Mapping):
        (PROXY_CONFIG if _plain(field) == "config" else ITEMS).check(len(value), field)
        if _plain(field) not in _OPAQUE:
            for key, member in value.items():
                _check_field(member, key, counted)
