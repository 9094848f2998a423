"""Plans a host's split for a live migration, and its end. Raises Failure or ClientError.

Invariants
    I1  A server leaves only after its successor on this host votes.
    I2  Each plan has only what is left, and the record goes last. So a repeated command completes
        an interrupted one.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from uuid import uuid4

import msgspec

from lictor import shell
from lictor.cli.commands.install import system
from lictor.cli.commands.install.changes import (
    Call,
    Change,
    MakeDirectory,
    Remove,
    Run,
    Write,
    systemctl,
)
from lictor.cli.commands.install.layout import AGENT_UNIT, UNITS
from lictor.cli.commands.install.preview import port_problems
from lictor.daemon.host_env import load_on_host
from lictor.process.errors import Failure
from lictor.registry.config import Listen
from lictor.registry.config.legacy import put

from . import cluster
from .inspection import Running, consul_pid, lictor_key, settled_consul_pid
from .move import stop_consul
from .record import CLIENT_DROP_IN, MOVE, SPLIT, UNIT, Replaced, Split
from .split import (
    CONSUL,
    LICTOR,
    Side,
    client_drop_in,
    consul_settings,
    lictor_settings,
    side_files,
    start_flags,
)
from .way_back import plan_renewal


def new_split(agent: Running, consul: Replaced, program: Path) -> Split | None:
    """What this host needs for the move; ``None`` for a client whose servers are not split."""
    config, ports = agent.config, agent.servers
    hosts, files = sorted(ports), dict[str, str]()
    if not (config.server or CONSUL.gossip_port in ports.values()):
        return None
    token = str(uuid4()) if config.server and config.acl.enabled else ""
    if config.server:
        given = dict(agent.given) | ({"encrypt": agent.key} if agent.key else {})
        if token:
            put(given, "acl.tokens.agent", token)
        sides = {CONSUL: (consul_settings(given, config, hosts, agent.version), consul.program)}
        if not agent.own.get("retry_join"):  # or else Lictor has servers elsewhere
            given["encrypt"] = lictor_key(agent)
            management = cluster.connection().read_token()
            sides[LICTOR] = (
                lictor_settings(given, config, hosts, management=management),
                str(program),
            )
        for side, (settings, path) in sides.items():
            _require_room(side, json.dumps(settings))
            files |= side_files(side, settings, path, consul)
    return Split(
        node=config.node_name,
        gossip_address=Listen(config.advertise_lan, config.ports.serf_lan).text,
        words=agent.words,
        group=agent.group,
        data_dir=consul.data_dir,
        dependents=consul.dependents,
        token=token,
        files=files,
        drop_in=client_drop_in([consul.program, *agent.words], config, hosts),
        start_flags=start_flags(config, hosts, Path(consul.working_directory)),
    )


def _require_room(side: Side, settings: str) -> None:
    if side.data_dir.exists():
        raise Failure(f"Error: {side.data_dir} is left from another move; move it away")
    if problems := port_problems(
        load_on_host(paths=(), fragments=[settings]).config, as_server=True
    ):
        raise Failure("Error: the move cannot listen on these addresses:", *problems)


def _sides(split: Split) -> list[Side]:
    return [side for side in (LICTOR, CONSUL) if str(side.config_file) in split.files]


def _raft_folders(split: Split) -> tuple[Path, Path]:
    """The Raft folder of Consul's original server, and its path while that agent is a client."""
    return Path(split.data_dir, "raft"), Path(split.data_dir, "raft.before-move")


def plan_split(split: Split) -> Iterator[Change]:
    """The changes that start both servers, and leave Consul's agent a client."""
    if not SPLIT.exists():
        yield MakeDirectory(MOVE, 0o750, group=split.group)
        yield Write(SPLIT, msgspec.json.encode(split), 0o600)
    raft, saved = _raft_folders(split)
    is_server = bool(split.files) and raft.exists()
    if is_server and not CLIENT_DROP_IN.exists():
        if split.token:
            yield Call("Create a token for the two servers", lambda _: cluster.create_token(split))
        for path, text in split.files.items():
            is_unit = Path(path).parent == UNITS
            yield Write(Path(path), text.encode(), 0o644 if is_unit else 0o640, split.group)
        yield systemctl("daemon-reload")
        yield systemctl("enable", "--now", *(side.unit for side in _sides(split)))
        if LICTOR in _sides(split):
            wait = partial(cluster.await_answer, LICTOR.unit, side=LICTOR)
            yield Call(f"Wait for {split.node}-{LICTOR.name}", wait)
        yield _await_voter(f"{split.node}-{CONSUL.name}", CONSUL.unit)  # I1
    if is_server or not CLIENT_DROP_IN.exists():
        yield Write(CLIENT_DROP_IN, split.drop_in.encode())
        yield systemctl("daemon-reload")
    if is_server:
        yield stop_consul(leaves=True)
        yield Run(("mv", "-T", str(raft), str(saved)))
    if is_server or not consul_pid():
        yield systemctl("start", "--no-block", UNIT, *split.dependents)
        yield Call("Wait for Consul's client agent", partial(cluster.await_answer, UNIT))


