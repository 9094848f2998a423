"""How much later a shop of eleven containers serves in the mesh, and the mesh's memory.

The Lictor of deploy/host.yml runs before the shop starts.
``make compose-test ARGS="--own --only bench"`` provides an engine, and builds the image. To compare
images on a running engine, name them: ``PYTHONPATH=tests python -m bench.docker_mesh old lictor``.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from statistics import median
from urllib.request import ProxyHandler, build_opener

from containers.shell import run
from docker import APIClient
from docker.utils import kwargs_from_env
from support.polling import attempts
from support.processes import REPOSITORY

ROUNDS = 5
PROJECT = "lictor-bench"
LICTOR = f"{PROJECT}-host"
PARTS = {"the agent": "lictor", "the sync": "lictor-sync", "the proxy": "lictor-proxy"}
"""The Compose services that have all processes of the mesh."""
FURTHER = 10
"""Containers that are added to the shop, for the memory that each of them costs."""
PORT = 18080
SETTLE_TIME = 5
STORES = "db", "cache", "queue"
CALLS = {
    "web": ["catalog", "cart", "orders"],
    "catalog": ["db", "cache"],
    "cart": ["cache"],
    "orders": ["users", "payments", "shipping", "db"],
    "users": ["db"],
    "payments": ["queue"],
    "shipping": ["queue"],
}
"""The services between nginx and the stores. Each answers 200 only if all that it calls do."""
SERVER = f"""
import socket, sys, threading
def answers(host):
    is_store = host in {STORES}
    with socket.create_connection((host, 6379 if is_store else 80), 30) as link:
        link.sendall(b"PING\\r\\n" if is_store else b"GET / HTTP/1.1\\r\\nHost: shop\\r\\n\\r\\n")
        return link.recv(4096).startswith((b"+PONG", b"HTTP/1.1 200"))
def serve(one):
    with one:
        while one.recv(4096):
            try:
                status = 200 if all(map(answers, sys.argv[1:])) else 503
            except OSError:
                status = 503
            one.sendall(b"HTTP/1.1 %d -\\r\\nContent-Length: 0\\r\\n\\r\\n" % status)
server = socket.create_server(("", 80))
while True:
    threading.Thread(target=serve, args=[server.accept()[0]]).start()
"""
NGINX = "events {} http { server { listen 80; location / { proxy_pass http://web; } } }"


def python_image():
    return os.environ.get("API_IMAGE", "python:3.14-slim")


def shop(folder, *, is_meshed):
    """The Compose file's content. A service waits until its stores are healthy."""
    (folder / "nginx.conf").write_text(NGINX)
    store = {
        "image": os.environ.get("REDIS_IMAGE", "redis:7"),
        "healthcheck": {"test": ["CMD", "redis-cli", "ping"], "interval": "2s"},
    }
    services = dict.fromkeys(STORES, store)
    for name, called in CALLS.items():
        services[name] = {
            "image": python_image(),
            "command": ["python3", "-c", SERVER, *called],
            "expose": [80],
            "depends_on": {
                it: {"condition": "service_healthy" if it in STORES else "service_started"}
                for it in called
            },
        }
    services["nginx"] = {
        "image": os.environ.get("NGINX_IMAGE", "nginx:stable"),
        "ports": [f"127.0.0.1:{PORT}:80"],
        "volumes": [f"{folder}/nginx.conf:/etc/nginx/nginx.conf:ro"],
        "depends_on": ["web"],
    }
    if not is_meshed:
        return {"services": services}
    for name, it in services.items():
        services[name] = it | {"labels": {"lictor.mesh": "tcp" if name in STORES else "http"}}
    services["nginx"]["labels"]["lictor.public"] = "80"
    return {"services": services}


@contextmanager
def lictor(image):
    """Run deploy/host.yml with new volumes."""
    variables = "env", f"LICTOR_IMAGE={image}", "LICTOR_PORT=0"
    compose = *variables, "docker", "compose", "-p", LICTOR, "-f", REPOSITORY / "deploy/host.yml"
    try:
        run(*compose, "up", "--detach", "--no-build", "--wait", seconds=120)
        time.sleep(SETTLE_TIME)
        yield
    finally:
        run(*compose, "down", "--volumes", "--timeout=0", seconds=120)


