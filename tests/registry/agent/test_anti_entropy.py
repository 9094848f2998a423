"""Anti-entropy against a catalog that is changed externally."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random

import msgspec
import pytest

from lictor.registry.errors import NotFound, Refused
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.records import CRITICAL

from .builders import SECOND, check, service
from .harness import AgentHarness

HOUR = 3600.0
FULL = 120.0
"""Seconds within which a full sync comes: the interval and as much again at random."""


async def running(w: AgentHarness) -> None:
    for name, port in (("web", 80), ("db", 5432)):
        await w.agent.register_service(
            service(Name=name, Port=port, Tags=["a"], Check={"TTL": 10 * 3600 * SECOND})
        )
        await w.agent.update_ttl(f"service:{name}", "passing", "fine")


async def tamper(w: AgentHarness, how: str) -> None:
    """Change the catalog entries of the agent's node."""
    known = w.registry.services()["web"]
    checks = w.registry.checks()
    node = w.agent.identity.node
    if how == "service changed":
        record = msgspec.structs.replace(known, port=1, tags=("b",))
        await w.registry.write(RegisterEntity(node=node, service=record))
    elif how == "service deleted":
        await w.registry.write(DeregisterEntity(node="n1", service_id="web"))
    elif how == "check changed":
        record = msgspec.structs.replace(checks["service:web"], status=CRITICAL, output="lie")
        await w.registry.write(RegisterEntity(node=node, checks=(record,)))
    elif how == "check deleted":
        await w.registry.write(DeregisterEntity(node="n1", check_id="service:web"))
    elif how == "service invented":
        record = msgspec.structs.replace(known, id="ghost", name="ghost")
        await w.registry.write(RegisterEntity(node=node, service=record))
    elif how == "check invented":
        record = msgspec.structs.replace(checks["service:web"], check_id="ghost", service_id="")
        await w.registry.write(RegisterEntity(node=node, checks=(record,)))
    elif how == "node changed":
        record = msgspec.structs.replace(node, meta={"lie": "yes"})
        await w.registry.write(RegisterEntity(node=record))
    else:
        await w.registry.write(DeregisterEntity(node="n1"))


def seen(w: AgentHarness) -> object:
    """The catalog's entries, without indexes."""
    services = {
        name: (each.name, each.port, each.tags) for name, each in w.registry.services().items()
    }
    checks = {
        name: (each.status, each.output, each.service_id)
        for name, each in w.registry.checks().items()
    }
    return services, checks


WAYS = [
    "service changed", "service deleted", "check changed", "check deleted", "service invented",
    "check invented", "node changed", "node deleted",
]  # fmt: skip


@pytest.mark.parametrize("how", WAYS)
async def test_external_changes_are_repaired_by_the_next_full_sync(how):
    async with AgentHarness() as w:
        await running(w)
        expected = seen(w)
        written = len(w.registry.commands)
        await tamper(w, how)
        assert how == "node changed" or seen(w) != expected
        await w.clock.advance(FULL)
        assert seen(w) == expected
        assert len(w.registry.commands) > written + 1
        quiet = len(w.registry.commands)
        await w.clock.advance(3 * FULL)
        assert len(w.registry.commands) == quiet  # it does not go on repairing


@pytest.mark.parametrize("seed", range(3))
async def test_an_agent_cut_off_through_an_hour_of_changes_converges(seed):
    rng = Random(seed)
    async with AgentHarness(seed=seed) as w:
        await running(w)
        w.registry.leader = False
        alive = {"web": 80, "db": 5432}
        for number in range(60):
            name = rng.choice([*alive, f"s{number}"])
            if name in alive and rng.random() < 0.4:
                await w.agent.deregister_service(name)
                del alive[name]
            else:
                alive[name] = 1000 + number
                await w.agent.register_service(service(Name=name, Port=alive[name]))
            await w.clock.advance(HOUR / 60)
        written = len(w.registry.commands)
        w.registry.leader = True
        # meanwhile others did their part, too
        await w.registry.write(DeregisterEntity(node="n1", service_id="web"))
        await w.clock.advance(2 * FULL)
        assert {name: each.port for name, each in w.registry.services().items()} == alive
        assert len(w.registry.commands) - written < 2 * len(alive) + 10


@pytest.mark.parametrize("seed", range(5))
async def test_changes_during_a_sync_reach_the_catalog_without_a_full_sync(seed):
    rng = Random(seed)
    async with AgentHarness(seed=seed) as w:

        async def change():
            for _ in range(rng.randrange(200)):
                await asyncio.sleep(0)
            name, id_, agent = rng.choice("abcd"), rng.choice("wxyz"), w.agent
            probe = check(Name=id_, ServiceID=rng.choice([name, ""]), TTL=3600 * SECOND)
            actions = [
                lambda: agent.register_service(service(Name=name, Port=rng.randrange(1, 99))),
                lambda: agent.register_check(probe),
                lambda: agent.update_ttl(id_, rng.choice(["passing", "warning"]), ""),
            ] * 2 + [lambda: agent.deregister_service(name), lambda: agent.deregister_check(id_)]
            with suppress(NotFound, Refused):  # its service or check does not exist
                await rng.choice(actions)()

        for _ in range(5):
            await asyncio.gather(*(change() for _ in range(60)))
            services, checks = w.agent.local.services, w.agent.local.checks
            assert seen(w) == (
                {id_: (id_, each.record.port, ()) for id_, each in services.items()},
                {
                    id_: (each.record.status, "", each.record.service_id)
                    for id_, each in checks.items()
                },
            )
