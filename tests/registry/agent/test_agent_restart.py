"""The agent's state across restarts and configuration reloads, in virtual time."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from lictor.registry.agent.checks.script import CommandResult
from lictor.registry.errors import InvalidRequest, Refused, RegistryError
from lictor.registry.model.commands.catalog import RegisterEntity

from .builders import SECOND, answer, check, service, ttl
from .harness import AgentHarness, settle

DATA = Path("/data")


@pytest.mark.parametrize(("status", "expected"), [(200, set()), (500, {"critical"})])
async def test_a_restart_takes_only_dead_instances_out_of_the_mesh(status, expected):
    w = AgentHarness(data_dir=DATA)
    async with w:
        w.http.answers["http://web/"] = answer()
        probe = {"HTTP": "http://web/", "Interval": 60 * SECOND}
        sidecar = {"SidecarService": {"Checks": [probe, {"AliasService": "web"}]}}
        await w.agent.register_service(service(Name="web", Port=80, Check=probe, Connect=sidecar))
        await w.clock.advance(61)
        before = len(w.registry.commands)
        w.http.answers["http://web/"] = answer(status)
        await w.restart()
        await w.clock.advance(1)
        written = [
            each for each in w.registry.commands[before:] if isinstance(each, RegisterEntity)
        ]
        assert {one.status for each in written for one in each.checks} - {"passing"} == expected


async def restart_with_slow_check(w, seconds, status):
    async def slowly(_):
        await w.clock.sleep(seconds)
        return answer(status)

    w.http.answers["http://web/"] = answer()
    probe = {"HTTP": "http://web/", "Interval": 600 * SECOND, "Timeout": 500 * SECOND}
    sidecar = {"SidecarService": {"Checks": [{"AliasService": "web"}]}}
    await w.agent.register_service(service(Name="web", Port=80, Check=probe, Connect=sidecar))
    await w.clock.advance(601)
    w.http.answers["http://web/"] = slowly
    await w.restart()


def statuses(w):
    return {each.status for each in w.registry.checks().values()}


@pytest.mark.parametrize(
    ("seconds", "status", "expected"),
    [(8, 200, "passing"), (8, 500, "critical"), (400, 200, "critical")],
)
async def test_a_slow_first_check_keeps_its_status_in_the_catalog(seconds, status, expected):
    async with AgentHarness(data_dir=DATA) as w:
        await restart_with_slow_check(w, seconds, status)
        await w.clock.advance(7)
        assert statuses(w) == {"passing"}
        await w.clock.advance(min(seconds, 30) - 6)
        assert statuses(w) == {expected}


async def test_a_slow_first_check_delays_neither_other_services_nor_maintenance():
    async with AgentHarness(data_dir=DATA) as w:
        await restart_with_slow_check(w, 20, 200)
        await w.clock.advance(4)
        await w.agent.register_service(service(Name="db", Port=81))
        await w.agent.service_maintenance("web", enable=True, reason="why")
        await w.clock.advance(1)
        assert "db" in w.registry.services()
        assert w.registry.checks()["service:web-sidecar-proxy"].status == "critical"


async def test_registrations_survive_a_restart():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_service(
            service(
                Name="web",
                Port=80,
                Token="t",
                Checks=[ttl(60), ttl(60)],
                Connect={"SidecarService": {}},
            )
        )
        await w.agent.update_ttl("service:web:1", "passing", "fine")
        await w.agent.service_maintenance("web", enable=True, reason="why")
        before = w.agent.services()
        await w.restart()
        assert w.agent.services() == before
        found = w.agent.checks()
        assert (found["service:web:1"].status, found["service:web:1"].output) == ("passing", "fine")
        assert found["service:web:2"].status == "critical"
        assert found["_service_maintenance:web"].notes == "why"
        assert w.agent.local.services["web"].token == "t"
        await w.agent.deregister_service("web")
        assert w.agent.services() == {}
        await w.restart()
        assert w.agent.services() == {}
        assert w.disk.files == {}


async def test_a_restored_ttl_still_ends_when_it_would_have():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_check(check(Name="c", **ttl(60)))
        await w.agent.update_ttl("c", "passing", "fine")
        await w.clock.advance(40)
        await w.restart()
        assert w.agent.checks()["c"].status == "passing"
        await w.clock.advance(21)
        assert w.agent.checks()["c"].status == "critical"


async def test_a_ttl_that_ended_meanwhile_is_not_restored():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_check(check(Name="c", **ttl(60)))
        await w.agent.update_ttl("c", "passing", "fine")
        await w.agent.close()
        w.clock.time += 61
        await w.restart()
        assert w.agent.checks()["c"].status == "critical"


async def test_a_corrupt_file_is_renamed_and_the_rest_is_restored():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_service(service(Name="web"))
        broken = DATA / "services" / ("0" * 32)
        w.disk.files[broken] = b'{"Token":'
        await w.restart()
        assert set(w.agent.services()) == {"web"}
        assert w.disk.files[broken.with_name("0" * 32 + ".corrupt")] == b'{"Token":'
        assert broken not in w.disk.files


async def test_files_have_consuls_names_and_owner_only_permissions():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_service(service(Name="w", Check=ttl(9)))
        await w.agent.update_ttl("service:w", "passing", "")
        await settle()
        assert DATA / "services" / "f1290186a5d0b1ceab27f4e77c0c5d68" in w.disk.files
        assert len([path for path in w.disk.files if path.parent == DATA / "checks"]) == 1
        assert len([path for path in w.disk.files if path.parent == DATA / "checks" / "state"]) == 1
        assert set(w.disk.modes.values()) == {0o600}


CONSULS_SERVICE = (
    b'{"Token":"","Service":{"Kind":"connect-proxy","ID":"sp-sidecar-proxy","Service":'
    b'"sp-sidecar-proxy","Tags":null,"Address":"10.0.0.1","TaggedAddresses":{"lan_ipv4":{"Address":'
    b'"10.0.0.1","Port":21001}},"Meta":null,"Port":21001,"Weights":{"Passing":1,"Warning":1},'
    b'"EnableTagOverride":false,"Proxy":{"DestinationServiceName":"sp","DestinationServiceID":"sp",'
    b'"LocalServiceAddress":"127.0.0.1","LocalServicePort":3,"Upstreams":[{"DestinationType":'
    b'"service","DestinationName":"b","Datacenter":"","LocalBindPort":4,"Config":null,'
    b'"MeshGateway":{}}],"MeshGateway":{},"Expose":{}},"Connect":{},"CreateIndex":0,'
    b'"ModifyIndex":0},"Source":"remote","LocallyRegisteredAsSidecar":true}'
)
CONSULS_CHECK = (
    b'{"Check":{"Node":"o1","CheckID":"bar","Name":"bar","Status":"critical","Notes":"","Output":"",'
    b'"ServiceID":"sp-sidecar-proxy","ServiceName":"w","ServiceTags":["t"],"Type":"ttl",'
    b'"Definition":{},"CreateIndex":0,"ModifyIndex":0},"ChkType":{"CheckID":"","Name":"bar",'
    b'"Status":"","Notes":"","ScriptArgs":null,"HTTP":"","Header":null,"Method":"","Body":"",'
    b'"TCP":"","Interval":0,"AliasNode":"","AliasService":"","DockerContainerID":"","Shell":"",'
    b'"GRPC":"","GRPCUseTLS":false,"TLSSkipVerify":false,"Timeout":0,"TTL":10000000000,'
    b'"SuccessBeforePassing":0,"FailuresBeforeCritical":0,"ProxyHTTP":"","ProxyGRPC":"",'
    b'"DeregisterCriticalServiceAfter":120000000000,"OutputMaxSize":0},"Token":"",'
    b'"Source":"remote"}'
)


async def test_a_command_that_is_no_longer_allowed_does_not_survive_a_restart():
    w = AgentHarness(data_dir=DATA, enable_script_checks=True)
    w.commands.answers[("/bin/x",)] = CommandResult(exit_code=0, output=b"", total=0)
    async with w:
        await w.agent.register_check(check(Name="c", Args=["/bin/x"], Interval=SECOND))
        await w.agent.register_check(check(Name="t", **ttl(60)))
        await w.restart()
        assert set(w.agent.checks()) == {"c", "t"}
        w.identity = msgspec.structs.replace(w.identity, enable_script_checks=False)
        await w.restart()
        assert set(w.agent.checks()) == {"t"}
        assert len(w.disk.files) == 1


async def test_files_that_consul_wrote_are_taken_over():
    w = AgentHarness(data_dir=DATA)
    w.disk.files[DATA / "services" / "4c96737c7bc89d3bb85aa37b770af823"] = CONSULS_SERVICE
    w.disk.files[DATA / "checks" / "37b51d194a7513e45b56f6524f2d51f2"] = CONSULS_CHECK
    async with w:
        found = w.agent.services()["sp-sidecar-proxy"]
        assert (found.port, found.proxy.upstreams[0].destination_name) == (21001, "b")
        assert w.agent.local.services["sp-sidecar-proxy"].sidecar
        assert w.agent.local.checks["bar"].ttl == 10.0
        assert w.registry.checks()["bar"].node == "n1"


async def test_an_invalid_utf8_token_is_stored_as_text():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_service(service(Name="web", Check=ttl(60)), token="\udcff")
        await w.agent.register_check(check(Name="c", **ttl(60)), token="\udcff")
        await w.restart()
        assert set(w.agent.services()) == {"web"}
        assert set(w.agent.checks()) == {"service:web", "c"}


async def test_a_registration_fails_and_rolls_back_on_a_full_disk():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_service(service(Name="old", Check=ttl(60)))
        await w.agent.register_check(check(Name="kept", **ttl(60)))
        w.disk.full = True
        meshed = {"SidecarService": {}}
        for name in ("web", "old"):
            with pytest.raises(RegistryError, match="failed to persist"):
                await w.agent.register_service(service(Name=name, Check=ttl(60), Connect=meshed))
        for name in ("new", "kept"):
            with pytest.raises(RegistryError, match="failed to persist"):
                await w.agent.register_check(check(Name=name, **ttl(60)))
        await w.clock.advance(1)
        assert set(w.agent.services()) == set(w.registry.services()) == {"old"}
        assert set(w.agent.checks()) == set(w.registry.checks()) == {"service:old", "kept"}


async def test_a_file_that_could_not_be_written_is_written_later():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.agent.register_check(check(Name="c", **ttl(600)))
        w.disk.full = True
        await w.agent.update_ttl("c", "passing", "fine")
        with pytest.raises(RegistryError, match="failed to persist"):
            await w.agent.register_service(service(Name="refused"))
        await w.clock.advance(5)
        w.disk.full = False
        await w.clock.advance(30)
        await w.restart()
        assert w.agent.checks()["c"].status == "passing"
        assert not w.agent.services()


async def test_definitions_from_the_configuration_are_not_persisted_and_follow_a_reload():
    w = AgentHarness(data_dir=DATA)
    async with w:
        await w.restart(
            [service(Name="web", Check=ttl(60)), service(Name="old")], [check(Name="c", **ttl(60))]
        )
        assert w.disk.files == {}
        await w.agent.register_service(service(Name="api"))
        await w.agent.update_ttl("service:web", "passing", "fine")
        await w.agent.reload([service(Name="web", Port=2, Check=ttl(60))], [])
        await w.clock.advance(1)
        assert set(w.registry.services()) == {"web", "api"}
        assert w.registry.services()["web"].port == 2
        assert {name: each.status for name, each in w.registry.checks().items()} == {
            "service:web": "passing"
        }


async def test_a_reload_takes_away_the_checks_and_the_sidecar_that_are_no_longer_configured():
    async with AgentHarness() as w:
        meshed = {"SidecarService": {"Port": 9, "Check": ttl(60)}}
        before = [
            service(Name="web", Check=ttl(60), Connect=meshed),
            service(Name="api", Connect=meshed),
        ]
        await w.restart(before, [])
        await w.agent.register_check(check(Name="theirs", ServiceID="web", **ttl(60)))
        after = [
            service(Name="web", Checks=[ttl(60), ttl(60)], Connect=meshed),
            service(Name="api"),
        ]
        await w.agent.reload(after, [])
        await w.clock.advance(1)
        assert set(w.registry.services()) == {"web", "web-sidecar-proxy", "api"}
        assert set(w.registry.checks()) == {
            "service:web:1",
            "service:web:2",
            "service:web-sidecar-proxy",
            "theirs",
        }


@pytest.mark.parametrize(
    "wrong",
    [
        {"Name": "bad", "Check": {"HTTP": "http://bad/"}},
        {"Name": "bad", "Check": {"Args": ["/bin/x"], "Interval": SECOND}},
        {"Name": "bad", "Connect": {"SidecarService": {"Check": {"Args": ["/x"], "Interval": 9}}}},
    ],
)
async def test_a_reload_that_is_refused_changes_nothing(wrong):
    async with AgentHarness() as w:
        await w.restart([service(Name="web"), service(Name="old")], [check(Name="c", **ttl(60))])
        with pytest.raises((InvalidRequest, Refused)):
            await w.agent.reload([service(Name="web", Port=2), service(**wrong)], [])
        assert {name: each.port for name, each in w.agent.services().items()} == {
            "web": 0,
            "old": 0,
        }
        assert set(w.agent.checks()) == {"c"}
