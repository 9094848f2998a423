"""Two datacenters of a release are upgraded one agent at a time, and then joined under traffic.

Each begins with its own CA, intentions and config entries, and the secondary with its own ACLs or
with replicated ones. After every upgraded agent both must still have exactly those. During the join
no request may fail: through the sidecars, to the API with a token of the secondary, or with a token
that both datacenters have. Then traffic must cross.

Later releases federate from the start. There, traffic must cross after every upgraded agent.

    PYTHONPATH=tests python -m soak.upgrade_datacenters
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from support.background_clients import BackgroundClients
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import Agent, free_port, lictor_command
from support.releases import RELEASES
from support.sidecars import ALWAYS_PASSING, application, outcome

from lictor.registry.model.acl import ANONYMOUS_ID
from soak.upgrade import MAX_WRITES, SECONDS, SETTINGS, call, install, send

OTHER = {"dc1": "dc2", "dc2": "dc1"}
ACLS = ("own", "replicated")
BEFORE_FEDERATION = RELEASES[1]
"""The last release in which each datacenter has its own CA and intentions."""
SHARED = str(uuid.uuid4())
"""The secret of a token that was created in both datacenters."""
POLICIES = {
    "shared": 'key_prefix "shared" { policy = "read" }',
    "discovery": 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }',
}
OWN_RECORDS = ("/v1/config/", "/v1/connect/intentions", "/v1/acl/policies", "/v1/acl/tokens")


class Datacenter(ProcessCluster):
    """Servers, and a client agent with ``web``, which calls ``db`` here and in the other one."""

    def __init__(
        self,
        directory: Path,
        name: str,
        servers: int,
        release: list[str],
        primary: Datacenter | None,
    ) -> None:
        """With a ``primary`` that has ``replicates_tokens``, it has no ACLs of its own."""
        self.replicates_tokens = self.is_federated = False
        self._has_copies = primary is not None and primary.replicates_tokens
        self.name = name
        self.management = primary.management if self._has_copies else str(uuid.uuid4())
        self.upstreams = {each: free_port() for each in OTHER}
        tokens = dict.fromkeys(("initial_management", "agent"), self.management)
        acl = {"tokens": tokens, "enable_token_persistence": True}
        if self._has_copies:
            tokens["replication"] = tokens.pop("initial_management")
            acl["enable_token_replication"] = True
        settings = SETTINGS | {
            "datacenter": name,
            "primary_datacenter": "dc1",
            "retry_interval_wan": "200ms",
            "acl": SETTINGS["acl"] | acl,
        }
        directory.mkdir()
        path = directory / "settings.json"
        path.write_text(json.dumps(settings))
        super().__init__(directory, servers, f"-config-file={path}", clients=1, command=release)
        seeds = [
            f"-retry-join-wan={it.host}:{it.ports.serf_wan}" for it in (primary or self).servers
        ]
        for server in self.servers:
            server.arguments = [*server.arguments, *seeds]
        (self.client,) = self.clients

    def call(self, method: str, path: str, body=None, *, agent: Agent | None = None):
        return call(agent or self.client, method, path, body, token=self.management)

    def wait_until_healthy(self) -> None:
        def is_healthy(agent: Agent) -> bool:
            agent.check_running()
            try:
                health = self.call("GET", "/v1/operator/autopilot/health", agent=agent)
                node = self.call("GET", f"/v1/catalog/node/{agent.name}?consistent", agent=agent)
                return bool(node) and sum(it["Voter"] for it in health["Servers"]) == self._size
            except (OSError, AssertionError):
                return False

        wait_for(
            f"a healthy {self.name}", lambda: all(map(is_healthy, self.agents)), seconds=SECONDS
        )

    def fill(self, port: int) -> None:
        """Write records that only this datacenter has, and some whose names the other has too."""
        put, name = partial(self.call, "PUT"), self.name
        app = "app-copied" if self._has_copies else "app"
        put(
            "/v1/acl/policy", {"Name": app, "Rules": f'key_prefix "{name}/" {{ policy = "write" }}'}
        )
        self.app = put("/v1/acl/token", {"Policies": [{"Name": app}]})["SecretID"]
        if not self._has_copies:
            for policy, rules in POLICIES.items():
                put("/v1/acl/policy", {"Name": policy, "Rules": rules})
            put(f"/v1/acl/token/{ANONYMOUS_ID}", {"Policies": [{"Name": "discovery"}]})
            put("/v1/acl/token", {"SecretID": SHARED, "Policies": [{"Name": "shared"}]})
        put("/v1/kv/shared", name)
        put("/v1/config", {"Kind": "service-defaults", "Name": f"only-{name}", "Protocol": "http"})
        put("/v1/config", {"Kind": "service-defaults", "Name": "both", "Meta": {"of": name}})
        for source in ("web", f"only-{name}"):
            put(f"/v1/connect/intentions/exact?source={source}&destination=db", {"Action": "allow"})
        upstreams = [
            {"DestinationName": "db", "Datacenter": there, "LocalBindPort": local}
            for there, local in self.upstreams.items()
        ]
        for service, proxy in (("db", {}), ("web", {"Upstreams": upstreams})):
            proxy["Config"] = {"bind_address": "127.0.0.1"}
            sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING, "Proxy": proxy}
            definition = {"Name": service, "Port": port, "Connect": {"SidecarService": sidecar}}
            put("/v1/agent/service/register", definition)
        self.start_sidecars()

    def start_sidecars(self) -> None:
        """Start or replace them, with the release of the client agent."""
        for check in self.call("GET", "/v1/agent/checks"):  # a restart forgets an initial status
            self.call("PUT", f"/v1/agent/check/pass/{check}")
        for service in ("db", "web"):
            if service in self.sidecars:
                self.sidecars[service].stop()
            self.sidecars[service] = self.start_sidecar(
                f"-sidecar-for={service}",
                agent=self.client,
                command=self.client.command,
                token=self.management,
            )

    def records(self) -> list[object]:
        """Its own records, by the fields that every release shows."""
        fields = ("Kind", "Name", "ID", "AccessorID", "Local", "Action", "Meta", "ModifyIndex")
        found = [it for path in OWN_RECORDS for it in self.call("GET", path)]
        listed = [[it.get(field) for field in fields] for it in found]
        roots = self.call("GET", "/v1/connect/ca/roots")
        own = [it for it in listed if it[1] != "builtin/global-read-only"]
        return [own, roots["ActiveRootID"], roots["TrustDomain"]]

    def reaches(self, there: str) -> bool:
        return outcome(self.upstreams[there]) == b"ping"

    def probes(self) -> dict[str, Callable[[], bool]]:
        """Requests that must work before, during and after the join."""

        def status(method: str, path: str, token: str, expected: int = 200) -> bool:
            return send(self.client, method, f"/v1/kv/{path}", token=token).status == expected

        other = OTHER[self.name]
        across = {"mesh, remote": partial(self.reaches, other)} if self.is_federated else {}
        return across | {
            "mesh": partial(self.reaches, self.name),
            "own token": partial(status, "PUT", f"{self.name}/key", self.app),
            "own token, denied": partial(status, "PUT", f"{other}/key", self.app, 403),
            "shared token": partial(status, "GET", "shared", SHARED),
            "shared token, remote": partial(status, "GET", f"shared?dc={other}", SHARED),
        }

    def lictor(self, *words: str, answer: str = "") -> subprocess.CompletedProcess[str]:
        flags = [f"-http-addr={self.client.address}", f"-token={self.management}"]
        command = [*lictor_command(), "operator", "federation", words[0], *flags, *words[1:]]
        return subprocess.run(
            command, input=answer, cwd=self.directory, capture_output=True, text=True,
            timeout=5 * SECONDS, check=False,
        )  # fmt: skip


class Traffic(BackgroundClients):
    """Repeats the probes of both datacenters, and counts the outcomes."""

    def __init__(self, datacenters: list[Datacenter]) -> None:
        super().__init__()
        self.sent: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.add_threads(
            partial(self._repeat, f"{each.name} {name}", probe)
            for each in datacenters
            for name, probe in each.probes().items()
        )

    def _repeat(self, name: str, probe: Callable[[], bool]) -> None:
        for _ in range(MAX_WRITES):
            if self.is_over:
                return
            self.sent[name] += 1
            if not probe():
                self.failed[name] += 1
            time.sleep(0.05)


def wait_for_probes(datacenters: list[Datacenter]) -> None:
    for each in datacenters:
        for name, probe in each.probes().items():
            wait_for(f"{each.name} {name}", probe, seconds=SECONDS)


def upgrade(datacenters: list[Datacenter]) -> None:
    """Upgrade them in this order."""
    wait_for_probes(datacenters)
    before = [each.records() for each in datacenters]
    for each in datacenters:
        for agent in each.agents:
            agent.stop()
            agent.command = lictor_command()
            agent.launch()
            each.wait_until_healthy()
            if agent is each.client:
                each.start_sidecars()
            wait_for_probes(datacenters)
            assert [it.records() for it in datacenters] == before
            print(f"upgraded {agent.name} of {each.name}: both run as before")


def join(primary: Datacenter, secondary: Datacenter) -> None:
    status = secondary.lictor("status")
    assert status.returncode == 2, status
    assert "not-federated" in status.stdout, status
    primary.call("PUT", "/v1/acl/policy", {"Name": "replication", "Rules": 'acl = "write"'})
    replication = primary.call("PUT", "/v1/acl/token", {"Policies": [{"Name": "replication"}]})
    for server in secondary.servers:
        body = {"Token": replication["SecretID"]}
        secondary.call("PUT", "/v1/agent/token/replication", body, agent=server)
    command = partial(secondary.lictor, "join", f"-primary-token={primary.management}")
    before = [primary.records(), secondary.records()]
    assert command("-dry-run").returncode == 0
    assert command("-yes").returncode == 1, "a conflict is undecided"
    assert command("-keep=primary", answer="no\n").returncode == 1
    assert [primary.records(), secondary.records()] == before

    with Traffic([primary, secondary]) as traffic:
        joined = command("-keep=primary", "-backup=replaced", answer="yes\n")
        print(joined.stdout, joined.stderr)
        assert joined.returncode == 0
        wait_for(
            "replication", lambda: secondary.lictor("status").returncode == 0,
            seconds=3 * SECONDS, interval=2.0,
        )  # fmt: skip
        for each in (primary, secondary):
            crosses = partial(each.reaches, OTHER[each.name])
            wait_for(f"traffic from {each.name}", crosses, seconds=2 * SECONDS, interval=0.5)
    print(f"{traffic.sent.total()} requests during the join, {traffic.failed.total()} failed")
    assert not traffic.failed, traffic.failed

    replaced = (secondary.directory / "replaced/dc2/service-defaults/both.json").read_text()
    primary.call("PUT", "/v1/config", replaced)


def check_replication(primary: Datacenter, secondary: Datacenter) -> None:
    primary.call(
        "PUT", "/v1/connect/intentions/exact?source=web&destination=db", {"Action": "deny"}
    )
    wait_for("the deny in the secondary", lambda: not secondary.reaches("dc2"), seconds=SECONDS)
    for each in (primary, secondary):
        entries = {it["Name"]: it for it in each.call("GET", "/v1/config/service-defaults")}
        assert entries.keys() == {"both", "only-dc1", "only-dc2"}
        assert entries["both"]["Meta"] == {"of": "dc2"}
        assert len(each.call("GET", "/v1/connect/intentions")) == 3
        for agent in each.agents:
            assert "Traceback" not in agent.log_path.read_text(), agent.name


def run(
    directory: Path, release: list[str], first: str, servers: int, acls: str, *, is_federated: bool
) -> None:
    print(f"{first} is upgraded first; the secondary's ACLs are {acls}")
    with ExitStack() as stack:
        port = stack.enter_context(application()).port
        datacenters: list[Datacenter] = []
        for name in OTHER:
            primary = datacenters[0] if datacenters else None
            each = Datacenter(directory / f"{first}-{acls}-{name}", name, servers, release, primary)
            datacenters.append(stack.enter_context(each))
            each.replicates_tokens = acls == "replicated"
            each.is_federated = is_federated
            each.launch()
            each.wait_until_healthy()
            each.fill(port)
        upgrade(sorted(datacenters, key=lambda each: each.name != first))
        if not is_federated:
            join(*datacenters)
        check_replication(*datacenters)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--commit", choices=RELEASES[1:], help="the only release to start from")
    parser.add_argument("--installed", help="the lictor script of that release")
    parser.add_argument("--first", choices=OTHER, help="the only datacenter to upgrade first")
    parser.add_argument("--servers", type=int, default=3, help="of each datacenter")
    parser.add_argument("--acls", choices=ACLS, help="the only kind of ACLs of the secondary")
    options = parser.parse_args()
    if options.installed and not options.commit:
        parser.error("--installed needs --commit")
    for commit in [options.commit] if options.commit else (BEFORE_FEDERATION, RELEASES[-1]):
        print(f"from {commit}")
        federated = commit != BEFORE_FEDERATION
        kinds = ["replicated"] if federated else [options.acls] if options.acls else ACLS
        with tempfile.TemporaryDirectory(prefix="lictor-upgrade-") as scratch:
            directory = Path(scratch)
            release = [options.installed] if options.installed else install(commit, directory)
            for first in [options.first] if options.first else OTHER:
                for acls in kinds:
                    run(directory, release, first, options.servers, acls, is_federated=federated)


if __name__ == "__main__":
    main()
