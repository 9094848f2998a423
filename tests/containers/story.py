"""What is done to the cluster, and what must hold."""

from __future__ import annotations

import base64
import json
import tempfile
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from urllib.error import HTTPError

from support.polling import attempts

from containers.engine import compose_command
from containers.shell import CommandFailed, Steps, run, words_of
from containers.stack import AGENTS, CLIENTS, FIRST_NET, OTHER_NET, Stack
from lictor.cli.demo.context import resolve_srv
from lictor.cli.demo.topology import APPS, SERVERS

HEALTHY_SECONDS = 240.0
HEAL_SECONDS = 60.0
KEYS = 50

INSTANCES = sorted((one.name, one.member) for one in APPS)

DC2_SERVER, DC2_API = "dc2-server", "dc2-api"

HTTP, DNS, WEB = 8500, 8600, 8080
"""What docker-compose.yml publishes on loopback."""


class StoryFailed(Exception):
    """Something that must hold did not."""


def play(story: type[Story], build_arguments: Mapping[str, str], steps: Steps) -> None:
    """A whole story. Containers, network and volumes are gone when it returns or raises."""
    compose = compose_command()
    if not compose:
        raise StoryFailed("neither `docker compose` nor `docker-compose` is installed")
    with tempfile.TemporaryDirectory(prefix="lictor-compose-") as directory:
        stack = Stack(compose, Path(directory), story.FILE, story.ADDRESSED)
        with steps(f"The image of {story.FILE}"):
            stack.build(build_arguments)
        try:
            story(stack, steps).play()
        except BaseException:
            for service in sorted(stack.services()):
                print(stack.log(service))
            raise
        finally:
            with steps("Everything removed"):
                stack.down(volumes=True)


