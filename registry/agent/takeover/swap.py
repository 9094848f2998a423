"""Copies a Consul agent's node ID, registrations and tokens into Lictor's data directory.

The agent that ran last has the truth. Each start of Consul appends members to its gossip log, so a
digest of those identifies a run. Each run is taken over once, and recorded after all other files,
so that an interrupted copy is repeated.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import structlog

from lictor.registry.agent.acl import token_store
from lictor.registry.agent.persistence import file_name
from lictor.registry.agent.validation import check_type
from lictor.registry.compat.encoding import encode_json
from lictor.registry.config import AgentConfig
from lictor.registry.config.consul_directory import GOSSIP_LOG, is_on_volume
from lictor.registry.errors import InvalidConfig
from lictor.registry.hosts.credentials import read_credentials
from lictor.registry.membership.addresses import parse_address
from lictor.registry.membership.errors import InvalidAddress
from lictor.runtime.interfaces import Disk, Runtime

from .files import AgentFiles, read_agent_files

log = structlog.get_logger("agent")

RUNS_FILE: Final = "consul-runs.json"
"""The digests of the runs that were taken over, oldest first."""
MAX_RUNS: Final = 64

_REPLACED: Final = ("services", "checks/state", "checks", "removals", "listeners", "ports")
_KEYRINGS: Final = frozenset({"local.keyring", "remote.keyring"})
_MEMBER: Final = "alive: "


class _Run(NamedTuple):
    """A run of Consul's agent that has not been taken over."""

    digest: str
    earlier: list[str]
    """The digests of the runs that have been."""
    address: str
    """Its gossip address; empty if the log was compacted after a leave."""


def check_takeover(config: AgentConfig, disk: Disk) -> None:
    """Raise what :func:`take_over` would once Consul's agent has stopped. Writes nothing."""
    with _naming(Path(config.consul_data_dir)):
        if (run := _new_run(config, disk)) is not None:
            _read(config, disk, run)


async def take_over(config: AgentConfig, runtime: Runtime) -> None:
    """Copy ``consul_data_dir``, unless Consul has not run since the last copy. Blocks.

    Raises:
        InvalidConfig: it cannot be taken over whole. Nothing was written.
        OSError: a file cannot be read or written.
    """
    disk, source, target = runtime.disk, Path(config.consul_data_dir), Path(config.data_dir)
    with _naming(source):
        if (run := _new_run(config, disk)) is None:
            return
        await _require_stopped(runtime, run.address)
        files, node_id = _read(config, disk, run)
    _write_registrations(disk, target, files)
    tokens = _write_tokens(config, disk, files)
    if is_on_volume(config.data_dir, config.consul_data_dir):
        for name in _KEYRINGS.intersection(disk.names(source / "serf")):
            disk.write_atomic(target / "serf" / name, disk.read(source / "serf" / name))
    disk.write_atomic(target / "node-id", node_id.encode())
    disk.write_atomic(
        target / RUNS_FILE, msgspec.json.encode([*run.earlier, run.digest][-MAX_RUNS:])
    )
    log.info(
        "took over from consul",
        path=str(source),
        services=len(files.services),
        checks=len(files.checks),
        tokens=tokens,
    )


@contextmanager
def _naming(source: Path) -> Iterator[None]:
    try:
        yield
    except InvalidConfig as error:
        raise error.reworded(f"Cannot take over {source}: {error}") from error


def _new_run(config: AgentConfig, disk: Disk) -> _Run | None:
    source, node = Path(config.consul_data_dir), config.node_name
    runs, members = _recorded_runs(disk, Path(config.data_dir)), _members(disk, source)
    if members is None:
        if runs:
            return None  # the host has moved for good
        raise InvalidConfig(f"it has no {GOSSIP_LOG}, so no Consul agent has run there")
    digest = sha256("\n".join(members).encode()).hexdigest()
    if digest in runs:
        return None
    if disk.names(source / "raft") and not config.server:
        raise InvalidConfig(
            'it is a server\'s; see "Start the servers" in docs/guides/migrating.md'
        )
    if runs and config.server:
        raise InvalidConfig(
            "its server has run since the import, so each side may have writes that the other "
            f"lacks. Remove consul_data_dir, or empty {config.data_dir} and import a new snapshot"
        )
    addresses = {name: address for name, _, address in (it.rpartition(" ") for it in members)}
    # A container gets a new host name at each start, and keeps its node ID.
    if addresses and node not in addresses and not is_on_volume(config.data_dir, str(source)):
        raise InvalidConfig(
            f'its agent was not called "{node}"; use the same node_name, or rename it in Consul'
        )
    return _Run(digest, runs, addresses.get(node, ""))


