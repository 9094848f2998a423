"""Two federated datacenters of the last release are upgraded one agent at a time.

After every upgraded agent both must have the same records as before, and traffic must cross.

    PYTHONPATH=tests python -m soak.upgrade_datacenters
"""

from __future__ import annotations

import argparse
import json
import tempfile
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import Agent, free_port, lictor_command
from support.releases import RELEASES
from support.sidecars import ALWAYS_PASSING, application, outcome

from lictor.registry.model.acl import ANONYMOUS_ID
from soak.upgrade import SECONDS, SETTINGS, call, install, send

OTHER = {"dc1": "dc2", "dc2": "dc1"}
SHARED = str(uuid.uuid4())
"""The secret of a token that both datacenters accept."""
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
        """With a ``primary``, it has no ACLs of its own."""
        self._has_copies = primary is not None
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
            except OSError, AssertionError:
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
        """Its own records, by the fields that an upgrade must not change."""
        fields = ("Kind", "Name", "ID", "AccessorID", "Local", "Action", "Meta", "ModifyIndex")
        found = [it for path in OWN_RECORDS for it in self.call("GET", path)]
        listed = [[it.get(field) for field in fields] for it in found]
        roots = self.call("GET", "/v1/connect/ca/roots")
        own = [it for it in listed if it[1] != "builtin/global-read-only"]
        return [own, roots["ActiveRootID"], roots["TrustDomain"]]

    def reaches(self, there: str) -> bool:
        return outcome(self.upstreams[there]) == b"ping"

    def probes(self) -> dict[str, Callable[[], bool]]:
        """Requests that must work throughout the upgrade."""

        def status(method: str, path: str, token: str, expected: int = 200) -> bool:
            return send(self.client, method, f"/v1/kv/{path}", token=token).status == expected

        other = OTHER[self.name]
        return {
            "mesh, remote": partial(self.reaches, other),
            "mesh": partial(self.reaches, self.name),
            "own token": partial(status, "PUT", f"{self.name}/key", self.app),
            "own token, denied": partial(status, "PUT", f"{other}/key", self.app, 403),
            "shared token": partial(status, "GET", "shared", SHARED),
            "shared token, remote": partial(status, "GET", f"shared?dc={other}", SHARED),
        }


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
            after = [each.records() for each in datacenters]
            assert after == before, (before, after)
            print(f"upgraded {agent.name} of {each.name}: both run as before")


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


def run(directory: Path, release: list[str], first: str, servers: int) -> None:
    print(f"{first} is upgraded first")
    with ExitStack() as stack:
        port = stack.enter_context(application()).port
        datacenters: list[Datacenter] = []
        for name in OTHER:
            primary = datacenters[0] if datacenters else None
            each = Datacenter(directory / f"{first}-{name}", name, servers, release, primary)
            datacenters.append(stack.enter_context(each))
            each.launch()
            each.wait_until_healthy()
            each.fill(port)
        upgrade(sorted(datacenters, key=lambda each: each.name != first))
        check_replication(*datacenters)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--installed", help="the lictor script of the last release")
    parser.add_argument("--first", choices=OTHER, help="the only datacenter to upgrade first")
    parser.add_argument("--servers", type=int, default=3, help="of each datacenter")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="lictor-upgrade-") as scratch:
        directory = Path(scratch)
        release = [options.installed] if options.installed else install(RELEASES[-1], directory)
        for first in [options.first] if options.first else OTHER:
            run(directory, release, first, options.servers)


if __name__ == "__main__":
    main()
