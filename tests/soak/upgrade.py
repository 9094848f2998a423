"""A rolling upgrade from the last release to the working tree, under a writer on every agent.

Three servers and two client agents start on the release, with ACLs, a gossip key and the mesh. One
client is upgraded first, then the servers one at a time, then the other client. While the servers
are mixed, each version leads in turn, a follower of the other version is killed and catches up by
a snapshot, and every agent must serve every kind of request. At the end each server must have
every acknowledged write, all must have the same state, and the cluster must have an ID.

A server is then replaced by one without a token, which the operator admits.

A second cluster holds its format, is upgraded, and goes back. A third is upgraded without a gossip
key, from the release's default ``api_compatibility``. A server and a client agent of release 0.5.0
join a fourth, and must be refused without harm.

    PYTHONPATH=tests python -m soak.upgrade
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from functools import partial
from pathlib import Path

from support.background_clients import BackgroundClients
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import Agent, lictor_command
from support.releases import RELEASES, export

from lictor.dns.codec.names import from_text
from lictor.dns.codec.records import A
from lictor.dns.codec.wire import build_query, parse_reply
from lictor.raft.transport.handshake import OUTDATED
from lictor.registry.model.format_version import FORMAT_VERSION

OUTDATED_RELEASE = "969d81ab"
SECONDS = 60.0
MAX_REFUSALS = 10
"""Log lines of one agent about the outdated ones."""
MAX_WRITES = 200_000
"""Of one writer."""

SNAPSHOT_THRESHOLD = 256
MANAGEMENT = str(uuid.uuid4())
SETTINGS = {
    "api_compatibility": "1.22",  # so that the answers of both releases can be compared
    "encrypt": base64.b64encode(os.urandom(32)).decode(),
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "tokens": dict.fromkeys(("initial_management", "agent", "dns"), MANAGEMENT),
    },
    "connect": {"enabled": True},
    "autopilot": {"server_stabilization_time": "200ms"},
    "leave_on_terminate": False,
    "raft_snapshot_threshold": SNAPSHOT_THRESHOLD,
    "raft_trailing_logs": 16,
    "retry_interval": "200ms",
    "telemetry": {"prometheus_retention_time": "60s"},
}
REPLICATED = [
    "/v1/kv/?recurse",
    "/v1/catalog/services?",
    "/v1/health/state/any?",
    "/v1/session/list?",
    "/v1/connect/intentions?",
    "/v1/config/service-defaults?durations=text",  # the stored form
    "/v1/acl/policies?",
    "/v1/query?",
]
"""Reads whose stale answers must be the same on every server."""


def install(commit: str, directory: Path) -> list[str]:
    """Install ``commit`` with its locked dependencies; return the command that runs it."""
    source, environment = directory / "source", directory / "venv"
    export(commit, source)
    subprocess.run([sys.executable, "-m", "venv", environment], check=True)
    pip = [environment / "bin" / "pip", "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "-c", source / "requirements.lock", "-e", source], check=True)
    return [str(environment / "bin" / "lictor")]


def send(agent: Agent, method: str, path: str, body=None, *, token: str = MANAGEMENT):
    payload = body if isinstance(body, bytes | str | None) else json.dumps(body)
    return agent.request(method, path, payload, {"X-Consul-Token": token})


def call(agent: Agent, method: str, path: str, body=None, *, token: str = MANAGEMENT):
    """The JSON of a request that must succeed."""
    answer = send(agent, method, path, body, token=token)
    assert answer.status == 200, (agent.name, method, path, answer.status, answer.text)
    return answer.json() if answer.body else None


def read(agent: Agent, path: str):
    """The JSON at ``path``; ``None`` while the agent cannot give it."""
    try:
        answer = send(agent, "GET", path)
    except OSError, http.client.HTTPException:
        return None
    return answer.json() if answer.status == 200 else None


def resolve(agent: Agent, name: str) -> list[str]:
    with socket.socket(type=socket.SOCK_DGRAM) as asking:
        asking.settimeout(10.0)
        asking.sendto(build_query(1, from_text(name), A), (agent.host, agent.ports.dns))
        return [socket.inet_ntoa(each.head) for each in parse_reply(asking.recv(4096)).answers]


class Writers(BackgroundClients):
    """Writes new keys through each agent, and remembers the acknowledged ones."""

    def __init__(self, agents: list[Agent], *, pause: float = 0.08) -> None:
        super().__init__()
        self._pause = pause
        self.acknowledged: list[str] = []
        self.failed = 0
        self.add_threads(partial(self._write, agent) for agent in agents)

    def _write(self, agent: Agent) -> None:
        for number in range(MAX_WRITES):
            if self.is_over:
                return
            key = f"written/{agent.name}/{number}"
            try:
                done = send(agent, "PUT", f"/v1/kv/{key}", key).body.strip() == b"true"
            except OSError, http.client.HTTPException:
                done = False
            if done:
                self.acknowledged.append(key)
            else:
                self.failed += 1
            time.sleep(self._pause if done else 0.1)


def exercise(agent: Agent, name: str) -> None:
    """Requests of every kind through ``agent``, on objects called ``name``."""
    put = partial(call, agent, "PUT")
    assert put(f"/v1/kv/{name}?cas=0", "1") is True
    for mode in ("", "?consistent"):
        (entry,) = call(agent, "GET", f"/v1/kv/{name}{mode}")
        assert entry["Value"] == "MQ=="
    put("/v1/txn", [{"KV": {"Verb": "set", "Key": name, "Value": "Mg=="}}])
    (entry,) = call(agent, "GET", f"/v1/kv/{name}?index={entry['ModifyIndex']}&wait=10s")
    assert entry["Value"] == "Mg=="

    service = {"Name": name, "Address": "192.0.2.7", "Port": 80, "Tags": ["blue"]}
    put("/v1/agent/service/register", service | {"Check": {"TTL": "1h", "Status": "passing"}})
    healthy = f"/v1/health/service/{name}?passing&filter=Service.Port==80"
    wait_for(f"{name} in the catalog", lambda: read(agent, healthy), seconds=SECONDS)
    wait_for(
        f"{name} in DNS",
        lambda: resolve(agent, f"{name}.service.consul") == ["192.0.2.7"],
        seconds=SECONDS,
    )
    call(agent, "POST", "/v1/query", {"Name": name, "Service": {"Service": name}})
    assert len(call(agent, "GET", f"/v1/query/{name}/execute")["Nodes"]) == 1

    session = put("/v1/session/create", {"TTL": "1h", "NodeChecks": []})["ID"]
    assert put(f"/v1/kv/{name}/lock?acquire={session}") is True
    assert put(f"/v1/session/renew/{session}")[0]["ID"] == session

    put("/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})
    put(f"/v1/connect/intentions/exact?source=web&destination={name}", {"Action": "allow"})
    assert call(agent, "GET", f"/v1/connect/intentions/check?source=web&destination={name}")[
        "Allowed"
    ]
    assert call(agent, "GET", f"/v1/agent/connect/ca/leaf/{name}")["Service"] == name

    put("/v1/acl/policy", {"Name": name, "Rules": f'key "{name}" {{ policy = "read" }}'})
    secret = put("/v1/acl/token", {"Policies": [{"Name": name}]})["SecretID"]
    assert call(agent, "GET", f"/v1/kv/{name}", token=secret)
    assert send(agent, "PUT", f"/v1/kv/{name}", token=secret).status == 403
    assert send(agent, "GET", "/v1/snapshot").status == 200


class UpgradingCluster(ProcessCluster):
    """Three servers and some client agents, each on the release or on the working tree."""

    def __init__(
        self,
        directory: Path,
        release: list[str],
        *,
        clients: int = 2,
        has_gossip_key: bool = True,
        answers_as_1_8: bool = False,
    ) -> None:
        """With ``answers_as_1_8``, the release has its default ``api_compatibility``."""
        self._settings = SETTINGS if has_gossip_key else SETTINGS | {"encrypt": ""}
        self._answers_as_1_8 = answers_as_1_8
        if answers_as_1_8:
            self._settings = {k: v for k, v in self._settings.items() if k != "api_compatibility"}
        settings = directory / "settings.json"
        settings.write_text(json.dumps(self._settings))
        super().__init__(
            directory, 3, f"-config-file={settings}", clients=clients, command=release, timing=()
        )
        self._rounds = 0

    def is_released(self, agent: Agent) -> bool:
        return agent.command == self.command

    def wait_until_healthy(self) -> None:
        def is_healthy(agent: Agent) -> bool:
            agent.check_running()
            health = read(agent, "/v1/operator/autopilot/health")
            caught_up = health and health["Healthy"] and health["FailureTolerance"] == 1
            return bool(caught_up and read(agent, f"/v1/catalog/node/{agent.name}?consistent"))

        wait_for("a healthy cluster", lambda: all(map(is_healthy, self.agents)), seconds=SECONDS)

    def upgrade(self, agent: Agent, command: list[str] | None = None) -> None:
        agent.stop()
        agent.command = command or lictor_command()
        agent.launch()
        self.wait_until_healthy()

    def replace(self, old: Agent) -> None:
        """Follow "Replacing a server by hand", with a new server that has no token."""
        new = self.add_server("new")
        settings = self.directory / "new.json"
        acl = self._settings["acl"] | {"tokens": {}}
        settings.write_text(json.dumps(self._settings | {"acl": acl}))
        new.command, new.arguments = (
            lictor_command(),
            [f"-config-file={settings}", "-bootstrap-expect=0", *self.seeds],
        )
        new.launch()
        advice = "lictor operator raft admit new"
        wait_for("the refusal", lambda: advice in new.log_path.read_text(), seconds=SECONDS)
        call(old, "PUT", "/v1/lictor/operator/raft/admit/new")
        ready = partial(send, new, "GET", "/v1/lictor/ready")
        wait_for("its vote", lambda: ready().status == 200, seconds=SECONDS)
        call(old, "PUT", "/v1/agent/leave")
        self.agents.remove(old)
        self.servers[self.servers.index(old)] = new
        self.wait_until_healthy()

    def make_leader(self, server: Agent) -> None:
        node_id = (server.data_dir / "node-id").read_text()

        def leads() -> bool:
            if read(server, "/v1/status/leader") == f"{server.host}:{server.ports.server}":
                return True
            send(server, "POST", f"/v1/operator/raft/transfer-leader?id={node_id}")
            return False

        wait_for(f"{server.name} as the leader", leads, seconds=SECONDS)

    def catch_up_by_snapshot(self, follower: Agent, leader: Agent) -> None:
        def index(name: str) -> int:
            return int(call(leader, "GET", "/v1/agent/self")["Stats"]["raft"][name])

        follower.kill()
        beyond = index("last_log_index") + SNAPSHOT_THRESHOLD

        def has_compacted() -> bool:
            # A snapshot also waits for a log in proportion to the state. A failed
            # check-and-set grows only the log.
            assert call(leader, "PUT", "/v1/kv/padding?cas=1", bytes(100_000)) is False
            return index("last_snapshot_index") > beyond

        wait_for("a compaction", has_compacted, seconds=5 * SECONDS, interval=0.2)
        follower.launch()
        self.wait_until_healthy()

        def has_installed() -> bool:
            metrics = send(follower, "GET", "/v1/agent/metrics?format=prometheus").text
            return bool(re.search(r'raft_snapshots_total\{.*"installed".*\} [1-9]', metrics))

        wait_for(f"a snapshot at {follower.name}", has_installed, seconds=SECONDS)

    def exercise(self, *, snapshots: bool = True) -> None:
        """Use every agent, under a leader of each version that there is."""
        versions = {self.is_released(server): server for server in self.servers}
        for is_released, leader in versions.items():
            self.make_leader(leader)
            if snapshots and len(versions) > 1:
                self.catch_up_by_snapshot(versions[not is_released], leader)
            self._rounds += 1
            for agent in self.agents:
                exercise(agent, f"round{self._rounds}-{agent.name}")
            upgraded = [agent.name for agent in self.agents if not self.is_released(agent)]
            print(f"upgraded: {' '.join(upgraded) or 'none':15} leader: {leader.name}  ok")
            self.assert_same_state(REPLICATED[1:])

    def assert_same_state(self, paths: list[str]) -> None:
        def is_same(path: str) -> bool:
            by_form = {}
            for server in self.servers:
                found = read(server, f"{path}&stale")
                form = self._answers_as_1_8 and self.is_released(server)
                if not found or by_form.setdefault(form, found) != found:
                    return False
            return True

        for path in paths:
            wait_for(f"the same {path} on every server", partial(is_same, path), seconds=SECONDS)


def roll(cluster: UpgradingCluster) -> None:
    cluster.launch()
    cluster.wait_until_healthy()
    first_client, last_client = cluster.clients
    with Writers(cluster.agents) as writers:
        cluster.exercise()
        for agent in (first_client, *cluster.servers, last_client):
            cluster.upgrade(agent)
            cluster.exercise()
        cluster.replace(cluster.servers[0])
    assert_nothing_lost(cluster, writers)


def operate_format(agent: Agent, action: str) -> dict:
    """Run the working tree's ``lictor operator format``."""
    flags = [f"-http-addr={agent.address}", f"-token={MANAGEMENT}", "-format=json"]
    command = [*lictor_command(), "operator", "format", action, *flags]
    return json.loads(subprocess.check_output(command, timeout=SECONDS))


