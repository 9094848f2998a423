"""``/v1/internal/ui/services`` is updated only where the catalog has changed."""

from random import Random

from msgspec.structs import replace
from support.catalog import check, node, service
from support.memory_server import MemoryAgent

from lictor.registry.compat.encoding import encode_json
from lictor.registry.http.api.catalog import service_summaries
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.questions.catalog import DumpServices
from lictor.registry.model.records import NO_PROXY

PATH = "/v1/internal/ui/services"


def register(agent, name, instance, status="passing"):
    checks = (check(name, instance.id, status=status, service_id=instance.id),)
    agent.server.apply(RegisterEntity(node=node(name), service=instance, checks=checks))


def random_instance(rng):
    found = service(
        rng.choice(("a", "B", "b", "<c>")),
        id=rng.choice("xyY"),
        tags=tuple(rng.sample("rst", rng.randrange(3))),
        meta={"external-source": rng.choice(("", "k8s", "nomad"))},
    )
    proxy = replace(NO_PROXY, destination_service_name=rng.choice("pq"))
    return replace(found, kind="connect-proxy", proxy=proxy) if rng.random() < 0.3 else found


async def test_the_list_equals_a_fresh_one_after_any_changes():
    rng = Random(4)
    async with MemoryAgent() as agent:
        for _ in range(80):
            name = rng.choice(("m", "N", "o", "p"))
            if rng.random() < 0.15:
                agent.server.apply(DeregisterEntity(node=name))
            else:
                status = rng.choice(("passing", "warning", "critical"))
                register(agent, name, random_instance(rng), status)
            fresh = service_summaries.summaries(agent.server.value(DumpServices()))
            assert (await agent.get(PATH)).body == encode_json(fresh)
            fresh = service_summaries.summaries(agent.server.value(DumpServices()), unhealthy=True)
            assert (await agent.get(f"{PATH}?unhealthy")).body == encode_json(fresh)


async def test_one_change_reads_one_instance_and_builds_one_summary(monkeypatch):
    async with MemoryAgent() as agent:
        for number in range(100):
            register(agent, f"p{number}", service(f"s{number % 4}"))
        await agent.get(f"{PATH}?index=1")
        calls = []
        for name in ("_share", "_total"):
            real = getattr(service_summaries, name)
            monkeypatch.setattr(
                service_summaries, name, lambda *it, f=real: calls.append(f.__name__) or f(*it)
            )
        register(agent, "p50", service("s2"), "critical")
        assert b'"ChecksCritical":1' in (await agent.get(PATH)).body
        assert calls == ["_share", "_total"]
