"""Finds out how this host's Consul runs, and whether it can be replaced. It changes nothing.

Functions raise Failure, ClientError, InvalidConfig or OSError.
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
from time import sleep
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from lictor.cli.commands.agent import flags as agent_flags
from lictor.cli.commands.install import layout, system
from lictor.cli.commands.install.readiness import programs_resolve
from lictor.cli.commands.install.survey import as_written, merged
from lictor.cli.commands.snapshot.contents import load
from lictor.cli.console.flags import split, values_of
from lictor.daemon.host_env import load_on_host
from lictor.process.errors import BadFlag, Failure
from lictor.process.terminal import echo
from lictor.registry.config import AgentConfig, Listen, sources
from lictor.registry.config.consul_directory import GOSSIP_LOG
from lictor.registry.config.legacy import lookup, put
from lictor.registry.config.startup_checks import lacks_default_policy
from lictor.registry.model.records import CRITICAL
from lictor.registry.server.reconcile import SERVER_SERVICE, health_of
from lictor.registry.snapshots.archive import Damaged
from lictor.registry.snapshots.consul.differences import differences
from lictor.registry.snapshots.losses import line, report_of
from lictor.registry.state.store import State
from lictor.shell import command_line

from . import cluster, process, translation
from .raft_copy import as_user, export_consul
from .record import FLAGS, GUARD, SNAPSHOT, UNIT, UNTIL_FINISH, Replaced, read_split
from .split import CONSUL, LICTOR, derived_key, is_moving

MESH_BY_DEFAULT: Final = (1, 14)
"""From this version on, Consul has a mesh unless it is turned off."""
START_PATIENCE: Final = 15
"""Seconds for which a command waits for Consul's agent to finish starting or stopping."""
_AS_CLIENT: Final[dict[str, object]] = {"server": False, "auto_encrypt.allow_tls": False}


def properties(unit: str, *names: str) -> dict[str, str]:
    """The properties ``names`` of ``unit``, from ``systemctl show``."""
    shown = system.run("systemctl", "show", f"--property={','.join(names)}", unit)
    return dict(row.split("=", 1) for row in shown.splitlines())


def consul_pid() -> int:
    """The process ID of Consul's agent; 0 if the agent does not run."""
    unit = properties(UNIT, "Id", "MainPID")
    return int(unit["MainPID"]) if unit["Id"] == UNIT else 0


def settled_consul_pid() -> int:
    """Like :func:`consul_pid`, but first wait for an agent that is starting or stopping.

    A unit that requires Consul starts the agent at any time, so a process may not answer yet.
    """
    for _ in range(START_PATIENCE):
        if not (pid := consul_pid()) or cluster.knows_leader():
            return pid
        sleep(1)
    return consul_pid()  # the caller's next request reports what is wrong


def running_dependents(unit: str) -> tuple[str, ...]:
    """The running services that want or require ``unit``."""
    names = " ".join(properties(unit, "RequiredBy", "WantedBy", "BoundBy").values()).split()
    services = sorted({it for it in names if it.endswith(".service")})
    states = {it: properties(it, "ActiveState")["ActiveState"] for it in services}
    return tuple(it for it in services if states[it] in {"active", "activating", "reloading"})


class Running(NamedTuple):
    """Consul's agent, as it was started."""

    pid: int
    program: str
    version: tuple[int, ...]
    group: str
    directory: Path
    words: tuple[str, ...]
    flags: dict[str, Any]
    given: dict[str, Any]
    """The agent's settings, merged from its files and flags."""
    config: AgentConfig
    key: str
    """The agent's current gossip key, which only its data may have; empty if there is none."""
    own: dict[str, Any]
    """The settings in Lictor's folder, which override all others."""
    servers: dict[str, int]
    """For a live migration, the gossip port at each address of a server."""


