"""``lictor run -env-prefix -env-restart``, with programs that are healthy unless ``V`` is bad."""

import asyncio
import functools
from random import Random

import pytest
from structlog.testing import capture_logs
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_client import SimulatedTransport
from support.simulated_cluster import CALLER, simulated

from lictor.client.errors import PermissionDenied
from lictor.run.keys import ANONYMOUS_ID, read_variables
from lictor.run.rolling_restart import RollingRestart
from lictor.runtime.tasks import cancel_and_wait

READ = 'key_prefix "web/" { policy = "read" }\n'
LOCK = 'key_prefix "lictor/run/web/" { policy = "write" }\n'
SESSION = 'session "s0" { policy = "write" }\n'
HIDE = 'key "web/password" { policy = "deny" }\n'
TRIAL = "lictor/run/web/.trial"
LOCK_EXPIRY = 70.0
"""Seconds: more than twice the session's TTL, and the lock delay."""


@pytest.fixture(autouse=True)
def _virtual_time(monkeypatch):
    monkeypatch.setattr("lictor.client.tasks.now", lambda: asyncio.get_running_loop().time())
    monkeypatch.setattr("lictor.client.tasks._RANDOM", Random(1))


class Instance:
    def __init__(self, fleet, token):
        self.fleet = fleet
        self.transport = SimulatedTransport(fleet.cluster, token)

    async def start(self, prefixes):
        driver, clock = self.transport.driver, self.fleet.cluster.world.host(CALLER).runtime.clock
        variables = await driver.run(read_variables(prefixes, ()))
        rollout = self.rollout = RollingRestart(
            driver, clock, service="web", instance="w", prefixes=prefixes, allowed=()
        )
        await rollout.check_permissions()
        await rollout.prepare(variables)
        self.values = variables.values
        self.task = asyncio.create_task(rollout.run(self))

    async def becomes_healthy(self):
        return await eventually(lambda: self.values["V"] != "bad", within=1000, interval=1)

    async def try_restart(self, variables):
        assert self.fleet.restarting is None
        self.fleet.restarting = self
        self.fleet.restarts += 1
        try:
            await asyncio.sleep(3)
        finally:
            self.fleet.restarting = None
        if variables["V"] != "bad":
            self.values = variables
        return self.values is variables

    async def kill(self):
        assert not self.task.done(), self.task.exception()
        self.transport.is_cut = True
        self.fleet.instances.remove(self)
        await cancel_and_wait(self.task)
        await self.transport.driver.close()


class Fleet:
    def __init__(self, cluster):
        self.cluster = cluster
        self.instances = []
        self.restarting = None
        self.restarts = 0

    async def add(self, rules=READ + LOCK + SESSION, prefixes=("web/",)):
        instance = Instance(self, await self.cluster.create_token(rules))
        await instance.start(prefixes)
        self.instances.append(instance)

    async def put(self, value, key="web/v"):
        await self.cluster.manage("PUT", f"/v1/kv/{key}", value.encode())

    async def until_all_have(self, value):
        """Also waits until no key and no session is left."""

        async def is_clean():
            status = await self.cluster.status("s0", "GET", "/v1/kv/lictor/?keys", token=ROOT)
            return status == 404 and not await self.cluster.manage("GET", "/v1/session/list")

        await eventually(lambda: all(it.values["V"] == value for it in self.instances), within=200)
        await eventually(is_clean, within=200, interval=1)


def with_fleet(size):
    def decorate(test):
        @simulated(1, **MANAGED)
        @functools.wraps(test)
        async def run(cluster, **arguments):
            fleet = Fleet(cluster)
            await fleet.put("old")
            for _ in range(size):
                await fleet.add()
            await asyncio.sleep(2)
            await test(fleet, **arguments)
            for instance in fleet.instances.copy():
                await instance.kill()

        return run

    return decorate


@with_fleet(3)
async def test_a_burst_of_writes_restarts_each_instance_once_and_logs_no_value(fleet):
    with capture_logs() as logs:
        await fleet.put("hunter1")
        await fleet.put("hunter2")
        await fleet.until_all_have("hunter2")
    assert fleet.restarts == 3
    assert logs
    assert "hunter" not in str(logs)


@pytest.mark.parametrize(("fix", "restarts"), [("new", 4), ("old", 1)])
@with_fleet(3)
async def test_an_unhealthy_instance_stops_the_roll_until_a_fix(fleet, fix, restarts):
    await fleet.put("bad")
    await asyncio.sleep(40)
    assert fleet.restarts == 1
    await fleet.put(fix)
    await fleet.until_all_have(fix)
    assert fleet.restarts == restarts


@with_fleet(2)
async def test_the_roll_stays_stopped_if_the_instance_is_killed_and_comes_back_unhealthy(fleet):
    await fleet.put("bad")
    await (await eventually(lambda: fleet.restarting)).kill()
    await fleet.add()
    await asyncio.sleep(LOCK_EXPIRY)
    assert fleet.restarts == 1
    await fleet.put("new")
    await fleet.until_all_have("new")


