"""The query parameters that several API groups share. A route table describes its own."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, TypeAlias

Parameter: TypeAlias = tuple[Literal["flag", "boolean", "integer", "duration", "string"], str]
"""A type and a description. A flag only needs to be present."""

OPTIONS: Final[Mapping[str, Parameter]] = {
    "dc": ("string", "The datacenter to query; defaults to the agent's."),
    "pretty": ("flag", "Indent the JSON response."),
    "index": ("integer", "Block until `X-Consul-Index` exceeds this value."),
    "wait": ("duration", "The longest time to block: 5m by default, 10m at most."),
    "stale": ("flag", "Allow any server to respond, however stale its state."),
    "consistent": ("flag", "Have the leader confirm its leadership with a quorum first."),
    "cached": ("flag", "Allow a response from the agent's cache."),
    "at": ("string", "Read the state at this index or RFC 3339 time; 410 if it is too old."),
    "filter": ("string", "Return only the items that match this expression."),
    "limit": ("integer", "The maximum number of items."),
    "after": ("string", "The pagination cursor: the previous page's `X-Lictor-Next`."),
    "near": ("string", "Sort by the round-trip time to this node; `_agent` for the agent's own."),
}
"""Those that the pipeline acts on, before or after the handler."""

COMMON: Final[Mapping[str, Parameter]] = {
    **OPTIONS,
    "node-meta": ("string", "Only nodes with this metadata, `key:value`; may be repeated."),
    "tag": ("string", "Only instances with this tag; may be repeated."),
    "merge-central-config": ("flag", "Merge the mesh's central defaults into each proxy."),
    "recurse": ("flag", "Apply to every key with this prefix."),
    "cas": ("integer", "Check-and-set: the expected modify index; 0 if it must not exist."),
    "source": ("string", "The source service."),
    "destination": ("string", "The destination service."),
    "durations": ("string", "`text` prints every duration as text, and none as nanoseconds."),
    "as-registered": ("flag", "Never merge the central defaults into a proxy."),
}

UNLISTED: Final[Mapping[str, str]] = {
    "token": "The ACL token. A header is safer, because URLs end up in logs.",
    "datacenter": "The same as `dc`.",
    "max_stale": "A stale read, which goes to the leader if the server lags by more than this.",
    "leader": "A read in the default mode, whatever `discovery_max_stale` says.",
    "last-known": "`keep` or `allow`: keep the result [for an outage](../guides/outages.md#in-your-"
    "own-program), or also accept the kept one.",
    "dry-run": "Refused by a snapshot restore, whose dry run has its own route.",
    "seperator": "The same as `separator`.",
    "path-rest": "The end of a [name that no path can hold](../reference/ui.md#names), in "
    "place of `(rest)`.",
    "segment": "A network segment. Only the default one exists.",
    "source-type": "The type of an intention's source. Only `consul` exists.",
    "dns-san": "DNS names for the leaf of an ingress gateway, separated by commas.",
}
"""Implemented parameters that the routes' own lists leave out.

``compat.unsupported.PARAMETERS`` has those that are refused. Any other is ignored, as in Consul.
"""
