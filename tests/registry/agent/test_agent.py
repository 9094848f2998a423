"""The agent's registrations and their sync to a real catalog, in virtual time."""

from __future__ import annotations

import asyncio

import msgspec
import pytest
from support.mentions import Mentions

from lictor.registry.compat.encoding import encode_json
from lictor.registry.errors import InvalidRequest, NotFound, PermissionDenied, Refused, TooLarge
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity

from .builders import SECOND, check, service, ttl
from .harness import AgentHarness, settle


async def test_a_service_and_its_checks_reach_the_catalog_in_one_command():
    async with AgentHarness() as w:
        before = len(w.registry.commands)
        await w.agent.register_service(service(Name="web", Port=80, Checks=[ttl(9), ttl(9)]))
        (command,) = w.registry.commands[before:]
        assert isinstance(command, RegisterEntity)
        assert command.skip_node_update
        assert [each.check_id for each in command.checks] == ["service:web:1", "service:web:2"]
        assert w.registry.services()["web"].port == 80


async def test_the_node_is_registered_at_the_start():
    async with AgentHarness(meta={"rack": "4"}) as w:
        (command,) = w.registry.commands
        assert command.node.meta == {"consul-network-segment": "", "rack": "4"}
        assert command.node.tagged_addresses == {"lan": "10.0.0.1"}


async def test_registering_succeeds_without_servers_and_syncs_when_they_are_back():
    async with AgentHarness() as w:
        w.registry.leader = False
        task = asyncio.ensure_future(w.agent.register_service(service(Name="web")))
        await w.clock.advance(1)
        await task
        assert w.registry.services() == {}
        w.registry.leader = True
        await w.clock.advance(3)
        assert "web" in w.registry.services()


async def test_a_full_sync_removes_foreign_catalog_entries():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web"))
        record = msgspec.structs.replace(w.registry.services()["web"], id="ghost", name="ghost")
        await w.registry.write(RegisterEntity(w.identity.node, record))
        await w.clock.advance(121)
        assert set(w.registry.services()) == {"web"}


async def test_external_catalog_changes_are_reverted():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Port=1, Check=ttl(900)))
        await w.agent.register_service(service(Name="api", Port=2))
        record = msgspec.structs.replace(w.registry.services()["web"], port=99)
        await w.registry.write(RegisterEntity(w.identity.node, record))
        await w.registry.write(DeregisterEntity("n1", check_id="service:web"))
        await w.registry.write(DeregisterEntity("n1", service_id="api"))
        await w.clock.advance(121)
        assert {name: each.port for name, each in w.registry.services().items()} == {
            "web": 1,
            "api": 2,
        }
        assert set(w.registry.checks()) == {"service:web"}


async def test_registering_again_restores_the_catalog_entry_at_once():
    async with AgentHarness() as w:
        definition = service(Name="web", Port=1, Checks=[ttl(900), ttl(900)])
        await w.agent.register_service(definition)
        await w.registry.write(DeregisterEntity("n1", service_id="web"))
        await w.agent.register_service(definition)
        assert set(w.registry.services()) == {"web"}
        assert set(w.registry.checks()) == {"service:web:1", "service:web:2"}
        await w.registry.write(DeregisterEntity("n1", check_id="service:web:1"))
        await w.agent.register_check(
            check(ID="service:web:1", Name="c", ServiceID="web", **ttl(900))
        )
        assert set(w.registry.checks()) == {"service:web:1", "service:web:2"}


@pytest.mark.parametrize("gone", [{"service_id": "web"}, {}], ids=["service", "node"])
async def test_a_ttl_update_restores_an_externally_removed_instance(gone):
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Checks=[ttl(900), ttl(900)]))
        await w.registry.write(DeregisterEntity("n1", **gone))
        await w.agent.update_ttl("service:web:1", "passing", "fine")
        await settle()
        assert set(w.registry.services()) == {"web"}
        assert {name: each.status for name, each in w.registry.checks().items()} == {
            "service:web:1": "passing",
            "service:web:2": "critical",
        }


async def test_with_tag_override_the_catalogs_tags_win_and_the_rest_is_put_back():
    async with AgentHarness() as w:
        await w.agent.register_service(
            service(Name="web", Port=1, Tags=["a"], EnableTagOverride=True)
        )
        record = msgspec.structs.replace(w.registry.services()["web"], port=99, tags=("b",))
        await w.registry.write(RegisterEntity(w.identity.node, record))
        await w.clock.advance(121)
        assert w.agent.services()["web"].tags == ("b",)
        assert (w.registry.services()["web"].port, w.registry.services()["web"].tags) == (1, ("b",))


