"""What ``lictor run`` observes about its program reaches the doctor."""

import asyncio
from types import SimpleNamespace

import pytest
from support.simulated_acl import MANAGED
from support.simulated_client import run_link
from support.simulated_cluster import CALLER, simulated

from lictor.client.core.registration import KeptRegistration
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
    notes = Notes(agent, cluster.world.host(CALLER).runtime.clock, instance, is_closed=False)
    running = asyncio.ensure_future(notes.run(kept, lambda: has_bad_keys))
    await asyncio.sleep(5)
    assert await found() == codes
    hosts, has_bad_keys = ["127.0.0.1" if plane else "::"], False
    await asyncio.sleep(35)
    assert await found() == set()
    await cancel_and_wait(running)
