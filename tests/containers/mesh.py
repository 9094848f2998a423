"""What must hold for the mesh of both compose files, at addresses that the engine chooses."""

from __future__ import annotations

import json
import re
import shlex
from functools import partial

from support.processes import REPOSITORY

from containers import engine
from containers.secured import GATEWAY
from containers.shell import run
from containers.stack import ASK_SECONDS
from containers.story import HEALTHY_SECONDS, Story, expect, fetch, page
from lictor.cli.demo.topology import APP_PORT, APPS, SIDECAR_PORT, UPSTREAM_PORT

REPLICAS = [one.identity for one in APPS if one.name == "api"]
LISTEN = "0A"

CALL = """
import contextlib, json, socket, sys
replies = {}
for port in sys.argv[2:]:
    with contextlib.suppress(ConnectionError):
        with socket.create_connection((sys.argv[1], int(port)), 20) as peer:
            replies[port] = ""
            peer.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
            replies[port] = peer.recv(4096).decode("latin-1")
print(json.dumps(replies))
"""
"""Prints the reply of each port that accepts a connection."""


class MeshStory(Story):
    """A deny that cannot be bypassed, then restarts after which nobody helps."""

    ADDRESSED = ()

    def play(self) -> None:
        """From the first start to the last look."""
        self.start_and_deny()
        with self.steps("another container finds only the sidecar's port, and gets no response"):
            for one in APPS:
                self.check_closed(one.identity)
        with self.steps("allowed again"):
            self.operate("intention", "create", "-replace", "-allow", "web", "api")
            self.until_traffic()
        for command in (
            "restart db-1",
            "restart",
            "up -d --no-build --force-recreate db-1",
            "up -d --no-build --force-recreate web-1",
            "up -d --no-build --force-recreate client-1",
        ):
            with self.steps(f"traffic returns after {command}"):
                self.stack.compose(*command.split())
                self.until_traffic()
        if engine.restart(self.steps):
            with self.steps("traffic returns"):
                self.until_traffic()

    def start_and_deny(self) -> None:
        """Run the README's five commands. The image is built already."""
        (block,) = re.findall(
            r"(?s)```sh\n(docker compose up.*?)```", (REPOSITORY / "README.md").read_text()
        )
        up, *others = (shlex.split(line, comments=True) for line in block.splitlines())
        with self.steps(shlex.join(up)):
            self.stack.compose(*(word.replace("--build", "--no-build") for word in up[2:]))
            self.until_traffic()
        outputs = (r"(?:[\d.]+\n){3}", r"(?s)api\n.*db\n.*web\n", "Created", "web-1, cannot reach")
        for words, output in zip(others, outputs, strict=True):
            with self.steps(shlex.join(words)):
                self.until(output, partial(self.prints, words, output))

    def prints(self, words: list[str], pattern: str) -> bool:
        """Whether the output of a user's command has ``pattern``."""
        if words[:3] == ["docker", "compose", "exec"]:
            return bool(re.search(pattern, self.stack.compose("exec", "-T", *words[3:])))
        return bool(re.search(pattern, run(*words, seconds=ASK_SECONDS)))

    def operate(self, *words: str) -> str:
        """The output of an operator's command."""
        return self.stack.lictor("client-1", *words)

    def check_closed(self, service: str) -> None:
        """Call every port on which anything listens in the container, from a neighbor."""
        table = self.stack.execute(service, "sh", "-c", "cat /proc/net/tcp*")
        rows = [line.split() for line in table.splitlines()]
        ports = {int(row[1].partition(":")[2], 16) for row in rows if row[3] == LISTEN}
        expect(APP_PORT in ports, f"{service} listens: {ports}")
        caller = "api-1" if service == "web-1" else "web-1"
        call = ("python3", "-c", CALL, service, *map(str, ports | {UPSTREAM_PORT}))
        replies = json.loads(self.stack.execute(caller, *call))
        is_closed = list(replies) == [str(SIDECAR_PORT)] and "HTTP" not in str(replies)
        expect(is_closed, f"{service} is closed: {replies}")

    def until_traffic(self) -> None:
        """Wait until calls in a row all reach db, and pass every replica of api."""

        def flows() -> bool:
            answers = [fetch(GATEWAY) for _ in range(15)]
            reach_db = all("hello from db-1" in each for each in answers)
            return reach_db and all(one in str(answers) for one in REPLICAS)

        self.until("traffic", flows, seconds=HEALTHY_SECONDS, interval=2.0)


class SecuredMeshStory(MeshStory):
    """The same with TLS and ACLs."""

    FILE = "docker-compose.secure.yml"

    def start_and_deny(self) -> None:
        """Replace the intention that the file creates."""
        with self.steps("up"):
            self.stack.up()
            self.until_traffic()
        with self.steps("web is denied"):
            self.operate("intention", "create", "-replace", "-deny", "web", "api")
            self.until("a denied call", lambda: "web-1, cannot reach" in page(GATEWAY))

    def operate(self, *words: str) -> str:
        """The output of an operator's command."""
        return self.stack.as_operator("lictor", *words)