class Story:
    """The steps, in order. ``written`` has every key whose write was acknowledged."""

    FILE = "docker-compose.yml"
    ADDRESSED: tuple[str, ...] = AGENTS
    """The containers whose addresses the story chooses."""

    def __init__(self, stack: Stack, steps: Steps) -> None:
        self.stack = stack
        self.steps = steps
        self.written: dict[str, str] = {}

    def play(self) -> None:
        """From the first start to the last look."""
        self.begin()
        self.use()
        self.redirect()
        self.lose_one()
        self.lose_the_leader()
        self.lose_all()
        self.move()
        self.add_a_datacenter()
        self.start_both_anew()
        self.fail_over()

    def begin(self) -> None:
        """Bring it up."""
        with self.steps("up"):
            self.stack.up()
        self.until_healthy()

    def use(self) -> None:
        """Write through a client agent, and ask from outside."""
        with self.steps(f"{KEYS} keys through a client agent"):
            self.write(KEYS)
        self.check()
        with self.steps("web reaches db through three sidecars, published on loopback"):
            self.until("an answer of db", lambda: "hello from db-1" in greeting(), source=greeting)
        with self.steps("DNS published on loopback"):
            found = resolve_srv("api.service.consul", DNS)
            apps = [one for one in APPS if one.name == "api"]
            expect(len(found) == len(apps), f"{len(apps)} answers, not {found}")

    def redirect(self) -> None:
        """Run the image as a pod's init container would, in a network of its own."""
        script = (
            "lictor connect redirect-traffic -proxy-uid 1234 -proxy-inbound-port 20000"
            " && iptables-save -t nat"
        )
        with self.steps("redirect-traffic as root with NET_ADMIN"):
            rules = run(
                *("docker", "run", "--rm", "--network=none", "--user=0", "--cap-drop=ALL"),
                *("--cap-add=NET_ADMIN", "--entrypoint=sh", "lictor", "-c", script),
                seconds=HEAL_SECONDS,
            )
            expect("--to-ports 15001" in rules, f"a rule for the outbound listener, not {rules}")

    def lose_one(self) -> None:
        """Kill a server that does not lead; nothing stops; bring it back."""
        victim = next(one for one in SERVERS if one != self.leader())
        with self.steps(f"{victim} killed; writes go on"):
            self.stack.kill(victim)
            self.write(1)
        self.bring_back()

    def lose_the_leader(self) -> None:
        """Kill the leader; another one takes writes; bring it back."""
        leader = self.leader()
        with self.steps(f"{leader}, the leader, killed; until a write is taken"):
            self.stack.kill(leader)
            self.until("a write without the old leader", lambda: self.write(1))
        with self.steps(f"another leader than {leader}"):
            expect(self.leader() != leader, "another leader")
        self.bring_back()

    def lose_all(self) -> None:
        """Kill every container at once, and bring all back."""
        with self.steps("all five killed at once"):
            self.stack.kill(*AGENTS)
        self.bring_back()

    def move(self) -> None:
        """Stop all and start all where their neighbours were, then where nobody was."""
        for net, moved, where in (
            (FIRST_NET, 1, "each other's addresses"),
            (OTHER_NET, 0, "addresses that nobody had"),
        ):
            before = self.stack.addresses()
            with self.steps("down, in order"):
                self.stack.down(volumes=False)
            with self.steps(f"up, with {where}"):
                self.stack.use_addresses(net, moved=moved)
                self.stack.up()
            after = self.stack.addresses()
            expect(all(before[one] != after[one] for one in AGENTS), "every address changed")
            self.look()
            self.write(1)
        self.check()

    def add_a_datacenter(self) -> None:
        """Start the profile dc2 beside the running cluster; it federates by itself."""
        expect(DC2_SERVER not in self.stack.services(), "dc2 starts only with its profile")
        self.federate()
        self.check()

    def start_both_anew(self) -> None:
        """Start both datacenters at once, without data."""
        with self.steps("down, with the volumes"):
            self.stack.down(volumes=True)
        self.written = {}
        self.federate()
        self.write(1)
        self.check()

    def federate(self) -> None:
        """Bring it up with the profile dc2, and wait until that replicates."""
        with self.steps("up, with the profile dc2"):
            self.stack.up(dc2=True)
        with self.steps("dc2 replicates, and the doctor finds nothing between the datacenters"):
            self.until("federation", lambda: not federation_faults(), source=federation_faults)

    def fail_over(self) -> None:
        """Stop every api of dc1, and start them again."""
        local = [one.identity for one in APPS if one.name == "api"]

        def answers_from(instances: list[str]) -> bool:
            text = greeting()
            return "hello from db-1" in text and any(f"from {it}" in text for it in instances)

        with self.steps("web prefers the api of dc1"):
            self.until("dc1", lambda: all(answers_from(local) for _ in range(10)), source=greeting)
        with self.steps("those stopped: web reaches the api of dc2, and that db in dc1"):
            self.stack.stop(*local)
            self.until("an answer of dc2", lambda: answers_from([DC2_API]), source=greeting)
        with self.steps("up: web returns to dc1"):
            self.stack.up(dc2=True)
            self.until("dc1", lambda: all(answers_from(local) for _ in range(10)), source=greeting)
        self.check()

    def bring_back(self) -> None:
        """Start what was killed and look at everything."""
        with self.steps("up"):
            self.stack.up()
        self.look()

    def look(self) -> None:
        """Everything is well, and nothing is lost."""
        self.until_healthy()
        self.check()
        self.check_addresses()

    def write(self, count: int) -> bool:
        """Write so many more keys through a client agent; they count once acknowledged."""
        first = len(self.written)
        pairs = {f"kept/{number:05}": f"value {number}" for number in range(first, first + count)}
        exported = [
            {"key": key, "flags": 0, "value": base64.b64encode(value.encode()).decode()}
            for key, value in pairs.items()
        ]
        self.stack.lictor(CLIENTS[0], "kv", "import", "-", stdin=json.dumps(exported))
        self.written |= pairs
        return True

    def check(self) -> None:
        """Every acknowledged key is on any server, and every instance passes."""
        with self.steps(f"nothing lost: {len(self.written)} keys; all services pass"):
            for server in SERVERS:
                self.until("the keys", lambda server=server: self.keys(server) == self.written)
            self.until("all services pass", lambda: passing() == INSTANCES, source=passing)
            self.until("an answer of db", lambda: "hello from db-1" in greeting(), source=greeting)

    def check_addresses(self) -> None:
        """Catalog, gossip and Raft know every agent by the address that it has."""
        addresses = self.stack.addresses()
        with self.steps("catalog, members and Raft peers have the addresses of today"):
            for source in (self.catalog, self.members):
                self.until(
                    source.__name__, lambda source=source: source() == addresses, source=source
                )
            voters = {one: addresses[one] for one in SERVERS}
            self.until("voters", lambda: self.voters() == voters, source=self.voters)

    def until_healthy(self) -> None:
        """Wait for every container's health check."""
        with self.steps("all five healthy"):
            self.until(
                "healthy",
                lambda: set(self.stack.states().values()) == {"healthy"},
                seconds=HEALTHY_SECONDS,
                source=self.stack.states,
            )

    def leader(self) -> str:
        """The leader, according to any server that answers."""
        return next(row[0] for row in self.raft_peers() if "leader" in row)

    def voters(self) -> dict[str, str]:
        """Every voter's address, as Raft has it."""
        return {row[0]: row[2].partition(":")[0] for row in self.raft_peers() if "true" in row}

    def raft_peers(self) -> list[list[str]]:
        """The rows of ``operator raft list-peers``."""
        output = self.stack.lictor(CLIENTS[0], "operator", "raft", "list-peers")
        return [line.split() for line in words_of(output)[1:]]

    def members(self) -> dict[str, str]:
        """Every member that gossip sees alive."""
        output = self.stack.lictor(CLIENTS[1], "members", "-status=alive")
        rows = [line.split() for line in words_of(output)[1:]]
        return {row[0]: row[1].partition(":")[0] for row in rows}

    def catalog(self) -> dict[str, str]:
        """Every node that the catalog has."""
        output = self.stack.lictor(CLIENTS[1], "catalog", "nodes")
        rows = [line.split() for line in words_of(output)[1:]]
        return {row[0]: row[2] for row in rows}

    def keys(self, server: str) -> dict[str, str]:
        """What a server has below ``kept/``."""
        exported = json.loads(self.stack.lictor(server, "kv", "export", "kept/"))
        return {one["key"]: base64.b64decode(one["value"]).decode() for one in exported}

    def until(
        self,
        what: str,
        holds: Callable[[], bool],
        *,
        seconds: float = HEAL_SECONDS,
        source: Callable[[], object] | None = None,
        interval: float = 0.5,
    ) -> None:
        """Ask until it holds. An agent that does not answer yet is asked again.

        Raises:
            StoryFailed: not in time.
        """
        last: object = "nothing was answered"
        try:
            for _ in attempts(what, seconds=seconds, interval=interval):
                try:
                    if holds():
                        return
                    last = source() if source else "it did not hold"
                except (CommandFailed, OSError) as failure:
                    last = failure
        except TimeoutError as error:
            raise StoryFailed(f"{error}; at last: {last}") from error


