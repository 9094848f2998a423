"""``lictor rollout`` with real traffic on both data planes, as a team on the reference site."""

import json
import os
import subprocess
import threading
from collections import Counter
from contextlib import closing, contextmanager
from uuid import uuid4

import pytest
from support.processes import lictor_command

from .mesh import BUILT_IN, ENVOY, TEAM, Mesh, reference_site

pytestmark = [pytest.mark.needs_envoy, pytest.mark.release]  # the tutorial has a short rollout

LATENCY = 0.1
RETRIES = {"NumRetries": 2, "RetryOnStatusCodes": [500]}
SPLITTER = "/v1/config/service-splitter/api"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with reference_site(tmp_path_factory.mktemp("rollout")) as site:
        yield site


@pytest.fixture(scope="module", params=[BUILT_IN, ENVOY])
def column(site, request):
    with Mesh(site, request.param, request.param).started() as mesh:
        yield mesh


@contextmanager
def load(mesh):
    """Yields the counts of the statuses. Every fifth request carries ``X-Fault: 500``."""
    statuses, done = Counter(), threading.Event()

    def run():
        with closing(mesh.connect()) as connection:
            while not done.is_set():
                for fault in ("200", "200", "500", "200", "200"):
                    headers = {"X-Test-Sleep": str(LATENCY), "X-Fault": fault}
                    headers["X-Test-Id"] = uuid4().hex
                    statuses[mesh.ask(headers=headers, connection=connection).status] += 1

    threads = [threading.Thread(target=run) for _ in range(8)]
    for thread in threads:
        thread.start()
    try:
        yield statuses
    finally:
        done.set()
        for thread in threads:
            thread.join()


def start(mesh, *more):
    flags = ("-steps=20,50,100", "-interval=5s", "-step-timeout=2m", "-min-requests=50")
    return subprocess.Popen(
        [*lictor_command(), "rollout", "api", "-to=v2", "-format=json", *flags, *more],
        env=os.environ | mesh.site.environment(TEAM),
        stdout=subprocess.PIPE,
        text=True,
    )


def finish(process):
    output, _ = process.communicate(timeout=400)
    return process.returncode, json.loads(output.splitlines()[-1])


def test_an_equal_version_takes_over_although_the_command_is_killed(mesh):
    mesh.write("service-splitter", Splits=[{"ServiceSubset": "v1", "Weight": 100}])
    mesh.route()
    with load(mesh) as statuses:
        with start(mesh) as process:
            assert any(json.loads(line).get("Percent") == 50 for line in process.stdout)
            process.kill()
        code, result = finish(start(mesh))
        assert code == 0, result
        assert mesh.instances(20) == {"v2": 20}
    assert statuses.keys() == {200}


@pytest.mark.parametrize(
    ("headers", "route", "causes"),
    [
        ({"X-Test-Attempts": "%REQ(X-Fault)%"}, {}, {"errors", "min-success"}),
        ({"X-Test-Sleep": str(5 * LATENCY)}, {}, {"latency"}),
        ({"X-Test-Attempts": "%REQ(X-Fault)%"}, RETRIES, {"errors", "min-success", "latency"}),
    ],
    ids=["errors", "slow", "retried"],
)
def test_a_bad_version_is_rolled_back_in_its_first_step(mesh, headers, route, causes):
    splits = [
        {"ServiceSubset": "v1", "Weight": 100},
        {"ServiceSubset": "v2", "Weight": 0, "RequestHeaders": {"Set": headers}},
    ]
    mesh.write("service-splitter", Splits=splits)
    mesh.route(**route)
    with load(mesh):
        code, result = finish(start(mesh))
    assert (code, result["Percent"], result["Code"] in causes) == (2, 20, True), result
    assert mesh.agent.get(SPLITTER)["Splits"] == splits


def test_a_version_whose_errors_retries_hide_is_rolled_back(mesh):
    headers = {"X-Test-Attempts": "%REQ(X-Fault)%,200"}
    splits = [
        {"ServiceSubset": "v1", "Weight": 100},
        {"ServiceSubset": "v2", "Weight": 0, "RequestHeaders": {"Set": headers}},
    ]
    mesh.write("service-splitter", Splits=splits)
    mesh.route(**RETRIES, RetryBudget={"MinPerSecond": 100})
    with load(mesh) as statuses:
        code, result = finish(start(mesh, "-step-timeout=30s", "-latency-tolerance=5s"))
    assert (code, result["Percent"], result["Code"]) == (2, 20, "retries"), result
    assert statuses.keys() == {200}
