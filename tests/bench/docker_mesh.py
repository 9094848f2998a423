"""The gap, the time until traffic, and the memory of the sidecars of labelled containers.

Run it with ``make compose-test ARGS="--own --only bench"``, which provides the engine.
"""

import socket
import time
from contextlib import closing
from statistics import median

from containers.example import OWN_SUBNET, ExampleStory, remove_extras
from containers.labels import docker
from containers.stack import PROJECT
from docker import APIClient
from docker.utils import kwargs_from_env
from support.polling import attempts

COUNT = 20
SERVER = """
import time; print(time.time(), flush=True)
import socket
server = socket.create_server(("", 80))
while True:
    with server.accept()[0] as one:
        try:  # the sidecar calls from the container's own address
            one.send(b"m" if one.getpeername()[0] == one.getsockname()[0] else b"d")
        except OSError:
            pass
"""
CALLER = """
import socket, sys, time
for address in sys.argv[1:]:
    for _ in range(3000):
        try:
            with socket.create_connection((address, 80), 0.1) as one:
                if one.recv(1) == b"m":
                    break
        except OSError:
            pass
        time.sleep(0.05)
    print(time.time(), flush=True)
"""


class MeshBench(ExampleStory):
    """The example, with further containers."""

    def play(self):
        """Print the figures."""
        self.stack.override({"networks": {"default": OWN_SUBNET}})
        self.stack.up()
        self.until("traffic", self.is_meshed)
        addresses = [f"10.86.0.{10 + number}" for number in range(COUNT)]
        try:
            caller = self.run("--detach", "--label=lictor.mesh=tcp", code=CALLER, words=addresses)
            time.sleep(5)
            rows = [self.measure(*each, caller.strip()) for each in enumerate(addresses)]
            time.sleep(10)
            with closing(APIClient(**kwargs_from_env())) as api:
                sizes = [memory(api, f"{PROJECT}-s{it}-lictor-sidecar") for it in range(COUNT)]
        finally:
            remove_extras()
        for name, values in zip(("gap", "until traffic"), zip(*rows, strict=True), strict=True):
            self.steps.note(f"{name}: median {median(values):.2f} s, slowest {max(values):.2f} s")
        self.steps.note(f"memory: {sum(sizes):.0f} MB in all, the largest {max(sizes):.1f} MB")

    def measure(self, number, address, caller):
        """Seconds from a container's start until it is closed, and until a mesh call arrives."""
        name, labels = f"{PROJECT}-s{number}", ("--label=lictor.mesh=tcp", "--expose=80")
        self.run("--detach", f"--name={name}", f"--ip={address}", *labels, code=SERVER)
        closed = closing_time(address)
        self.until("a call", lambda: len(docker("logs", caller).split()) > number)
        began = float(docker("logs", name))
        return closed - began, float(docker("logs", caller).split()[number]) - began


def closing_time(address):
    for _ in attempts("a closed port", seconds=30, interval=0.01):
        at = time.time()
        try:
            socket.create_connection((address, 80), 1.5).close()
        except TimeoutError:
            break
        except ConnectionError:  # it does not listen yet
            continue
    return at


def memory(api, name):
    found = api.stats(name, stream=False)["memory_stats"]
    return (found["usage"] - found["stats"].get("cache", found["stats"].get("file", 0))) / 1e6
