"""Keeps out of the log what an older server, or the release of a held format, could not apply."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.commands.cluster import SetAutopilot, SetFormat
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.format_hold import MARK, MARKED_FORMAT
from lictor.registry.model.format_version import FORMAT_VERSION, NeedsUpgrade, for_version
from lictor.registry.state.commands.format_hold import blocked_by_hold, held_format, marked
from lictor.registry.state.store import State


def supported_format(older: Mapping[str, int]) -> int:
    """The newest format of all servers, given those that are ``older`` than this one."""
    return min(older.values(), default=FORMAT_VERSION)


def in_cluster_format(command: AnyCommand, state: State, older: Mapping[str, int]) -> AnyCommand:
    """``command`` in a form that the hold and the ``older`` servers allow. Raises RegistryError."""
    held = held_format(state)
    if type(command) is SetFormat:  # which ends or moves the hold
        if not MARKED_FORMAT < command.version <= FORMAT_VERSION:
            raise InvalidRequest(f"format {command.version} cannot be set")
        if command.version > supported_format(older):
            raise _needs_upgrade(f"format {command.version}", command.version, older)
        return command
    if type(command) is SetAutopilot:
        command = _keeping_hold(command, held)
    if not older and held in (0, FORMAT_VERSION):
        return command
    try:
        return for_version(command, min(held or FORMAT_VERSION, supported_format(older)))
    except NeedsUpgrade as new:
        if 0 < held < new.since:
            raise blocked_by_hold(str(new), needs=new.since, held=held) from new
        raise _needs_upgrade(str(new), new.since, older) from new


def _keeping_hold(command: SetAutopilot, held: int) -> SetAutopilot:
    """Autopilot's settings neither begin nor end a hold at format 10."""
    if held == MARKED_FORMAT:
        return replace(command, settings=marked(command.settings, holds=True))
    if MARK in command.settings.upgrade_version_tag:
        raise InvalidRequest(
            f"the cluster does not have format {MARKED_FORMAT}, so it cannot be held there; "
            "run `lictor operator format hold`"
        )
    return command


def _needs_upgrade(what: str, since: int, older: Mapping[str, int]) -> Refused:
    names = ", ".join(sorted(name for name, has in older.items() if has < since))
    return Refused(
        f"{what} cannot be used until {names} is upgraded", code=ErrorCode.UPGRADE_INCOMPLETE
    )