async def test_with_tag_override_tags_registered_anew_are_pushed():
    async with AgentHarness() as w:
        for tags in (["a"], ["c"]):
            await w.agent.register_service(service(Name="web", Tags=tags, EnableTagOverride=True))
        assert w.registry.services()["web"].tags == ("c",)


async def test_with_tag_override_tags_registered_during_an_outage_are_pushed():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Tags=["a"], EnableTagOverride=True))
        w.registry.leader = False
        definition = service(Name="web", Tags=["c"], EnableTagOverride=True)
        task = asyncio.ensure_future(w.agent.register_service(definition))
        await w.clock.advance(1)
        await task
        w.registry.leader = True
        await w.clock.advance(3)
        assert w.registry.services()["web"].tags == ("c",)


async def test_after_a_failure_the_catalog_is_read_anew():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web"))
        record = msgspec.structs.replace(w.registry.services()["web"], id="ghost", name="ghost")
        await w.registry.write(RegisterEntity(w.identity.node, record))
        w.registry.leader = False
        await w.agent.deregister_check("nothing")
        await w.agent.node_maintenance(enable=False)
        task = asyncio.ensure_future(w.agent.node_maintenance(enable=True))
        await w.clock.advance(1)
        await task
        w.registry.leader = True
        await w.clock.advance(3)
        assert set(w.registry.services()) == {"web"}


async def test_a_quiet_agent_writes_nothing_at_a_full_sync():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Tags=["a"], Meta={}, Checks=[ttl(9999)]))
        before = len(w.registry.commands)
        await w.clock.advance(600)
        assert len(w.registry.commands) == before


@pytest.mark.parametrize("error", [Refused("no"), TooLarge("an entry of 2 MB")])
async def test_a_rejected_service_does_not_block_the_others(error):
    async with AgentHarness() as w:
        w.registry.refuse["bad"] = error
        registered = [
            asyncio.ensure_future(w.agent.register_service(service(Name=name)))
            for name in ("bad", "good")
        ]
        await w.clock.advance(1)
        await asyncio.gather(*registered)
        assert set(w.registry.services()) == {"good"}
        w.registry.refuse.clear()
        await w.clock.advance(31)
        assert set(w.registry.services()) == {"good", "bad"}


async def test_a_new_leader_ends_the_backoff_after_a_long_outage():
    async with AgentHarness() as w:
        w.registry.leader = False
        task = asyncio.ensure_future(w.agent.register_service(service(Name="web")))
        await w.clock.advance(300)
        await task
        w.registry.leader = True
        w.agent.sync.request_full(within=3.0)
        await w.clock.advance(3.1)
        assert set(w.registry.services()) == {"web"}


async def test_a_denied_service_is_retried_once_early_and_then_with_each_full_sync():
    async with AgentHarness() as w:
        w.registry.refuse["web"] = PermissionDenied("Permission denied")
        await w.agent.register_service(service(Name="web"))
        await w.clock.advance(20)  # the early one is denied too
        del w.registry.refuse["web"]
        await w.clock.advance(40)
        assert w.registry.services() == {}
        await w.clock.advance(80)
        assert set(w.registry.services()) == {"web"}


async def test_a_sidecar_comes_and_goes_with_its_service():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Port=80, Connect={"SidecarService": {}}))
        assert w.registry.services()["web-sidecar-proxy"].port == 21000
        assert "no checks" in w.agent.checks()["service:web-sidecar-proxy:2"].output
        await w.agent.deregister_service("web")
        assert w.registry.services() == {}


async def test_replacing_checks_removes_those_not_named():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Checks=[ttl(9), ttl(9)]))
        await w.agent.service_maintenance("web", enable=True)
        await w.agent.register_service(service(Name="web", Check=ttl(9)))
        assert len(w.registry.checks()) == 4
        await w.agent.register_service(
            service(Name="web", Check=ttl(9)), replace_existing_checks=True
        )
        assert set(w.registry.checks()) == {"service:web"}


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda a: a.deregister_service(""), Refused, "service ID"),
        (lambda a: a.deregister_check(""), Refused, "check ID"),
        (lambda a: a.service_maintenance("", enable=True), InvalidRequest, "service ID"),
        (
            lambda a: a.service_maintenance("nope", enable=True),
            NotFound,
            '"nope"',
        ),
        (lambda a: a.service("nope"), NotFound, '"nope"'),
        (
            lambda a: a.register_check(check(Name="c", ServiceID="nope", **ttl(9))),
            NotFound,
            'ServiceID "nope" does not exist',
        ),
    ],
)
async def test_unknown_ids_are_refused(call, error, text):
    async with AgentHarness() as w:
        with pytest.raises(error) as caught:
            await call(w.agent)
        assert str(caught.value) == Mentions(text)