def next_steps(split: Split | None) -> list[str]:
    """What follows on a host that cannot be swapped yet."""
    if split is None:
        return ["No migration runs yet. Run this command on Consul's servers, and start one there."]
    if not split.files:
        return ["This host reaches the new servers. Repeat this command once the migration runs."]
    own = [f"-http-addr=http://{LICTOR.http}"] if LICTOR in _sides(split) else []
    token = cluster.connection().token_file or "FILE"
    words = [*own, *([f"-consul-token-file={token}"] if split.token else []), *split.start_flags]
    return [
        "This host is split. It cannot see whether the others reach its new ports, so run this",
        "command on a client now. Once all servers are split, start the migration on one of them:",
        f"  {shell.join(['lictor', 'migrate', 'start', *words])}",
        "Then repeat this command on one host at a time.",
    ]


def plan_merge(split: Split) -> Iterator[Change]:
    """The changes after the finish: the swapped agent becomes the host's server."""
    if LICTOR in _sides(split):
        # until it is admitted, the agent reaches no leader
        side = LICTOR if system.unit_state(LICTOR.unit).has_process else None
        if not cluster.is_voter(split.node, side):
            yield systemctl("restart", "--job-mode=ignore-dependencies", AGENT_UNIT)
            if split.token:
                yield Call(
                    f"Admit {split.node}", partial(cluster.admit, split.node, LICTOR, AGENT_UNIT)
                )
            yield _await_voter(split.node, AGENT_UNIT)  # I1
        yield from _remove_side(LICTOR, leaves=True)
        yield Remove(LICTOR.data_dir)
    yield from _remove_side(CONSUL, leaves=False)
    yield from _forget(split, AGENT_UNIT)


def plan_unsplit(split: Split) -> Iterator[Change]:
    """The changes after an abort: Consul's agent runs as it did before the move."""
    raft, saved = _raft_folders(split)
    is_running, starts_as_client = bool(settled_consul_pid()), CLIENT_DROP_IN.exists()
    if is_running and starts_as_client and cluster.is_mirrored():
        raise Failure(
            "Error: this host is back on Consul, and the migration still runs",
            "Once all hosts are back, run `lictor migrate abort`, and then this command again.",
        )
    yield from plan_renewal(split.data_dir)
    yield from _remove_side(LICTOR, leaves=False)
    if saved.exists():
        yield Run(("mv", "-T", str(saved), str(raft)))
    yield from (Remove(CLIENT_DROP_IN), systemctl("daemon-reload"))
    if split.files:
        # An agent that is stopped now may start as a client before the drop-in is gone.
        may_be_client = not cluster.is_voter(split.node) if is_running else starts_as_client
        if may_be_client:
            yield stop_consul(leaves=True)
        yield systemctl("start", "--no-block", UNIT, *split.dependents)
        yield _await_voter(split.node, UNIT, (CONSUL, split.gossip_address))  # I1
        yield from _remove_side(CONSUL, leaves=True)
        yield from (Remove(side.data_dir) for side in _sides(split))
    yield from _forget(split, UNIT)


def _await_voter(node: str, unit: str, join: tuple[Side, str] | None = None) -> Call:
    return Call(f"Wait until {node} votes", partial(cluster.await_voter, node, unit, join=join))


def _remove_side(side: Side, *, leaves: bool) -> Iterator[Change]:
    if (UNITS / side.unit).exists():
        if leaves and system.unit_state(side.unit).has_process:
            yield Call(f"Let the server of {side.unit} leave", lambda _: cluster.leave(side))
        yield systemctl("disable", "--now", side.unit)
        yield Remove(UNITS / side.unit)


def _forget(split: Split, agent_unit: str) -> Iterator[Change]:
    yield systemctl("daemon-reload")
    if split.files:  # the server that has left may have been the leader
        yield Call("Wait for a leader", partial(cluster.await_answer, agent_unit))
    if split.token:
        yield Call("Delete the token of the two servers", lambda _: cluster.delete_token(split))
    yield Remove(MOVE)
