"""Finds out how this host's Consul runs, and whether it can be replaced. It changes nothing.

Functions raise Failure, InvalidConfig or OSError.
"""

from __future__ import annotations

import json
import os
import re
import socket
from collections.abc import Iterator
from contextlib import chdir, suppress
from io import BytesIO
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from lictor.cli.commands.agent import flags as agent_flags
from lictor.cli.commands.install import layout, system
from lictor.cli.commands.snapshot.contents import load
from lictor.cli.console.flags import parse
from lictor.daemon.host_env import load_on_host
from lictor.process.errors import BadFlag, Failure
from lictor.process.terminal import echo
from lictor.registry.config import AgentConfig
from lictor.registry.config.consul_directory import GOSSIP_LOG
from lictor.registry.model.records import CRITICAL
from lictor.registry.server.reconcile import SERVER_SERVICE, health_of
from lictor.registry.snapshots.archive import Damaged
from lictor.registry.snapshots.consul.differences import differences
from lictor.registry.snapshots.losses import line, report_of
from lictor.registry.state.store import State

from . import translation
from .raft_copy import export_consul
from .record import GUARD, SNAPSHOT, UNIT, Replaced

PROBE_TIMEOUT: Final = 2.0


def properties(unit: str, *names: str) -> dict[str, str]:
    """Those of ``systemctl show``."""
    shown = system.run("systemctl", "show", f"--property={','.join(names)}", unit)
    return dict(row.split("=", 1) for row in shown.splitlines())


def consul_pid() -> int:
    """That of Consul's agent; 0 if it does not run."""
    unit = properties(UNIT, "Id", "MainPID")
    return int(unit["MainPID"]) if unit["Id"] == UNIT else 0


def running_dependents(unit: str) -> tuple[str, ...]:
    """The running services that want or require ``unit``."""
    names = " ".join(properties(unit, "RequiredBy", "WantedBy", "BoundBy").values()).split()
    services = sorted({it for it in names if it.endswith(".service")})
    return tuple(it for it in services if system.unit_state(it).has_process)


def inspect_consul(pid: int, *, accept_loss: bool) -> Replaced:
    """The agent that runs as ``pid``. Prints what will not carry over."""
    process = Path(f"/proc/{pid}")
    values = _flags(process)
    shown = properties(UNIT, "DynamicUser", "DropInPaths", "UnitFileState")
    if shown["DynamicUser"] == "yes":
        raise Failure(f"Error: {UNIT} has DynamicUser; give it a user of its own")
    unit = translation.sections(system.run("systemctl", "cat", UNIT))
    for name in translation.hooks(unit):
        echo(f"Warning: the command in {name} of {UNIT} will no longer run", err=True)
    directory = (process / "cwd").readlink()
    given = agent_flags.settings(values)
    paths = [directory / it for it in values[agent_flags.PATHS]]
    with chdir(directory):
        config = load_on_host(paths=paths, fragments=values["hcl"], flags=given).config
    data_dir = directory / config.data_dir
    consul = Replaced(
        program=str((process / "exe").readlink()).removesuffix(" (deleted)"),
        user=process.owner(),
        working_directory=str(directory),
        data_dir=str(data_dir),
        config_paths=tuple(map(str, paths)),
        settings={},
        unit_lines=translation.dependencies(unit),
        service_lines=translation.environment(unit),
        own_files=_own_files(shown["DropInPaths"].split()),
        is_enabled=shown["UnitFileState"] == "enabled",
        dependents=running_dependents(UNIT),
    )
    moved = _move_settings(config, data_dir)
    if config.server:
        state = _rehearse(export_consul(consul, pid=pid), config, accept_loss=accept_loss)
        moved |= {"bootstrap": False, "bootstrap_expect": len(list(_servers(state)))}
        moved |= {"import_snapshot": str(SNAPSHOT), "import_accept_loss": accept_loss}
    files = {f"consul-flags-{at}.hcl": text for at, text in enumerate(values["hcl"])}
    if given:  # this name sorts after those, as flags override fragments
        files["consul-flags.hcl"] = translation.hcl(given)
    return replace(consul, settings=files | {"consul-move.hcl": translation.hcl(moved)})