def _read(config: AgentConfig, disk: Disk, run: _Run) -> tuple[AgentFiles, str]:
    """Consul's files, and the node ID."""
    files = read_agent_files(disk, Path(config.consul_data_dir))
    _require_scripts(config, files)
    return files, _node_id(config, disk, files, is_first=not run.earlier)


def _recorded_runs(disk: Disk, target: Path) -> list[str]:
    try:
        return msgspec.json.decode(disk.read(target / RUNS_FILE), type=list[str])
    except FileNotFoundError:
        return []
    except (ValueError, msgspec.DecodeError) as error:
        raise InvalidConfig(
            f"{target / RUNS_FILE} is damaged. Remove consul_data_dir to keep this agent's "
            "registrations, or delete that file to replace them with Consul's."
        ) from error


def _members(disk: Disk, source: Path) -> list[str] | None:
    """The name and address of each member that Consul has met; ``None`` without a gossip log."""
    try:
        lines = disk.read(source / GOSSIP_LOG).decode(errors="replace").split("\n")
    except FileNotFoundError, NotADirectoryError:
        return None
    return [line.removeprefix(_MEMBER) for line in lines[:-1] if line.startswith(_MEMBER)]


async def _require_stopped(runtime: Runtime, address: str) -> None:
    """Consul locks no file, but holds its gossip port while it runs."""
    if not address:
        return
    try:
        host, port = parse_address(address, 0)
        listener = await runtime.network.serve_stream(asyncio.Protocol, host, port)
    except InvalidAddress as error:
        raise InvalidConfig(f"{GOSSIP_LOG} is damaged: {error}") from error
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise InvalidConfig(
                f"its agent still runs at {address}; end it with `consul leave`"
            ) from error
        log.debug("gossip port not probed", address=address, error=str(error))  # behind NAT
    else:
        await listener.close()


def _require_scripts(config: AgentConfig, files: AgentFiles) -> None:
    """A restart would drop a disabled check, and its instance would then count as healthy."""
    scripts = [
        check_id
        for check_id, each in files.checks.items()
        if each.chk_type is not None and check_type(each.chk_type) in ("script", "docker")
    ]
    if scripts and not config.enable_script_checks:
        raise InvalidConfig(
            "these checks run commands and were registered over HTTP, which needs "
            f"enable_script_checks: {', '.join(sorted(scripts))}"
        )


def _node_id(config: AgentConfig, disk: Disk, files: AgentFiles, *, is_first: bool) -> str:
    node_id, target = config.node_id or files.node_id, Path(config.data_dir)
    if not node_id:
        raise InvalidConfig("it has no file node-id; set the node_id that Consul's agent had")
    is_used = is_first and "node-id" in disk.names(target)
    if is_used and disk.read(target / "node-id").strip() != node_id.encode():
        raise InvalidConfig(f"{target} belongs to another node already; give an empty data_dir")
    return node_id


def _write_registrations(disk: Disk, target: Path, files: AgentFiles) -> None:
    folders: dict[str, Mapping[str, object]] = {
        "services": files.services,
        "checks": files.checks,
        "checks/state": files.states,
    }
    contents = {
        target / folder / file_name(id_): encode_json(record)
        for folder, records in folders.items()
        for id_, record in records.items()
    }
    for folder in _REPLACED:
        paths = (target / folder / name for name in disk.names(target / folder) if name != "state")
        stale = [path for path in paths if path not in contents]
        for path in stale:
            disk.remove(path)
        if stale and folder in ("services", "checks"):
            log.warning("registrations dropped, as consul ran later", kind=folder, count=len(stale))
    for path, content in contents.items():
        disk.write_atomic(path, content, mode=0o600)


def _write_tokens(config: AgentConfig, disk: Disk, files: AgentFiles) -> list[str]:
    """Store the tokens that Consul would load, which override the configured ones; name them."""
    consul_loads_them = config.has_token_persistence and config.acl.enable_token_persistence
    tokens = dict(files.tokens) if consul_loads_them else {}
    held = read_credentials(config.data_dir, disk.read)
    if held is not None and held.enrollment is not None:
        tokens.pop("agent", None)  # it would override the one that the cluster has issued
    histories = {
        name: token_store.History(token_store.digest(getattr(config.acl.tokens, name)))
        for name in tokens
    }
    token_store.TokenStore(disk, Path(config.data_dir)).save(tokens, histories)
    return sorted(tokens)
