"""The ``dns_config`` settings. Every duration is in seconds."""

from __future__ import annotations

from typing import Literal

import msgspec


class SOAOptions(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The numbers of the zone's SOA record, in seconds."""

    refresh: int = 3600
    retry: int = 600
    expire: int = 86400
    min_ttl: int = 0


class DNSOptions(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One field per key of ``dns_config``, with Consul's defaults."""

    allow_stale: bool = True
    max_stale: float = 87600 * 3600.0
    node_ttl: float = 0.0
    service_ttl: dict[str, float] = msgspec.field(default_factory=dict)
    """By service name; a key that ends in ``*`` is a prefix, and the longest match wins."""
    enable_truncate: bool = False
    """Set TC when answers were omitted from a UDP reply."""
    only_passing: bool = False
    recursor_timeout: float = 2.0
    recursor_strategy: Literal["sequential", "random"] = "sequential"
    disable_compression: bool = False
    udp_answer_limit: int = 3
    """Maximum answers in a UDP reply without EDNS; capped at 8."""
    a_record_limit: int = 0
    """Maximum instances in an A or AAAA answer; 0 is no limit."""
    enable_additional_node_meta_txt: bool = True
    soa: SOAOptions = SOAOptions()
    use_cache: bool = False
    cache_max_age: float = 0.0
    """Maximum age of a cached answer while the servers are unreachable; 0 is no limit."""
    translate_wan_addrs: bool = False
    """Answer with WAN addresses for other datacenters."""
    hold_timeout: float = 7.0
    """How long a query waits for a leader."""
