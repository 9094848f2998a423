"""``/v1/lictor/health``, and the watches of proxies that follow it, under default deny."""

import asyncio
from random import Random
from urllib.parse import urlencode

import pytest
from support.catalog import check, node, service
from support.simulated_acl import READER, ROOT, WRITER, accessor, grant, policy, with_acls

from lictor.connect.proxycfg import endpoints
from lictor.connect.proxycfg.agent_api import AgentRefusal, Question, Reply
from lictor.connect.proxycfg.agent_responses import ServiceEntry
from lictor.connect.proxycfg.endpoints import Conversion
from lictor.connect.proxycfg.instances import InstanceWatch
from lictor.connect.proxycfg.watch_set import WatchSet
from lictor.registry.http.routing import request
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity

CONSUL = "/v1/health/service/web"
CHANGES = "/v1/lictor/health/service/web"
CONVERSION = Conversion("a.consul", "dc1")
ALL = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
PUBLIC = 'service "web" { policy = "read" } node_prefix "public" { policy = "read" }'


async def put(cluster, name, status="passing", port=80):
    checks = (check(name, "c", status=status, service_id="web"),)
    instance = service("web", port=port)
    await cluster.apply(RegisterEntity(node=node(name), service=instance, checks=checks))


async def changes(cluster, token, since="", more="", agent="c"):
    return await cluster.call(agent, "GET", f"{CHANGES}?since={since}{more}", token=token)


def nodes(found):
    return [each["Node"]["Node"] for each in found["Instances"]]


class API:
    """The agent ``c`` as a proxy uses it."""

    def __init__(self, cluster, token):
        self.cluster, self.token = cluster, token

    async def request(self, method, path, query, *, body=b"", timeout):
        target = f"{path}?{urlencode(query)}"
        got = await self.cluster.response("c", method, target, token=self.token)
        if got.status != 200:
            raise AgentRefusal(got.status, got.body.decode())
        return Reply(got.body, got.headers["x-consul-index"])


@pytest.mark.parametrize("query", [{}, {"passing": "1", "filter": "Service.Port != 81"}])
@with_acls(1)
async def test_a_watch_has_the_list_of_consuls_route_after_any_changes(cluster, query):
    rng, api = Random(5), API(cluster, READER)
    await grant(cluster, READER, ALL)
    watch = InstanceWatch(api, CONSUL)
    for _ in range(25):
        for _ in range(rng.randrange(4)):  # a slow reader gets them in one response
            name, luck = f"{rng.choice(('public', 'private'))}{rng.randrange(5)}", rng.random()
            if luck < 0.1:
                await cluster.apply(policy(READER, rng.choice((ALL, PUBLIC))))
            elif luck < 0.25:
                await cluster.apply(DeregisterEntity(node=name))
            else:
                await put(cluster, name, rng.choice(("passing", "critical")), rng.randint(80, 82))
        found = watch.decode(await watch.request("GET", CONSUL, query, timeout=5))
        whole = await api.request("GET", CONSUL, query, timeout=5)
        assert found == whole.decode(tuple[ServiceEntry, ...])


@with_acls(1)
async def test_one_change_converts_one_instance_for_all_proxies(cluster, world, monkeypatch):
    for number in range(30):
        await put(cluster, f"n{number}", port=100 + number)
    await grant(cluster, READER, ALL)
    await grant(cluster, WRITER, ALL)
    clock, question = world.host("c").runtime.clock, Question(CONSUL)
    first, second = (WatchSet(API(cluster, each), clock, Random(1)) for each in (READER, WRITER))
    async with first.group, second.group:

        async def latest():
            await asyncio.sleep(1)
            return [CONVERSION.watched(each, question) for each in (first, second)]

        await latest()
        await latest()
        converted, real = [], endpoints.locality_of
        monkeypatch.setattr(endpoints, "locality_of", lambda it: converted.append(it) or real(it))
        await put(cluster, "n7", port=99)
        one, other = await latest()
        assert len(converted) == 1
        assert one is other
        assert one == CONVERSION.of(first.instances(question))
        assert one[0].port == 99
        for each in (first, second):
            each.begin_pass()
            each.sweep()


@pytest.mark.parametrize("agent", ["c", "s0"])
@with_acls(1)
async def test_a_token_learns_nothing_that_it_may_not_read(cluster, agent):
    await grant(cluster, READER, ALL)
    await grant(cluster, WRITER, PUBLIC)
    for name in ("private1", "public1"):
        await put(cluster, name)
    first = await changes(cluster, READER, agent=agent)
    assert nodes(first) == ["private1", "public1"]
    other = await changes(cluster, WRITER, first["Version"], "&index=1", agent)
    assert (other["Base"], other["Removed"], nodes(other)) == ("", [], ["public1"])

    async def after(change, since):
        path = f"{CHANGES}?since={since}&index=1"
        waiting = asyncio.ensure_future(cluster.response(agent, "GET", path, token=READER))
        await asyncio.sleep(1)
        assert not waiting.done()
        await change
        async with asyncio.timeout(1):
            return await waiting

    narrowed = await after(cluster.apply(policy(READER, PUBLIC)), first["Version"])
    assert (narrowed.json()["Removed"], nodes(narrowed.json())) == ([0], [])
    assert b"private" not in narrowed.body
    revoke = cluster.call("s0", "DELETE", f"/v1/acl/token/{accessor(READER)}", token=ROOT)
    assert (await after(revoke, narrowed.json()["Version"])).status == 403


@with_acls(1)
async def test_a_wait_that_ends_has_no_changes_and_an_unknown_base_gets_all(cluster):
    await put(cluster, "n1")
    version = (await changes(cluster, ROOT))["Version"]
    same = await changes(cluster, ROOT, version, "&index=1&wait=2s")
    assert same == {
        "Version": version,
        "Base": version,
        "Removed": [],
        "Added": [],
        "Instances": [],
    }
    whole = await changes(cluster, ROOT, version, "&index=1", agent="s0")
    assert (whole["Base"], nodes(whole)) == ("", ["n1"])


@pytest.fixture
def _little_memory(monkeypatch):
    monkeypatch.setattr(request, "MAX_SENT_BYTES", 3000)


@pytest.mark.usefixtures("_little_memory")
@with_acls(1)
async def test_the_oldest_versions_are_forgotten(cluster):
    versions = []
    for number in range(6):
        await put(cluster, f"n{number}")
        versions.append((await changes(cluster, ROOT))["Version"])
    assert nodes(await changes(cluster, ROOT, versions[-2])) == ["n5"]
    assert len(nodes(await changes(cluster, ROOT, versions[0]))) == 6
