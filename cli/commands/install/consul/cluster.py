"""The requests of a move to this host's agents, with the token of the environment.

Functions raise Failure or ClientError.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterable, Sequence
from hashlib import sha256
from itertools import product
from pathlib import Path
from time import monotonic, sleep  # noqa: TID251 - a command has no Runtime
from typing import Any, Final

import structlog
from msgspec.structs import replace

from lictor.cli.commands.init.access import retry
from lictor.cli.commands.install import system
from lictor.cli.commands.install.layout import DATA
from lictor.cli.commands.install.plan import local
from lictor.cli.commands.migrate.client import MIGRATION
from lictor.client.errors import AgentError, PermissionDenied, Refused
from lictor.client.http import agent_socket
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings, with_environment
from lictor.daemon.hosts.former_members import ask_for_members, former_members
from lictor.process.errors import Failure
from lictor.registry.cluster.affiliation import is_server
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.membership.keyring import Keyring, decode_key
from lictor.registry.model.migration.record import MIRROR_CHECK
from lictor.registry.model.server_tags import cluster_id_of
from lictor.runtime.system import system_runtime

from .record import Split
from .split import Side
from .translation import quoted

LEAVE_TIMEOUT: Final = 60.0
PROBE_TIMEOUT: Final = 2.0
SERVERS_PATIENCE: Final = 30
"""Seconds that a client waits for Consul's servers to stop."""


def connection() -> ConnectionSettings:
    """The agent's address and token as Consul's commands find them, without Lictor's socket."""
    return with_environment({}, {**os.environ, agent_socket.VARIABLE: ""})


def _agent(side: Side | None = None) -> HTTPClient:
    own = connection()
    return HTTPClient(
        ConnectionSettings(address=side.http, token=own.read_token()) if side else own
    )


def require_permissions(config: AgentConfig) -> None:
    """Check that the token may do all that the move needs on this host."""
    if not config.acl.enabled:
        return
    needed = [("agent", config.node_name, "write"), ("node", "", "read"), ("operator", "", "read")]
    needed += [("acl", "", "write")] if config.server else []
    body = [dict(zip(("Resource", "Segment", "Access"), it, strict=True)) for it in needed]
    answers = _agent().post("/v1/internal/acl/authorize", body=body).value()
    if lacking := [f"{it['Resource']}:{it['Access']}" for it in answers if not it["Allow"]]:
        raise Failure(
            f"Error: the token lacks {', '.join(lacking)}",
            "Set CONSUL_HTTP_TOKEN_FILE to a file with a management token of Consul.",
        )


def server_ports() -> dict[str, int]:
    """The highest gossip port of a server of Consul, for each address that has one."""
    members = sorted(_agent().get("/v1/agent/members").value(), key=lambda it: it["Port"])
    servers = (it for it in members if it["Tags"].get("role") == "consul")
    return {it["Addr"]: it["Port"] for it in servers if it["Status"] != MemberStatus.LEFT}


def require_open(hosts: Iterable[str], sides: Sequence[Side]) -> None:
    """Check that this host reaches the servers ``sides`` on ``hosts``, which they cannot check."""
    for host, side, port in product(hosts, sides, (8300, 8301)):
        address = Listen(host, port + side.offset)
        try:
            socket.create_connection(address, PROBE_TIMEOUT).close()
        except OSError as error:
            raise Failure(
                f"Error: this host cannot connect to {address.text}: {error.strerror or error}",
                f"Open the ports of the move for TCP and UDP, and check {side.unit} there.",
            ) from error


def require_servers_moved(config: AgentConfig) -> None:
    """Check that Consul's client has no leader. Its servers may be moving at this moment."""
    for _ in range(SERVERS_PATIENCE):
        if not _has_leader(config):
            return
        sleep(1)
    raise Failure("Error: Consul's servers still run; run this command on them first")


def require_all_returned(config: AgentConfig, key: str) -> None:
    """Check that no server has the data of an earlier move, which would replace Consul's.

    A Consul without a leader takes no write, so this host may then join that server again.
    """
    former = max(DATA.parent.glob(f"{DATA.name}.[0-9]*T*"), default=None)
    if former is None or (config.listeners.http and not _has_leader(config)):
        return
    servers = (
        it for it in members_seen(config, key, former) if is_server(it) and cluster_id_of(it.tags)
    )
    if names := sorted({it.name for it in servers}):
        raise Failure(
            f"Error: Lictor still runs on {', '.join(names)}, with the data of an earlier move",
            "That would replace Consul's later writes. Run `lictor install -uninstall` there.",
        )


def members_seen(
    config: AgentConfig, key: str, data_dir: Path, addresses: Sequence[str] = ()
) -> list[Member]:
    """The live members according to the agents that ``data_dir`` knows, and at ``addresses``."""

    async def ask() -> dict[str, list[Member]]:
        runtime = system_runtime(batched_udp=False)
        keyring = Keyring([decode_key(key)]) if key else None
        peers = list({*former_members(runtime, data_dir), *addresses})
        return await ask_for_members(config, runtime, keyring, peers)

    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # the pool would print
    return [member for members in asyncio.run(ask()).values() for member in members]


