"""Real agents of two datacenters: events, keys, distances and members, by our own commands."""

from __future__ import annotations

import base64
import json
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import processes
from support.cases.gossip_cases import KEY, OTHER_KEY
from support.mentions import Mentions
from support.polling import wait_for
from support.processes import Agent, Response, lictor_command

from lictor.cli.main import run

pytestmark = [pytest.mark.slow, pytest.mark.acceptance]

SECONDS = 30.0


class Pools:
    """A server and a client of dc1, and a server of dc2 that has met the first."""

    def __init__(self, directory: Path) -> None:
        self.server = processes.lictor(directory / "s1", name="s1")
        self.client = processes.lictor(directory / "c1", name="c1")
        self.far = processes.lictor(directory / "s2", name="s2")
        quick = [f"-encrypt={KEY}", '-hcl=retry_interval = "200ms"']
        wan = [
            '-hcl=retry_interval_wan = "200ms"',
            f"-retry-join-wan={self.wan_address(self.server)}",
        ]
        self.server.arguments = quick
        lan = f"-retry-join=127.0.0.1:{self.server.ports.serf_lan}"
        self.client.arguments = [*quick, "-server=false", "-bootstrap-expect=0", lan]
        self.far.arguments = [*quick, *wan, "-datacenter=dc2"]
        self.all = (self.server, self.client, self.far)

    @staticmethod
    def wan_address(agent: Agent) -> str:
        return f"127.0.0.1:{agent.ports.serf_wan}"

    def start(self) -> None:
        for agent in self.all:
            agent.launch()
        for agent in self.all:
            agent.wait_until_leading()
        wait_for("everybody in the WAN", lambda: len(members(self.server, "?wan=1")) == 2)
        wait_for("the client in the LAN", lambda: len(members(self.server)) == 2)


def members(agent: Agent, query: str = "") -> dict[str, int]:
    return {each["Name"]: each["Status"] for each in agent.get(f"/v1/agent/members{query}") or []}


@pytest.fixture(scope="module")
def pools(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pools]:
    made = Pools(tmp_path_factory.mktemp("pools"))
    try:
        made.start()
        yield made
    finally:
        for agent in made.all:
            agent.kill()


@pytest.fixture
def lictor(capfd, monkeypatch):
    """Run a command against an agent; its output, which must be a success."""

    def command(agent: Agent, *words: str, code: int = 0) -> str:
        monkeypatch.setenv("CONSUL_HTTP_ADDR", agent.address)
        capfd.readouterr()
        got = run([*words])
        out, err = capfd.readouterr()
        assert got == code, out + err
        return out

    return command


def received_events(agent: Agent, name: str) -> list[str | None]:
    return [event["Payload"] for event in agent.get(f"/v1/event/list?name={name}")]


def test_events_reach_the_agents_that_match_their_filters(pools, lictor):
    pools.client.put("/v1/agent/service/register", {"Name": "web", "Tags": ["v1"]})
    output = lictor(pools.client, "event", "-name=everybody", "hello")
    assert output.startswith("Event ID: ")
    lictor(pools.server, "event", "-name=one", "-node=^c1$")
    lictor(pools.server, "event", "-name=web", "-service=web", "-tag=v")
    lictor(pools.server, "event", "-name=nobody", "-service=web", "-tag=x")
    lictor(pools.server, "event", "-name=last")
    for agent in (pools.server, pools.client):
        for name in ("everybody", "last"):  # gossip keeps no order
            wait_for(name, lambda agent=agent, name=name: received_events(agent, name))
        assert received_events(agent, "everybody") == [base64.b64encode(b"hello").decode()]
        assert received_events(agent, "nobody") == []
    for name in ("one", "web"):
        wait_for(name, lambda name=name: received_events(pools.client, name))
    assert received_events(pools.server, "one") == received_events(pools.server, "web") == []
    assert received_events(pools.far, "last") == []


