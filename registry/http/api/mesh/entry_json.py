"""Config entries as Consul prints them, where that is not their stored form.

Terraform compares what it wrote with what it reads, as Go structs, in which a missing list is not
an empty one, and a missing number is a nil pointer. :mod:`.entry_durations` has the durations.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.connect.discovery.config_entries import (
    INTENTIONS,
    KIND_OF,
    IngressGateway,
    ServiceDefaults,
)
from lictor.connect.discovery.gateway_entries import AnyWithStatus
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.connect.records import GoDuration
from lictor.registry.compat.encoding import encode_json
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.verbatim import verbatim_of, without_verbatim
from lictor.registry.http.api.intentions.responses import go_time
from lictor.registry.limits.budget import metered
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions

RESHAPED: Final = frozenset(
    {KIND_OF[ServiceDefaults], KIND_OF[ServiceResolver], KIND_OF[IngressGateway], INTENTIONS}
    | {kind.name for kind in KINDS.values() if kind.has_status}
)
"""The kinds that :func:`printed` may change even without ``verbatim``."""

ALWAYS_PRINTED: Final = ("parents", "rules", "services")
NO_LIMITS: Final = {"MaxConnections": 0, "MaxPendingRequests": 0, "MaxConcurrentRequests": 0}


def is_reshaped(kind: str, body: bytes) -> bool:
    """Whether :func:`printed` may change the list ``body`` of ``kind``, which is empty for all."""
    return not kind or kind in RESHAPED or b'"Verbatim"' in body


def printed(entry: AnyConfigEntry, *, for_lictor: bool) -> object:
    """``entry``, ready to encode. Our own programs decode entries as they are stored."""
    if not for_lictor and isinstance(entry, ServiceDefaults):
        # Terraform's provider crashes without it. Only the default is omitted, and not its copy.
        entry = replace(entry, transparent_proxy=replace(entry.transparent_proxy))
    shown = _reshaped(without_verbatim(entry), for_lictor=for_lictor)
    values = verbatim_of(entry) | dict.fromkeys(getattr(entry, "empty_lists", ()), ())
    return _with_values(shown, values) if values and not for_lictor else shown


def _reshaped(entry: AnyConfigEntry, *, for_lictor: bool) -> object:
    match entry:
        case ServiceResolver() if entry.connect_timeout:  # Consul prints it before the kind
            rest = encode_json(replace(entry, connect_timeout=GoDuration("")))
            timeout = encode_json(entry.connect_timeout)
            return msgspec.Raw(b'{"ConnectTimeout":' + timeout + b"," + rest[1:])
        case ServiceIntentions():
            return replace(entry, sources=tuple(map(_with_times, metered(entry.sources))))
        case IngressGateway() if entry.defaults is not None:
            return replace(entry, defaults=NO_LIMITS | msgspec.to_builtins(entry.defaults))
        case _ if isinstance(entry, AnyWithStatus):
            missing = {name: None for name in ALWAYS_PRINTED if getattr(entry, name, None) == ()}
            return replace(entry, empty_lists=(), **({} if for_lictor else missing))
        case _:
            return entry


def _with_values(shown: object, values: dict[str, Any]) -> msgspec.Raw:
    """``shown``, encoded with each of ``values`` at its path."""
    document = msgspec.json.decode(encode_json(shown))
    for path in metered(sorted(values)):
        *outer, name = re.findall(r"\w+", path)
        block = document
        for step in outer:
            block = block[int(step)] if step.isdigit() else block.setdefault(step, {})
        block[name] = values[path]
    return msgspec.Raw(encode_json(document, sort=False))


def _with_times(source: Any) -> Any:
    if not source.legacy_id:  # Terraform compares the entry with what it wrote
        return replace(source, legacy_create_time=0, legacy_update_time=0)
    times = {"legacy_create_time": source.legacy_create_time}
    times["legacy_update_time"] = source.legacy_update_time
    return replace(source, **{name: go_time(time) for name, time in times.items() if time})
