"""What must hold for docker-compose.secure.yml."""

from __future__ import annotations

from containers.shell import CommandFailed
from containers.stack import AGENTS, CLIENTS, FIRST_NET
from containers.story import DNS, HEALTHY_SECONDS, Story, expect, fetch
from lictor.cli.demo.context import resolve_srv

GATEWAY = "http://127.0.0.1:8081/"


class SecuredStory(Story):
    """One ``up``, then a restart of everything at other addresses."""

    FILE = "docker-compose.secure.yml"

    def play(self) -> None:
        """From the first start to the last look."""
        self.begin()
        self.check()
        with self.steps("a write without a token is denied; a client agent has no CA key"):
            expect(self.is_denied("kv", "put", "a", "1"), "a denial")
            files = self.stack.execute(CLIENTS[0], "find", "/data", "-name", "*key.pem")
            expect(files.split() == ["/data/tls/key.pem"], f"only its own key: {files}")
        with self.steps("down, and up with each other's addresses"):
            self.stack.down(volumes=False)
            self.stack.use_addresses(FIRST_NET, moved=1)
            self.stack.up()
        self.until_healthy()
        self.check()

    def check(self) -> None:
        """Requests pass the mesh, DNS answers, and the doctor finds nothing."""
        with self.steps("the gateway reaches db through web and api"):
            self.until("db", lambda: "hello from db-1" in fetch(GATEWAY), seconds=HEALTHY_SECONDS)
        with self.steps("DNS published on loopback"):
            self.until("three of api", lambda: len(resolve_srv("api.service.consul", DNS)) == 3)
        with self.steps("the doctor finds nothing, and all agents are members"):
            self.until("a clean doctor", lambda: bool(self.stack.as_operator("lictor", "doctor")))
            members = self.stack.as_operator("lictor", "members", "-status=alive")
            expect(all(agent in members for agent in AGENTS), members)

    def is_denied(self, *words: str) -> bool:
        """Whether ACLs refuse a command without a token."""
        try:
            self.stack.lictor(CLIENTS[0], *words)
        except CommandFailed as failure:
            return "Permission denied" in str(failure)
        return False
