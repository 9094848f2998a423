"""``server_rejoin_age_max``: keeps a server with very old data out of the cluster."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.registry.compat import durations
from lictor.registry.config import AgentConfig, InvalidConfig
from lictor.runtime.interfaces import Runtime

FILE: Final = "server_metadata.json"
MAX_INTERVAL: Final = 3600.0
"""Seconds between two writes of the file."""

log = structlog.get_logger("agent")


class LastSeen(msgspec.Struct, frozen=True):
    """The content of :data:`FILE`."""

    last_seen_unix: int


def check_absence(config: AgentConfig, runtime: Runtime) -> None:
    """Raise InvalidConfig if this server last ran longer ago than it may."""
    path, limit = Path(config.data_dir) / FILE, config.server_rejoin_age_max
    if not _applies(config):
        return
    try:
        last = msgspec.json.decode(runtime.disk.read(path), type=LastSeen)
    except FileNotFoundError:
        return
    except msgspec.DecodeError as error:
        raise InvalidConfig(f"{path} is damaged: {error}") from error
    if runtime.clock.wall() - last.last_seen_unix > limit:
        raise InvalidConfig(
            "this server was stopped for longer than server_rejoin_age_max "
            f"({durations.format(limit)}). Empty the data directory, or delete {path} to start "
            "with the old data."
        )


async def record_presence(config: AgentConfig, runtime: Runtime) -> None:
    """Write the time to the data directory periodically, until cancelled."""
    path = Path(config.data_dir) / FILE
    while _applies(config):
        content = msgspec.json.encode(LastSeen(int(runtime.clock.wall())))
        try:
            await runtime.disk.run_aside(partial(runtime.disk.write_atomic, path, content))
        except OSError as error:
            log.warning("server metadata not written", path=str(path), error=str(error))
        await runtime.clock.sleep(min(MAX_INTERVAL, max(config.server_rejoin_age_max / 10, 1.0)))


def _applies(config: AgentConfig) -> bool:
    return bool(config.server and config.server_rejoin_age_max and not config.dev)