async def test_deregistering_an_unknown_id_succeeds():
    async with AgentHarness() as w:
        await w.agent.deregister_service("nope")
        await w.agent.deregister_check("nope")
        await w.agent.node_maintenance(enable=False)


async def test_maintenance_beats_critical_beats_warning():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Checks=[ttl(99), ttl(99)]))
        seen = []
        for step in (
            lambda: w.agent.update_ttl("service:web:1", "passing", ""),
            lambda: w.agent.update_ttl("service:web:2", "passing", ""),
            lambda: w.agent.update_ttl("service:web:2", "warning", ""),
            lambda: w.agent.node_maintenance(enable=True, reason="why"),
        ):
            await step()
            health = w.agent.local_health("web")
            assert health is not None
            seen.append(health.aggregated_status)
        assert seen == ["critical", "passing", "warning", "maintenance"]
        assert w.registry.checks()["_node_maintenance"].notes == "why"
        assert [each.aggregated_status for each in w.agent.local_health_by_name("web")] == [
            "maintenance"
        ]
        assert w.agent.local_health("nope") is None
        assert w.agent.local_health_by_name("nope") == []


async def test_services_look_as_consul_prints_them():
    async with AgentHarness() as w:
        await w.agent.register_service(
            service(Name="p2", Port=5, Kind="connect-proxy", Proxy={"DestinationServiceName": "z"})
        )
        await w.agent.register_service(
            service(Name="px", Address="1.2.3.4", Connect={"Native": True})
        )
        shown = w.agent.services()
        assert encode_json(shown["p2"]) == (
            b'{"Kind":"connect-proxy","ID":"p2","Service":"p2","Tags":[],"Meta":{},"Port":5,'
            b'"Address":"","Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,'
            b'"Proxy":{"DestinationServiceName":"z","MeshGateway":{},"Expose":{}},"Datacenter":"dc1"}'
        )
        assert encode_json(shown["px"]) == (
            b'{"ID":"px","Service":"px","Tags":[],"Meta":{},"Port":0,"Address":"1.2.3.4",'
            b'"TaggedAddresses":{"lan_ipv4":{"Address":"1.2.3.4","Port":0},'
            b'"wan_ipv4":{"Address":"1.2.3.4","Port":0}},'
            b'"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,'
            b'"Connect":{"Native":true},"Datacenter":"dc1"}'
        )


async def test_one_service_carries_a_hash_to_wait_by():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Port=1))
        first = await w.agent.service("web")
        assert await w.agent.service("web", hash_="other") == first
        waiting = asyncio.ensure_future(w.agent.service("web", hash_=first.content_hash, wait=10))
        await settle()
        await w.agent.register_service(service(Name="web", Port=1))  # the same: wakes nobody
        await settle()
        assert not waiting.done()
        await w.agent.register_service(service(Name="web", Port=2))
        second = await waiting
        assert (second.port, second.content_hash != first.content_hash) == (2, True)


async def test_waiting_for_a_hash_ends_with_the_time_or_the_service():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web"))
        first = await w.agent.service("web")
        waiting = asyncio.ensure_future(w.agent.service("web", hash_=first.content_hash, wait=10))
        await w.clock.advance(11)
        assert await waiting == first
        waiting = asyncio.ensure_future(w.agent.service("web", hash_=first.content_hash, wait=10))
        await settle()
        await w.agent.deregister_service("web")
        with pytest.raises(NotFound):
            await waiting


async def test_agent_stats_count_services_and_checks():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Checks=[ttl(9), ttl(9)]))
        await w.agent.register_check(check(Name="c", HTTP="http://web/", Interval=SECOND))
        await w.agent.node_maintenance(enable=True)
        assert w.agent.counts() == {
            "check_monitors": "0",
            "check_ttls": "2",
            "checks": "4",
            "services": "1",
        }


async def test_closing_twice_leaves_no_task_behind():
    w = AgentHarness()
    async with w:
        await w.agent.register_check(check(Name="c", HTTP="http://web/", Interval=SECOND))
        await w.agent.close()
        await w.agent.close()
        others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        assert others == []
