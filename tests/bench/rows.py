"""What is measured. Adding a row is adding a line to ``ROWS``."""

from __future__ import annotations

from typing import Literal

import msgspec


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One line of the table."""

    name: str
    kind: Literal["http", "put", "txn", "dns", "memory", "start", "figure"]
    query: str = ""
    """A path for ``http``, ``txn`` and ``put`` (a put appends a number), ``NAME TYPE`` lines for
    ``dns``."""

    connections: int = 32
    """HTTP connections, or DNS questions under way at once."""

    target: float | None = None
    """At least so many times the peer's rate; at most so many bytes for ``memory``."""

    ceiling: bool = False
    """Whether a server that does nothing is measured as well: here wrk may be what is slowest."""

    unit: Literal["", "B", "s", "share", "count"] = ""
    """What a ``figure`` is, of which less is better: bytes, seconds, a share of a core, a count.
    Empty for so many a second, of which more is better."""

    at_most: float | None = None
    """What a ``figure`` of ours may be."""


MIXED = "\n".join(f"other-{n}.service.consul {('A', 'SRV')[n % 2]}" for n in range(40))

ROWS = (
    Row(name="KV GET", kind="http", query="/v1/kv/bench/key"),
    Row(
        name="KV recurse, 1,000 keys",
        kind="http",
        query="/v1/kv/bench/many/?recurse",
        ceiling=True,
    ),
    Row(name="KV PUT, 1 connection", kind="put", query="/v1/kv/bench/put/", connections=1),
    Row(name="KV PUT, 64 connections", kind="put", query="/v1/kv/bench/put/", connections=64),
    Row(name="transaction of 64 keys", kind="txn", query="/v1/txn", connections=16, target=1.0),
    Row(
        name="health, 3 instances",
        kind="http",
        query="/v1/health/service/bench-3?passing",
        ceiling=True,
    ),
    Row(
        name="health, 50 instances",
        kind="http",
        query="/v1/health/service/bench-50?passing",
    ),
    Row(name="catalog services", kind="http", query="/v1/catalog/services"),
    Row(name="catalog service, 50 instances", kind="http", query="/v1/catalog/service/bench-50"),
    Row(name="DNS A, 3 instances", kind="dns", query="bench-3.service.consul A"),
    Row(name="DNS SRV, 3 instances", kind="dns", query="bench-3.service.consul SRV"),
    Row(name="DNS, 40 names", kind="dns", query=MIXED),
    Row(name="idle memory", kind="memory", target=80e6),
    Row(name="start-up to first answer", kind="start"),
)
