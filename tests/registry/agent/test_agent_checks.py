"""How the agent schedules its checks and reports their results, in virtual time."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from support.mentions import Mentions

from lictor.registry.agent.checks.runner import COMMAND_SLOT_TIMEOUT, MAX_COMMANDS
from lictor.registry.agent.checks.script import CommandResult
from lictor.registry.agent.identity import configured_identity
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.runtime.probe.response import Response

from ..config_builders import config
from .builders import SECOND, answer, check, service, ttl
from .harness import AgentHarness


async def test_a_ttl_check_lives_as_long_as_it_is_renewed():
    async with AgentHarness() as w:
        await w.agent.register_service(service(Name="web", Check=ttl(10)))
        await w.agent.update_ttl("service:web", "passing", "fine")
        assert w.registry.checks()["service:web"].status == "passing"
        await w.clock.advance(9)
        await w.agent.update_ttl("service:web", "passing", "fine")
        await w.clock.advance(9)
        assert w.registry.checks()["service:web"].status == "passing"
        await w.clock.advance(2)
        found = w.registry.checks()["service:web"]
        assert found.status == "critical"
        assert found.output == Mentions("TTL expired ... fine")


async def test_a_ttl_check_without_updates_expires_with_short_output():
    async with AgentHarness() as w:
        await w.agent.register_check(check(Name="c", **ttl(10)))
        await w.clock.advance(11)
        assert w.agent.checks()["c"].output == "TTL expired"


async def test_long_output_is_cut():
    async with AgentHarness() as w:
        await w.agent.register_check(check(Name="c", OutputMaxSize=5, **ttl(10)))
        await w.agent.update_ttl("c", "passing", "1234567890")
        assert w.agent.checks()["c"].output == "12345 ... (captured 5 of 10 bytes)"


async def test_output_alone_is_published_late_and_a_status_at_once():
    async with AgentHarness(check_update_interval=30.0) as w:
        await w.agent.register_check(check(Name="c", **ttl(900)))
        await w.agent.update_ttl("c", "passing", "one")
        await w.agent.update_ttl("c", "passing", "two")
        await w.clock.advance(14.9)  # half of the interval, and a random part of the other half
        assert w.agent.checks()["c"].output == "two"
        assert w.registry.checks()["c"].output == "one"
        await w.clock.advance(15.2)
        assert w.registry.checks()["c"].output == "two"


@pytest.mark.parametrize(
    ("check_id", "status", "error", "text"),
    [
        ("c", "bogus", InvalidRequest, 'Status is "bogus"'),
        ("nope", "passing", Refused, 'CheckID "nope" does not have associated TTL'),
        ("tcp", "passing", Refused, 'CheckID "tcp" does not have associated TTL'),
        (
            "_node_maintenance",
            "passing",
            Refused,
            'CheckID "_node_maintenance" does not have associated TTL',
        ),
    ],
)
async def test_an_invalid_ttl_update_is_rejected(check_id, status, error, text):
    async with AgentHarness() as w:
        await w.agent.register_check(check(Name="c", **ttl(9)))
        await w.agent.register_check(check(Name="tcp", TCP="x:1", Interval=100 * SECOND))
        await w.agent.node_maintenance(enable=True)
        with pytest.raises(error) as caught:
            await w.agent.update_ttl(check_id, status, "")
        assert str(caught.value) == Mentions(text)


async def test_an_http_check_runs_at_its_interval_without_drift():
    async with AgentHarness() as w:
        w.http.answers["http://web/"] = answer()
        await w.agent.register_check(check(Name="c", HTTP="http://web/", Interval=10 * SECOND))
        await w.clock.advance(100)
        times = [at for at, _ in w.http.requests[1:]]  # the first run is at once
        assert len(times) == 10
        assert {round(b - a, 6) for a, b in pairwise(times)} == {10.0}
        found = w.registry.checks()["c"]
        assert found.status == "passing"
        assert found.output == "HTTP GET http://web/: 200 OK Output: hello"


async def test_a_slow_check_keeps_its_rhythm_and_does_not_pile_up():
    async with AgentHarness() as w:

        async def slow(request: Any) -> Response:
            await w.clock.sleep(15)
            return answer()

        w.http.answers["http://web/"] = slow
        await w.agent.register_check(check(Name="c", HTTP="http://web/", Interval=10 * SECOND))
        await w.clock.advance(100)
        times = [at for at, _ in w.http.requests[1:]]  # the first run is at once
        assert {round(b - a, 6) for a, b in pairwise(times)} == {20.0}


async def test_registering_the_same_check_again_neither_restarts_nor_resets_it():
    async with AgentHarness() as w:
        w.http.answers["http://web/"] = answer()
        definition = check(Name="c", HTTP="http://web/", Interval=10 * SECOND)
        for _ in range(12):
            await w.agent.register_check(definition)
            await w.clock.advance(5)
        times = [at for at, _ in w.http.requests[1:]]  # the first run is at once
        assert {round(b - a, 6) for a, b in pairwise(times)} == {10.0}
        assert w.agent.checks()["c"].status == "passing"


async def test_a_healthy_service_passes_at_once_also_when_it_registers_again_after_a_failure():
    async with AgentHarness() as w:
        definition = check(Name="c", HTTP="http://web/", Interval=1800 * SECOND)
        for status, verdict in ((503, "critical"), (200, "passing")):
            w.http.answers["http://web/"] = answer(status)
            await w.agent.register_check(definition)
            await w.clock.advance(0.4)
            assert w.agent.checks()["c"].status == w.registry.checks()["c"].status == verdict
        assert len(w.http.requests) == 2


async def test_a_new_check_is_retried_early_only_until_its_program_answers():
    async with AgentHarness() as w:
        await w.agent.register_check(check(Name="c", HTTP="http://web/", Interval=10**6 * SECOND))
        await w.clock.advance(30)
        w.http.answers["http://web/"] = answer()
        await w.clock.advance(30)
        assert w.agent.checks()["c"].status == "passing"
        probes = len(w.http.requests)
        await w.clock.advance(200)
        assert len(w.http.requests) == probes < 10


async def test_a_check_that_tolerates_a_failure_gets_no_early_probe_from_a_registration():
    async with AgentHarness() as w:
        definition = check(
            Name="c", HTTP="http://web/", Interval=60 * SECOND, FailuresBeforeCritical=3
        )
        w.http.answers["http://web/"] = answer()
        await w.agent.register_check(definition)
        await w.clock.advance(1)
        w.http.answers["http://web/"] = answer(503)
        await w.clock.advance(59)  # the first failure
        await w.agent.register_check(definition)
        await w.clock.advance(5)
        assert (w.agent.checks()["c"].status, len(w.http.requests)) == ("passing", 2)


async def test_a_prober_exception_makes_the_check_critical_and_it_runs_again():
    async with AgentHarness() as w:

        async def broken(request: Any) -> Response:
            raise KeyError("oops")

        w.http.answers["http://web/"] = broken
        await w.agent.register_check(check(Name="c", HTTP="http://web/", Interval=10 * SECOND))
        await w.clock.advance(25)
        assert len(w.http.requests) == 9  # at once, six early retries, and two regular runs
        assert w.agent.checks()["c"].output == "internal error: 'oops'"


async def test_a_deregistered_check_runs_no_more():
    async with AgentHarness() as w:
        await w.agent.register_check(check(Name="c", HTTP="http://web/", Interval=10 * SECOND))
        await w.agent.deregister_check("c")
        w.http.requests.clear()
        await w.clock.advance(30)
        assert w.http.requests == []
        assert w.registry.checks() == {}


async def test_docker_and_os_service_checks_are_run():
    async with AgentHarness(enable_script_checks=True) as w:
        w.containers.answers["web"] = CommandResult(exit_code=1, output=b"hm", total=2)
        asked = ("systemctl", "show", "--property=LoadState,ActiveState,SubState", "--", "web")
        w.commands.answers[asked] = CommandResult(
            exit_code=0, output=b"ActiveState=active", total=18
        )
        docker = {"DockerContainerID": "web", "Args": ["y"]}
        await w.agent.register_check(check(Name="d", Interval=SECOND, **docker))
        await w.agent.register_check(check(Name="s", Interval=SECOND, OSService="web"))
        await w.clock.advance(2)
        found = w.agent.checks()
        assert (found["d"].type, found["d"].status, found["d"].output) == (
            "docker",
            "warning",
            "hm",
        )
        assert (found["s"].type, found["s"].status) == ("os_service", "passing")


async def test_scripts_are_refused_unless_allowed():
    async with AgentHarness() as w:
        with pytest.raises(Refused, match="over HTTP"):
            await w.agent.register_check(check(Name="c", Args=["true"], Interval=SECOND))
        assert w.agent.checks() == {}


async def test_concurrent_commands_are_limited():
    async with AgentHarness(enable_script_checks=True) as w:
        running, maximum = 0, 0

        async def busy() -> CommandResult:
            nonlocal running, maximum
            running += 1
            maximum = max(maximum, running)
            await w.clock.sleep(0.9 * COMMAND_SLOT_TIMEOUT)
            running -= 1
            return CommandResult(exit_code=0, output=b"", total=0)

        w.commands.run = lambda *command, **limits: busy()
        checks = [{"Args": ["x"], "Interval": SECOND} for _ in range(100)]
        await w.agent.register_service(service(Name="web", Checks=checks))
        await w.clock.advance(12)
        assert maximum == MAX_COMMANDS
        assert {each.status for each in w.agent.checks().values()} == {"passing"}


async def test_hung_commands_do_not_block_others():
    async with AgentHarness(enable_script_checks=True) as w:

        async def run(command, **limits) -> CommandResult:
            if command == ("hang",):
                await w.clock.sleep(30)
                return CommandResult(exit_code=None, output=b"", total=0)
            return CommandResult(exit_code=0, output=b"", total=0)

        w.commands.run = run
        hanging = [{"Args": ["hang"], "Interval": SECOND} for _ in range(3 * MAX_COMMANDS)]
        await w.agent.register_service(service(Name="stuck", Checks=hanging))
        await w.clock.advance(2)
        await w.agent.register_check(check(Name="quick", Args=["x"], Interval=SECOND))
        await w.clock.advance(5)
        assert w.agent.checks()["quick"].status == "passing"


async def test_a_service_critical_for_too_long_goes_with_its_checks():
    async with AgentHarness() as w:
        await w.agent.register_service(
            service(
                Name="web",
                Check=ttl(5, DeregisterCriticalServiceAfter=10 * SECOND),
                Connect={"SidecarService": {}},
            )
        )
        await w.agent.update_ttl("service:web", "passing", "")
        await w.clock.advance(64)  # critical since 5, and never less than a minute
        assert set(w.registry.services()) == {"web", "web-sidecar-proxy"}
        await w.clock.advance(2)
        assert w.registry.services() == {}
        assert w.registry.checks() == {}


async def test_a_service_that_recovers_in_time_stays():
    async with AgentHarness() as w:
        await w.agent.register_service(
            service(Name="web", Check=ttl(50, DeregisterCriticalServiceAfter=60 * SECOND))
        )
        await w.clock.advance(59)
        await w.agent.update_ttl("service:web", "passing", "")
        await w.clock.advance(49)
        assert set(w.registry.services()) == {"web"}


async def test_an_alias_of_another_nodes_service_follows_it():
    async with AgentHarness() as w:
        await w.registry.write(
            RegisterEntity(msgspec.structs.replace(w.identity.node, id="", name="n2"))
        )
        await w.agent.register_check(check(Name="c", AliasNode="n2", AliasService="db"))
        await w.clock.advance(1)
        assert "db is not registered on n2" in w.agent.checks()["c"].output
        await w.agent.register_service(service(Name="db", Check=ttl(900, Status="passing")))
        record = msgspec.structs.replace(w.registry.services()["db"])
        mine = msgspec.structs.replace(w.registry.checks()["service:db"], node="n2")
        node = msgspec.structs.replace(w.identity.node, id="", name="n2")
        await w.registry.write(RegisterEntity(node, record, (mine,)))
        await w.clock.advance(1)
        assert "passes" in w.agent.checks()["c"].output
        bad = msgspec.structs.replace(mine, status="critical", output="down")
        await w.registry.write(RegisterEntity(node, None, (bad,)))
        await w.clock.advance(1)
        assert w.agent.checks()["c"].output == Mentions("Service 'db' check ... critical: down")


async def test_invalid_utf8_output_reaches_the_catalog_as_text():
    async with AgentHarness() as w:
        await w.agent.register_check(check(Name="said", **ttl(60)))
        await w.agent.register_check(check(Name="asked", HTTP="http://web/", Interval=SECOND))
        w.http.answers["http://web/"] = answer(reason="O\udcff")  # as a status line of any bytes is
        renewed = asyncio.ensure_future(w.agent.update_ttl("said", "passing", "f\udcffine"))
        kept = asyncio.ensure_future(w.agent.node_maintenance(enable=True, reason="\udce9t\udce9"))
        await w.clock.advance(3)
        await asyncio.gather(renewed, kept)
        known = w.registry.checks()
        assert known["said"].output == "f\N{REPLACEMENT CHARACTER}ine"
        assert known["asked"].output.startswith(
            "HTTP GET http://web/: 200 O\N{REPLACEMENT CHARACTER}"
        )
        assert known["_node_maintenance"].notes.count("\N{REPLACEMENT CHARACTER}") == 2


@pytest.mark.parametrize(
    ("is_open", "listening", "status", "output"),
    [
        (True, "127.0.0.1", "passing", "127.0.0.1:21000"),
        (True, "10.0.0.7", "passing", "10.0.0.7:21000"),
        (True, "", "critical", "127.0.0.1:21000 ... 10.0.0.7:21000"),
        (False, "10.0.0.7", "critical", "127.0.0.1:21000"),
    ],
)
async def test_a_sidecar_is_checked_on_loopback_and_at_its_address(
    is_open, listening, status, output
):
    async def connect_stream(factory, host, port, **_):
        if host != listening:
            raise ConnectionRefusedError(111, "refused")
        return SimpleNamespace(abort=lambda: None), factory()

    w = AgentHarness(serves_other_networks=is_open)
    w.network = SimpleNamespace(connect_stream=connect_stream)
    w.agent = w.new_agent()
    async with w:
        own = {"TCP": "127.0.0.1:21000", "Interval": 10 * SECOND}
        connect = {"SidecarService": {}}
        await w.agent.register_service(
            service(Name="api", Address="10.0.0.7", Port=80, Check=own, Connect=connect)
        )
        await w.clock.advance(11)
        found = w.agent.local.checks["service:api-sidecar-proxy:1"].record
        assert (found.status, found.output) == (status, Mentions(output))
        assert "10.0.0.7" not in w.agent.local.checks["service:api"].record.output


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("", False),
        ('client_addr = "0.0.0.0"', True),
        ('addresses { dns = "0.0.0.0" }', False),
        ('addresses { http = "unix:///run/agent.sock" }', True),
    ],
)
def test_only_an_api_beyond_loopback_can_have_a_sidecar_elsewhere(setting, expected):
    assert configured_identity(config(setting), node_id="").serves_other_networks == expected
