"""The CPU time of a call through the sidecars of two labelled containers, for several images.

Build the image of each commit on a running engine, and name them, the peer first:
``PYTHONPATH=tests python -m bench.docker_calls lictor-0.5.0 lictor``. Each image gets a project
of its own, and the projects take turns.
"""

import json
import os
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path
from statistics import median

from containers.shell import run
from docker import APIClient
from docker.utils import kwargs_from_env
from support.processes import REPOSITORY

ROUNDS = 9
CALLS = {"request": 4000, "connection": 300}
PROTOCOLS = "tcp", "http"
SERVER = """
import socket, threading
def serve(one):
    with one:
        while one.recv(4096):
            one.sendall(b"HTTP/1.1 200 OK\\r\\nContent-Length: 2\\r\\n\\r\\nok")
server = socket.create_server(("", 80))
while True:
    threading.Thread(target=serve, args=[server.accept()[0]]).start()
"""
CALLER = """
import socket, sys
host, kind, count = socket.gethostbyname(sys.argv[1]), sys.argv[2], int(sys.argv[3])
for _ in range(count if kind == "connection" else 1):
    with socket.create_connection((host, 80), 30) as one:
        for _ in range(1 if kind == "connection" else count):
            one.sendall(b"GET / HTTP/1.1\\r\\nHost: server\\r\\n\\r\\n")
            answer = one.recv(4096)
            while answer.startswith(b"HTTP/1.1 200") and not answer.endswith(b"ok"):
                answer += one.recv(4096)
            assert answer.endswith(b"ok"), answer
"""


def start(number, image, folder, stack):
    """Start the project of ``image``, and return its name."""
    name, python = f"lictor-bench-{number}", os.environ.get("API_IMAGE", "python:3.14-slim")
    services = {
        each: {
            "command": ["python3", "-c", SERVER],
            "expose": [80],
            "labels": {"lictor.mesh": each},
        }
        for each in PROTOCOLS
    } | {"caller": {"command": "sleep 3600", "labels": {"lictor.mesh": "tcp"}}}
    services = {key: it | {"image": python} for key, it in services.items()}
    file = folder / f"{name}.json"
    file.write_text(
        json.dumps({"include": [str(REPOSITORY / "deploy/lictor.yml")], "services": services})
    )
    compose = "env", f"LICTOR_IMAGE={image}", "LICTOR_PORT=0", "docker", "compose", "-p", name
    stack.callback(run, *compose, "-f", file, "down", "--volumes", "--timeout=0", seconds=120)
    run(*compose, "-f", file, "up", "--detach", "--no-build", seconds=120)
    return name


def cpu_time(api, project, protocol, kind):
    """Microseconds of both sidecars for one call."""

    def used():
        names = (f"{project}-{each}-1-lictor-sidecar" for each in ("caller", protocol))
        found = (api.stats(each, stream=False, one_shot=True) for each in names)
        return sum(each["cpu_stats"]["cpu_usage"]["total_usage"] for each in found)

    before, call = used(), ("python3", "-c", CALLER, protocol, kind, str(CALLS[kind]))
    run("docker", "exec", f"{project}-caller-1", *call, seconds=120)
    return (used() - before) / CALLS[kind] / 1000


def main(images):
    """Print a row for each protocol and kind of call."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        projects = [start(*each, folder, stack) for each in enumerate(images)]
        api = stack.enter_context(closing(APIClient(**kwargs_from_env())))
        time.sleep(20)  # the sidecars start, and learn the protocols
        for protocol, kind in product(PROTOCOLS, CALLS):
            rounds = [[cpu_time(api, it, protocol, kind) for it in projects] for _ in range(ROUNDS)]
            medians = [median(each) for each in zip(*rounds, strict=True)]
            cells = (f"{it:7.1f} us ({it / medians[0]:.2f})" for it in medians)
            print(f"{protocol:5}{kind:12}", *cells, flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
