"""A real Consul and a Lictor cluster side by side on loopback, both with ACLs and the mesh.

with Pair(directory, consul_clients=1) as pair:
    pair.start()
    pair.consul.put("/v1/kv/a", "1")
    pair.migrate("start")
    moved = pair.swap(pair.consul_clients[0])
    assert moved.get("/v1/kv/a?raw") == 1
"""

from __future__ import annotations

import http.client
import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Self

from support.command_lines import last_wins
from support.polling import attempts
from support.process_cluster import FAST
from support.processes import MESH, Agent, Response, consul_binary, lictor_command

MANAGEMENT: Final = "7d1c5a0e-3b64-4f0c-9a52-6e8f1b2d4c70"
"""The management token of both clusters, and every agent's own token. There is no default token."""
ACLS: Final = (
    '-hcl=primary_datacenter = "dc1"',
    '-hcl=acl { enabled = true default_policy = "deny" enable_token_persistence = true '
    f'tokens {{ master = "{MANAGEMENT}" agent = "{MANAGEMENT}" }} }}',
)
GOSSIP_KEY: Final = "bGljdG9yLW1pcnJvci10ZXN0LWdvc3NpcC1rZXktMzI="
"""Lictor's. Consul has none."""
SECONDS: Final = 120.0
"""The bound on a start and on a command."""


class Operated(Agent):
    """An agent whose requests carry the management token, unless their headers have one."""

    def request(
        self,
        method: str,
        path: str,
        body: bytes | str | None = None,
        headers: Mapping[str, str] | None = None,
        *,
        timeout: float = 60.0,
    ) -> Response:
        headers = {"X-Consul-Token": MANAGEMENT, **(headers or {})}
        return super().request(method, path, body, headers, timeout=timeout)

    def wait_until_ready(self) -> None:
        """Wait until the agent has ACLs and a root, and its node is alive in the catalog."""
        for _ in attempts(f"{self.name} in its catalog", seconds=SECONDS, interval=0.1):
            self.check_running()
            try:
                token = self.request("GET", "/v1/acl/token/self")
                checks = self.request("GET", f"/v1/health/node/{self.name}")
            except OSError, http.client.HTTPException:
                continue
            if checks.status != 200 or (token.status != 200 and ACLS[1] in self.arguments):
                continue
            statuses = {check["CheckID"]: check["Status"] for check in checks.json()}
            if statuses.get("serfHealth") == "passing" and not self._awaits_root():
                return

    def leave(self) -> None:
        """Leave the cluster, and wait until the process has ended."""
        assert self.process is not None, "not running"
        self.put("/v1/agent/leave")
        self.process.wait(timeout=SECONDS)
        self.kill()


class Pair:
    """One server of each kind and their client agents, not yet started.

    Leaving a ``with`` block ends every process, and adds the agents' logs to an error.
    """

    def __init__(
        self,
        directory: Path,
        *,
        consul_clients: int = 0,
        lictor_clients: int = 0,
        consul_arguments: Sequence[str] = (),
        lictor_arguments: Sequence[str] = (),
        acls: bool = True,
    ) -> None:
        self.directory = directory
        self.agents: list[Operated] = []
        shared = [*FAST, MESH, *(ACLS if acls else ())]
        self._commands = {"consul": [str(consul_binary())], "lictor": lictor_command()}
        self._arguments = {
            "consul": [*shared, *consul_arguments],
            "lictor": [*shared, f"-encrypt={GOSSIP_KEY}", *lictor_arguments],
        }
        self.consul = self._add("consul", "consul-server", is_server=True)
        self.lictor = self._add("lictor", "lictor-server", is_server=True)
        self.consul_clients = [self.add_consul_client(f"old{n}") for n in range(consul_clients)]
        self.lictor_clients = [self.add_lictor_client(f"new{n}") for n in range(lictor_clients)]
        self.token_file = directory / "consul.token"
        directory.mkdir(parents=True, exist_ok=True)
        self.token_file.write_text(MANAGEMENT)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is not None:
            error.add_note(self.logs())
        for agent in self.agents:
            agent.kill()

    def _add(self, side: str, name: str, *own: str, is_server: bool = False) -> Operated:
        arguments = [*self._arguments[side], *own]
        directory = self.directory / side / name
        agent = Operated(name, self._commands[side], directory, arguments, is_server=is_server)
        self.agents.append(agent)
        return agent

    def add_consul_client(self, name: str, *arguments: str) -> Operated:
        """Another client agent of Consul, not yet started."""
        return self._add("consul", name, _join(self.consul), *arguments)

    def add_lictor_client(self, name: str, *arguments: str) -> Operated:
        """Another client agent of Lictor, not yet started."""
        return self._add("lictor", name, _join(self.lictor), *arguments)

    def start(self) -> Self:
        """Start both clusters, but no migration."""
        for agents in ([self.consul, self.lictor], [*self.consul_clients, *self.lictor_clients]):
            for agent in agents:
                agent.launch()
            for agent in agents:
                agent.wait_until_ready()
        return self

    def migrate(
        self, step: str, *flags: str, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run ``lictor migrate STEP``. With ``check``, it must succeed."""
        command = ["migrate", step]
        command += [f"-http-addr={self.lictor.url}", f"-token={MANAGEMENT}"]
        if step in ("plan", "start"):
            command += [f"-consul-addr={self.consul.url}", f"-consul-token-file={self.token_file}"]
        done = subprocess.run(
            [*lictor_command(), *last_wins([*command, *flags])],
            capture_output=True,
            text=True,
            timeout=SECONDS,
            env={**os.environ, "PYTHONSAFEPATH": "1"},
            check=False,
        )
        assert not check or done.returncode == 0, (step, done.stdout, done.stderr)
        return done

    def swap(self, old: Operated, *arguments: str) -> Operated:
        """Replace a client agent of Consul with one of Lictor, on the same ports.

        ``old`` leaves first, unless it has been killed.
        """
        if old.process is not None:
            old.leave()
        new = self.add_lictor_client(old.name, f"-consul-data-dir={old.data_dir}", *arguments)
        new.ports = old.ports
        new.launch()
        new.wait_until_ready()
        return new

    def swap_back(self, new: Operated, old: Operated) -> None:
        """Undo :meth:`swap`. ``new`` leaves first, unless it has been killed."""
        if new.process is not None:
            new.leave()
        old.launch()
        old.wait_until_ready()

    def logs(self) -> str:
        return "\n".join(agent.log() for agent in self.agents)


def _join(server: Agent) -> str:
    return f"-retry-join={server.host}:{server.ports.serf_lan}"
