"""Jobs that run at a project's first ``up``, while the included Lictor is starting too."""

from __future__ import annotations

import json
import re
import time
from typing import Any

from containers.comparison import INCLUDE, START_SECONDS
from containers.labels import docker
from containers.projects import python_image, redis_image, running
from containers.story import Story, expect, fetch
from lictor.connect.units.network import DECISION_TIME

NAME = "lictor-test-jobs"
ROUNDS = 5
WRITE = """
import socket, sys, time
with socket.create_connection(("db", 6379), 30) as link:
    for _ in range(int(sys.argv[1])):
        began = time.monotonic()
        link.sendall(b"INCR rows\\r\\n")
        assert link.recv(99).startswith(b":")
        print(time.monotonic() - began, flush=True)
        link.sendall(b"EXISTS done\\r\\n")
        if link.recv(99) == b":1\\r\\n":
            break
        time.sleep(0.3)
"""
"""Writes over one connection until the key ``done`` exists, and prints each write's seconds."""
MAX_ROWS = {"migrate": 1000, "seed": 1}


class FirstStartStory(Story):
    """No job is cut, and the suggested intentions do not lock one out unannounced."""

    FILE = "deploy/lictor.yml"
    ADDRESSED = ()

    def play(self) -> None:
        """Each round has new volumes."""
        self.stack.keep_addresses()
        for number in range(1, ROUNDS + 1):
            with running(NAME, project()):
                with self.steps(f"first up {number}: a job's connection outlasts Lictor's start"):
                    self.until("db is served", is_served, seconds=START_SECONDS, interval=1)
                    time.sleep(DECISION_TIME)
                    redis("set", "done", "1")
                    jobs = [f"{NAME}-{job}-1" for job in MAX_ROWS]
                    expect(docker("wait", *jobs).split() == ["0"] * len(jobs), "the jobs succeed")
                    writes = [float(it) for job in jobs for it in docker("logs", job).split()]
                    expect(int(redis("get", "rows")) == len(writes), "all rows are there")
                self.steps.note(f"the slowest of {len(writes)} writes took {max(writes):.2f} s")
                if number == ROUNDS:
                    self.suggest()

    def suggest(self) -> None:
        """A job that ran before the agent did has no recorded call."""
        first = suggestion()
        with self.steps("the suggestion allows the jobs that ran while Lictor did"):
            jobs = [f"{NAME}-{job}-1" for job in MAX_ROWS]
            docker("start", *jobs)
            expect(docker("wait", *jobs).split() == ["0"] * len(jobs), "the jobs succeed")
            self.until("both jobs", allows_all_jobs, seconds=30, source=suggestion)
        with self.steps("after the first up, it has allowed each job or named it"):
            expect(MAX_ROWS.keys() <= set(re.findall(r"\w+", first)), f"both jobs in: {first}")


def project() -> dict[str, Any]:
    """The jobs wait for the database's health check, as the guide advises."""
    labels = {"labels": {"lictor.mesh": "tcp"}}
    check = {"test": ["CMD", "redis-cli", "ping"], "interval": "200ms"}
    services = {"db": labels | {"image": redis_image(), "healthcheck": check}}
    for job, rows in MAX_ROWS.items():
        services[job] = labels | {
            "image": python_image(),
            "command": ["python3", "-c", WRITE, str(rows)],
            "depends_on": {"db": {"condition": "service_healthy"}},
        }
    return {"include": [str(INCLUDE)], "services": services}


def lictor(command: str) -> str:
    """All output of a command, whatever its exit code."""
    return docker("exec", f"{NAME}-lictor-1", "sh", "-c", f"lictor {command} 2>&1 || true")


def redis(*words: str) -> str:
    return docker("exec", f"{NAME}-db-1", "redis-cli", *words)


def is_served() -> bool:
    """Whether the database passes its checks, which it does only once the proxy takes its calls."""
    address = docker("port", f"{NAME}-lictor-1", "8500").strip()
    return bool(json.loads(fetch(f"http://{address}/v1/health/service/db?passing")))


def suggestion() -> str:
    return lictor("intention suggest")


def allows_all_jobs() -> bool:
    return MAX_ROWS.keys() <= set(re.findall(r'Name += "(\w+)"', suggestion()))
