"""What must hold for examples/compose."""

from __future__ import annotations

import json
import re

from containers.shell import CommandFailed
from containers.story import HEALTHY_SECONDS, Story, expect, page

SERVICES = ("app", "redis")
DIAL = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 5)"
PING = """
import socket
with socket.create_connection(("127.0.0.1", 6379), 5) as redis:
    try:
        redis.sendall(b"PING\\r\\n")
        print(redis.recv(99).decode() or "closed")
    except ConnectionError:
        print("closed")
"""


class ExampleStory(Story):
    """One ``up``, then denied calls, changed keys and restarted containers."""

    FILE = "examples/compose/compose.yml"
    ADDRESSED = ()

    def play(self) -> None:
        """From the first start to the last look."""
        with self.steps("up, and nginx reaches Redis through the application"):
            self.stack.up()
            self.until_greeted("Hello")
        self.deny()
        self.change_keys()
        self.restart()

    def deny(self) -> None:
        """Only the calls that an intention allows arrive."""
        with self.steps("the ports of the application and Redis are closed to other containers"):
            for host, port in (("app", "8000"), ("app", "6379"), ("redis-net", "6379")):
                error = self.failure("nginx-mesh", "python3", "-c", DIAL, host, port)
                expect("ConnectionRefusedError" in error, f"{host}:{port} refuses: {error}")
        with self.steps("nginx cannot call Redis, nor allow itself to"):
            job = ("run", "-name=nginx", "-upstream=redis:6379", "-wait-for-upstreams=false")
            reply = self.stack.lictor("nginx-mesh", *job, "--", "python3", "-c", PING)
            expect(reply.strip() == "closed", f"a closed connection: {reply}")
            error = self.failure("nginx-mesh", "lictor", "intention", "create", "nginx", "redis")
            expect("Permission denied" in error, f"a denial: {error}")
        with self.steps("without its intention, the application loses Redis"):
            self.operate("intention", "delete", "app", "redis")
            self.until("a denied call", lambda: "Redis is unavailable" in page(), source=page)
            self.operate("intention", "create", "app", "redis")
            self.until_greeted("Hello")

    def change_keys(self) -> None:
        """The application cannot start without its greeting."""
        with self.steps("a deleted key stops the rolling restart, and the old value stays"):
            self.operate("kv", "delete", "config/app/greeting")
            self.operate("kv", "put", "config/app/other", "x")  # an empty folder is ignored
            self.until("a stop", lambda: "stopped the rolling" in self.stack.log("app", lines=200))
            self.until_greeted("Hello")
        with self.steps("a new value resumes it, and no key is left"):
            self.operate("kv", "put", "config/app/greeting", "Salve")
            self.until_greeted("Salve")
            self.until("no key", lambda: not self.operate("kv", "get", "-keys", "lictor/").strip())

    def restart(self) -> None:
        """Each container comes back without help from the others."""
        for service in ("redis", "redis-mesh", "app", "nginx", "agent"):
            with self.steps(f"{service} restarted"):
                self.stack.restart(service)
                self.until_greeted("Salve")
        for service in ("redis", "redis-mesh", "nginx", "nginx-mesh"):
            with self.steps(f"{service} recreated"):
                self.stack.up("--force-recreate", service)
                self.until_greeted("Salve")
        with self.steps("all restarted"):
            self.stack.compose("restart")
            self.until_greeted("Salve")
        with self.steps("app and both sidecars killed, and started again"):
            self.stack.kill("app", "redis-mesh", "nginx-mesh")
            self.stack.up()
            self.until_greeted("Salve")
        with self.steps("down, and up with the same volumes"):
            self.stack.down(volumes=False)
            self.stack.up()
            self.until_greeted("Salve")
        with self.steps("the catalog has one instance of each"):
            self.until(
                "no former instance",
                lambda: self.instances() == dict.fromkeys(SERVICES, 1),
                seconds=HEALTHY_SECONDS,
                source=self.instances,
            )

    def until_greeted(self, greeting: str) -> None:
        """Wait for an answer that has passed all three programs."""
        self.until(
            f"the greeting {greeting}",
            lambda: bool(re.fullmatch(rf"{greeting}, visitor \d+\n", page())),
            source=page,
        )

    def instances(self) -> dict[str, int]:
        """The number of registered instances of each service."""
        return {
            name: len(json.loads(self.operate("watch", "-type=service", f"-service={name}")))
            for name in SERVICES
        }

    def operate(self, *words: str) -> str:
        """The output of a command with the operator's token."""
        return self.stack.as_operator("lictor", *words, service="setup")

    def failure(self, service: str, *words: str) -> str:
        """The error of a program in a container; empty if it succeeds."""
        try:
            self.stack.execute(service, *words)
        except CommandFailed as failure:
            return str(failure)
        return ""
