"""``X-Consul-Index`` follows the caller's permissions, in random histories of writes."""

import asyncio
from itertools import cycle, product
from random import Random

import pytest
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT, with_acls
from support.simulated_cluster import simulated
from support.soak import SOAK

from lictor.registry.agent import cache
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.queries import blocking

pytestmark = pytest.mark.slow

RUNS, STEPS = (8, 60) if SOAK else (1, 12)
NODES = 'node_prefix "" { policy = "read" }\n'
RULES = (
    'key_prefix "k/" { policy = "read" }',
    NODES + 'service "db" { policy = "read" } key_prefix "k/1" { policy = "read" }',
    NODES + 'service_prefix "" { policy = "read" } key_prefix "k/" { policy = "read" }',
    'service "db" { policy = "deny" } key "k/10" { policy = "deny" }',
)
PATHS = (
    "/v1/health/service/db?",
    "/v1/health/service/db?cached&passing",
    "/v1/catalog/service/db?stale&filter=ServicePort!=0",
    "/v1/catalog/services?",
    "/v1/kv/k/?recurse",
    "/v1/kv/k/?keys&consistent",
)


@pytest.fixture(autouse=True)
def _short_grace_period(monkeypatch):
    for module in (blocking, cache):
        monkeypatch.setattr(module, "GRACE_PERIOD", 0.1)


class History:
    """Writes ACL records in the primary, and data at the server ``home``."""

    def __init__(self, cluster, seed, home):
        self.cluster, self.rng, self.home = cluster, Random(seed), home
        self.rules = cycle(RULES)
        self.ids = {"policy": [], "role": []}
        self.tokens = {"": ANONYMOUS_ID}

    async def populate(self):
        for kind in ("policy", "policy", "policy", "role", "role"):
            await self.create(kind)
        for number in range(20):  # enough to be materialized
            await self.cluster.put(self.home, f"k/{number}", token=ROOT)
        await self.write_data()
        body = self.body("token")
        for _ in range(2):  # with equal permissions, they share cached responses
            token = await self.cluster.manage("PUT", "/v1/acl/token", body)
            self.tokens[token["SecretID"]] = token["AccessorID"]

    def body(self, kind):
        def link(to):
            return [{"ID": self.rng.choice(self.ids[to])}] if self.rng.random() < 0.8 else []

        if kind == "token":
            return {"Policies": link("policy"), "Roles": link("role")}
        own = {"Policies": link("policy")} if kind == "role" else {"Rules": next(self.rules)}
        return {"Name": f"n{self.rng.getrandbits(32)}", **own}

    async def create(self, kind):
        created = await self.cluster.manage("PUT", f"/v1/acl/{kind}", self.body(kind))
        self.ids[kind].append(created["ID"])

    async def write_data(self):
        port = self.rng.randrange(1, 60_000)
        body = {"Node": "n", "Address": "10.9.9.9", "Service": {"Service": "db", "Port": port}}
        await self.cluster.call(self.home, "PUT", "/v1/catalog/register", body, token=ROOT)
        await self.cluster.put(self.home, "k/10", b"%d" % port, token=ROOT)

    async def step(self):
        choice, manage = self.rng.choice, self.cluster.manage
        kind = choice(("data", "token", "token", "policy", "policy", "role"))
        if kind == "data":
            await self.write_data()
        elif kind == "token":
            await manage("PUT", f"/v1/acl/token/{choice([*self.tokens.values()])}", self.body(kind))
        elif self.rng.random() < 0.7:
            await manage("PUT", f"/v1/acl/{kind}/{choice(self.ids[kind])}", self.body(kind))
        else:
            await manage("DELETE", f"/v1/acl/{kind}/{self.ids[kind].pop(0)}")
            await self.create(kind)