def running_agent(pid: int, *, live: bool) -> Running:
    """The agent that runs as ``pid``."""
    proc, split = Path(f"/proc/{pid}"), read_split()
    name, *words = os.fsdecode((proc / "cmdline").read_bytes()).split("\0")[:-1]
    flags = _flags(name, list(split.words) if split else words)
    directory = (proc / "cwd").readlink()
    flags[agent_flags.PATHS] = paths = [directory / it for it in flags[agent_flags.PATHS]]
    settings = agent_flags.settings(flags)
    with chdir(directory):
        config = load_on_host(paths=paths, fragments=flags["hcl"], flags=settings).config
    given = sources.merge(as_written(paths, flags["hcl"]), sources.from_flags(settings))
    program = str((proc / "exe").readlink()).removesuffix(" (deleted)")
    said = system.run(*as_user(proc.owner()), program, "version")
    version = tuple(map(int, re.findall(r"\d+", said)[:2]))
    if version >= MESH_BY_DEFAULT and lookup(given, "connect.enabled") is None:
        put(given, "connect.enabled", value=True)
    key, data_dir = config.encrypt, directory / config.data_dir
    with suppress(FileNotFoundError):
        key = json.loads((data_dir / "serf/local.keyring").read_bytes())[0]
    if not live and (split or is_moving(_gossip_log(data_dir))):
        raise Failure("Error: a live move of this datacenter has begun; add -live")
    if live:
        if config.retry_join_wan or config.primary_datacenter != config.datacenter:
            raise Failure("Error: a federated Consul can only move by snapshot")
        cluster.require_permissions(config)
    own = merged([layout.CONFIG] if layout.CONFIG.is_dir() else [])
    servers = cluster.server_ports() if live else {}
    split_hosts = [host for host, port in servers.items() if port == CONSUL.gossip_port]
    cluster.require_open(split_hosts, [CONSUL] if own.get("retry_join") else [CONSUL, LICTOR])
    return Running(
        pid=pid,
        program=program,
        version=version,
        group=proc.group(),
        directory=directory,
        words=split.words if split else tuple(words),
        flags=flags,
        given=given,
        config=config,
        key=key,
        own=own,
        servers=servers,
    )


def inspect_consul(agent: Running, *, live: bool, accept_loss: bool) -> Replaced:
    """Build the record from which ``agent`` is replaced. Print what will not carry over."""
    shown = properties(UNIT, "DynamicUser", "User", "DropInPaths", "UnitFileState")
    if shown["DynamicUser"] == "yes":
        raise Failure(f"Error: {UNIT} has DynamicUser; give it a user of its own")
    owner = Path(f"/proc/{agent.pid}")
    if (shown["User"] or "root") not in {owner.owner(), str(owner.stat().st_uid)}:
        raise Failure(
            f"Error: Consul runs as {owner.owner()}, but {UNIT} does not start it as that user",
            f"Give the unit User={owner.owner()}, and restart it. Lictor takes the unit's user.",
        )
    unit = translation.sections(system.run("systemctl", "cat", UNIT))
    for name in translation.hooks(unit):
        echo(f"Warning: the command in {name} of {UNIT} will no longer run", err=True)
    config, data_dir = agent.config, agent.directory / agent.config.data_dir
    consul = Replaced(
        program=agent.program,
        user=owner.owner(),
        working_directory=str(agent.directory),
        data_dir=str(data_dir),
        config_paths=tuple(map(str, agent.flags[agent_flags.PATHS])),
        settings={},
        unit_lines=translation.dependencies(unit),
        service_lines=translation.environment(unit),
        own_files=_own_files(shown["DropInPaths"].split()),
        is_enabled=shown["UnitFileState"] == "enabled",
        dependents=running_dependents(UNIT),
        had_names=programs_resolve(config),
        is_live=live,
        license_variables=translation.license_variables(
            process.environment(agent.pid), agent.given.get("license_path", ""), agent.directory
        ),
    )
    # The names sort as Consul applies the sources, and before the operator's own files.
    files = {f"{FLAGS}-{at}.hcl": text for at, text in enumerate(agent.flags["hcl"])}
    if given := agent_flags.settings(agent.flags):
        files[f"{FLAGS}.hcl"] = translation.hcl(given)
    moved = _move_settings(agent, data_dir)
    if live:
        moved["encrypt"] = lictor_key(agent)
        if agent.own.get("retry_join"):  # Lictor has servers elsewhere
            moved |= _AS_CLIENT
        else:
            hosts = sorted(agent.servers)
            moved["retry_join"] = [Listen(it, config.ports.serf_lan).text for it in hosts]
            for_now = _AS_CLIENT | {"consul_data_dir": moved.pop("consul_data_dir")}
            for_now["retry_join"] = LICTOR.join_addresses(hosts)
            files[UNTIL_FINISH] = translation.hcl(for_now)
    elif config.server:
        state = _rehearse(export_consul(consul, pid=agent.pid), accept_loss=accept_loss)
        count = max(len(list(_servers(state))), config.bootstrap_expect)
        moved |= {"bootstrap_expect": count}
        moved |= {"import_snapshot": str(SNAPSHOT), "import_accept_loss": accept_loss}
    return replace(consul, settings=files | {"02-consul-move.hcl": translation.hcl(moved)})


