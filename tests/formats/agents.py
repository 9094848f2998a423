"""The servers and the client agent whose data directories are fixtures, and how to read them.

The data directories hold these addresses (in the Raft configuration and the serf snapshots), so
the agents always start on them, one run at a time.
"""

from __future__ import annotations

import fcntl
import io
import json
import os
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.polling import attempts
from support.processes import Agent, Ports, lictor_command

from lictor.registry.snapshots.archive import verify
from lictor.registry.state.store import State

from .values import describe

SERVER, CLIENT = "fixture-server", "fixture-client"
HOSTS = {
    SERVER: "127.77.0.1",
    CLIENT: "127.77.0.2",
    "fixture-server-2": "127.77.0.3",
    "fixture-server-3": "127.77.0.4",
}
PORTS = Ports(http=18500, dns=18600, server=18300, serf_lan=18301, serf_wan=18302)
MANAGEMENT = "00000000-0000-4000-8000-000000000001"
FIRST_GOSSIP_KEY = "Zml4dHVyZXMgb25seTogdGhlIGZpcnN0IGtleS4uLi4="
GOSSIP_KEY = "Zml4dHVyZXMgb25seTogdGhlIHNlY29uZCBrZXkuLi4="
"""Replaces the configured key, so that only the keyring files have it."""

FOREVER = "876000h"
SETTINGS = {
    "encrypt": FIRST_GOSSIP_KEY,
    "disable_host_node_id": True,
    "acl": {"enabled": True, "default_policy": "deny", "enable_token_persistence": True},
    "connect": {"enabled": True, "flows": {"max_age": FOREVER}},
    "raft_snapshot_threshold": 32,
    "retry_interval": "200ms",
}


@contextmanager
def agents(directory: Path, *, servers: int = 1, **overrides) -> Iterator[list[Agent]]:
    """A server, the client agent and any further servers, not yet started; all are killed later."""
    settings = directory / "settings.json"
    settings.write_text(json.dumps(SETTINGS | overrides))
    made = []
    for name, host in list(HOSTS.items())[: servers + 1]:
        role = [f"-bootstrap-expect={servers}"]
        if name == CLIENT:
            role = ["-server=false", "-bootstrap-expect=0"]
        arguments = [f"-config-file={settings}", f"-bind={host}", f"-client={host}", *role]
        made.append(
            Agent(name, lictor_command(), directory / name, arguments, ports=PORTS, host=host)
        )
    with (Path(tempfile.gettempdir()) / f"lictor-formats-{os.getuid()}").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            yield made
        finally:
            for agent in made:
                agent.kill()


def send(agent: Agent, method: str, path: str, body=None, *, token: str = MANAGEMENT):
    """A request that must succeed. Anything but bytes and text is sent as JSON."""
    payload = body if isinstance(body, bytes | str | None) else json.dumps(body)
    answer = agent.request(method, path, payload, {"X-Consul-Token": token} if token else {})
    assert answer.status == 200, (method, path, answer.status, answer.text)
    return answer


def wait_for(agent: Agent, path: str, holds=bool, *, token: str = MANAGEMENT):
    """The JSON at ``path``, once the agent serves it and ``holds`` is true of it."""
    headers = {"X-Consul-Token": token} if token else {}
    for _ in attempts(f"{path} at {agent.name}", seconds=60):
        agent.check_running()
        try:
            answer = agent.request("GET", path, headers=headers)
        except ConnectionError:
            continue
        if answer.status == 200 and holds(answer.json()):
            return answer.json()
    raise AssertionError("unreachable")


def restore(server: Agent, archive: bytes) -> None:
    """Start a new server, and restore a snapshot archive on it."""
    server.launch()
    wait_for(server, "/v1/status/leader", token="")
    first = send(server, "PUT", "/v1/acl/bootstrap", token="").json()["SecretID"]
    send(server, "PUT", "/v1/snapshot", archive, token=first)


def unpack(archive: Path, directory: Path) -> None:
    with tarfile.open(archive) as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        packed.extractall(directory)


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)


def state_of(archive: bytes) -> State:
    """The state in a snapshot archive."""
    chunks: list[bytes] = []
    verify(io.BytesIO(archive), lambda chunk: chunks.append(bytes(chunk)))
    return State.restored(chunks)


def tables(archive: bytes) -> dict[str, list]:
    """The rows of each table in a snapshot archive, by table name, ascending by primary key."""
    return {
        table.name: [describe(table.rows[key]) for key in sorted(table.rows)]
        for table in state_of(archive).tables
    }
