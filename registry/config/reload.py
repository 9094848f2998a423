"""Configuration reload: which changes a running agent applies."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from .agent import AgentConfig
from .keys import Section, fields


class Reloaded(NamedTuple):
    """The new running configuration, and which changes were applied."""

    config: AgentConfig
    applied: tuple[str, ...]
    """Paths of the changed settings, ``services`` and ``checks``, in declaration order."""

    ignored: tuple[str, ...]
    """Paths of the changed settings that need a restart."""


def reload(running: AgentConfig, read_again: AgentConfig) -> Reloaded:
    """``running`` with the reloadable changes of ``read_again``."""
    applied: list[str] = []
    ignored: list[str] = []
    if running.dev or not read_again.node_id:
        # generated or read from the data directory, so not a configuration change
        read_again = msgspec.structs.replace(read_again, node_id=running.node_id)
    config = _merge(running, read_again, applied, ignored)
    applied += [
        name
        for name in ("services", "checks")
        if getattr(running, name) != getattr(read_again, name)
    ]
    config = msgspec.structs.replace(
        config,
        services=read_again.services,
        service_files=read_again.service_files,
        checks=read_again.checks,
    )
    return Reloaded(config, tuple(applied), tuple(ignored))


def _merge[SectionT: Section](
    running: SectionT, desired: SectionT, applied: list[str], ignored: list[str], prefix: str = ""
) -> SectionT:
    taken: dict[str, object] = {}
    for field in fields(type(running)):
        path = prefix + field.name
        before, after = getattr(running, field.name), getattr(desired, field.name)
        if before == after:
            continue
        if field.section is not None:
            taken[field.name] = _merge(before, after, applied, ignored, f"{path}.")
        elif field.key is not None and field.key.reload:
            taken[field.name] = after
            applied.append(path)
        else:
            ignored.append(path)
    return msgspec.structs.replace(running, **taken)
