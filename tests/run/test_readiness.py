"""What ``lictor run`` waits for, and when it reports health."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.mesh.agent import LoopClock
from support.scenarios import in_world

from lictor.client.errors import PermissionDenied, Unreachable
from lictor.connect.proxycfg.snapshot import Address, Cluster, Endpoint, Upstream
from lictor.run.environment import _Program
from lictor.run.health import Health, Result
from lictor.run.instance import Instance
from lictor.run.options import RunFailed
from lictor.run.registration import wait_for_agent
from lictor.run.sidecars.envoy import EnvoySidecar
from lictor.run.upstreams import Upstreams
from lictor.run.waiting import Deadline
from lictor.runtime.tasks import cancel_and_wait


class Agent:
    """``calls`` has the upstreams of services that are down. No intention allows a connection."""

    def __init__(self, calls=(), intentions=()):
        self.calls, self.intentions = dict(calls), intentions

    async def get(self, path, query=None):
        if path.endswith("/check"):
            return {"Allowed": False}
        if path.endswith("/match"):
            return {query["name"]: self.intentions}
        names = self.calls.get(path.rpartition("/")[2], "")
        if names is None:
            raise PermissionDenied(403, "Permission denied", {})
        proxy = {"Upstreams": [{"DestinationName": each} for each in names]}
        return [{"Checks": [{"Status": "critical"}], "Service": {"Proxy": proxy}}]


def calling_b(*served_by):
    endpoints = tuple(Endpoint("h", 1, f"spiffe://x/ns/default/dc/d/svc/{it}") for it in served_by)
    clusters = {"b": Cluster("b", "", endpoints)}
    upstream = Upstream("b", Address("h", 2), clusters=clusters, order=("b",))
    return SimpleNamespace(upstreams=[upstream])


@pytest.mark.parametrize(
    ("calls", "is_job", "waits"),
    [
        ({}, False, True),
        ({"b": "a"}, False, False),
        ({"b": "c", "c": "da"}, False, False),
        ({"b": "c", "c": "b"}, False, True),
        ({"b": "cd", "c": None, "d": "a"}, False, False),  # the token may not read c
        ({"b": "a"}, True, True),
    ],
)
async def test_an_upstream_is_awaited_unless_it_waits_for_us(calls, is_job, waits):
    assert bool(await Upstreams(Agent(calls), "a", is_job=is_job).obstacle(calling_b())) is waits


async def test_the_intention_of_a_redirects_target_counts_and_permissions_may_allow():
    agent = Agent(intentions=[{"SourceName": "a"}, {"SourceName": "*", "Permissions": [{}]}])
    upstreams = Upstreams(agent, "a", is_job=True)
    assert "a => target" in await upstreams.obstacle(calling_b("target"))
    del agent.intentions[0]
    assert await upstreams.obstacle(calling_b("target")) == ""


@in_world()
async def test_a_wait_ends_with_its_reason(world):
    async def obstacle():
        raise Unreachable("refused")

    clock = LoopClock()
    began = clock.now()
    with pytest.raises(RunFailed, match="refused"):
        await Deadline(clock, 30).wait(obstacle)
    assert 30 <= clock.now() - began <= 31


@in_world()
async def test_a_start_waits_for_an_agent_without_servers_but_not_with_an_unknown_token(world):
    outage, unknown = (PermissionDenied(403, it) for it in ("Permission denied", "ACL not found"))
    agent = SimpleNamespace(get=AsyncMock(side_effect=[outage, outage, {"a": {}}, unknown]))
    assert await wait_for_agent(agent, Deadline(LoopClock(), 30)) == [{}]
    with pytest.raises(PermissionDenied):
        await wait_for_agent(agent, Deadline(LoopClock(), 30))


@in_world()
async def test_health_is_reported_at_once_and_a_withdrawal_outlasts_an_outage(world):
    clock, reports = LoopClock(), []
    began = clock.now()

    async def check():
        return Result("passing" if clock.now() - began > 2 else "critical", "")

    async def report(result):
        if 3 < clock.now() - began < 8:
            raise Unreachable("restarting")
        reports.append(result.status)

    health = Health(clock, check, report, interval=3600)
    probes, sender = map(asyncio.ensure_future, (health.run_probes(), health.run_reports()))
    assert await clock.wait(health.serving, until=began + 2.3)
    await clock.sleep(2)
    await cancel_and_wait(probes)
    await health.withdraw("stopping")
    await cancel_and_wait(sender)
    assert reports == ["critical", "passing", "critical"]


@in_world()
async def test_a_check_that_never_passes_is_logged_once_with_its_reason(world, *, monkeypatch):
    clock, outputs = LoopClock(), []
    log = SimpleNamespace(info=lambda _, output: outputs.append(output))
    monkeypatch.setattr("lictor.run.health.log", log)

    async def check():
        return Result("critical", "GET /helth: 404")

    probes = asyncio.ensure_future(Health(clock, check, None, interval=5).run_probes())
    await clock.sleep(2)
    assert outputs == []
    await clock.sleep(100)
    await cancel_and_wait(probes)
    assert outputs == ["GET /helth: 404"]


async def test_the_wait_for_envoy_names_the_flag_that_may_be_wrong(monkeypatch):
    monkeypatch.setattr("lictor.run.sidecars.base.is_listening", lambda _: False)
    definition = SimpleNamespace(public=Address("h", 1), upstreams={})
    assert "-grpc-addr" in await EnvoySidecar(None, None, None, definition, set())._listeners()


@pytest.mark.parametrize(
    ("first_start", "flag", "limit"), [(1, None, 60), (100, None, 300), (100, 5, 5)]
)
async def test_the_time_for_a_restart_grows_with_the_first_start(first_start, flag, limit):
    instance = SimpleNamespace(start_duration=first_start, restart=AsyncMock(return_value=True))
    assert await _Program(instance, {}, flag).try_restart({})
    instance.restart.assert_awaited_once_with({}, timeout=limit)


@pytest.mark.parametrize(
    ("critical", "waits"),
    [
        ([], False),
        (["ready"], True),
        (["_node_maintenance"], False),
        (["_node_maintenance:cluster"], False),
        (["_service_maintenance:a:service:a"], False),
        (["_node_maintenance", "service:a-sidecar-proxy"], False),
    ],
)
async def test_a_unit_starts_while_it_or_its_node_is_in_maintenance(critical, waits):
    checks = [{"CheckID": each, "Status": "critical"} for each in critical]
    response = SimpleNamespace(value=lambda: [{"Service": {"ID": "a"}, "Checks": checks}])
    instance = SimpleNamespace(
        definition=SimpleNamespace(id="a", proxy_id=""),
        _agent=SimpleNamespace(request=AsyncMock(return_value=response)),
        _health_path="",
    )
    assert await Instance._is_missing(instance) is waits