def manual_swap(paths: list[str]) -> Replaced:
    """The record for a host whose unit was made by hand. That unit's own settings stay."""
    own = merged([layout.CONFIG])
    if consul_pid() or own.get("data_dir") != str(layout.DATA):
        raise Failure(
            f"Error: `lictor install` did not write {layout.UNITS / layout.AGENT_UNIT}",
            f"It can take that unit over if Consul is stopped, and data_dir is {layout.DATA}.",
        )
    unit = translation.sections((layout.UNITS / layout.AGENT_UNIT).read_text())
    shown = properties(UNIT, "Id", "DropInPaths")
    return Replaced(
        program="",
        user=layout.DATA.owner(),
        working_directory="/",
        data_dir=own.get("consul_data_dir", ""),
        config_paths=tuple(paths),
        settings={},
        unit_lines=translation.dependencies(unit),
        service_lines=translation.environment(unit),
        own_files=_own_files(shown["DropInPaths"].split()) if shown["Id"] == UNIT else (),
        is_enabled=True,
        dependents=(),
        is_live=True,
    )


def lictor_key(agent: Running) -> str:
    """The gossip key of Lictor's side in a live migration."""
    if key := agent.own.get("encrypt"):
        return str(key)
    if not agent.key:
        raise Failure(
            "Error: Consul has no gossip key, and only a key keeps the two sides apart",
            f"On every host, set `encrypt` in {layout.CONFIG}/key.hcl to one from `lictor keygen`.",
        )
    return derived_key(agent.key)


def _gossip_log(data_dir: Path) -> str:
    return (data_dir / GOSSIP_LOG).read_text(errors="replace")


def _flags(program: str, words: list[str]) -> dict[str, Any]:
    if words[:1] != ["agent"]:
        raise Failure(
            f"Error: the main process of {UNIT} is {program}, and not `consul agent`",
            "If a script starts the agent, let it use `exec`.",
        )
    try:
        known = agent_flags.flags()  # Consul takes the last of a repeated flag
        values: dict[str, Any] = values_of(known, split(known, words[1:]).flags)
    except BadFlag as error:
        raise Failure(f"Error: Lictor lacks a flag of {UNIT}: {error}") from error
    if values["dev"] or values["config_format"]:
        raise Failure(f"Error: {UNIT} has -dev or -config-format; restart it without")
    for path in values[agent_flags.PATHS]:
        if not re.fullmatch(r"[\w/.+@-]+", path):
            raise Failure(f"Error: a unit cannot name {path}; restart Consul with another path")
    return values


def _own_files(drop_ins: list[str]) -> tuple[str, ...]:
    """Consul's unit files to move away, since they would apply to Lictor through the alias."""
    paths = [Path(it) for it in drop_ins if Path(it).parent.name == GUARD.parent.name]
    if foreign := [str(it) for it in paths if it.parent != GUARD.parent]:
        raise Failure(f"Error: {foreign[0]} would apply to Lictor; move it to {GUARD.parent}")
    if os.path.lexists(layout.UNITS / UNIT):
        paths.append(layout.UNITS / UNIT)
    return tuple(str(it) for it in paths if it != GUARD)


def _move_settings(agent: Running, data_dir: Path) -> dict[str, object]:
    """The settings that the move adds, such as the members and the key from Consul's data."""
    config = agent.config
    settings: dict[str, object] = {"data_dir": str(layout.DATA), "consul_data_dir": str(data_dir)}
    settings |= {"bootstrap": False, "bootstrap_expect": 0}
    if agent.key:
        settings["encrypt"] = agent.key
    if lookup(agent.given, "connect.enabled"):
        settings["connect.enabled"] = True
    if lacks_default_policy(config) and lookup(agent.own, "acl.default_policy") is None:
        settings["acl.default_policy"] = "allow"
        echo(
            'Warning: Consul has no acl.default_policy, so Lictor gets "allow", as Consul assumed. '
            "A request without a token can read and write whatever no rule denies.",
            err=True,
        )
    if not config.retry_join:
        settings["retry_join"] = translation.known_members(_gossip_log(data_dir), config.node_name)
    if config.retry_join_wan or config.primary_datacenter != config.datacenter:
        echo("Warning: Lictor reaches no datacenter that still runs Consul", err=True)
    return settings


def _rehearse(snapshot: bytes, *, accept_loss: bool) -> State:
    """Import ``snapshot`` in memory, and refuse the move if the real import would refuse it."""
    try:
        _, state, losses = load(BytesIO(snapshot))
    except Damaged as error:
        raise Failure(f"Error: Consul's state cannot be imported: {error}") from error
    changed = differences(state)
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
                socket.create_connection(
                    (node.address, row.service.port), cluster.PROBE_TIMEOUT
                ).close()
            except OSError as error:
                raise Failure(
                    f"Error: the server {node.name} is down, and the move needs every server",
                    f"Start it, or run `{command_line('consul force-leave {}', node.name)}`.",
                ) from error
        yield node.name
