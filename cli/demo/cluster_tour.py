"""The demo's cluster tour: servers, services, health checks, DNS and leader failover."""

from __future__ import annotations

from collections.abc import Iterable
from http import HTTPStatus
from typing import Final

import msgspec

from lictor.client.errors import AgentError, Refused
from lictor.process.errors import Failure
from lictor.process.terminal import echo, echo_styled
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

    def __init__(self, context: DemoContext) -> None:
        self.context = context

    def begin(self) -> None:
        """Start the servers and, once they have a leader, the client agents."""
        context = self.context
        context.title(
            "Three servers elect a leader, and two client agents join",
            "Two of the three servers form a quorum, so the cluster tolerates one failure.",
        )
        for port, usual, what in (
            (context.cluster.published.http, DEFAULT_HTTP, "HTTP"),
            (context.dns, DEFAULT_DNS, "DNS"),
        ):
            if port != usual:
                say(f"Port {usual} is in use, so {what} is on port {port}.")
        self._start(servers=True)
        first = context.client_of(SERVERS[0])
        context.wait_for("a leader", lambda: context.has_leader(first), LEADER_TIMEOUT)
        self._start(servers=False)
        context.wait_for("all five agents to join", self._all_known, LEADER_TIMEOUT)
        say(f"Watch the tour in the web UI: http://{context.address}/ui/")
        context.run("members")
        context.run("operator raft list-peers")

    def register(self) -> None:
        """Register every instance with its agent, and wait for its check to pass."""
        context = self.context
        names = sorted({one.name for one in APPS})
        context.title(
            f"{len(APPS)} instances of {', '.join(names)}, each with a health check",
            "Each is registered with its local agent, which checks its health every second.",
        )
        for one in APPS:
            body = context.definition(one)
            where = f"{context.client_of(one.member).settings.address}/v1/agent/service/register"
            if one == APPS[0]:
                show(f"curl -X PUT http://{where} -d '{msgspec.json.encode(body).decode()}'")
            else:
                show(f'curl -X PUT http://{where} -d \'{{..."ID":"{one.identity}"...}}\'')
            context.client_of(one.member).put("/v1/agent/service/register", body=body)
        context.wait_for("the checks to pass", context.all_pass, HEALTH_TIMEOUT)

    def look_up(self) -> None:
        """Find the services over HTTP, over DNS and with the command line."""
        context = self.context
        context.title(
            "Service discovery over HTTP and DNS",
            "Both return the three healthy instances of api.",
        )
        show(f"curl 'http://{context.address}/v1/health/service/api?passing'")
        for identity, port in sorted(context.passing("api").items()):
            say(f"{identity} at {LOOPBACK}:{port}: passing")
        context.dig("api.service.consul")
        context.run("catalog services")

    def fail_health_check(self) -> None:
        """Make one instance unhealthy, see it leave the results, and restore it."""
        context, failing = self.context, self.spare_instance
        expected = {one.identity for one in context.instances("api")}
        context.title(
            "An instance fails its health check and is removed from discovery",
            f"{failing.identity} now fails its check; a second later DNS returns the other two.",
        )
        show(f"curl -X POST {context.url(failing)}/break")
        failing.healthy = False
        context.wait_for(
            f"{failing.identity} to leave the results",
            lambda: context.resolves_to("api", expected - {failing.identity}),
            HEALTH_TIMEOUT,
        )
        context.dig("api.service.consul")
        show(f"curl -X POST {context.url(failing)}/mend")
        failing.healthy = True
        context.wait_for(
            f"{failing.identity} to recover",
            lambda: context.resolves_to("api", expected),
            HEALTH_TIMEOUT,
        )

    def roll_back(self) -> None:
        """Overwrite a key by mistake, find the write in its history, and undo it."""
        context = self.context
        try:
            self._has_history()
        except Refused as refused:
            if refused.status != HTTPStatus.NOT_FOUND:
                raise
            say("The agents of -agent-binary keep no history, so there is no rollback to show.")
            return
        context.title(
            "A bad change is rolled back",
            "The servers keep the history of every key, so the old value is one command away.",
        )
        context.wait_for("the history to begin", self._has_history, LEADER_TIMEOUT)
        context.run("kv put", SETTING, "2s")
        (good,) = context.client.get(f"/v1/kv/{SETTING}").decode(list[_Entry])
        context.run("kv put", SETTING, "2ms")
        context.run("kv history", SETTING)
        context.run("kv rollback", f"-to={good.index}", SETTING)
        context.run("kv get", SETTING)
        (restored,) = context.client.get(f"/v1/kv/{SETTING}").decode(list[_Entry])
        if restored.value != good.value:
            raise Failure(f"{SETTING} does not have its old value again.")

    def kill_leader(self) -> None:
        """Kill the leader, keep writing, and restart it."""
        context = self.context
        context.title(
            "The leader is killed, and the cluster fails over automatically",
            "The other two elect a new leader. Writes wait for the election, and none is lost.",
        )
        before = context.leader()
        agent = context.cluster.agents[before]
        context.run("kv put", KEY, "not yet")
        show(f"kill -9 {agent.number}    # {before}, the leader")
        clock = SystemClock()
        killed = clock.now()
        agent.kill()
        show(f"{context.program} kv put {KEY} yes")
        context.wait_for("a write to succeed", lambda: self._write("yes"), LEADER_TIMEOUT)
        waited = clock.now() - killed
        say(f"{context.leader(other_than=before)} is the new leader; writes waited {waited:.1f} s.")
        context.run("kv get", KEY)
        say(f"Restarting {before} with its existing data.")
        agent.start()
        context.wait_for(
            f"{before} to rejoin",
            lambda: context.has_leader(context.client_of(before)),
            LEADER_TIMEOUT,
        )

    def decide(self) -> None:
        """Create a deny intention, and check a denied and an allowed connection."""
        context = self.context
        context.title(
            "Intentions control which services may connect",
            "Connections from web to db are denied; all others are still allowed.",
        )
        context.run("intention create", "-deny", "web", "db")
        context.run("intention check", "web", "db", negative=True)
        context.run("intention check", "api", "db")

    def guide(self, elsewhere: Iterable[str] = ()) -> None:
        """Print commands to try, starting with an unset of the variables in ``elsewhere``."""
        context = self.context
        echo("")
        echo_styled("The cluster keeps running. Try these in another terminal:", bold=True)
        leader = context.leader()
        if elsewhere:
            show(f"unset {' '.join(elsewhere)}")
        if context.cluster.published.http != DEFAULT_HTTP:
            show(f"export LICTOR_HTTP_ADDR={context.address}")
        for line in (
            f"{context.program} members",
            f"{context.program} kv put greeting hello",
            f"{context.program} kv get -detailed greeting",
            f"curl 'http://{context.address}/v1/health/service/api?passing&pretty'",
            f"curl -X POST {context.url(self.spare_instance)}/break     # /mend undoes it",
            f"dig @{LOOPBACK} -p {context.dns} web.service.consul SRV",
            f"kill -9 {context.cluster.agents[leader].number}"
            f"    # {leader}, the leader; it restarts",
            f"{context.program} operator raft list-peers",
            f"{context.program} intention list",
        ):
            show(line)
        if context.sidecars:
            (web,) = context.instances("web")
            show(f"curl {context.url(web)}/     # through sidecars to api and db")
        page = "dc1/topology" if context.sidecars else ""
        echo_styled(f"   The web UI is at http://{context.address}/ui/{page}", bold=True)
        say(f"All data and logs are in {context.cluster.directory}.")
        echo_styled("   Ctrl-C stops everything.", bold=True)

    @property
    def spare_instance(self) -> ExampleService:
        """An instance that can fail without taking its service down."""
        return self.context.instances("api")[-1]

    def _start(self, *, servers: bool) -> None:
        """Start the servers or the client agents, and print their addresses."""
        cluster = self.context.cluster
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
        context = self.context
        context.cluster.check()
        expected = {one.name for one in MEMBERS}
        try:
            nodes = context.client.get("/v1/catalog/nodes").decode(list[_Node])
            members = context.client.get("/v1/agent/members").decode(list[_Member])
        except AgentError:
            return False
        return expected == {one.name for one in nodes} == {one.name for one in members}

    def _has_history(self) -> bool:
        return self.context.client.get("/v1/lictor/history").decode(HistoryStatus).enabled

    def _write(self, value: str) -> bool:
        client = self.context.client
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
