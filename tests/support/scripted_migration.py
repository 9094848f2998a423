"""A simulated cluster that migrates from a scripted Consul. The parts only watch one list."""

import asyncio
from functools import partial

from lictor.registry.migration import driver
from lictor.registry.state.commands.migration.lifecycle import migration_of
from support.api_writes import KEY
from support.polling import eventually
from support.scripted_consul import SECRET, ScriptedConsul
from support.simulated_cluster import simulated

ROOT = "aaaaaaaa-1111-1111-1111-111111111111"
ACLS = {"acl.enabled": True, "acl.default_policy": "deny", "acl.tokens.initial_management": ROOT}
MIGRATION = "/v1/lictor/migration"
LIST = "/v1/list"
CHECKS = "/v1/health/state/any"


class Part:
    """Notes the index of each list that it would copy."""

    def __init__(self, name, context):
        self._context = context
        self._report = partial(context.report, name)
        self.copied = []
        self._name = name
        self._is_running = False
        self._confirmed_at = None

    @property
    def is_failing(self):
        return self._name in self._context.problems

    @property
    def confirmed_at(self):
        if self.copied and self._is_running and not self.is_failing:
            self._confirmed_at = self._context.runtime.clock.now()
        return self._confirmed_at

    async def run(self):
        watch = self._context.consul.watch(LIST, on_error=lambda error: self._report(str(error)))
        self._is_running = True
        try:
            async for response in watch:
                self.copied.append(response.consul_index)
                self._report()
        finally:
            self._is_running = False

    async def compare(self):
        return await self._context.consul.read_json(LIST, list[str])

    async def catch_up(self, *_):
        await self.compare()

    losses = remove_all = compare


def replace_parts(monkeypatch):
    monkeypatch.setattr(driver, "CatalogMirror", partial(Part, "catalog"))
    monkeypatch.setattr(driver, "Replicator", partial(Part, "replication"))


async def form(cluster, servers, **settings):
    cluster.consul = await ScriptedConsul(cluster.world).start()
    await cluster.form(servers, **ACLS, **({"encrypt": KEY} | settings))
    await asyncio.sleep(2)


beside_consul = partial(simulated, form=form)


async def step(cluster, name, *, token=SECRET, at=None, **access):
    body = {"Addresses": [cluster.consul.url], "Token": "hunter2", **access}
    at = at or await cluster.leader()
    return await cluster.response(at, "PUT", f"{MIGRATION}/{name}", body, token=token)


async def status(cluster, query="", token=SECRET):
    return await cluster.call(await cluster.leader(), "GET", MIGRATION + query, token=token)


def records(cluster):
    return [migration_of(server.machine.state) for server in cluster.servers.values()]


async def until_phase(cluster, phase):
    await eventually(lambda: all(each and each.phase == phase for each in records(cluster)))


async def start(cluster, **options):
    response = await step(cluster, "start", **{"token": ROOT, **options})
    assert response.status == 200, response.body
    await until_phase(cluster, "mirroring")
    cluster.consul.bodies[CHECKS] = [{}, {"Notes": records(cluster)[0].id}]  # as the mirror would


async def scheduled_snapshot(cluster):
    export = await cluster.servers["s0"].snapshots.export(without_keys=True)
    archive = b""
    while chunk := await export.next():
        archive += chunk
    await export.close()
    return archive


async def findings(cluster):
    checks = (await cluster.call("s0", "GET", "/v1/lictor/doctor", token=SECRET))["Checks"]
    ours = (each for each in checks if each["Code"].startswith("migration-"))
    return {each["Code"]: each["Status"] for each in ours if each["Status"] != "ok"}
