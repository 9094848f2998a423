"""The example in other setups: other networks, a strict umask, a wrong socket, remapped users."""

from __future__ import annotations

import os
import re
import shutil
import socket
import sys
import tempfile
from functools import partial
from ipaddress import IPv4Address, ip_network
from pathlib import Path
from unittest.mock import patch

import pytest
from support.processes import REPOSITORY

from containers import engine
from containers.example import DENY_SECONDS, OWN_SUBNET, SCAN, ExampleStory, answerer
from containers.labels import docker
from containers.neighbor import REPORT_SECONDS
from containers.shell import CommandFailed
from containers.stack import PROJECT
from containers.story import HTTP, StoryFailed, expect

NETWORK = ip_network("10.86.0.0/24")
ADMIN = "admin-lictor"
ESTABLISHED = "01"
BUILD_ONLY = ("pyproject.toml", "requirements.lock", "deploy/package/libraries.py")
"""Only root reads these, during the build. With their modes, the libraries' layer is reused."""
GREETER = """
import socket
server = socket.create_server(("", 9000))
for _ in range(1000):
    link = server.accept()[0]
    link.sendall(b"hi")
"""
ASK = """
import socket, sys
for target in sys.argv[1:]:
    try:
        link = socket.create_connection(tuple(target.split(":")), 10)
        link.sendall(b"PING\\r\\n")
        if link.recv(2) in (b"hi", b"+P"):
            print(target)
    except OSError:
        pass
"""


