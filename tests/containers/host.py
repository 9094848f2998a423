"""One Lictor serves all Compose projects of a host, as deploy/host.yml starts it."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from containers.callers import PING, Caller, Pinger
from containers.comparison import INCLUDE
from containers.example import DENY_SECONDS, EXTRA, ExampleStory, has_proxy, remove_extras
from containers.labels import docker
from containers.projects import python_image, redis_image, running
from containers.stack import PROJECT
from containers.story import expect

SHOP, BLOG, EDGE, NEWS = (f"lictor-test-{name}" for name in ("shop", "blog", "edge", "news"))
SHARED = f"{PROJECT}-shared"
APART_SECONDS = 2.0
GREET = """
import socket, threading
def greet(server):
    for _ in range(10_000):
        with server.accept()[0] as link:
            link.sendall(socket.gethostname().encode())
for port in (9000, 9001):
    threading.Thread(target=greet, args=[socket.create_server(("", port))]).start()
"""
ASK = """
import contextlib, socket, sys
address = socket.gethostbyname(sys.argv[1]), int(sys.argv[2])
with contextlib.suppress(OSError), socket.create_connection(address, 2) as link:
    print(link.recv(99).decode())
"""


class HostStory(ExampleStory):
    """Projects that have only labels, projects with an include, and networks that keep apart."""

    FILE = "deploy/host.yml"

    def play(self) -> None:
        """Lictor runs before any other container."""
        self.stack.keep_addresses()
        with self.steps("up --wait"):
            self.stack.up("--wait")
        with network(SHARED):
            allow = {"lictor.allow": "web, stats:9001"}
            blog = project(BLOG, {"web": {}, "db": allow, "posts": {}, "stats": {}}, "posts", "db")
            with running(SHOP, project(SHOP, {"web": {}, "db": {}}, "web")), running(BLOG, blog):
                self.use_two_projects()
                self.allow_by_label()
            self.use_includes()
            self.disconnect()
        self.forbid_neighbors()

    def use_two_projects(self) -> None:
        """Both have a ``db``."""
        with self.steps("each project has its own db, and calls it"):
            names = {f"db--{SHOP}", f"db--{BLOG}"}
            self.until("both names", lambda: names <= self.services(), source=self.services)
            self.until_greeted(f"{BLOG}-web-1", "db", by=f"{BLOG}-db")
            self.until_greeted(f"{SHOP}-web-1", f"{SHOP}-db-1", by=f"{SHOP}-db")
        with self.steps("a call between the projects works, until an intention denies it"):
            self.until_greeted(f"{SHOP}-web-1", "posts", by=f"{BLOG}-posts")
            self.operate("intention", "create", "-deny", f"web--{SHOP}", f"posts--{BLOG}")
            self.until_denied(f"{SHOP}-web-1", "posts")
            expect(bool(ask(f"{BLOG}-web-1", "posts")), "the other project's web still gets in")

    def allow_by_label(self) -> None:
        """A bare name in the label is a service of the same project."""
        with self.steps("lictor.allow admits only its callers, each at its ports"):
            callers = f"{BLOG}-web", f"{BLOG}-stats", f"{BLOG}-posts", f"{SHOP}-web"
            calls = [(caller, port) for caller in callers for port in (9000, 9001)]
            found = [(name, port) for name, port in calls if ask(f"{name}-1", f"{BLOG}-db-1", port)]
            wanted = [(f"{BLOG}-web", 9000), (f"{BLOG}-web", 9001), (f"{BLOG}-stats", 9001)]
            expect(found == wanted, f"{wanted}, and not {found}")
        with self.steps("a caller in the label also needs the intentions' consent"):
            self.operate("intention", "create", "-deny", f"web--{BLOG}", f"db--{BLOG}")
            self.until_denied(f"{BLOG}-web-1", "db")

    def use_includes(self) -> None:
        """Each include is a mesh of its own."""
        include = {"include": [str(INCLUDE)]}
        edge = project(EDGE, {"web": {}, "db": {}}, "web") | include
        with running(EDGE, edge), running(NEWS, project(NEWS, {"posts": {}}, "posts") | include):
            lictor = partial(docker, "exec", f"{EDGE}-lictor-1", "lictor")
            with self.steps("a project with its own include is left to that"):
                self.until("its names", lambda: "db" in lictor("catalog", "services").split())
                self.until_greeted(f"{EDGE}-web-1", "db", by=f"{EDGE}-db")
                lictor("intention", "create", "-deny", "web", "db")
                self.until_denied(f"{EDGE}-web-1", "db")
                expect(EDGE not in str(self.services()), f"none of its names: {self.services()}")
                self.until(
                    "no finding", lambda: "docker-mesh" not in self.doctor(), source=self.doctor
                )
            with self.steps("with two includes, the doctor names the other project's container"):

                def report() -> str:
                    text = docker("exec", f"{EDGE}-lictor-1", "sh", "-c", "lictor doctor || true")
                    return " ".join(text.split())

                words = f"{NEWS}-posts-1", "another project's mesh"
                self.until("a finding", lambda: all(it in report() for it in words), source=report)
                expect(not ask(f"{EDGE}-web-1", "posts"), "the call fails")

    def disconnect(self) -> None:
        """Each end keeps a network of its own, and so stays in the mesh."""
        with network(f"{PROJECT}-callee") as of_callee, network(f"{PROJECT}-caller") as of_caller:
            for end in ("callee", "caller"):
                with self.steps(f"docker network disconnect of the {end} ends its calls"):
                    redis, address = start_redis(SHARED, "--label=lictor.mesh=tcp")
                    pinger = Pinger(SHARED, address)
                    docker("network", "connect", of_callee, redis)
                    docker("network", "connect", of_caller, pinger.id)
                    for event in ("new", "kept"):
                        pinger.first(event, time.time() + 1)
                    docker("network", "disconnect", SHARED, redis if end == "callee" else pinger.id)
                    changed = time.time()
                    pinger.first("new-failed", changed + 2 * APART_SECONDS)
                    last = {
                        event: round(max(pinger.times(event)) - changed, 2)
                        for event in ("new", "kept")
                    }
                    expect(max(last.values()) <= APART_SECONDS, f"no late answer: {last}")
                    remove_extras()
                self.steps.note(f"seconds until the last answer, by connection: {last}")

    def forbid_neighbors(self) -> None:
        """Two unlabelled containers show what the network does without the mesh."""
        option = "--opt=com.docker.network.bridge.enable_icc=false"
        with network(f"{PROJECT}-apart", option) as name, self.steps("enable_icc=false"):
            redis, address = start_redis(name, "--label=lictor.mesh=tcp")
            callers = Pinger(name, address), Caller(PING, name, start_redis(name)[1])
            for container in (redis, callers[0].id):
                self.until("the proxy", partial(has_proxy, container))
            until = time.time() + 2 * APART_SECONDS
            for caller in callers:
                caller.first("new-failed", until)
            answers = [len(caller.times("new") + caller.times("kept")) for caller in callers]
            expect(answers == [0, 0], f"no answer with labels or without: {answers}")

    def until_greeted(self, caller: str, host: str, *, by: str) -> None:
        """Wait until a call through the proxy reaches the container with the host name ``by``."""
        self.until("the proxy", partial(has_proxy, caller))
        self.until(by, lambda: ask(caller, host) == by, source=partial(ask, caller, host))

    def until_denied(self, caller: str, host: str) -> None:
        """A new intention takes effect soon."""
        self.until("a denied call", lambda: not ask(caller, host), seconds=DENY_SECONDS)

    def services(self) -> set[str]:
        """The names in the catalog."""
        return set(self.operate("catalog", "services").split())


def project(name: str, labels: Mapping[str, Mapping[str, str]], *shared: str) -> dict[str, Any]:
    """A greeter for each key of ``labels``. The ``shared`` ones are also in the common network."""
    services = {
        service: {
            "image": python_image(),
            "command": ["python3", "-c", GREET],
            "hostname": f"{name}-{service}",
            "expose": [9000],
            "labels": {"lictor.mesh": "tcp", **more},
            "networks": ["default", SHARED] if service in shared else ["default"],
        }
        for service, more in labels.items()
    }
    return {"services": services, "networks": {SHARED: {"external": True}}}


def ask(caller: str, host: str, port: int = 9000) -> str:
    """The host name of the greeter that answers; empty if none does."""
    return docker("exec", caller, "python3", "-c", ASK, host, str(port)).strip()


def start_redis(network_name: str, *flags: str) -> tuple[str, str]:
    """Return the container's ID and address."""
    flags = "--detach", f"--label={EXTRA}", f"--network={network_name}", *flags
    id_ = docker("run", *flags, redis_image()).strip()
    address = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    return id_, docker("inspect", address, id_).strip()


@contextmanager
def network(name: str, *flags: str) -> Iterator[str]:
    """Create a network, and remove it with the story's single containers."""
    docker("network", "create", *flags, name)
    try:
        yield name
    finally:
        remove_extras()
        docker("network", "rm", name)