def answers(http: Sequence[Listen]) -> bool:
    """Whether an agent answers at one of these addresses, with any status. It needs no leader."""
    try:
        HTTPClient(ConnectionSettings(address=local(http).text)).get("/", timeout=PROBE_TIMEOUT)
    except AgentError as error:
        return isinstance(error, Refused)
    return True


def _has_leader(config: AgentConfig) -> bool:
    if not config.listeners.http:
        return False
    return knows_leader(HTTPClient(ConnectionSettings(address=local(config.listeners.http).text)))


def knows_leader(agent: HTTPClient | None = None) -> bool:
    """Whether ``agent`` answers and names a leader. By default, it is that of the environment."""
    try:
        return bool((agent or _agent()).get("/v1/status/leader", timeout=PROBE_TIMEOUT).decode(str))
    except AgentError:
        return False


def is_mirrored() -> bool:
    """Whether Consul's catalog has nodes of Lictor, as it has while a migration runs."""
    query = {"filter": f'CheckID == "{MIRROR_CHECK}"'}
    return bool(_agent().get("/v1/health/state/any", query).value())


def phase() -> str:
    """The phase of the live migration, as this host's Lictor agent knows it."""
    return str(_agent().get(MIGRATION).value()["Phase"])


def leave(side: Side | None = None) -> None:
    """Let the agent, or the server ``side``, leave its cluster and exit."""
    _agent(side).request("PUT", "/v1/agent/leave", timeout=LEAVE_TIMEOUT)


def is_voter(node: str, side: Side | None = None) -> bool:
    """Whether ``node`` votes in the cluster of this host's agent, or of the server ``side``."""
    servers = _agent(side).get("/v1/operator/raft/configuration").value()["Servers"]
    return any(it["Node"] == node and it["Voter"] for it in servers)


def await_voter(
    node: str, unit: str, timeout: float, *, join: tuple[Side, str] | None = None
) -> None:
    """Wait until ``node``, which runs as ``unit``, votes. ``join``: who asks it to join, where."""

    def check(_: float) -> None:
        if join and system.unit_state(join[0].unit).has_process:
            _agent(join[0]).put(f"/v1/agent/join/{join[1]}")
        if not is_voter(node):
            raise AgentError("check that the servers' ports are open between the hosts")

    try:
        retry(check, monotonic() + timeout)
    except AgentError as error:
        raise system.unit_failure(f"Error: {node} has no vote: {error}", unit) from error


def admit(node: str, side: Side, unit: str, timeout: float) -> None:
    """Have the cluster of the server ``side`` admit ``node``, which has started as ``unit``."""
    path = f"/v1/lictor/operator/raft/admit/{node}"
    try:
        retry(lambda limit: _agent(side).request("PUT", path, timeout=limit), monotonic() + timeout)
    except AgentError as error:
        raise system.unit_failure(f"Error: {node} is not admitted: {error}", unit) from error


def await_answer(unit: str, timeout: float, side: Side | None = None) -> None:
    """Wait until the agent reaches a leader, or until the server ``side`` answers at all."""
    path = "/v1/status/leader" if side else "/v1/operator/raft/configuration"
    try:
        retry(lambda limit: _agent(side).get(path, timeout=limit), monotonic() + timeout)
    except AgentError as error:
        raise system.unit_failure(f"Error: {unit} does not answer: {error}", unit) from error


def create_token(split: Split) -> None:
    """Create the agent token of the two servers. Not every node name can be a node identity."""
    agent, name = _agent(), f"lictor-move-{sha256(split.node.encode()).hexdigest()[:12]}"
    about = {"Description": f"The servers on {split.node} during the move to Lictor"}
    if all(it["Name"] != name for it in agent.get("/v1/acl/policies").value()):
        nodes = (quoted(f"{split.node}-{side}") for side in ("consul", "lictor"))
        rules = "".join(f'node {it} {{ policy = "write" }}\n' for it in nodes)
        rules += 'service_prefix "" { policy = "read" }\n'
        agent.put("/v1/acl/policy", body=about | {"Name": name, "Rules": rules})
    if _token_of(split) is None:
        token = {"SecretID": split.token, "Policies": [{"Name": name}]}
        agent.put("/v1/acl/token", body={**about, **token})


def delete_token(split: Split) -> None:
    """Delete the agent token of the two temporary servers, and its policy."""
    if token := _token_of(split):
        for policy in token.get("Policies") or ():
            _agent().delete(f"/v1/acl/policy/{policy['ID']}")
        _agent().delete(f"/v1/acl/token/{token['AccessorID']}")


def _token_of(split: Split) -> dict[str, Any] | None:
    own = HTTPClient(replace(connection(), token=split.token, token_file=""))
    try:
        return own.get("/v1/acl/token/self").decode(dict[str, Any])
    except PermissionDenied:
        return None
