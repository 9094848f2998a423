"""What must hold for examples/compose: labels alone put stock images into the mesh."""

from __future__ import annotations

import json
import os
import re
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from containers import engine
from containers.labels import docker
from containers.shell import CommandFailed, run, words_of
from containers.stack import PROJECT
from containers.story import HTTP, WEB, Story, expect, fetch, page
from lictor.connect.units.children import PROXY_MODULE
from lictor.connect.units.model import OUTBOUND_PORT

DENY_SECONDS, RETURN_SECONDS = 2.0, 10.0
AGENT, SYNC, PROXY = (f"{PROJECT}-lictor{suffix}-1" for suffix in ("", "-sync", "-proxy"))
EXTRA = "lictor-compose-test-extra"
"""The label of the containers that are not in the file."""
OWN_SUBNET = {"ipam": {"config": [{"subnet": "10.86.0.0/24", "ip_range": "10.86.0.128/25"}]}}
"""For the network ``default``. The engine assigns no address below .128 by itself."""
SCAN = """
import socket, sys
for target in sys.argv[1:]:
    try:
        socket.create_connection(tuple(target.split(":")), 1)
        print(target)
    except (TimeoutError, ConnectionError):
        pass
"""
HOLD = """
import socket
redis = socket.create_connection(("redis", 6379))
redis.sendall(b"PING\\r\\n")
assert redis.recv(99) == b"+PONG\\r\\n"
print("connected", flush=True)
redis.recv(1)
"""
"""It exits if its first connection fails, or ends."""
SAME_PORT = """
import socket
calls = [socket.socket() for _ in "ab"]
for one, target in zip(calls, [("redis", 6379), ("nginx", 80)]):
    one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    one.bind(("", 20000))
    one.settimeout(10)
    one.connect(target)
    one.sendall(b"PING\\r\\n\\r\\n")
    assert one.recv(99)
"""
"""The kernel also chooses one source port for calls to different addresses."""
CHECK = """
import socket, sys
try:
    socket.create_connection((sys.argv[1], 6379), 5)
except OSError:
    print("failed")
"""
"""A load balancer's plain TCP check."""
MISDIAL = """
import contextlib, socket, sys, time
for port in [9000, 9001] * 300:
    with contextlib.suppress(OSError), socket.create_connection((sys.argv[1], port), 5) as call:
        call.recv(1)
    time.sleep(0.5)
"""