@pytest.mark.parametrize("by", ["a healthy new instance", "the operator"])
@with_fleet(2)
async def test_a_roll_that_a_kill_stopped_can_be_resumed(fleet, by):
    await fleet.put("new")
    await (await eventually(lambda: fleet.restarting)).kill()
    await asyncio.sleep(LOCK_EXPIRY)
    assert fleet.restarts == 1
    if by == "the operator":
        await fleet.cluster.manage("DELETE", f"/v1/kv/{TRIAL}")
    else:
        await fleet.add()
    await fleet.until_all_have("new")


@with_fleet(2)
async def test_the_roll_goes_on_after_an_instance_lost_its_agent_and_its_lock(fleet):
    await fleet.put("new")
    transport = (await eventually(lambda: fleet.restarting)).transport
    transport.is_cut = True
    await asyncio.sleep(LOCK_EXPIRY)
    assert fleet.restarts == 1
    transport.is_cut = False
    await fleet.until_all_have("new")
    assert fleet.restarts == 2


@with_fleet(0)
async def test_instances_with_prefixes_of_their_own_stop_for_a_shared_one(fleet):
    for host in "ab":
        await fleet.put(host, f"{host}/host")
        own = READ.replace("web", host)
        await fleet.add(READ + own + LOCK + SESSION, ("web/", f"{host}/"))
    await fleet.put("bad")
    await asyncio.sleep(20)
    assert fleet.restarts == 1


@pytest.mark.parametrize(
    ("key", "value"), [("web/a", "\0"), ("web/path", "/"), ("web/password", "1"), (TRIAL, "{")]
)
@with_fleet(0)
async def test_an_invalid_or_hidden_key_stops_no_program(fleet, key, value):
    await fleet.add(READ + HIDE + LOCK + SESSION)
    await fleet.put(value, key)
    await fleet.put("new")
    await asyncio.sleep(10)
    assert fleet.restarts == 0
    assert fleet.instances[0].rollout.has_bad_keys is (key != TRIAL)
    await fleet.cluster.manage("DELETE", f"/v1/kv/{key}")
    await fleet.until_all_have("new")
    assert not fleet.instances[0].rollout.has_bad_keys


@with_fleet(2)
async def test_the_doctor_names_a_service_whose_restart_was_undone(fleet):
    async def named():
        checks = (await fleet.cluster.manage("GET", "/v1/lictor/doctor"))["Checks"]
        (check,) = (each for each in checks if each["Code"] == "env-restart-stopped")
        return [each["Subject"] for each in check["Findings"]]

    await fleet.put("bad")
    await eventually(lambda: fleet.restarting)
    assert await named() == []
    await asyncio.sleep(10)
    assert await named() == ["web"]
    await fleet.put("old")
    await fleet.until_all_have("old")
    assert await named() == []


@with_fleet(2)
async def test_a_folder_that_has_become_empty_restarts_nothing(fleet):
    await fleet.cluster.manage("DELETE", "/v1/kv/web/?recurse")
    await asyncio.sleep(20)
    assert fleet.restarts == 0
    await fleet.put("new")
    await fleet.until_all_have("new")


@with_fleet(2)
async def test_a_restart_of_the_server_or_a_revoked_token_restarts_nothing(fleet):
    await fleet.cluster.revoke_token(next(iter(fleet.cluster.accessors)))
    await fleet.cluster.restart("s0")
    await asyncio.sleep(45)
    assert fleet.restarts == 0
    await fleet.instances[0].kill()
    await fleet.put("new")
    await fleet.until_all_have("new")


@with_fleet(0)
async def test_each_missing_permission_is_an_error_at_the_start(fleet):
    await fleet.put("1", "web/password")
    for rules in (LOCK + SESSION, READ + SESSION, READ + LOCK, READ + HIDE + LOCK + SESSION):
        with pytest.raises(PermissionDenied):
            await fleet.add(rules)
    with pytest.raises(PermissionDenied):
        await fleet.add(prefixes=["empty/"])
    await fleet.until_all_have("old")


@with_fleet(0)
async def test_the_anonymous_token_gets_no_partial_environment(fleet):
    cluster = fleet.cluster
    await fleet.put("1", "web/password")
    await cluster.create_token(READ + HIDE)
    await cluster.manage("PUT", f"/v1/acl/token/{ANONYMOUS_ID}", {"Policies": [{"Name": "p0"}]})
    for token in ("", "anonymous"):
        with pytest.raises(PermissionDenied):
            await SimulatedTransport(cluster, token).driver.run(read_variables(["web/"], ()))
    await cluster.manage("PUT", "/v1/agent/token/default", {"Token": ROOT})
    variables = await SimulatedTransport(cluster).driver.run(read_variables(["web/"], ()))
    assert variables.values == {"V": "old", "PASSWORD": "1"}


@simulated(1)
async def test_without_acls_no_token_is_needed(cluster):
    await cluster.put("s0", "web/v", b"old")
    fleet = Fleet(cluster)
    fleet.instances.append(instance := Instance(fleet, ""))
    await instance.start(["web/", "empty/"])
    await cluster.put("s0", "web/v", b"new")
    await eventually(lambda: instance.values == {"V": "new"})
    await instance.kill()
