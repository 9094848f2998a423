"""The files that the two fixture agents lack: a host's credentials and the record of a take-over.

Simulated hosts write and read them, so the certificates do not depend on today's date.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from support.managed import Managed
from support.simulated_cluster import simulate

from lictor.registry.agent.takeover.swap import RUNS_FILE, take_over
from lictor.registry.hosts.credentials import read_credentials

from .values import describe

DATA = Path("/data")
ADOPTED, MOVED = "s0", "moved"
ENROLLED = {"enrolled-client": False, "enrolled-server": True}
"""Whether each host is a server."""

GOSSIP_LOG = "/consul/serf/local.snapshot"
CONSUL_FILES = {
    "/consul/node-id": "00000000-0000-4000-8000-0000000000b1",
    GOSSIP_LOG: f"alive: {MOVED} 127.0.0.1:8301\nalive: other 127.0.0.2:8301\nclock: 3\n",
}


def write_files(disk, files: dict[str, str]) -> None:
    for path, text in files.items():
        disk.write_atomic(Path(path), text.encode())


def read_files(disk, paths) -> dict[str, str]:
    return {str(path): disk.read(Path(path)).decode() for path in paths}


def credentials(disk) -> dict:
    return describe(read_credentials(str(DATA), disk.read))


async def take_over_consul(cluster) -> None:
    host = cluster.world.host(MOVED)
    config = cluster.config(MOVED, server=None, bootstrap_expect=None, consul_data_dir="/consul")
    await host.spawn(take_over(config, host.runtime))


def managed_hosts() -> dict:
    """By host: the files in ``host/``, and the credentials that they hold."""

    async def scenario(cluster):
        managed = await Managed(cluster, Path(scratch) / "folders").form()
        for name, is_server in ENROLLED.items():
            await managed.enroll(name, Server=is_server)
        await managed.until_confirmed()
        return {name: stored(cluster.world.host(name).disk) for name in (ADOPTED, *ENROLLED)}

    def stored(disk):
        paths = [DATA / "host" / name for name in disk.names(DATA / "host")]
        return {"files": read_files(disk, paths), "credentials": credentials(disk)}

    with tempfile.TemporaryDirectory() as scratch:
        return simulate(scenario)


def takeover_files() -> dict[str, str]:
    """The files of a Consul agent, and the record that they were taken over."""

    async def scenario(cluster):
        disk = cluster.world.host(MOVED).disk
        write_files(disk, CONSUL_FILES)
        await take_over_consul(cluster)
        return read_files(disk, [*CONSUL_FILES, DATA / RUNS_FILE])

    return simulate(scenario)