class ExampleStory(Story):
    """One ``up``, then denied calls, a rollout, and everything that the engine can do."""

    FILE = "examples/compose/compose.yml"
    ADDRESSED = ()

    def play(self) -> None:
        """From the first start to the last look."""
        self.stack.keep_addresses()
        with self.steps("up, and nginx reaches Redis through the API"):
            self.stack.up()
            self.until("traffic", self.is_meshed, source=page)
        try:
            self.deny()
            self.resolve()
            self.name_failing_ports()
            self.check_stopped()
            self.start_impatient()
            self.lose_lictor()
            self.follow()
            self.roll_out()
        finally:
            remove_extras()

    def deny(self) -> None:
        """Only the calls that intentions allow arrive."""
        self.expect_closed("a neighbor reaches only the public port")
        for source, target in (("api", "redis"), ("nginx", "api")):
            self.operate("intention", "create", "-deny", source, target)
            with self.steps(f"a deny ends {source} => {target}"):
                self.until("a denied call", lambda: not answerer(), seconds=DENY_SECONDS)
            self.operate("intention", "delete", source, target)
            self.until("traffic", answerer)
        with self.steps("the agent shows its UI, and gives no certificate without a token"):
            expect("<html" in fetch(f"http://127.0.0.1:{HTTP}/ui/"), "the UI")
            leaf = page(f"http://127.0.0.1:{HTTP}/v1/agent/connect/ca/leaf/redis")
            expect("Permission denied" in leaf, "a denial")

    def resolve(self) -> None:
        """The proxy answers."""
        with self.steps("two calls from one source port"):
            self.stack.execute("api", "python3", "-c", SAME_PORT)
        with self.steps("containers resolve .consul"):
            name = "redis.service.consul"
            call = HOLD.replace('"redis"', repr(name)).removesuffix("redis.recv(1)\n")
            self.stack.execute("api", "python3", "-c", call)

    def name_failing_ports(self) -> None:
        """Both proxies report a port without a listener, and a port that a label closes."""
        with self.steps("the doctor names the container and the port of a failed call"):
            for own, other in (("tcp", "grpc"), ("grpc", "tcp")):
                labels = f"mesh={own}", f"service={own}", "port=80", "closed=9001"
                self.run(
                    *("--detach", f"--name={PROJECT}-{own}"),
                    *(f"--label=lictor.{each}" for each in labels),
                    code=MISDIAL,
                    words=[f"{PROJECT}-{other}"],
                )
            places = {
                f"port {port} of the container {PROJECT}-{name} "
                for port in (9000, 9001)
                for name in ("tcp", "grpc")
            }

            def names_all() -> bool:
                report = " ".join(self.doctor().split())
                return all(each in report for each in places)

            self.until("four findings", names_all, source=self.doctor)
        remove_extras()

    def check_stopped(self) -> None:
        """Neither kind of proxy answers for a container that is gone."""
        lookup = "import socket; print(socket.gethostbyname('redis'))"
        address = self.stack.execute("api", "python3", "-c", lookup).strip()
        envoy = self.hold("--label=lictor.mesh=grpc", then="import time; time.sleep(300)")
        checks = [
            partial(docker, "exec", caller, "python3", "-c", CHECK, address)
            for caller in (f"{PROJECT}-api-1", envoy)
        ]
        with self.steps("a TCP check of a stopped container fails"):
            expect(not any(check() for check in checks), "a connection")
            self.stack.stop("redis")
            for check in checks:
                self.until("a failure", check, seconds=RETURN_SECONDS)
        self.stack.compose("start", "redis")
        self.until("no failure", lambda: not any(it() for it in checks), seconds=RETURN_SECONDS)
        remove_extras()
        self.returns("redis is back", "ps")

    def start_impatient(self) -> None:
        """A container's first call waits for its proxy, whichever kind that is."""
        for protocol in ("tcp", "grpc"):
            with self.steps(f"a {protocol} container that exits if its first call fails"):
                self.hold(f"--label=lictor.mesh={protocol}")
        remove_extras()

    def lose_lictor(self) -> None:
        """Ports stay closed, but for those of a container that starts meanwhile."""
        with self.steps("without the sync, traffic goes on, and the doctor says so"):
            self.stack.stop("lictor-sync")
            self.until("a finding", lambda: "docker-mesh-problem" in self.doctor())
            expect(bool(answerer()), "traffic")
        self.stack.stop("lictor")
        docker("kill", PROXY)
        self.expect_closed("without the agent and the proxy too, the ports stay closed")
        docker("start", PROXY)
        with self.steps("without the agent, a connection that was made in the gap is ended"):
            self.stack.restart("redis")
            intruder = self.hold()
            self.stack.restart("lictor-sync")
            expect(docker("wait", intruder).strip() == "1", "a reset")
        before = proxy_processes()["main"]
        self.returns("the agent is back", "start", "lictor")
        expect(proxy_processes()["main"] == before, "the proxy has stayed")

    def follow(self) -> None:
        """nginx keeps the address that the API had at its start."""
        up = "up", "--detach", "--no-build"
        for service in ("redis", "api", "nginx"):
            self.returns(f"{service} restarted", "restart", service)
        self.returns("all restarted", "restart")
        usual = self.image()
        try:
            tag = os.environ["API_IMAGE"] = f"{PROJECT}/api:2"
            run("docker", "build", "-t", tag, "-", stdin=f"FROM {usual}\nENV A=2", seconds=120)
            self.returns("a new image", *up)
        finally:
            os.environ["API_IMAGE"] = usual
        self.stack.down(volumes=False)
        self.returns("down and up", *up)
        if engine.restart(self.steps):
            self.returns("after the engine's restart", "ps")
        self.stack.up("--scale=api=3")
        with self.steps("with three replicas, nginx still reaches the one whose address it has"):
            self.until("traffic", self.is_meshed, seconds=RETURN_SECONDS)
            self.until("three", lambda: len(healthy("api")) == 3)
            expect(len(answerers()) == 1, "one replica answers")
        docker("rm", "--force", f"{PROJECT}-api-1")
        self.returns("the replica that nginx calls is removed", "ps")
        self.expect_closed("the ports are still closed")
        with self.steps("the doctor has no finding about the containers"):
            self.until("none", lambda: "docker-mesh" not in self.doctor(), source=self.doctor)

    def roll_out(self) -> None:
        """With a comparison, which needs the figures of both versions."""
        with self.steps("a rollout moves the traffic to a second version"):
            for version in ("v1", "v2"):
                labels = "mesh=http", "service=api", "port=8000", f"meta.version={version}"
                self.run(
                    *("--detach", f"--hostname={version}", f"--volumes-from={PROJECT}-api-2"),
                    *(f"--label=lictor.{each}" for each in labels),
                    code="import runpy; runpy.run_path('/app.py', run_name='__main__')",
                )
                flags = ["-steps=100"] if version == "v1" else ["-steps=50,100", "-interval=10s"]
                words = "exec", "-T", "lictor", "lictor", "rollout", "api", f"-to={version}"
                with ThreadPoolExecutor(1) as pool:
                    done = pool.submit(self.stack.compose, *words, *flags)
                    while not done.done():
                        expect(bool(answerer()), "every call succeeds")
                        time.sleep(0.02)
                done.result()
                expect(answerers() == {version}, f"only {version}")

    def returns(self, event: str, *command: str) -> None:
        """Traffic is back soon after a ``command`` of Compose."""
        self.stack.compose(*command)
        with self.steps(f"{event}: traffic"):
            self.until("traffic", self.is_meshed, seconds=RETURN_SECONDS, interval=0.1)

    def is_meshed(self) -> bool:
        """Whether a call succeeds after the gap, in which it would succeed without any proxy."""
        if not answerer():  # first, since the engine's commands take CPU time from the start
            return False
        names = words_of(docker("ps", "--filter=label=lictor.mesh", "--format={{.Names}}"))
        return all(map(has_proxy, names)) and bool(answerer())

    def expect_closed(self, what: str) -> None:
        """Scan from a container without labels."""
        with self.steps(what):
            targets = ["nginx:80", "api:8000", "api:15001", "redis:6379"]
            found = self.run("--rm", code=SCAN, words=targets).split()
            expect(found == ["nginx:80"], f"only nginx:80, and not {found}")

    def hold(self, *flags: str, then: str = "redis.recv(1)") -> str:
        """A container that connects to Redis. By default it ``then`` ends with that connection."""
        id_ = self.run("--detach", *flags, code=HOLD.replace("redis.recv(1)", then)).strip()
        self.until("a connection", lambda: "connected" in docker("logs", id_))
        return id_

    def run(self, *flags: str, code: str, words=()) -> str:
        """Run Python in a new container of the project's network."""
        own = f"--network={PROJECT}_default", f"--label={EXTRA}"
        return docker("run", *own, *flags, self.image(), "python3", "-c", code, *words)

    def image(self) -> str:
        """That of the API."""
        return os.environ.get("API_IMAGE", "python:3.14-slim")

    def operate(self, *words: str) -> str:
        """The output of a command with the operator's token."""
        return self.stack.lictor("lictor", *words)

    def doctor(self) -> str:
        """Its report, whatever its exit code."""
        try:
            return self.operate("doctor")
        except CommandFailed as failure:
            return str(failure)


