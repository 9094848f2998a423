"""The rules of today's Consul for ``agent`` and ``validate``. Joins follow the program's name.

Source: Consul 1.15.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from lictor.cli.console.program_name import is_called_as_consul
from lictor.registry.config import AgentConfig
from lictor.registry.config.consul_directory import is_on_volume
from lictor.registry.config.sources import path_format
from lictor.registry.errors import InvalidConfig

DEV_JOIN_TIMEOUT: Final = 5.0
"""Seconds; less than the time for which a request waits for a leader."""


def require_known_formats(paths: Iterable[Path], config_format: str | None) -> None:
    """Raise InvalidConfig for a named file that would be skipped: it may restrict access."""
    if not config_format:
        for path in paths:
            if path.exists() and not path.is_dir() and not path_format(path.name):
                raise InvalidConfig(f"{path}: rename it to *.hcl or *.json, or give -config-format")


def with_join_rules(config: AgentConfig) -> AgentConfig:
    """``config`` with the rules of the program's name.

    As ``consul``, ``-join`` is an alias of ``-retry-join``, also for the WAN, and a dev agent waits
    for its join addresses without a limit.
    """
    if not is_called_as_consul():
        return replace(config, dev_join_timeout=DEV_JOIN_TIMEOUT) if config.dev else config
    if config.consul_data_dir and not is_on_volume(config.data_dir, config.consul_data_dir):
        return config  # there it may name Consul's agents
    return replace(
        config,
        start_join=(),
        start_join_wan=(),
        retry_join=(*config.start_join, *config.retry_join),
        retry_join_wan=(*config.start_join_wan, *config.retry_join_wan),
    )