def use_virtual_addresses(agent: Agent) -> None:
    """With these, a leader writes commands by itself, as far as the hold allows."""
    proxy = {"DestinationServiceName": "open", "Mode": "transparent"}
    service = {"Name": "open-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    call(agent, "PUT", "/v1/agent/service/register", service)


def go_back(cluster: UpgradingCluster) -> None:
    cluster.launch()
    cluster.wait_until_healthy()
    first, second, _ = cluster.servers
    use_virtual_addresses(cluster.clients[0])
    assert operate_format(first, "hold")["Hold"]
    with Writers(cluster.agents) as writers:
        for agent in cluster.agents:
            cluster.upgrade(agent)
        cluster.exercise()
        cluster.make_leader(first)
        cluster.catch_up_by_snapshot(second, first)
        saved = send(first, "GET", "/v1/snapshot").body
        for agent in reversed(cluster.agents):
            cluster.upgrade(agent, cluster.command)
        cluster.exercise()
    assert_nothing_lost(cluster, writers)
    call(first, "PUT", "/v1/snapshot", saved)


def assert_nothing_lost(cluster: UpgradingCluster, writers: Writers) -> None:
    assert writers.acknowledged
    cluster.assert_same_state(REPLICATED)
    for agent in cluster.agents:
        mode = "stale" if agent in cluster.servers else "consistent"
        entries = call(agent, "GET", f"/v1/kv/written/?recurse&{mode}")
        found = {entry["Key"]: base64.b64decode(entry["Value"]).decode() for entry in entries}
        lost = [key for key in writers.acknowledged if found.get(key) != key]
        assert not lost, f"{agent.name} lacks {len(lost)} acknowledged writes, such as {lost[0]}"
        assert "Traceback" not in agent.log_path.read_text(), agent.name
        assert not list(agent.data_dir.glob("raft/diverged-*")), agent.name
    files = [client.data_dir / "cluster.json" for client in cluster.clients]
    assert len({json.loads(path.read_text())["cluster_id"] for path in files} - {0}) == 1
    print(
        f"{len(writers.acknowledged)} acknowledged writes, none lost; "
        f"{writers.failed} not acknowledged while agents restarted"
    )


def refusals(agent: Agent) -> int:
    return agent.log_path.read_text().count(OUTDATED)


def refuse(cluster: UpgradingCluster, outdated: list[str]) -> None:
    """Start a fourth server and a second client agent with the command ``outdated``."""
    first, client = cluster.servers[0], cluster.clients[0]
    old = [cluster.add_server("old"), cluster.clients.pop()]
    cluster.agents[:] = [each for each in cluster.agents if each not in old]
    cluster.launch()
    cluster.wait_until_healthy()
    saved = send(first, "GET", "/v1/snapshot").body
    try:
        with Writers(cluster.agents) as writers:
            for agent in old:
                agent.command, agent.arguments = outdated, agent.arguments or first.arguments
                agent.launch()
            for agent in (*old, *cluster.agents):
                wait_for(f"the refusal at {agent.name}", partial(refusals, agent), seconds=SECONDS)
            cluster.exercise()
            key = {"Key": base64.b64encode(os.urandom(32)).decode()}
            for method in ("POST", "PUT"):
                call(client, method, "/v1/operator/keyring", key)
            call(client, "DELETE", "/v1/operator/keyring", {"Key": SETTINGS["encrypt"]})
            time.sleep(SECONDS / 2)  # for a flood of log lines to show
            cluster.wait_until_healthy()
        assert not writers.failed
        assert_nothing_lost(cluster, writers)
        assert len(call(client, "GET", "/v1/status/peers")) == 3
        nodes = {each["Node"] for each in call(client, "GET", "/v1/catalog/nodes")}
        assert nodes == {each.name for each in cluster.agents}
        status = call(client, "GET", "/v1/lictor/operator/format")
        assert (status["Format"], status["OlderServers"]) == (FORMAT_VERSION, [])
        call(client, "PUT", "/v1/snapshot", saved)
        print(
            "lines with the refusal:",
            {each.name: refusals(each) for each in (*old, *cluster.agents)},
        )
        assert max(map(refusals, cluster.agents)) <= MAX_REFUSALS
    finally:
        cluster.agents += old  # to be stopped with the others


def upgrade(directory: Path, release: list[str]) -> None:
    with UpgradingCluster(directory, release) as cluster:
        roll(cluster)
    (held := directory / "held").mkdir()
    with UpgradingCluster(held, release, clients=1) as cluster:
        go_back(cluster)
    (keyless := directory / "keyless").mkdir()
    with UpgradingCluster(keyless, release, has_gossip_key=False, answers_as_1_8=True) as cluster:
        roll(cluster)


def refuse_outdated(directory: Path, release: list[str]) -> None:
    with UpgradingCluster(directory, lictor_command()) as cluster:
        refuse(cluster, release)


SCENARIOS = {"upgrade": (upgrade, RELEASES[-1]), "outdated": (refuse_outdated, OUTDATED_RELEASE)}
"""Each with the commit that it installs."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=SCENARIOS, help="the only scenario to run")
    parser.add_argument("--installed", help="the lictor script of its release, if it is installed")
    options = parser.parse_args()
    if options.installed and not options.only:
        parser.error("--installed needs --only")
    for name in [options.only] if options.only else SCENARIOS:
        scenario, commit = SCENARIOS[name]
        print(f"{name}: {commit}")
        with tempfile.TemporaryDirectory(prefix="lictor-upgrade-") as scratch:
            directory = Path(scratch)
            release = [options.installed] if options.installed else install(commit, directory)
            scenario(directory, release)


if __name__ == "__main__":
    main()
