"""What ``lictor run`` or an agent observes about a program reaches the doctor."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.simulated_acl import MANAGED
from support.simulated_client import run_link
from support.simulated_cluster import CALLER, simulated

from lictor.client.core.registration import KeptRegistration
from lictor.connect.records import OPEN_NOTE, READY_CHECK
from lictor.registry.acl.agent_health import visible_report
from lictor.registry.agent.mesh.open_programs import open_programs
from lictor.registry.model.agent_health import MAX_OPEN, AgentHealth
from lictor.registry.model.operator.agents import AgentReport
from lictor.run.definition import Definition
from lictor.run.notes import Notes
from lictor.runtime.tasks import cancel_and_wait

SETTINGS = MANAGED | {"connect.enabled": True}


@pytest.mark.parametrize(
    ("plane", "address", "hosts", "has_bad_keys", "codes"),
    [
        ("builtin", "", ["127.0.0.1", "::"], False, {"instance-open"}),
        ("builtin", "", ["127.0.0.1"], True, {"env-restart-stopped"}),
        ("", "", ["127.0.0.1", "::1"], False, {"instance-loopback-only"}),
        ("", "localhost", ["127.0.0.1"], False, set()),
        ("", "", ["::"], False, set()),
    ],
)
@simulated(1, **SETTINGS)
async def test_the_doctor_reports_a_fault_while_it_is_observed(
    cluster, *, monkeypatch, plane, address, hosts, has_bad_keys, codes
):
    async def found():
        checks = (await cluster.manage("GET", "/v1/lictor/doctor"))["Checks"]
        return {it["Code"] for it in checks for each in it["Findings"] if each["Subject"] == "web"}

    monkeypatch.setattr("lictor.run.notes.listening_hosts", lambda _: hosts)
    definition = Definition({"Name": "web", "Port": 80}, plane, suffix="1", address=address)
    definition.ready_check["Status"] = "passing"
    agent, kept = await run_link(cluster), KeptRegistration(definition.body(), ttl=600)
    await agent.driver.run(kept.register())
    health = SimpleNamespace(serving=asyncio.Event())
    instance = SimpleNamespace(definition=definition, health=health)
    listeners = SimpleNamespace(note=f"{OPEN_NOTE}[::]:80" if "::" in hosts else "")
    clock = cluster.world.host(CALLER).runtime.clock
    notes = Notes(agent, clock, instance, listeners if plane else None)
    running = asyncio.ensure_future(notes.run(kept, lambda: has_bad_keys))
    await asyncio.sleep(5)
    assert await found() == codes
    hosts, has_bad_keys = ["127.0.0.1" if plane else "::"], False
    listeners.note = ""
    await asyncio.sleep(35)
    assert await found() == set()
    await cancel_and_wait(running)


@pytest.fixture
def sockets(monkeypatch):
    """What listens on the agent's host, where ``node`` is its address. Unreadable if empty."""
    table = set()

    def find(local, runtime, own):
        def listening(ports):
            if not table:
                raise PermissionError
            return {(host.replace("node", own), port) for host, port in table if port in ports}

        return open_programs(local, replace(runtime, listening=listening), own)

    monkeypatch.setattr("lictor.registry.agent.facade.open_programs", find)
    return table


async def register(cluster, name, port, proxy=None, **fields):
    sidecar = {"SidecarService": {"Port": port + 1000, "Proxy": proxy or {}}}
    body = {"Name": name, "Port": port, "Connect": sidecar, **fields}
    await cluster.manage("PUT", "/v1/agent/service/register", body)


async def next_check(cluster):
    await asyncio.sleep(40)
    checks = (await cluster.manage("GET", "/v1/lictor/doctor"))["Checks"]
    return next(each for each in checks if each["Code"] == "instance-open")


@simulated(1, **SETTINGS)
async def test_an_agent_reports_only_the_sockets_behind_its_sidecars(cluster, *, sockets):
    (node,) = await cluster.manage("GET", "/v1/catalog/nodes")
    cases = {
        "open-4": ("0.0.0.0", {}),
        "open-6": ("::", {"Address": node["Address"]}),
        "open-node": ("node", {"proxy": {"LocalServiceAddress": node["Address"]}}),
        "loopback": ("127.0.0.1", {}),
        "another-program": ("node", {}),
        "container": ("0.0.0.0", {"Address": "192.0.2.7"}),
        "remote-program": ("0.0.0.0", {"proxy": {"LocalServiceAddress": "192.0.2.7"}}),
        "transparent": ("0.0.0.0", {"proxy": {"Mode": "transparent"}}),
        "closed": ("0.0.0.0", {"Check": {"Name": READY_CHECK, "TTL": "1h"}}),
    }
    for port, (name, (host, fields)) in enumerate(cases.items(), 80):
        await register(cluster, name, port, **fields)
        sockets |= {(host, port), ("0.0.0.0", port + 1000)}
    await register(cluster, "sidecar-elsewhere", 70)
    sockets.add(("0.0.0.0", 70))
    found = {it["Subject"]: it["Cause"] for it in (await next_check(cluster))["Findings"]}
    assert found.keys() == {"open-4", "open-6", "open-node"}
    assert f"[::]:81 on {node['Node']}" in found["open-6"]
    sockets -= {("0.0.0.0", 80), ("::", 81), ("node", 82)}
    assert (await next_check(cluster))["Status"] == "ok"


@simulated(1, **SETTINGS)
async def test_the_doctor_says_when_it_has_not_seen_all_ports(cluster, *, sockets):
    ports = range(80, 81 + MAX_OPEN)
    for port in ports:
        await register(cluster, f"web-{port}", port)
    assert (await next_check(cluster))["Status"] == "skipped"
    sockets |= {("::", port + offset) for port in ports for offset in (0, 1000)}
    check = await next_check(cluster)
    assert len(check["Findings"]) + check.get("Omitted", 0) == MAX_OPEN
    assert check["Reason"]


def test_open_programs_are_hidden_from_a_token_that_reads_only_agents():
    rights = SimpleNamespace(allows=lambda kind, *_: kind == "agent", allows_all=lambda *_: False)
    health = AgentHealth(open_programs={"web-sidecar-proxy": "0.0.0.0:80"})
    report = AgentReport(node="c", state="reported", health=health)
    assert visible_report(rights, report).health.open_programs is None


@simulated(1, **SETTINGS)
async def test_the_doctor_names_the_problems_of_a_docker_sync_and_its_end(cluster):
    async def subjects():
        checks = (await cluster.manage("GET", "/v1/lictor/doctor"))["Checks"]
        (found,) = (it["Findings"] for it in checks if it["Code"] == "docker-mesh-problem")
        return [it["Subject"] for it in found]

    check = {"CheckID": "a", "TTL": "15s", "Status": "warning", "Notes": "db-1: it has 2 ports"}
    body = {"ID": "a", "Name": "lictor-docker-mesh", "Check": check}
    await cluster.manage("PUT", "/v1/agent/service/register", body)
    await asyncio.sleep(5)
    (subject,) = await subjects()
    await asyncio.sleep(20)
    assert [f"db-1 on {it}" for it in await subjects()] == [subject]
