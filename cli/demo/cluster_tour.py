"""The demo's cluster tour: servers, services, health checks, DNS and leader failover."""

from __future__ import annotations

from collections.abc import Iterable
from http import HTTPStatus
from typing import Final

import msgspec

from lictor.cli.console.errors import AgentError, Failure, Refused
from lictor.cli.console.terminal import echo, echo_styled
from lictor.registry.model.history import HistoryStatus
from lictor.runtime.system import SystemClock

from .cluster import DEFAULT_DNS, DEFAULT_HTTP
from .context import HEALTH_TIMEOUT, LEADER_TIMEOUT, DemoContext
from .example_service import ExampleService
from .narrator import say, show
from .topology import APPS, LOOPBACK, MEMBERS, SERVERS

KEY: Final = "demo/leader-killed"
SETTING: Final = "demo/api/timeout"


class ClusterTour:
    """The steps, in order."""

    def __init__(self, scene: DemoContext) -> None:
        self.scene = scene

    def begin(self) -> None:
        """Start the servers and, once they have a leader, the client agents."""
        scene = self.scene
        scene.title(
            "Three servers elect a leader, and two client agents join",
            "Two of the three servers form a quorum, so the cluster tolerates one failure.",
        )
        for port, usual, what in (
            (scene.cluster.published.http, DEFAULT_HTTP, "HTTP"),
            (scene.dns, DEFAULT_DNS, "DNS"),
        ):
            if port != usual:
                say(f"Port {usual} is in use, so {what} is on port {port}.")
        self._start(servers=True)
        first = scene.client_of(SERVERS[0])
        scene.wait_for("a leader", lambda: scene.has_leader(first), LEADER_TIMEOUT)
        self._start(servers=False)
        scene.wait_for("all five agents to join", self._all_known, LEADER_TIMEOUT)
        say(f"Watch the tour in the web UI: http://{scene.address}/ui/")
        scene.run("members")
        scene.run("operator raft list-peers")

    def register(self) -> None:
        """Register every instance with its agent, and wait for its check to pass."""
        scene = self.scene
        names = sorted({one.name for one in APPS})
        scene.title(
            f"{len(APPS)} instances of {', '.join(names)}, each with a health check",
            "Each is registered with its local agent, which checks its health every second.",
        )
        for one in APPS:
            body = scene.definition(one)
            where = f"{scene.client_of(one.member).settings.address}/v1/agent/service/register"
            if one == APPS[0]:
                show(f"curl -X PUT http://{where} -d '{msgspec.json.encode(body).decode()}'")
            else:
                show(f'curl -X PUT http://{where} -d \'{{..."ID":"{one.identity}"...}}\'')
            scene.client_of(one.member).put("/v1/agent/service/register", body=body)
        scene.wait_for("the checks to pass", scene.all_pass, HEALTH_TIMEOUT)

    def look_up(self) -> None:
        """Find the services over HTTP, over DNS and with the command line."""
        scene = self.scene
        scene.title(
            "Service discovery over HTTP and DNS",
            "Both return the three healthy instances of api.",
        )
        show(f"curl 'http://{scene.address}/v1/health/service/api?passing'")
        for identity, port in sorted(scene.passing("api").items()):
            say(f"{identity} at {LOOPBACK}:{port}: passing")
        scene.dig("api.service.consul")
        scene.run("catalog services")

    def fail_health_check(self) -> None:
        """Make one instance unhealthy, see it leave the results, and restore it."""
        scene, failing = self.scene, self.spare_instance
        expected = {one.identity for one in scene.instances("api")}
        scene.title(
            "An instance fails its health check and is removed from discovery",
            f"{failing.identity} now fails its check; a second later DNS returns the other two.",
        )
        show(f"curl -X POST {scene.url(failing)}/break")
        failing.healthy = False
        scene.wait_for(
            f"{failing.identity} to leave the results",
            lambda: scene.are_found("api", expected - {failing.identity}),
            HEALTH_TIMEOUT,
        )
        scene.dig("api.service.consul")
        show(f"curl -X POST {scene.url(failing)}/mend")
        failing.healthy = True
        scene.wait_for(
            f"{failing.identity} to recover",
            lambda: scene.are_found("api", expected),
            HEALTH_TIMEOUT,
        )

    def roll_back(self) -> None:
        """Overwrite a key by mistake, find the write in its history, and undo it."""
        scene = self.scene
        try:
            self._has_history()
        except Refused as refused:
            if refused.status != HTTPStatus.NOT_FOUND:
                raise
            say("The agents of -agent-binary keep no history, so there is no rollback to show.")
            return
        scene.title(
            "A bad change is rolled back",
            "The servers keep the history of every key, so the old value is one command away.",
        )
        scene.wait_for("the history to begin", self._has_history, LEADER_TIMEOUT)
        scene.run("kv put", SETTING, "2s")
        (good,) = scene.client.get(f"/v1/kv/{SETTING}").decode(list[_Entry])
        scene.run("kv put", SETTING, "2ms")
        scene.run("kv history", SETTING)
        scene.run("kv rollback", f"-to={good.index}", SETTING)
        scene.run("kv get", SETTING)
        (restored,) = scene.client.get(f"/v1/kv/{SETTING}").decode(list[_Entry])
        if restored.value != good.value:
            raise Failure(f"{SETTING} does not have its old value again.")

    def kill_leader(self) -> None:
        """Kill the leader, keep writing, and restart it."""
        scene = self.scene
        scene.title(
            "The leader is killed, and the cluster fails over automatically",
            "The other two elect a new leader. Writes wait for the election, and none is lost.",
        )
        before = scene.leader()
        agent = scene.cluster.agents[before]
        scene.run("kv put", KEY, "not yet")
        show(f"kill -9 {agent.number}    # {before}, the leader")
        clock = SystemClock()
        killed = clock.now()
        agent.kill()
        show(f"{scene.program} kv put {KEY} yes")
        scene.wait_for("a write to succeed", lambda: self._write("yes"), LEADER_TIMEOUT)
        waited = clock.now() - killed
        say(f"{scene.leader(other_than=before)} is the new leader; writes waited {waited:.1f} s.")
        scene.run("kv get", KEY)
        say(f"Restarting {before} with its existing data.")
        agent.start()
        scene.wait_for(
            f"{before} to rejoin",
            lambda: scene.has_leader(scene.client_of(before)),
            LEADER_TIMEOUT,
        )

    def decide(self) -> None:
        """Create a deny intention, and check a denied and an allowed connection."""
        scene = self.scene
        scene.title(
            "Intentions control which services may connect",
            "Connections from web to db are denied; all others are still allowed.",
        )
        scene.run("intention create", "-deny", "web", "db")
        scene.run("intention check", "web", "db", negative=True)
        scene.run("intention check", "api", "db")

    def guide(self, elsewhere: Iterable[str] = ()) -> None:
        """Print commands to try, starting with an unset of the variables in ``elsewhere``."""
        scene = self.scene
        echo("")
        echo_styled("The cluster keeps running. Try these in another terminal:", bold=True)
        leader = scene.leader()
        if elsewhere:
            show(f"unset {' '.join(elsewhere)}")
        if scene.cluster.published.http != DEFAULT_HTTP:
            show(f"export LICTOR_HTTP_ADDR={scene.address}")
        for line in (
            f"{scene.program} members",
            f"{scene.program} kv put greeting hello",
            f"{scene.program} kv get -detailed greeting",
            f"curl 'http://{scene.address}/v1/health/service/api?passing&pretty'",
            f"curl -X POST {scene.url(self.spare_instance)}/break     # /mend undoes it",
            f"dig @{LOOPBACK} -p {scene.dns} web.service.consul SRV",
            f"kill -9 {scene.cluster.agents[leader].number}    # {leader}, the leader; it restarts",
            f"{scene.program} operator raft list-peers",
            f"{scene.program} intention list",
        ):
            show(line)
        if scene.sidecars:
            (web,) = scene.instances("web")
            show(f"curl {scene.url(web)}/     # through sidecars to api and db")
        page = "dc1/topology" if scene.sidecars else ""
        echo_styled(f"   The web UI is at http://{scene.address}/ui/{page}", bold=True)
        say(f"All data and logs are in {scene.cluster.directory}.")
        echo_styled("   Ctrl-C stops everything.", bold=True)

    @property
    def spare_instance(self) -> ExampleService:
        """An instance that can fail without taking its service down."""
        return self.scene.instances("api")[-1]

    def _start(self, *, servers: bool) -> None:
        """Start the servers or the client agents, and print their addresses."""
        cluster = self.scene.cluster
        cluster.start(servers=servers)
        for one in MEMBERS:
            if one.server == servers:
                ports = cluster.ports[one.name]
                say(
                    f"{one.name}  HTTP {LOOPBACK}:{ports.http:<5}  DNS {LOOPBACK}:{ports.dns:<5}"
                    f"  process {cluster.agents[one.name].number}"
                )

    def _all_known(self) -> bool:
        """Whether all agents are in the published agent's member list and in the catalog."""
        scene = self.scene
        scene.cluster.check()
        expected = {one.name for one in MEMBERS}
        try:
            nodes = scene.client.get("/v1/catalog/nodes").decode(list[_Node])
            members = scene.client.get("/v1/agent/members").decode(list[_Member])
        except AgentError:
            return False
        return expected == {one.name for one in nodes} == {one.name for one in members}

    def _has_history(self) -> bool:
        return self.scene.client.get("/v1/lictor/history").decode(HistoryStatus).enabled

    def _write(self, value: str) -> bool:
        client = self.scene.client
        try:
            return bool(client.put(f"/v1/kv/{KEY}", body=value.encode()).value())
        except AgentError:
            return False


class _Entry(msgspec.Struct, frozen=True):
    value: bytes = msgspec.field(name="Value")
    index: int = msgspec.field(name="ModifyIndex")


class _Node(msgspec.Struct, frozen=True):
    name: str = msgspec.field(name="Node")


class _Member(msgspec.Struct, frozen=True):
    name: str = msgspec.field(name="Name")
