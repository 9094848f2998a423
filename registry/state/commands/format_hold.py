"""Reads and writes the cluster's format and its hold; see ``registry/model/format_hold.py``."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.commands.cluster import SetFormat
from lictor.registry.model.format_hold import (
    MARK,
    MARKED_FORMAT,
    RELEASE_COMMAND,
    ClusterFormat,
    with_mark,
)
from lictor.registry.model.format_version import FORMAT_VERSION, NewerFormat
from lictor.registry.model.records import AutopilotSettings
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY, State, Transaction

from .autopilot import KEY


def held_format(state: State) -> int:
    """The format at which the cluster is held; 0 if it is not."""
    for record in state.cluster_format.rows.values():
        return record.version if record.hold else 0
    for settings in state.autopilot.rows.values():
        return MARKED_FORMAT if MARK in settings.upgrade_version_tag else 0
    return 0


def recorded_format(state: State) -> int:
    """The format that the cluster is known to have reached; 0 if none is recorded."""
    record = state.cluster_format.rows.get(ONLY)
    return 0 if record is None else record.version


def require_supported(version: int) -> None:
    """Raise ``NewerFormat`` if this release would misread data of format ``version``."""
    if version > FORMAT_VERSION:
        raise NewerFormat(f"it has format {version}, and this release reads up to {FORMAT_VERSION}")


def blocked_by_hold(what: str, *, needs: int, held: int) -> Refused:
    """The error for something that ``needs`` a newer format than the ``held`` one."""
    return Refused(
        f"{what} needs format {needs}, and the cluster is held at format {held}; "
        f"once every server is upgraded, run {RELEASE_COMMAND}",
        code=ErrorCode.UPGRADE_INCOMPLETE,
    )


def marked(settings: AutopilotSettings, *, holds: bool) -> AutopilotSettings:
    """``settings`` with or without the hold at format 10."""
    tag = with_mark(settings.upgrade_version_tag, holds=holds)
    return replace(settings, upgrade_version_tag=tag)


def autopilot_to_restore(state: State, saved: AutopilotSettings | None) -> AutopilotSettings | None:
    """A snapshot's autopilot settings, changed so that restoring them leaves the hold as it is."""
    if held_format(state) == MARKED_FORMAT:
        return marked(saved or state.autopilot.rows[KEY], holds=True)
    return saved and marked(saved, holds=False)


@command(acl=management, growth=None, consul_owns=None, timing=None)
def set_format(tx: Transaction, command: SetFormat) -> bool:
    """Record the format, which never falls. This ends a hold at format 10."""
    require_supported(command.version)
    state = tx.state
    version = max(command.version, recorded_format(state))
    tx.put(state.cluster_format, ClusterFormat(version=version, hold=command.hold))
    if (settings := state.autopilot.rows.get(KEY)) is not None:
        tx.put(state.autopilot, marked(settings, holds=False))
    return True
