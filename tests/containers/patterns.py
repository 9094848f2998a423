"""What must hold for the files in consul_style/, which use the image as people use Consul's."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from support.polling import attempts
from support.processes import REPOSITORY

from containers.engine import compose_command
from containers.shell import Steps, run, works
from containers.stack import ASK_SECONDS, BUILD_SECONDS, PROJECT, UP_SECONDS
from containers.story import HEALTHY_SECONDS, expect

FILES = Path(__file__).with_name("consul_style")
API = "http://127.0.0.1:8500"
FOR_CONSUL = ("--tag=lictor", "--build-arg=REPLACE_CONSUL=1")
DEFAULT = ("--tag=lictor-default",)


class Project:
    """The containers of one file, whose relative mounts are in ``directory``."""

    def __init__(self, name: str, directory: str) -> None:
        self._compose = [
            *compose_command(),
            *("--project-name", PROJECT, "--project-directory", directory),
            *("--file", FILES / f"{name}.yml"),
        ]

    def compose(self, *words: str) -> str:
        return run(*self._compose, *words, seconds=UP_SECONDS)

    def container(self, service: str) -> str:
        return self.compose("ps", "--all", "--quiet", service).strip()

    def shell(self, service: str, line: str) -> str:
        words = ("docker", "exec", self.container(service), "sh", "-c", line)
        return run(*words, seconds=ASK_SECONDS).strip()

    def get(self, service: str, path: str) -> Any:
        return json.loads(self.shell(service, f"curl -fsS {API}/v1/{path}"))

    def until(self, service: str, line: str) -> None:
        """Wait until a shell line succeeds in a container, which must keep running."""
        container = self.container(service)
        for _ in attempts(f"{service}: {line}", seconds=HEALTHY_SECONDS, interval=0.5):
            if works("docker", "exec", container, "sh", "-c", line, seconds=ASK_SECONDS):
                return
            expect(works("docker", "top", container, seconds=ASK_SECONDS), f"{service} runs")

    def serves(self, service: str, *, uid: int = 999) -> None:
        """Wait for a leader; the container's process 1, and so the agent, must be ``uid``."""
        self.until(service, f"curl -fs {API}/v1/catalog/nodes")
        found = self.shell(service, "grep Uid: /proc/1/status").split()[1:]
        expect(set(found) == {str(uid)}, f"{service} runs as {uid}, not {found}")

    def exits(self, service: str, code: int, naming: str = "") -> None:
        found = int(run("docker", "wait", self.container(service), seconds=UP_SECONDS))
        expect(found == code, f"{service} exits with {code}, not {found}")
        expect(naming in self.compose("logs", service), f"{service} names {naming}")

    def keeps_data(self, *services: str) -> None:
        """A key outlives the containers and their anonymous volumes."""
        for service in services:
            self.serves(service)
            self.shell(service, "consul kv put kept yes")
        self.compose("rm", "--stop", "--force", "-v")
        self.compose("up", "--detach")
        for service in services:
            self.serves(service)
            self.shell(service, "consul kv get kept")


def one_expects(project: Project) -> None:
    project.serves("third")
    project.until("third", f"curl -fs {API}/v1/status/peers | jq length | grep -x 3")


def dev_join(project: Project) -> None:
    project.until("second", f"curl -fs {API}/v1/kv/shared")


def local_config(project: Project) -> None:
    for service in ("command", "script", "entrypoint", "read-only"):
        project.serves(service)
        answer = project.shell(service, f"curl -s -X PUT -w ' %{{http_code}}' {API}/v1/kv/a")
        expect(answer.endswith(" 403"), f"{service} denies a write: {answer}")


def used_volumes(project: Project) -> None:
    project.serves("client", uid=100)
    project.serves("root")
    project.exits("server", 1, "snapshot")
    find = ("run", "--rm", "-T", "--entrypoint=find", "before", "/used/server", "-printf", "%U ")
    owners = project.compose(*find).split()
    expect(owners == ["0"] * 4, f"the files of Consul's server are unchanged: {owners}")


def mounted_data(project: Project) -> None:
    project.serves("folder")
    project.serves("parent")
    project.serves("consul-user", uid=100)
    project.exits("other-user", 1, "4321")


def tools(project: Project) -> None:
    project.exits("seed", 0)
    project.get("agent", "kv/seeded")