def test_a_watch_of_events_runs_its_command_for_each(pools, tmp_path):
    log = tmp_path / "log"
    command = [*lictor_command(), "watch", f"-http-addr={pools.client.address}"]
    command += ["-type=event", "-name=watched", f"cat >> {log}"]
    with subprocess.Popen(command, stdout=sys.stderr, stderr=sys.stderr) as watching:
        try:
            wait_for("the first run", lambda: log.exists() and log.read_text() == "[]\n")
            for number in ("1", "2"):
                pools.server.put("/v1/event/fire/watched", number)
                wait_for("a run", lambda n=number: len(log.read_text().splitlines()) > int(n))
        finally:
            watching.terminate()
    runs = map(json.loads, log.read_text().splitlines())
    payloads = [[base64.b64decode(event["Payload"]) for event in run] for run in runs]
    assert payloads == [[], [b"1"], [b"2"]]


def test_members_of_both_pools(pools, lictor):
    lan = lictor(pools.client, "members")
    assert [line.split()[0] for line in lan.splitlines()] == ["Node", "s1", "c1"]
    wan = lictor(pools.far, "members", "-wan")
    assert [line.split()[0] for line in wan.splitlines()] == ["Node", "s1.dc1", "s2.dc2"]
    assert "dc=dc2" in lictor(pools.far, "members", "-wan", "-detailed")
    lictor(pools.server, "members", "-status=failed", code=2)
    assert "c1" in lictor(pools.server, "members", "-status=alive")
    assert pools.client.get("/v1/agent/members?wan=1") is None


def test_datacenters_are_known_to_every_agent(pools):
    for agent in pools.all:
        wait_for("both", lambda agent=agent: len(agent.get("/v1/catalog/datacenters")) == 2)
    assert pools.server.get("/v1/agent/self")["Stats"]["consul"]["known_datacenters"] == "2"


def test_distances_are_estimated(pools, lictor):
    for name in ("east", "west"):  # an agent would overwrite the coordinate of its own node
        pools.server.put("/v1/catalog/register", {"Node": name, "Address": "192.0.2.1"})
        coordinate = {"Node": name, "Coord": {"Vec": [0.0] * 8, "Error": 1, "Height": 0.0015}}
        pools.client.put("/v1/coordinate/update", coordinate)
    wait_for(
        "coordinates", lambda: pools.server.request("GET", "/v1/coordinate/node/west").status == 200
    )
    output = lictor(pools.client, "rtt", "east", "west")
    assert output == "Estimated east <-> west rtt: 3.000 ms (using LAN coordinates)\n"
    wait_for(
        "a probe", lambda: len(pools.server.get("/v1/coordinate/datacenters")[1]["Coordinates"])
    )
    assert "using WAN" in lictor(pools.server, "rtt", "-wan", "s1.dc1", "s2.dc2")


def test_the_wan_takes_servers_only(pools):
    refused = pools.client.request("PUT", f"/v1/agent/join/{Pools.wan_address(pools.far)}?wan=1")
    assert refused.status == 500
    assert "only servers" in refused.text
    for agent, port in ((pools.far, pools.server.ports.serf_lan),):
        refused = agent.request("PUT", f"/v1/agent/join/127.0.0.1:{port}")
        assert refused.status == 500
        assert "another datacenter" in refused.text