def _flags(process: Path) -> dict[str, Any]:
    program, *words = os.fsdecode((process / "cmdline").read_bytes()).split("\0")[:-1]
    if words[:1] != ["agent"]:
        raise Failure(
            f"Error: the main process of {UNIT} is {program}, and not `consul agent`",
            "If a script starts the agent, let it use `exec`.",
        )
    try:
        values: dict[str, Any] = parse(agent_flags.flags(), words[1:])[0]
    except BadFlag as error:
        raise Failure(f"Error: Lictor lacks a flag of {UNIT}: {error}") from error
    if values["dev"] or values["config_format"]:
        raise Failure(f"Error: {UNIT} has -dev or -config-format; restart it without")
    for path in values[agent_flags.PATHS]:
        if not re.fullmatch(r"[\w/.+@-]+", path):
            raise Failure(f"Error: a unit cannot name {path}; restart Consul with another path")
    return values


def _own_files(drop_ins: list[str]) -> tuple[str, ...]:
    """The drop-ins of a name also apply to the unit that has it as an alias."""
    paths = [Path(it) for it in drop_ins if Path(it).parent.name == GUARD.parent.name]
    if foreign := [str(it) for it in paths if it.parent != GUARD.parent]:
        raise Failure(f"Error: {foreign[0]} would apply to Lictor; move it to {GUARD.parent}")
    if os.path.lexists(layout.UNITS / UNIT):
        paths.append(layout.UNITS / UNIT)
    return tuple(str(it) for it in paths if it != GUARD)


def _move_settings(config: AgentConfig, data_dir: Path) -> dict[str, object]:
    """Consul's data has its members and its current gossip key, and Lictor's starts empty."""
    settings: dict[str, object] = {"data_dir": str(layout.DATA), "consul_data_dir": str(data_dir)}
    with suppress(FileNotFoundError):
        settings["encrypt"] = json.loads((data_dir / "serf/local.keyring").read_bytes())[0]
    gossip_log = (data_dir / GOSSIP_LOG).read_text(errors="replace")
    if not config.retry_join:
        settings["retry_join"] = translation.known_members(gossip_log, config.node_name)
    if config.retry_join_wan or config.primary_datacenter != config.datacenter:
        echo("Warning: Lictor reaches no datacenter that still runs Consul", err=True)
    return settings


def _rehearse(snapshot: bytes, config: AgentConfig, *, accept_loss: bool) -> State:
    """Decide as the import will."""
    try:
        _, state, losses = load(BytesIO(snapshot))
    except Damaged as error:
        raise Failure(f"Error: Consul's state cannot be imported: {error}") from error
    changed = differences(state, (config.api_compatibility == "1.22",))
    report = report_of(losses, changed, accept_loss=accept_loss)
    echo(*(f"Warning: {line(each)}" for each in report.findings), err=True)
    if report.refused:
        raise Failure(
            "Error: the move could widen access, so nothing was changed",
            "Change those records in Consul, or add -accept-loss on every server.",
        )
    return state


def _servers(state: State) -> Iterator[str]:
    """The names of Consul's servers. One that has moved has failed there, but has its port open."""
    for row in state.services.rows.values():
        if row.service.id != SERVER_SERVICE or (health := health_of(row.node, state)) is None:
            continue
        node = state.nodes.rows[row.node.lower()]
        if health.status == CRITICAL:
            try:
                socket.create_connection((node.address, row.service.port), PROBE_TIMEOUT).close()
            except OSError as error:
                raise Failure(
                    f"Error: the server {node.name} is down, and the move needs every server",
                    f"Start it, or run `consul force-leave {node.name}`.",
                ) from error
        yield node.name