def passing() -> list[tuple[str, str]]:
    """The service and node of each passing instance, according to the published agent."""
    found = []
    for name in {one.name for one in APPS}:
        entries = json.loads(fetch(f"http://127.0.0.1:{HTTP}/v1/health/service/{name}?passing"))
        found += [(name, entry["Node"]["Node"]) for entry in entries]
    return sorted(found)


def federation_faults() -> list[object]:
    """The doctor's checks of datacenters that do not pass; a fault also if dc2 is unknown."""
    agent = f"http://127.0.0.1:{HTTP}/v1"
    if "dc2" not in json.loads(fetch(f"{agent}/catalog/datacenters")):
        return ["dc2 has not joined"]
    return [
        check
        for datacenter in ("dc1", "dc2")
        for check in json.loads(fetch(f"{agent}/lictor/doctor?dc={datacenter}"))["Checks"]
        if check["Group"] == "datacenters" and check["Status"] != "ok"
    ]


def greeting() -> str:
    """What web answers outside; it asks api, and api asks db."""
    return fetch(f"http://127.0.0.1:{WEB}/")


def fetch(url: str) -> str:
    with urllib.request.urlopen(url, timeout=10) as answer:
        return answer.read().decode()


def page(url: str = f"http://127.0.0.1:{WEB}/") -> str:
    """The response's body, whatever the status."""
    try:
        return fetch(url)
    except HTTPError as error:
        with error:
            return error.read().decode()


def expect(holds: bool, what: str) -> None:
    """Raise unless it holds."""
    if not holds:
        raise StoryFailed(f"not so: {what}")