def test_requests_for_another_datacenter_are_forwarded(pools):
    wait_for("both", lambda: len(pools.client.get("/v1/catalog/datacenters")) == 2)
    for number, agent in enumerate((pools.server, pools.client)):
        key = f"/v1/kv/across/{number}"
        assert agent.put(f"{key}?dc=dc2", "there").json() is True
        assert agent.request("GET", f"{key}?dc=dc2&raw").text == "there"
        assert agent.request("GET", key).status == 404
        assert pools.far.request("GET", f"{key}?raw").text == "there"
        (node,) = agent.get("/v1/catalog/nodes?dc=dc2")
        assert (node["Node"], node["Datacenter"]) == ("s2", "dc2")
        assert agent.get("/v1/health/service/consul?dc=dc2")[0]["Node"]["Node"] == "s2"
        assert agent.get("/v1/status/leader?dc=dc2") == pools.far.get("/v1/status/leader")
        index = agent.request("GET", f"{key}?dc=dc2").headers["x-consul-index"]
        waited = agent.request("GET", f"{key}?dc=dc2&index={index}&wait=50ms")
        assert (waited.status, waited.headers["x-consul-index"]) == (200, index)
        session = agent.put("/v1/session/create?dc=dc2", {"Node": "s2"}).json()["ID"]
        assert agent.put(f"/v1/session/destroy/{session}?dc=dc2").json() is True
        agent.put(f"/v1/event/fire/across-{number}?dc=dc2")
        wait_for("the event", lambda n=number: received_events(pools.far, f"across-{n}"))
        assert received_events(agent, f"across-{number}") == []
        txn = [{"KV": {"Verb": "get", "Key": f"across/{number}"}}]
        assert agent.put("/v1/txn?dc=dc2", txn).json()["Results"]
        assert agent.request("GET", f"{key}?dc=dc3").status == 500
    assert pools.server.request("GET", "/v1/kv/a?dc=dc3").text == "No path to datacenter"
    reply = pools.client.request("GET", "/v1/kv/a?dc=dc3").text
    assert reply == "rpc error making call: No path to datacenter"


def test_prepared_queries_look_in_other_datacenters(pools):
    wait_for("both", lambda: len(pools.client.get("/v1/catalog/datacenters")) == 2)
    there = {"Node": "far", "Address": "10.1.0.1", "Service": {"Service": "abroad"}}
    pools.far.put("/v1/catalog/register", there)
    failover = {"NearestN": 1, "Datacenters": ["dc9", "dc2"]}
    body = {"Name": "abroad", "Service": {"Service": "abroad", "Failover": failover}}
    pools.server.request("POST", "/v1/query", json.dumps(body).encode())
    for agent in (pools.server, pools.client):
        found = agent.get("/v1/query/abroad/execute")
        assert [row["Node"]["Node"] for row in found["Nodes"]] == ["far"]
        assert (found["Datacenter"], found["Failovers"]) == ("dc2", 1)
        listed = agent.get("/v1/query?dc=dc1")
        assert [each["Name"] for each in listed] == ["abroad"]
        assert agent.get("/v1/query?dc=dc2") == []
    found = pools.far.get("/v1/query/abroad/execute?dc=dc1")
    assert (found["Datacenter"], found["Failovers"]) == ("dc2", 1)
    assert pools.far.request("GET", "/v1/query/abroad/execute").status == 404
    assert pools.far.request("GET", "/v1/query/nobody/execute?dc=dc1").status == 404


ENDS = {
    "interrupted": (signal.SIGINT, (), 0, 3),
    "terminated": (signal.SIGTERM, (), 0, 3),
    "stays-interrupted": (signal.SIGINT, ("-hcl=skip_leave_on_interrupt = true",), 1, 4),
    "stays-terminated": (signal.SIGTERM, ("-hcl=leave_on_terminate = false",), 1, 4),
}
"""By name: the signal a client gets, its flags, how it ends and what the others take it for."""


def test_a_client_leaves_on_a_signal_unless_configured_not_to(pools, tmp_path):
    join = f"-join=127.0.0.1:{pools.server.ports.serf_lan}"
    arguments = [each for each in pools.client.arguments if "-retry-join" not in each]
    clients = {name: processes.lictor(tmp_path / name, name=name) for name in ENDS}
    try:
        for name, client in clients.items():
            client.arguments = [*arguments, join, *ENDS[name][1]]
            client.launch()
        for name, client in clients.items():
            client.wait_until_leading()
            client.process.send_signal(ENDS[name][0])
        ended = {name: each.process.wait(timeout=SECONDS) for name, each in clients.items()}
    finally:
        for client in clients.values():
            client.kill()
    assert ended == {name: code for name, (_, _, code, _) in ENDS.items()}
    for name, (_, _, _, status) in ENDS.items():
        wait_for("its status", lambda n=name, s=status: members(pools.server)[n] == s)


