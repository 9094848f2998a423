"""``lictor rollout`` with real traffic on both data planes, as a team on the reference site."""

import json
import os
import subprocess
import threading
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from uuid import uuid4

import pytest
from support.command_lines import last_wins
from support.polling import wait_for
from support.processes import lictor_command

from .mesh import BUILT_IN, ENVOY, TEAM, Mesh, reference_site

pytestmark = [pytest.mark.needs_envoy, pytest.mark.release]  # the tutorial has a short rollout

LATENCY = 0.1
BROKEN = "3.0.0"
RETRIES = {"NumRetries": 2, "RetryOnStatusCodes": [500]}
RELEASER = """
service "api" { policy = "write" }
service "api-sidecar-proxy" { policy = "read" }
node_prefix "" { policy = "read" }
key_prefix "lictor/apply/" { policy = "write" }
"""
SPLITTER = "/v1/config/service-splitter/api"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with reference_site(tmp_path_factory.mktemp("rollout")) as site:
        policy = {"Name": "releaser", "Rules": RELEASER}
        site.run(site.api(site.servers[0], "management").put("/v1/acl/policy", policy))
        site.run(site.grant("releaser", Policies=[{"Name": "releaser"}]))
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
                    headers["X-Test-Broken"] = BROKEN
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


def lictor(mesh, *words):
    """The exit code of a command with the least rights that the guides name."""
    environment = os.environ | mesh.site.environment("releaser")
    command = [*lictor_command(), *map(str, words)]
    return subprocess.run(command, env=environment, timeout=200, check=False).returncode


def start(mesh, *more):
    flags = ("-steps=20,50,100", "-interval=5s", "-step-timeout=2m", "-min-requests=50")
    return subprocess.Popen(
        [
            *lictor_command(),
            *last_wins(["rollout", "api", "-to=v2", "-format=json", *flags, *more]),
        ],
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


def test_each_release_takes_one_command_and_only_a_bad_one_fails_requests(mesh, tmp_path):
    resolver = {"Kind": "service-resolver", "Name": "api", "ConnectTimeout": "9s"}
    (tmp_path / "api.json").write_text(json.dumps(resolver))
    quick = ("-steps=50,100", "-interval=5s", "-step-timeout=2m", "-latency-tolerance=5s")

    def roll_out(*flags, code=0, current):
        with load(mesh) as statuses:
            assert lictor(mesh, "rollout", "api", *flags) == code
            assert (
                lictor(mesh, "apply", "-prune", f"-name={mesh.caller}", "-take-over", tmp_path) == 0
            )
            mesh.route()
        assert statuses.keys() == ({200, 500} if code else {200})
        assert mesh.instances(20) == {current: 20}

    mesh.write("service-resolver")  # so that the row's end restores it
    mesh.delete("service-resolver", "api")
    with ExitStack() as stack:
        roll_out("-to=v1", "-steps=100", current="v1")
        mesh.write("service-defaults", "old", Protocol="http")
        mesh.write("service-resolver", "old", Redirect={"Service": "api", "ServiceSubset": "v1"})
        for version in (BROKEN, "3.0.1+b7"):
            body = mesh.new_instance("api", version.partition("+")[0], "a")
            mesh.add_callee(body | {"Meta": {"version": version}}, stack).start(seconds=60)
        roll_out("-to=v2", *quick, current="v2")
        roll_out(f"-to={BROKEN}", *quick, code=2, current="v2")
        roll_out("-to=3.0.1+b7", "-steps=100", current="3.0.1")
        roll_out("-undo", current="v2")
        subsets = mesh.agent.get("/v1/config/service-resolver/api")["Subsets"]
        assert len(subsets) == 3  # the current, the previous, and the one that "old" names
        dead = resolver | {
            "DefaultSubset": "no",
            "Subsets": {"no": {"Filter": "Service.Port == 1"}},
        }
        (tmp_path / "api.json").write_text(json.dumps(dead))
        assert lictor(mesh, "config", "write", tmp_path / "api.json") == 1
        mesh.write("service-resolver", "old")
        mesh.delete("service-resolver", "api")  # a write may not replace a release
    assert mesh.agent.request("GET", SPLITTER).status == 404


@pytest.mark.parametrize(
    ("policy", "header"),
    [
        ({"Field": "header", "FieldValue": "x-user"}, "x-user"),
        ({"Field": "cookie", "FieldValue": "user", "CookieConfig": {"Session": True}}, "cookie"),
    ],
    ids=["header", "cookie"],
)
def test_a_user_stays_with_one_version_during_a_step(mesh, policy, header):
    mesh.resolve(DefaultSubset="v1", LoadBalancer={"Policy": "ring_hash", "HashPolicies": [policy]})
    with start(mesh, "-steps=50", "-interval=1m") as process:
        try:
            wait_for("the step", lambda: mesh.agent.request("GET", SPLITTER).status == 200)
            mesh.route()
            seen = {tuple(mesh.instances(5, "/", {header: f"user={it}"})) for it in range(16)}
            assert mesh.instances(40).keys() == {"v1", "v2"}
        finally:
            process.terminate()
            finish(process)
    assert seen == {("v1",), ("v2",)}
