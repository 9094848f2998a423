"""Replaces each number that the agent cannot use, so that the configuration holds what is used.

These are warnings and not errors, because released versions accept such files.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import floor, inf
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from lictor.registry.compat import durations
from lictor.registry.limits.input_limits import BODY

from .agent import AgentConfig
from .keys import Section, Setting, table
from .legacy import lookup

NUMERIC: Final = frozenset({"int", "unsigned", "float", "duration", "durations"})

_SIGNED: Final = (
    "ports.",
    "limits.request_limits.",
    "limits.rpc_rate",
    "limits.state_max_bytes",
    "log_rotate_max_files",
)
"""Prefixes of the settings for which a negative value has a meaning. For the others it is 0."""

_POSITIVE: Final = (
    "connect.flows.max_age",
    "default_query_time",
    "dns_config.recursor_timeout",
    "gossip_",
    "limits.http_max_request_body_size",
    "limits.https_handshake_timeout",
    "limits.rpc_handshake_timeout",
    "limits.rpc_max_burst",
    "log_rotate_duration",
    "max_query_time",
    "performance.grpc_keepalive_",
    "raft_",
    "reconnect_timeout",
    "retry_interval",
    "session_ttl_min",
)
"""Prefixes of the settings that have their default in place of 0 or less."""

_MAX_INT32: Final = 2**31 - 1
_BOUNDS: Final = {
    "acl.token_ttl": (1, inf),
    "default_query_time": (0, 600),
    "max_query_time": (0, 600),
    "limits.http_max_request_body_size": (1, BODY.maximum),
    "dns_config.udp_answer_limit": (1, 8),
    "dns_config.node_ttl": (0, _MAX_INT32),
    "dns_config.service_ttl": (0, _MAX_INT32),
    "dns_config.soa.min_ttl": (0, _MAX_INT32),
    "dns_config.soa.refresh": (0, 2**32 - 1),
    "dns_config.soa.retry": (0, 2**32 - 1),
    "dns_config.soa.expire": (0, 2**32 - 1),
    "performance.grpc_keepalive_interval": (0.001, _MAX_INT32 // 1000),
    "performance.grpc_keepalive_timeout": (0.001, _MAX_INT32 // 1000),
}
_WHOLE_SECONDS: Final = frozenset({"dns_config.node_ttl", "dns_config.service_ttl"})
_CAPPED_BY: Final = {
    "default_query_time": "max_query_time",
    "gossip_lan.probe_timeout": "gossip_lan.probe_interval",
    "gossip_wan.probe_timeout": "gossip_wan.probe_interval",
}


def within_ranges(
    config: AgentConfig, given: Mapping[str, Any], *, warn: Callable[[str], None]
) -> AgentConfig:
    """``config`` with usable numbers. Warns about each of the ``given`` ones that it replaces."""

    def checked(setting: Setting, name: str, value: float) -> float:
        usable = type(value)(_usable(setting, value))
        if usable != value:
            show = durations.format if setting.kind.startswith("duration") else str
            warn(f"{name} = {show(value)} has no effect; the agent uses {show(usable)}")
        return usable

    for setting in table(AgentConfig):
        if setting.kind not in NUMERIC or setting.key.support != "implemented":
            continue
        path, value = setting.path, attrgetter(setting.path)(config)
        usable = (
            {name: checked(setting, f"{path}[{name}]", each) for name, each in value.items()}
            if isinstance(value, dict)
            else checked(setting, path, value)
        )
        if usable != value:
            config = _replaced(config, path, usable)
    for path, cap in _CAPPED_BY.items():
        value, most = attrgetter(path, cap)(config)
        if value > most:
            config = _replaced(config, path, most)
            if lookup(given, path) is not None:
                warn(f"{path} has no effect above {cap}; the agent uses {durations.format(most)}")
    return config


def _usable(setting: Setting, value: float) -> float:
    path = setting.path
    if path.startswith(_SIGNED):
        return value
    if value <= 0 and path.startswith(_POSITIVE):
        return float(setting.default)
    least, most = _BOUNDS.get(path, (0, inf))
    return min(max(floor(value) if path in _WHOLE_SECONDS else value, least), most)


def _replaced[SectionT: Section](section: SectionT, path: str, value: object) -> SectionT:
    name, _, rest = path.partition(".")
    inner = _replaced(getattr(section, name), rest, value) if rest else value
    return replace(section, **{name: inner})