def answerer() -> str:
    """The API's host name, if a call passes all three programs."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{WEB}/", timeout=2) as answer:
            return re.fullmatch(r"Hello from (\w+), visitor \d+\n", answer.read().decode())[1]
    except OSError:
        return ""


def answerers() -> set[str]:
    return {answerer() for _ in range(12)}


def healthy(service: str) -> list[object]:
    return json.loads(fetch(f"http://127.0.0.1:{HTTP}/v1/health/service/{service}?passing"))


def has_proxy(container: str) -> bool:
    """Whether the proxy's listener for the container's own calls is in its network."""
    listener = f":{OUTBOUND_PORT:04X} 00000000:0000 0A"
    return listener in docker("exec", container, "cat", "/proc/net/tcp")


def proxy_processes() -> dict[str, int]:
    """The IDs of the proxy's ``parent``, its ``main`` process, and a ``worker`` or else 0."""
    rows = [row.split(None, 2) for row in words_of(docker("top", PROXY, "-o", "pid,ppid,args"))[1:]]
    parents = {int(pid): int(ppid) for pid, ppid, _ in rows}
    proxies = {int(pid) for pid, _, command in rows if PROXY_MODULE in command}
    (main,) = (pid for pid in proxies if parents[pid] not in proxies)
    worker = max((pid for pid, parent in parents.items() if parent == main), default=0)
    return {"parent": parents[main], "main": main, "worker": worker}


def remove_extras() -> None:
    if found := docker("ps", "--all", "--quiet", f"--filter=label={EXTRA}").split():
        docker("rm", "--force", *found)
