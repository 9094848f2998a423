"""The cluster of a compose file, as its containers."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.processes import REPOSITORY

from containers.shell import run, words_of
from lictor.cli.demo.topology import MEMBERS, SERVERS

PROJECT = "lictor-compose-test"
CLIENTS = tuple(one.name for one in MEMBERS if not one.server)
AGENTS = (*SERVERS, *CLIENTS)

DC2 = ("--profile", "dc2")

FIRST_NET, OTHER_NET = "10.213.1", "10.213.2"
FIRST_HOST = 11

UP_SECONDS = 300.0
BUILD_SECONDS = 600.0
ASK_SECONDS = 30.0


class Stack:
    """One project of compose with a network of its own.

    ``directory`` gets a file that says which addresses the network and ``addressed`` have.
    """

    def __init__(
        self, compose: Sequence[str], directory: Path, file: str, addressed: Sequence[str]
    ) -> None:
        self._addressed = addressed
        self._overrides = directory / "overrides.json"
        self._file, self._copy = REPOSITORY / file, directory / "compose.yml"
        self._compose = [
            *compose,
            *("--project-name", PROJECT, "--project-directory", str((REPOSITORY / file).parent)),
            *("--file", str(REPOSITORY / file), "--file", str(self._overrides)),
        ]
        self._containers: dict[str, str] = {}
        self.use_addresses(FIRST_NET)

    def keep_addresses(self) -> None:
        """Leave the network as the file has it."""
        self.override({"services": {}})

    def override(self, settings: Mapping[str, object]) -> None:
        """Lay ``settings`` over the file, in place of the last ones."""
        self._overrides.write_text(json.dumps(settings))  # Compose reads YAML, which includes JSON

    @contextmanager
    def edited(self, edit: Callable[[str], str]) -> Iterator[None]:
        """Use the file as ``edit`` changes its text."""
        self._copy.write_text(edit(self._file.read_text()))
        position = self._compose.index(str(self._file))
        self._compose[position] = str(self._copy)
        try:
            yield
        finally:
            self._compose[position] = str(self._file)

    def use_addresses(self, net: str, *, moved: int = 0) -> None:
        """Give the agents other addresses the next time that the network is made.

        In the same net each gets the one that its neighbour, ``moved`` places on, had before.
        """
        network = {"ipam": {"config": [{"subnet": f"{net}.0/24"}]}}
        agents = (*self._addressed[-moved:], *self._addressed[:-moved])
        services = {
            agent: {"networks": {"default": {"ipv4_address": f"{net}.{FIRST_HOST + position}"}}}
            for position, agent in enumerate(agents)
        }
        self.override({"services": services, "networks": {"default": network}})

    def build(self, arguments: Mapping[str, str]) -> None:
        """Build the image; all services share it."""
        self.build_flags = [f"--build-arg={name}={value}" for name, value in arguments.items()]
        self.build_again()

    def build_again(self) -> None:
        """With the containerd image store, even a build without a change gives a new ID."""
        self._call("build", *self.build_flags, seconds=BUILD_SECONDS)

    def up(self, *words: str, dc2: bool = False) -> None:
        """Start what does not run, also of the profile if ``dc2``; the image is there."""
        profile = DC2 if dc2 else ()
        self._call(*profile, "up", "--detach", "--no-build", *words, seconds=UP_SECONDS)
        # an agent's container may be another one than last time
        self._containers = {}

    def compose(self, *words: str) -> str:
        """The output of any command of compose."""
        self._containers = {}
        return self._call(*words, seconds=UP_SECONDS)

    def down(self, *, volumes: bool) -> None:
        """Stop and remove containers and network, and the data if ``volumes``."""
        self._call(*DC2, "down", *(["--volumes"] if volumes else []), seconds=UP_SECONDS)

    def stop(self, *services: str) -> None:
        """Stop them gracefully."""
        self._call("stop", *services, seconds=UP_SECONDS)

    def restart(self, service: str) -> None:
        """Restart one container, and none that depends on it."""
        run("docker", "restart", self._container(service), seconds=UP_SECONDS)

    def services(self) -> set[str]:
        """Those that have a container. Compose 1 would list all that the file defines."""
        ours = f"--filter=label=com.docker.compose.project={PROJECT}"
        service = '--format={{.Label "com.docker.compose.service"}}'
        return set(words_of(run("docker", "ps", "--all", ours, service, seconds=ASK_SECONDS)))

    def kill(self, *agents: str) -> None:
        """SIGKILL, as a crash would."""
        run("docker", "kill", *(self._container(one) for one in agents), seconds=ASK_SECONDS)

    def lictor(self, agent: str, *words: str, stdin: str | None = None) -> str:
        """What a command says in an agent's container.

        Raises:
            CommandFailed: it ended with another code than 0.
        """
        options = ["--interactive"] if stdin is not None else []
        return run(
            *("docker", "exec", *options, self._container(agent), "lictor", *words),
            stdin=stdin,
            seconds=ASK_SECONDS,
        )

    def execute(self, agent: str, *words: str) -> str:
        """The output of a program in an agent's container."""
        return run("docker", "exec", self._container(agent), *words, seconds=ASK_SECONDS)

    def as_operator(self, *words: str, service: str = "operator") -> str:
        """The output of a program in a new container that has the operator's token."""
        return self._call("run", "--rm", "-T", "--no-deps", service, *words, seconds=ASK_SECONDS)

    def states(self) -> dict[str, str]:
        """Every container's health check, or its state where it does not run."""
        return {
            agent: state["Health"]["Status"] if state["Running"] else state["Status"]
            for agent in AGENTS
            for state in [self._inspect(agent)["State"]]
        }

    def addresses(self) -> dict[str, str]:
        """Every agent's address in the network."""
        return {
            agent: next(iter(self._inspect(agent)["NetworkSettings"]["Networks"].values()))[
                "IPAddress"
            ]
            for agent in AGENTS
        }

    def log(self, agent: str, *, lines: int = 15) -> str:
        """The last lines that an agent wrote."""
        return self._call(*DC2, "logs", "--no-color", f"--tail={lines}", agent, seconds=ASK_SECONDS)

    def _inspect(self, agent: str) -> Any:
        return json.loads(run("docker", "inspect", self._container(agent), seconds=ASK_SECONDS))[0]

    def _container(self, agent: str) -> str:
        if agent not in self._containers:
            output = self._call(*DC2, "ps", "--all", "--quiet", agent, seconds=ASK_SECONDS)
            (self._containers[agent],) = words_of(output)
        return self._containers[agent]

    def _call(self, *words: str, seconds: float) -> str:
        return run(*self._compose, *words, seconds=seconds)