class SetupsStory(ExampleStory):
    """Setups that need no other engine."""

    def play(self) -> None:
        """Each begins with no container."""
        scenes = self.use_strict_umask, self.use_external_network, self.use_fixed_address
        for scene in (*scenes, self.use_taken_port, self.use_wrong_socket):
            self.stack.keep_addresses()
            scene()
            self.stack.compose("down", "--volumes", "--timeout=0")

    def use_strict_umask(self) -> None:
        """``COPY`` keeps the modes of the checkout."""
        tag = f"{PROJECT}/umask"
        with self.steps("the image from a checkout with umask 027"):
            with tempfile.TemporaryDirectory(prefix="lictor-compose-") as directory:
                copy_context(Path(directory), umask=0o027)
                docker("build", f"--tag={tag}", *self.stack.build_flags, directory)
            scripts = "/usr/src/lictor/deploy", "/usr/local/bin", "/bin/consul"
            hidden = docker("run", "--rm", "--entrypoint=find", tag, *scripts, "!", "-readable")
            expect(not hidden, f"the image's user can read its scripts, also {hidden}")
        with patch.dict(os.environ, LICTOR_IMAGE=tag):
            self.start_and_deny()
            self.take_out()

    def take_out(self) -> None:
        """Remove the include and the labels from the running stack."""
        with self.steps("without the include and the labels, one up gives the plain stack"):
            with self.stack.edited(lambda it: re.sub(r"(?m)^ *(include|labels):.*$", "", it)):
                self.stack.up("--remove-orphans")
            self.until("traffic", answerer)
            expect(self.stack.services() == {"nginx", "api", "redis"}, "only the applications")

    def use_external_network(self) -> None:
        """The project's ``default`` is a network that something else has made."""
        name = f"{PROJECT}_default"
        docker("network", "create", name)
        self.stack.override({"networks": {"default": {"name": name, "external": True}}})
        try:
            self.start_and_deny()
        finally:
            self.stack.compose("down", "--volumes", "--timeout=0")
            docker("network", "rm", name)

    def use_fixed_address(self) -> None:
        """deploy/mesh.yml has the agent in ``default``, for containers with ``dns:``."""
        include = f"include: [{REPOSITORY / 'deploy/mesh.yml'}]"
        with self.stack.edited(lambda it: re.sub(r"(?m)^include:.*$", include, it)):
            self.use_ipv6()
            with self.steps("a container outside the mesh resolves .consul"):
                name = "nginx.service.consul:80"
                flags = "--rm", "--dns=10.86.0.2"
                self.until(name, lambda: name in self.run(*flags, code=SCAN, words=[name]))

    def use_ipv6(self) -> None:
        """The engine prefers a network with both IP versions as the way to a published port."""
        subnets = [*OWN_SUBNET["ipam"]["config"], {"subnet": "fd86::/64"}]
        network = {"enable_ipv6": True, "ipam": {"config": subnets}}
        self.stack.override({"networks": {"default": network}})
        self.start_and_deny()
        with self.steps(
            "with IPv6, the doctor says if a browser crosses the applications' network"
        ):
            report = self.doctor()
            expect(self.browser_crosses() == (ADMIN in report), f"a true report: {report}")
        with self.steps(f"with IPv6 in {ADMIN} too, as it advises, a browser does not"):
            self.stack.compose("down", "--timeout=0")
            admin = {"enable_ipv6": True, "ipam": {"config": [{"subnet": "fd87::/64"}]}}
            self.stack.override({"networks": {"default": network, ADMIN: admin}})
            self.stack.up("--wait")
            self.expect_private_route()

    def use_taken_port(self) -> None:
        """The agent cannot start, since another program has the port of its UI."""
        with socket.create_server(("127.0.0.1", HTTP)), pytest.raises(CommandFailed):
            self.stack.up()
        self.stack.up("--no-deps", "nginx", "api", "redis")
        targets = ["api:8000", "redis:6379"]
        with self.steps("without the agent, the ports are closed"):
            self.until("closed ports", lambda: not self.run("--rm", code=SCAN, words=targets))

    def use_wrong_socket(self) -> None:
        """The sync never reaches its engine."""
        environment = {"DOCKER_HOST": "unix:///run/absent.sock"}
        self.stack.override({"services": {"lictor-sync": {"environment": environment}}})
        with self.steps("with a wrong socket, up --wait fails, and the doctor gives the cause"):
            try:
                self.stack.up("--wait")
            except CommandFailed as failure:
                expect("lictor-sync-1 is unhealthy" in str(failure), f"the sync fails: {failure}")
            else:
                raise StoryFailed("up --wait has succeeded")
            self.until(
                "the cause",
                lambda: "/run/absent.sock" in self.doctor(),
                seconds=REPORT_SECONDS,
                source=self.doctor,
            )

    def start_and_deny(self) -> None:
        """The mesh works."""
        with self.steps("up --wait, traffic, and a deny"):
            self.stack.up("--wait")
            self.until("traffic", self.is_meshed)
            self.operate("intention", "create", "-deny", "api", "redis")
            self.until("a denied call", lambda: not answerer(), seconds=DENY_SECONDS)
        self.expect_closed("a neighbor reaches only the public port")

    def expect_private_route(self) -> None:
        """No application can read a browser's token, and the doctor agrees."""
        expect(not self.browser_crosses(), "a browser avoids the applications' network")
        self.until("no finding", lambda: "docker-mesh" not in self.doctor(), source=self.doctor)

    def browser_crosses(self) -> bool:
        """Whether a connection to the published port arrives through the applications' network."""
        with socket.create_connection(("127.0.0.1", HTTP), 10) as browser:
            browser.sendall(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n")
            expect(browser.recv(99).startswith(b"HTTP/1.1 200"), "an answer")
            table = self.stack.execute("lictor", "cat", "/proc/net/tcp")
        called = [
            IPv4Address(int(row[1][:8], 16).to_bytes(4, sys.byteorder))
            for row in map(str.split, table.splitlines())
            if row[3] == ESTABLISHED and row[1].endswith(f":{HTTP:04X}")
        ]
        expect(bool(called), f"the agent has the connection: {table}")
        return any(it in NETWORK for it in called)


class RemappedStory(SetupsStory):
    """An engine with ``userns-remap``, which needs the classic image store."""

    def play(self) -> None:
        """The engine is the usual one again afterwards."""
        if engine.own is None:
            self.steps.note("the engine is not ours, so its users are not remapped: use --own")
            return
        self.stack.keep_addresses()
        images = self.stack.compose("config", "--images").split()
        with engine.own.remapped(images, self.steps):
            try:
                self.start_and_deny()
            finally:
                self.stack.compose("down", "--volumes", "--timeout=0")

    def expect_closed(self, what: str) -> None:
        """The kernel may let a neighbor connect to the proxy, so this asks for an answer."""
        with self.steps(f"{what}, and the mesh reaches every port"):
            labels = "--label=lictor.mesh=tcp", "--label=lictor.service=greeter"
            flags = "--detach", "--network-alias=greeter", "--publish=127.0.0.1:9000:9000"
            greeter = self.run(*flags, *labels, code=GREETER).strip()
            try:
                ask = partial(self.run, "--rm", code=ASK, words=["greeter:9000", "redis:6379"])
                caller = labels[0], "--label=lictor.service=caller"
                self.until("answers", lambda: "greeter:9000" in ask(*caller))
                expect(not ask(), "no answer for a caller outside the mesh")
                with socket.create_connection(("127.0.0.1", 9000), 10) as from_host:
                    expect(from_host.recv(2) == b"hi", "an answer for the host")
            finally:
                docker("rm", "--force", greeter)


def copy_context(target: Path, *, umask: int) -> None:
    """Copy what the build uses, with the modes of a checkout under ``umask``."""
    lines = (REPOSITORY / ".dockerignore").read_text().splitlines()
    for name in ("Dockerfile", ".dockerignore", *(it[1:] for it in lines if it.startswith("!"))):
        source = REPOSITORY / name
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if source.is_dir() else shutil.copy)(source, target / name)
    for path in {*target.rglob("*")} - {target / name for name in BUILD_ONLY}:
        path.chmod(path.stat().st_mode & ~umask)
