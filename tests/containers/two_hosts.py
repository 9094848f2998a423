"""A secured cluster of two hosts: the engine's, and one with programs under ``lictor run``."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

from support.container_host import with_readable_files
from support.namespaces import Namespace
from support.processes import REPOSITORY

from containers import engine
from containers.example import EXTRA, ExampleStory, remove_extras
from containers.labels import docker
from containers.shell import run

HERE, THERE = "10.214.0.1", "10.214.0.2"
SERVE = "python3 -m http.server 8000"
CALL = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1], timeout=5).status)"


class TwoHostsStory(ExampleStory):
    """The sync and the proxy run on the host, as their units do, with the guide's policy."""

    def play(self) -> None:
        """Calls in both directions, also after the token was replaced."""
        if engine.own is None:
            self.steps.note("the engine's network is not ours, so it gets no second host")
            return
        with tempfile.TemporaryDirectory() as self.folder, ExitStack() as self.held:
            with self.steps("two hosts"):
                self.start_hosts()
            self.held.callback(remove_extras)
            labels = EXTRA, "lictor.mesh=http", "lictor.port=8000"
            flags = "--detach", "--name=shop", "--publish=21000", *(f"-l={it}" for it in labels)
            docker("run", *flags, self.image(), *SERVE.split())
            self.operator("lictor intention create shop billing")
            self.operator("lictor intention create billing shop")
            self.call()
            with self.steps("the sync's token is replaced, and the old one deleted"):
                old = self.accessor
                self.accessor = self.create_token("sync.token", "-policy-name=sync")
                self.until(
                    "a copy", lambda: not self.shell("cmp sync.token sync/private/proxy/token")
                )
                self.operator(f"lictor acl token delete -accessor-id={old}")
            docker("restart", "--time=0", "shop")
            self.call()

    def call(self) -> None:
        """Each host calls the other."""
        with self.steps("a container calls the other host by name, and is called by it"):
            words = "exec", "shop", "python3", "-c", CALL, "http://billing.service.consul"
            self.until("billing", lambda: docker(*words) == "200\n")
            back = sys.executable, "-c", CALL, "http://127.0.0.1:9000"
            self.until("shop", lambda: self.other(run, *back, seconds=30) == "200\n")

    def start_hosts(self) -> None:
        """The agents, the sync, the proxy and the service ``billing``."""
        Path(self.folder).chmod(0o711)  # the proxy's user must reach the agent's socket
        other = self.other = self.held.enter_context(closing(Namespace()))
        self.shell(f"ip link add other up type veth peer eth0 netns {other.path}")
        self.shell(f"ip address add {HERE}/24 dev other && mkdir sockets")
        other.run(f"ip address add {THERE}/24 dev eth0")
        other.run("ip link set eth0 up")
        self.shell(f"lictor init c -server here={HERE} -client there={THERE}")
        self.start("env LICTOR_CONTROL_SOCKET=sockets/socket lictor agent -config-dir=c/here")
        other(self.start, "lictor agent -config-dir=c/there")
        self.shell("lictor init -finish -timeout=2m c")
        (rules,) = re.findall("```hcl([^`]+)", (REPOSITORY / "docs/guides/docker.md").read_text())
        self.operator(f"lictor acl policy create -name=sync -rules='{rules}'")
        self.accessor = self.create_token("sync.token", "-policy-name=sync")
        self.create_token("billing.token", "-service-identity=billing")
        agent = "-http-addr=unix://$PWD/sockets/socket.http -token-file=sync.token"
        readable = shlex.join(with_readable_files(self.folder))
        self.start(f"{readable} lictor sync proxy -data-dir=sync")
        self.start(f"lictor sync docker -mesh -data-dir=sync {agent}")
        flags = "-name=billing -port=8000 -close-port -upstream=shop:9000 -token-file=billing.token"
        other(self.start, f"lictor run {flags} -- {SERVE}")

    def create_token(self, file: str, grant: str) -> str:
        """Save its secret, and return its accessor."""
        fields = dict(
            re.findall(r"(\w+): +(\S+)", self.operator(f"lictor acl token create {grant}"))
        )
        Path(self.folder, file).write_text(fields["SecretID"])
        return fields["AccessorID"]

    def operator(self, command: str) -> str:
        """Run it with the management token."""
        return self.shell(f". c/operator.env && {command}")

    def shell(self, command: str) -> str:
        """Run it in the story's folder."""
        return run(*self._words(command), seconds=150)

    def start(self, command: str) -> None:
        """Run it until the story ends. Only an agent's log is too long to show."""
        output = subprocess.DEVNULL if "lictor agent" in command else None
        process = subprocess.Popen(self._words(f"exec {command}"), stdout=output)
        self.held.enter_context(process)
        self.held.callback(process.terminate)

    def _words(self, command: str) -> list[str]:
        return [
            "bash",
            "-c",
            f"cd {self.folder}; PATH={Path(sys.executable).parent}:$PATH; {command}",
        ]