@contextmanager
def serving(*, is_meshed):
    """Start the shop, and yield the seconds until it serves."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "compose.json")
        file.write_text(json.dumps(shop(file.parent, is_meshed=is_meshed)))
        compose = "docker", "compose", "--progress=quiet", "-p", PROJECT, "-f", file
        began, opener = time.monotonic(), build_opener(ProxyHandler({}))
        try:
            with subprocess.Popen([*compose, "up", "--detach", "--no-build"]):
                for _ in attempts("the shop", seconds=120, interval=0.1):
                    with suppress(OSError, HTTPException):
                        opener.open(f"http://127.0.0.1:{PORT}/", timeout=30).close()
                        break
                seconds = time.monotonic() - began
            yield seconds
        finally:
            run(*compose, "down", "--volumes", "--timeout=0", seconds=120)


def cpu_time(api, name):
    """Seconds that a container has used since its start."""
    return (
        api.stats(name, stream=False, one_shot=True)["cpu_stats"]["cpu_usage"]["total_usage"] / 1e9
    )


def memory(api, name):
    """``Pss_Anon`` of all processes of a container, in MB."""
    rows = api.top(name, "-o pid")["Processes"]
    texts = (Path(f"/proc/{pid}/smaps_rollup") for (pid,) in rows)
    total = 0
    for each in texts:
        with suppress(OSError):  # a health check has ended
            total += sum(map(int, re.findall(r"Pss_Anon:\s+(\d+)", each.read_text())))
    return total / 1024


def mesh_figures(api):
    """Measure the mesh of the running shop, then with further containers, and then with Envoy."""
    parts = {title: f"{LICTOR}-{service}-1" for title, service in PARTS.items()}

    def settled_memory():
        time.sleep(2 * SETTLE_TIME)
        return {title: memory(api, name) for title, name in parts.items()}

    def add(protocol, number):
        """Start a service of its own, which all others may call."""
        name = f"{PROJECT}-{protocol}-{number}"
        flags = f"--name={name}", f"--network={PROJECT}_default", f"--label=lictor.mesh={protocol}"
        program = python_image(), "python3", "-c", SERVER
        added.callback(run, "docker", "rm", "--force", name, seconds=60)
        run("docker", "run", "--detach", "--expose=80", *flags, *program, seconds=60)

    figures = {f"CPU time of {title}, s": cpu_time(api, name) for title, name in parts.items()}
    with ExitStack() as added:
        with_shop = settled_memory()
        for number in range(FURTHER):
            add("http", number)
        with_further = sum(settled_memory().values())
        add("grpc", 0)
        with_envoy = sum(settled_memory().values())
    whole = sum(with_shop.values())
    return figures | {
        **{f"{title}, MB": megabytes for title, megabytes in with_shop.items()},
        "the whole mesh, MB": whole,
        "each further container, MB": (with_further - whole) / FURTHER,
        "the first with Envoy, MB": with_envoy - with_further,
    }


def main(images, rounds=ROUNDS):
    """Print the median and the range of each figure, in a column for each image."""
    rows = defaultdict(lambda: defaultdict(list))
    with closing(APIClient(**kwargs_from_env())) as api:
        for _ in range(rounds):
            with serving(is_meshed=False) as plain:
                pass
            for image in images:
                with lictor(image), serving(is_meshed=True) as meshed:
                    times = {"without the mesh, s": plain, "in the mesh, s": meshed}
                    figures = times | {"later by, s": meshed - plain} | mesh_figures(api)
                for name, value in figures.items():
                    rows[name][image].append(value)
    print(" " * 30, *(f"{it:>24}" for it in images))
    for name, row in rows.items():
        cells = (f"{median(it):.1f} ({min(it):.1f} to {max(it):.1f})" for it in row.values())
        print(f"{name:30}", *(f"{it:>24}" for it in cells))


def play(build_arguments, steps):
    """Build the image of this checkout, and measure it."""
    flags = (f"--build-arg={name}={value}" for name, value in build_arguments.items())
    with steps("The image"):
        run("docker", "build", "--tag", PROJECT, *flags, REPOSITORY, seconds=900)
    main([PROJECT])


if __name__ == "__main__":
    main(sys.argv[1:])