class Observer:
    """Checks each response against all earlier ones to the same token and path."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.bodies, self.latest, self.watched = {}, {}, {}
        self.wakeups = 0

    async def read(self, name, token, path, blocking=""):
        before = self.latest.get((name, token, path), 0)
        response = await self.cluster.response(name, "GET", path + blocking, token=token)
        assert response.status in {200, 404}, response.body
        index = int(response.headers["x-consul-index"])
        assert index >= before, (name, token, path)
        assert self.bodies.setdefault((token, path, index), response.body) == response.body
        self.latest[name, token, path] = index
        return index, response.body

    async def watch(self, *key):
        """Like most clients, it takes a result only if the index has changed."""
        seen = 0
        while True:
            index, body = await self.read(*key, f"&index={seen}&wait=10m")
            self.wakeups += 1
            if index != seen:
                seen, self.watched[key] = index, body
            await asyncio.sleep(0.1)  # a change may come between two requests


async def check_history(cluster, seed, names, *, settles_in):
    history, observer = History(cluster, seed, names[0]), Observer(cluster)
    await history.populate()
    await asyncio.sleep(settles_in)
    keys = list(product(names, history.tokens, PATHS))
    async with asyncio.TaskGroup() as group:
        watchers = [group.create_task(observer.watch(*key)) for key in keys]
        for _ in range(STEPS):
            for _ in range(history.rng.randint(1, 3)):
                await history.step()
            await asyncio.gather(*(observer.read(*key) for key in history.rng.sample(keys, 8)))
            await asyncio.sleep(settles_in)
            for key in keys:
                assert (await observer.read(*key))[1] == observer.watched[key], key
        wakeups, latest = observer.wakeups, dict(observer.latest)
        await cluster.revoke_token(await cluster.create_token(RULES[1]))
        await history.create("role")
        await asyncio.sleep(settles_in)
        for key in keys:
            await observer.read(*key)
        assert (observer.wakeups, observer.latest) == (wakeups, latest)
        for watcher in watchers:
            watcher.cancel()
    assert len(set(observer.bodies.values())) > 2 * len(PATHS)


@pytest.mark.parametrize("seed", range(RUNS))
@with_acls(3)
async def test_different_answers_have_different_indexes_and_other_tokens_wake_no_watcher(
    cluster, seed
):
    names = (await cluster.leader(), await cluster.follower(), "c")
    await check_history(cluster, seed, names, settles_in=0.5)


@pytest.mark.parametrize("seed", range(RUNS))
@pytest.mark.parametrize("replicates_tokens", [True, False])
@simulated(1, **MANAGED, **{"acl.token_ttl": "1s", "primary_datacenter": "dc1"})
async def test_the_index_follows_permissions_in_a_secondary(cluster, seed, replicates_tokens):
    own = {"acl.tokens.replication": ROOT, "acl.enable_token_replication": replicates_tokens}
    await cluster.add_datacenter(**own)
    joining = {"datacenter": "dc2", "retry_join": ["far"]}
    await cluster.start("far2", bootstrap_expect=0, **joining, **own)
    await cluster.start_client("c", **joining)
    await eventually(lambda: "acl" in cluster.servers["far2"].machine.state.cursors.rows)
    await asyncio.sleep(15)  # until the agents have registered
    await check_history(cluster, seed + 100, ("far", "far2", "c"), settles_in=1.5)


@pytest.mark.parametrize("name", ["s0", "c"])
@with_acls(1)
async def test_a_newer_token_can_use_the_index_for_check_and_set_and_the_past(cluster, name):
    entry = {"Kind": "service-defaults", "Name": "db"}
    await cluster.manage("PUT", "/v1/config", entry)
    await cluster.put(name, "k", token=ROOT)
    token = await cluster.create_token(
        'key "k" { policy = "write" } service "db" { policy = "write" }'
    )

    async def index_of(path):
        return (await cluster.response(name, "GET", path, token=token)).headers["x-consul-index"]

    key, listed = await index_of("/v1/kv/k"), await index_of("/v1/kv/k?recurse")
    assert await cluster.call(name, "PUT", f"/v1/kv/k?cas={key}", b"2", token=token)
    assert await cluster.get(name, f"/v1/kv/k?raw&at={listed}", token=token) == 1
    assert await index_of(f"/v1/kv/k?recurse&at={key}") == key
    cas = await index_of("/v1/config/service-defaults/db")
    assert await cluster.call(name, "PUT", f"/v1/config?cas={cas}", entry, token=token)


@pytest.mark.parametrize("path", ["/v1/lictor/traffic", "/v1/lictor/proxies", "/v1/event/list"])
@with_acls(1)
async def test_a_grant_changes_the_index_of_lists_outside_the_state(cluster, path):
    await cluster.call("c", "PUT", "/v1/event/fire/deploy", token=ROOT)
    await asyncio.sleep(1)
    before = (await cluster.response("c", "GET", path)).headers["x-consul-index"]
    everything = {"Policies": [{"Name": "global-management"}]}
    await cluster.manage("PUT", f"/v1/acl/token/{ANONYMOUS_ID}", everything)
    after = await asyncio.wait_for(cluster.response("c", "GET", f"{path}?index={before}"), 2)
    assert after.headers["x-consul-index"] != before


@with_acls(1, **{"connect.enabled": True})
async def test_a_token_that_is_revoked_while_it_waits_at_an_agent_gets_no_result(cluster):
    token = await cluster.create_token('service "db" { policy = "write" }')
    await cluster.call("c", "PUT", "/v1/agent/service/register", {"Name": "db"}, token=ROOT)
    waiting = []
    for path in ("event/list", "agent/service/db", "agent/connect/ca/leaf/db"):
        seen = (await cluster.response("c", "GET", f"/v1/{path}", token=token)).headers
        index = seen.get("x-consul-index")
        query = f"index={index}" if index else f"hash={seen['x-consul-contenthash']}"
        request = cluster.status("c", "GET", f"/v1/{path}?{query}&wait=10s", token=token)
        waiting.append(asyncio.ensure_future(request))
    await asyncio.sleep(1)
    await cluster.revoke_token(token)
    assert await asyncio.gather(*waiting) == [403] * 3