def test_a_server_leaves_with_leave_on_terminate(pools, tmp_path):
    server = processes.lictor(tmp_path, name="s9")
    server.arguments = [
        *pools.server.arguments,
        "-datacenter=dc9",
        f"-join-wan={Pools.wan_address(pools.server)}",
        "-hcl=leave_on_terminate = true",
        '-hcl=performance { leave_drain_time = "100ms" }',
    ]
    server.start()
    try:
        wait_for("its coming", lambda: members(pools.server, "?wan=1").get("s9.dc9") == 1)
        assert server.stop() == 0
        wait_for("its going", lambda: members(pools.server, "?wan=1")["s9.dc9"] == 3)
    finally:
        server.kill()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_server_stays_in_its_cluster_when_it_ends(tmp_path, number):
    server = processes.lictor(tmp_path, name="s8")
    server.start()
    server.process.send_signal(number)
    assert server.process.wait(timeout=SECONDS) == 1
    server.kill()
    assert json.loads((server.data_dir / "serf/local.members").read_text())["left"] is False


def test_an_agent_that_cannot_join_at_start_does_not_start(tmp_path):
    alone = processes.lictor(tmp_path, name="alone")
    alone.arguments = ["-join=127.0.0.1:1"]
    alone.launch()
    assert alone.process.wait(timeout=SECONDS) == 1
    alone.kill()
    assert alone.log() == Mentions("127.0.0.1:1 ... connection refused")


class Traffic:
    """Fires an event through each agent in turn, until the block ends."""

    def __init__(self, agents: list[Agent]) -> None:
        self.agents = agents
        self.fired = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._fire)

    def _fire(self) -> None:
        while not self._stop.wait(0.05) and self.fired < 5_000:
            self.agents[self.fired % len(self.agents)].put("/v1/event/fire/traffic")
            self.fired += 1

    def __enter__(self) -> Traffic:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()


def keys_of(agent: Agent) -> set[str]:
    return {key for keyring in tend(agent, "GET").json() for key in keyring["Keys"]}


def counts(agent: Agent) -> list[tuple[int, list[int]]]:
    """Of each ring how many answered, and how many have each key; nothing while some do not."""
    answer = agent.request("GET", "/v1/operator/keyring")
    keyrings = answer.json() if answer.status == 200 else []
    return [(keyring["NumNodes"], list(keyring["Keys"].values())) for keyring in keyrings]


def tend(agent: Agent, method: str, key: str = "") -> Response:
    """Tend the keys as an operator does: again while a member's word on it is lost on the way."""
    observed: list[str] = []
    for _ in range(8):
        answer = agent.request(method, "/v1/operator/keyring", json.dumps({"Key": key}))
        if answer.status == 200:
            return answer
        observed.append(answer.body.decode())
    raise AssertionError(f"{method} of a key: {observed}")


def test_key_rotation_under_traffic_loses_no_member(pools, lictor):
    lan = [pools.server, pools.client]
    with Traffic(lan) as traffic:
        tend(pools.server, "POST", OTHER_KEY)
        everywhere = [(2, [2, 2]), (2, [2, 2]), (1, [1, 1])]  # the WAN, dc1 and dc2
        wait_for("the key everywhere", lambda: counts(pools.server) == everywhere)
        tend(pools.far, "PUT", OTHER_KEY)
        tend(pools.server, "DELETE", KEY)
        before = traffic.fired
        wait_for("more traffic", lambda: traffic.fired > before + 20)
    assert keys_of(pools.server) == keys_of(pools.far) == {OTHER_KEY}
    assert "[2/2]" in lictor(pools.server, "keyring", "-list")
    pools.server.put("/v1/event/fire/after-rotation")
    wait_for("an event", lambda: received_events(pools.client, "after-rotation"))
    for agent in lan:
        assert members(agent)["s1"] == members(agent)["c1"] == 1
    wan = members(pools.far, "?wan=1")
    assert wan["s1.dc1"] == wan["s2.dc2"] == 1
    # a restart begins with the keys on disk, whatever the configuration says
    pools.client.kill()
    pools.client.launch()
    pools.client.wait_until_leading()
    assert json.loads((pools.client.data_dir / "serf/local.keyring").read_text()) == [OTHER_KEY]
    wait_for("the server", lambda: members(pools.client).get("s1") == 1)