def no_command(project: Project) -> None:
    project.keeps_data("agent", "earlier")
    project.shell("agent", f"curl -fs {API}/ui/")
    project.until("agent", f"curl -fs {API}/v1/agent/connect/ca/leaf/web")
    address = project.get("agent", "agent/self")["Member"]["Addr"]
    expect(address == project.shell("agent", "hostname -i"), f"eth0's address, not {address}")


def data_dir_in_file(project: Project) -> None:
    project.keeps_data("agent")


def low_port(project: Project) -> None:
    project.serves("agent", uid=4321)
    project.until("agent", "nslookup -type=a consul.service.consul. 127.0.0.1")
    held = project.shell("agent", "grep CapPrm: /proc/1/status").split()[1]
    expect(int(held, 16) == 1 << 10, f"only CAP_NET_BIND_SERVICE, not {held}")


def users(project: Project) -> None:
    for service in ("default", "root", "restricted"):
        project.exits(service, 0)
    project.exits("no-capabilities", 1, "--user")
    expect_derived_user("lictor", "RUN touch /init.sh && chmod +x /init.sh")


def scripts(project: Project) -> None:
    project.exits("init", 0)
    project.exits("relative", 0)
    project.serves("agent")
    expect(project.get("agent", "catalog/datacenters") == ["shared"], "the relative path is read")
    status = project.shell("agent", "grep CapPrm: /proc/$(cat /tmp/agent.pid)/status")
    expect(int(status.split()[1], 16) == 1 << 10, f"only CAP_NET_BIND_SERVICE, not {status}")
    project.serves("secured")
    owner = project.shell("secured", "stat -c %u:%a /certs/consul-agent-ca-key.pem")
    expect(owner == "0:600", f"the key of the CA stays root's, not {owner}")


def default_image(project: Project) -> None:
    for service in ("no-command", "restricted"):
        project.until(service, "consul catalog nodes | grep -q dc1")
        expect(project.shell(service, "id -u") == "999", f"{service} runs nothing as root")
    expect("local" in project.shell("restricted", "consul catalog nodes"), "the variable applies")
    expect(project.shell("restricted", "consul version").startswith("Lictor"), "consul is lictor")
    expect_derived_user("lictor-default")


def expect_derived_user(image: str, step: str = "") -> None:
    dockerfile = f'FROM {image}\n{step}\nCMD ["id", "-u"]\n'
    built = run("docker", "build", "--quiet", "-", stdin=dockerfile, seconds=BUILD_SECONDS).strip()
    try:
        uid = int(run("docker", "run", "--rm", built, seconds=ASK_SECONDS))
    finally:
        run("docker", "rmi", built, seconds=ASK_SECONDS)
    expect(uid == 999, f"an image that is built on ours runs as lictor, not as {uid}")


PATTERNS = {
    check.__name__.replace("_", "-"): check
    for check in (
        *(users, scripts, tools, local_config, mounted_data, used_volumes),
        *(no_command, data_dir_in_file, low_port, one_expects, dev_join, default_image),
    )
}
"""The check of each file."""


def play(names: Collection[str], build_arguments: Mapping[str, str], steps: Steps) -> None:
    """Build the images that the files need, and check the files one after the other."""
    with steps("The images"):
        pairs = [f"--build-arg={name}={value}" for name, value in build_arguments.items()]
        for words in sorted({DEFAULT if name == "default-image" else FOR_CONSUL for name in names}):
            run("docker", "build", *words, *pairs, REPOSITORY, seconds=BUILD_SECONDS)
    for name in names:
        with steps(f"{name}.yml"):
            check_file(name)


def check_file(name: str) -> None:
    """Start one file, check it, and remove what it has made."""
    with tempfile.TemporaryDirectory(prefix="lictor-compose-") as directory:
        project = Project(name, directory)
        try:
            project.compose("up", "--detach")
            PATTERNS[name](project)
        except BaseException:
            print(project.compose("logs", "--no-color", "--tail=15"))
            raise
        finally:
            project.compose("down", "--volumes", "--timeout=0")
            if any(Path(directory).iterdir()):  # the files belong to the containers' users
                remove = ("--entrypoint=find", "lictor", "/made", "-mindepth", "1", "-delete")
                run("docker", "run", "--rm", f"-v{directory}:/made", *remove, seconds=ASK_SECONDS)
