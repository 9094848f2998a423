"""Whatever a write accepts, a real Envoy accepts: as a sidecar, and as each kind of gateway."""

import json
import os
from collections import Counter
from contextlib import ExitStack
from random import Random
from types import SimpleNamespace

import pytest
from support.envoy import Envoy, get, streams, wait_for_status, xds_agent
from support.generated_entries import Entries, operators
from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import register
from support.soak import SOAK, sample

from lictor.connect.discovery.header_variables import variable_problems
from lictor.registry.config_entries.kinds import KINDS

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

SEED = int(os.environ.get("SEED") or 1)
ROUNDS = int(os.environ.get("ROUNDS") or (100 if SOAK else 1))
SERVICES = [f"s{at}" for at in range(6 if SOAK else 3)]
GATEWAYS = ("api", "ingress", "terminating", "mesh")
ATTEMPTS = 30


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """The first service has a sidecar that calls the others."""
    directory = tmp_path_factory.mktemp("entries")
    ports = [free_port() for _ in range(9)]
    with ExitStack() as stack:
        agent = xds_agent(directory / "agent")
        stack.callback(agent.kill)
        register(agent, "s0", ports[-1], upstreams={name: free_port() for name in SERVICES[1:]})
        envoys = [Envoy(agent, ["-sidecar-for=s0"], directory)]
        for kind in GATEWAYS:
            flags = [f"-gateway={kind}", "-register", f"-service={kind}"]
            envoys.append(Envoy(agent, [*flags, f"-address=127.0.0.1:{free_port()}"], directory))
        for each in envoys:
            stack.callback(each.launch().kill)
        for each in envoys:
            each.start()
        yield SimpleNamespace(agent=agent, ports=ports, directory=directory, envoys=envoys)


def rejections(mesh):
    """What the Envoys reject or the agent cannot encode, once their configuration is at rest."""
    settled(*mesh.envoys, drained=False)
    assert all(each.process.poll() is None for each in mesh.envoys), "an Envoy has exited"
    found = streams(mesh.agent)
    assert len(found) == len(mesh.envoys)
    problems = []
    for name, stream in found.items():
        rejected = (one for each in stream["Types"].values() for one in each.get("Rejected", ()))
        problems += [f"{name}: {each['Name']}: {each['Error']}" for each in rejected]
        problems += [each for each in stream.get("Unsupported", ()) if "DS " in each[:5]]
        problems += [f"{name} is closed: {stream}"] if stream["State"] == "closed" else []
    return problems


def test_envoy_accepts_every_header_variable_that_a_write_accepts(mesh):
    valid = [each for each in operators() if not any(variable_problems(each))]
    rules = [
        {"Filters": {"Headers": [{"Set": {"x-a": each}}]}, "Services": [{"Name": "other"}]}
        for each in sample(valid, 7, SEED)
    ]
    listener = {"Name": "a", "Port": mesh.ports[0], "Protocol": "http"}
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {"Kind": "http-route", "Name": "all", "Parents": [{"Name": "api"}], "Rules": rules},
        {"Kind": "api-gateway", "Name": "api", "Listeners": [listener]},
    ):
        mesh.agent.put("/v1/config", entry)
    gateway = mesh.envoys[1]
    wait_for("the routes", lambda: rejections(mesh) or b"x-a" in gateway.ask("/config_dump"))
    assert rejections(mesh) == []
    mesh.agent.request("DELETE", "/v1/config/http-route/all")


def test_a_broken_rule_keeps_its_requests_and_a_weight_of_0_gets_none(mesh):
    def rule(path, **fields):
        return {"Matches": [{"Path": {"Match": "prefix", "Value": path}}], **fields}

    def leg(name, weight):
        return {
            "Name": name,
            "Weight": weight,
            "ResponseFilters": {"Headers": [{"Set": {"leg": name}}]},
        }

    port, parents = mesh.ports[0], [{"Name": "api"}]
    rules = [
        rule("/c", Services=[leg("green", 0), leg("blue", 1)]),
        rule("/d", Services=[leg("docs", 1)]),
    ]
    rest = [rule("/", Filters={"RequestRedirect": {"Hostname": "a.test"}})]
    listener = {"Name": "a", "Port": port, "Protocol": "http"}
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {"Kind": "service-defaults", "Name": "docs", "Protocol": "tcp"},
        {"Kind": "api-gateway", "Name": "api", "Listeners": [listener]},
        {"Kind": "http-route", "Name": "shop", "Parents": parents, "Rules": rules},
        {"Kind": "http-route", "Name": "rest", "Parents": parents, "Rules": rest},
    ):
        mesh.agent.put("/v1/config", entry)
    wait_for_status(port, 302)
    wait_for("the route to blue", lambda: "leg" in get(port, "/c").headers)
    assert {get(port, "/c").headers["leg"] for _ in range(20)} == {"blue"}
    broken = get(port, "/d")
    assert (broken.status, broken.headers.get("leg")) == (503, None)


@pytest.mark.timeout(340 + 60 * ROUNDS)
def test_envoy_accepts_every_generated_entry_that_a_write_accepts(mesh):
    entries = Entries(Random(SEED), SERVICES, mesh.ports, mesh.directory)
    accepted, refused, problems = Counter(), Counter(), {}
    transparent = {"TransparentProxy": {"OutboundListenerPort": mesh.ports[7]}}
    for round_ in range(ROUNDS):
        written = []
        for kind, name, make in entries.slots():
            for _ in range(ATTEMPTS):
                entry = entries.awkward(make()) | {"Kind": kind, "Name": name}
                entry |= transparent if kind == "service-defaults" else {}
                answer = mesh.agent.request("PUT", "/v1/config", body=json.dumps(entry).encode())
                (accepted if answer.status == 200 else refused)[kind] += 1
                if answer.status == 200:
                    written.append(entry)
                    break
        for problem in rejections(mesh):
            path = mesh.directory / f"round-{round_}.json"
            path.write_text(json.dumps(written))
            problems.setdefault(problem, path)
    print(f"seed {SEED}: {accepted.total()} accepted, {refused.total()} refused", accepted)
    assert not problems, "\n".join(f"{text} ({path})" for text, path in problems.items())
    log = mesh.agent.log_path.read_text()
    assert "Traceback" not in log
    assert "proxy rejected its configuration" not in log  # between two writes of a round
    assert set(accepted) == set(KINDS)
