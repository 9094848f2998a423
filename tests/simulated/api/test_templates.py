"""An outage, a restart or a replaced policy does not empty what a template renders."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT, with_acls
from support.simulated_cluster import simulated

from lictor.registry.agent import last_known
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.queries.lost_permissions import GRACE_PERIOD
from lictor.runtime.tasks import cancel_and_wait

pytestmark = pytest.mark.slow

READ = """service "web" { policy = "read" } node_prefix "" { policy = "read" }
key_prefix "app/" { policy = "read" } query_prefix "" { policy = "read" }"""
WEB = "/v1/health/service/web?passing=1"
KEY = "/v1/kv/app/1?raw"
LISTS = (WEB, "/v1/catalog/services?", "/v1/catalog/node/n?", "/v1/kv/app/?recurse")


class Dependency:
    """The request loop that consul-template runs for one query, with its defaults."""

    def __init__(self, cluster, path, token="", at="c", mode="&stale"):
        self.rendered = []
        self.requests = 0
        self.task = asyncio.ensure_future(self._run(cluster, at, path, token, mode))

    async def _run(self, cluster, at, path, token, usual):
        index, errors, mode = 0, 0, usual
        while errors < 13:
            target = f"{path}{mode}&index={index}&wait=60000ms"
            response = await cluster.response(at, "GET", target, token=token)
            self.requests += 1
            if response.status not in {200, 404}:
                await asyncio.sleep(min(0.25 * 2**errors, 60))
                errors, mode = errors + 1, usual
                continue
            errors = 0
            if mode and int(response.headers["x-consul-lastcontact"]) > 2000:
                mode = ""
                continue
            index, mode = int(response.headers["x-consul-index"]), usual
            value = response.json() if response.status == 200 else None
            if self.rendered[-1:] != [value]:
                self.rendered.append(value)


@asynccontextmanager
async def running(dependencies):
    try:
        await asyncio.sleep(1)
        yield dependencies
        assert not any(each.task.done() for each in dependencies)
    finally:
        await cancel_and_wait(*(each.task for each in dependencies))


async def add(cluster, number):
    service = {"Service": "web", "ID": f"web{number}", "Tags": [f"t{number}"]}
    body = {"Node": "n", "Address": "10.9.9.9", "Service": service}
    await cluster.call("s0", "PUT", "/v1/catalog/register", body, token=ROOT)
    await cluster.put("s0", f"app/{number}", token=ROOT)


async def watch_once(cluster, path, token="", mode="stale"):
    return await cluster.response("c", "GET", f"{path}&{mode}&index=9999&wait=2s", token=token)


@with_acls(1)
async def test_a_template_outlasts_an_hour_without_servers(cluster):
    await add(cluster, 1)
    token = await cluster.create_token(READ)
    async with running([Dependency(cluster, path, token) for path in LISTS]) as template:
        cluster.crash("s0")
        await asyncio.sleep(3600)
        assert all(each.requests < 130 for each in template)
        await cluster.start("s0")
        await eventually(lambda: cluster.writes("c", token=ROOT), within=120)
        await add(cluster, 2)
        await asyncio.sleep(2)
        for path, each in zip(LISTS, template, strict=True):
            before, after = each.rendered
            assert before
            assert after == await cluster.get("s0", path, token=token)


@with_acls(1, **{"connect.enabled": True})
async def test_a_copy_has_its_index_and_age_and_is_only_for_stale_reads(cluster, world):
    await add(cluster, 1)
    await cluster.manage("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}})
    others = [
        *("kv/missing?", "kv/?keys", "catalog/nodes?near=n", "catalog/datacenters?"),
        *("session/list?", "config/service-defaults?", "query/q/execute?", "exported-services?"),
        *("agent/connect/ca/roots?", "connect/ca/roots?pem=true", "lictor/health/service/web?"),
    ]
    enforced = ["connect/intentions/match?by=destination&name=web", "acl/policies?"]
    for path in (*others, *enforced):
        for _ in range(2):
            await watch_once(cluster, f"/v1/{path}", ROOT)
    before = await watch_once(cluster, WEB, ROOT)
    cluster.crash("s0")
    await asyncio.sleep(60)
    began = world.now
    after = await watch_once(cluster, WEB, ROOT)
    assert world.now - began == pytest.approx(2, abs=0.2)
    assert (after.status, after.body) == (200, before.body)
    assert after.headers["x-consul-index"] == before.headers["x-consul-index"]
    assert after.headers["x-consul-knownleader"] == "false"
    assert int(after.headers["x-consul-lastcontact"]) == pytest.approx(62_000, abs=2000)
    for path in others:
        response = await watch_once(cluster, f"/v1/{path}", ROOT)
        assert response.status == (404 if "missing" in path else 200), path
    for path in (*enforced, "kv/unread?"):
        assert (await watch_once(cluster, f"/v1/{path}", ROOT)).status == 500
    for mode, status in {"stale": 200, "max_stale=1h": 200, "max_stale=9s": 500, "": 500}.items():
        assert await cluster.status("c", "GET", f"{WEB}&{mode}", token=ROOT) == status


@simulated(1)
async def test_pollers_long_waits_and_other_datacenters_keep_their_copies(cluster):
    await cluster.add_datacenter()
    await cluster.start_client()
    await add(cluster, 1)
    await asyncio.sleep(10)
    waiting = [
        asyncio.ensure_future(cluster.call("c", "GET", f"{path}&stale&index=9999&wait=7m"))
        for path in (WEB, "/v1/health/service/consul?dc=dc2")
    ]
    for _ in range(40):
        await cluster.call("c", "GET", f"{KEY}&stale")
        await asyncio.sleep(9)
    cluster.crash("s0")
    assert all(await asyncio.gather(*waiting))
    assert await cluster.call("c", "GET", f"{KEY}&stale") == 1


@pytest.mark.parametrize("mode", ["stale", "cached"])
@pytest.mark.parametrize("policy", ["extend-cache", "deny"])
@simulated()
async def test_revocation_expiry_and_the_down_policy_apply(cluster, mode, policy):
    await cluster.form(1, **MANAGED, **{"acl.down_policy": policy})
    await cluster.start_client()
    await add(cluster, 1)
    await asyncio.sleep(3)
    valid, deleted, narrowed, unused = [await cluster.create_token(READ) for _ in range(4)]
    body = {"Policies": [{"Name": "p0"}], "ExpirationTTL": "1m"}
    expiring = (await cluster.manage("PUT", "/v1/acl/token", body))["SecretID"]
    for each in (valid, deleted, narrowed, expiring):
        assert (await watch_once(cluster, WEB, each, mode)).json()
    await cluster.revoke_token(deleted)
    await cluster.manage("PUT", f"/v1/acl/token/{cluster.accessors[narrowed]}", {})
    await asyncio.sleep(1)
    cluster.crash("s0")

    async def sees(token):
        response = await watch_once(cluster, WEB, token, mode)
        return response.status == 200 and bool(response.json())

    await asyncio.sleep(20)
    assert await sees(expiring) == (policy != "deny")
    await asyncio.sleep(40)
    assert await sees(valid) == (policy != "deny")
    for each in (deleted, narrowed, unused, expiring, ""):
        assert not await sees(each)
    assert await cluster.status("c", "GET", f"{WEB}&{mode}", token=expiring) == 403


@with_acls(1)
async def test_stale_reads_displace_neither_a_proxy_nor_a_smaller_reader(cluster, monkeypatch):
    monkeypatch.setattr(last_known, "MAX_BYTES", 40_000)
    await add(cluster, 1)
    token = await cluster.create_token(READ)
    proxied = [f"/v1/kv/{name}?last-known=allow" for name in ("early", "late")]
    await cluster.status("c", "GET", proxied[0], token=ROOT)
    for number in range(20):
        await watch_once(cluster, f"/v1/kv/{number}?", ROOT)
    await cluster.status("c", "GET", proxied[1], token=ROOT)
    await watch_once(cluster, KEY, token)
    assert cluster.agents["c"]._http.context.last_known.size_bytes <= 40_000
    cluster.crash("s0")
    await asyncio.sleep(10)
    for path in (*proxied, "/v1/kv/0?stale"):
        assert await cluster.status("c", "GET", path, token=ROOT) == 404
    assert (await watch_once(cluster, KEY, token)).status == 200


@with_acls(1)
async def test_a_single_read_leaves_no_copy_and_unread_copies_go(cluster):
    copies = cluster.agents["c"]._http.context.last_known
    await cluster.status("c", "GET", f"{KEY}&stale", token=ROOT)
    assert not copies.size_bytes
    await watch_once(cluster, KEY, ROOT)
    assert copies.size_bytes
    await asyncio.sleep(last_known.IDLE_TIMEOUT + 31)
    assert not copies.size_bytes


@pytest.mark.parametrize(("is_anonymous", "instances"), [(False, 2), (True, 2), (False, 20)])
@with_acls(1)
async def test_only_a_lasting_loss_of_permissions_is_rendered(cluster, is_anonymous, instances):
    async def link(rules=READ):
        policy = await cluster.manage("PUT", "/v1/acl/policy", {"Name": "lb", "Rules": rules})
        await cluster.manage("PUT", f"/v1/acl/token/{accessor}", {"Policies": [{"Name": "lb"}]})
        return f"/v1/acl/policy/{policy['ID']}"

    async def renderings(after):
        await asyncio.sleep(after)
        return {len(each.rendered) for each in template}

    for number in range(instances):
        await add(cluster, number)
    token = "" if is_anonymous else await cluster.create_token("")
    accessor = cluster.accessors.get(token, ANONYMOUS_ID)
    policy = await link()
    template = [
        Dependency(cluster, path, token, at, mode)
        for path in LISTS
        for at in ("s0", "c")
        for mode in ("", "&stale", "&cached")
    ]
    async with running(template):
        await cluster.manage("DELETE", policy)
        await asyncio.sleep(1)
        assert await cluster.get("c", WEB, token=token) == []
        policy = await link()
        assert await renderings(after=GRACE_PERIOD + 1) == {1}
        await cluster.manage("DELETE", policy)
        assert await renderings(after=GRACE_PERIOD + 0.5) == {2}
        assert not any(each.rendered[-1] for each in template)
        await link()
        assert await renderings(after=0.5) == {3}
        await cluster.manage("PUT", "/v1/catalog/deregister", {"Node": "n"})
        await cluster.manage("DELETE", "/v1/kv/app/?recurse")
        assert await renderings(after=0.5) == {4}


@simulated(1)
async def test_a_new_server_does_not_say_that_nothing_exists(cluster, world):
    await asyncio.gather(*(cluster.apply(SetKey(f"k{it}", bytes(15_000))) for it in range(300)))
    await add(cluster, 1)
    uplink = (await cluster.start_client()).server.uplink
    await eventually(lambda: cluster.writes("c"))
    new = await cluster.start("new", bootstrap_expect=None)
    world.host("new").disk.delay = (0.3, 0.3)
    await eventually(lambda: new.server.known_leader, interval=0.001)
    assert new.server.applied_index < 300
    new_address = f"{world.host('new').address}:8300"
    uplink._attach_to(new_address, await uplink._callers.connected(new_address))
    watched, listed, resolved = await asyncio.gather(
        cluster.call("c", "GET", f"{WEB}&stale&index=1&wait=1ms"),
        cluster.call("new", "GET", f"{WEB}&stale"),
        cluster.dns("new", "web.service.consul"),
    )
    assert listed
    assert resolved.rr
    assert watched == listed
    await asyncio.sleep(5)
    cluster.crash("s0")
    await asyncio.sleep(5)
    assert await cluster.call("new", "GET", f"{WEB}&stale") == listed


@simulated(1, leave_on_terminate=False)
async def test_a_restart_of_its_agent_keeps_an_instance_in_the_list(cluster, world):
    await cluster.start_client()
    host = world.host("program")
    await host.runtime.network.serve_stream(asyncio.Protocol, host.address, 80)
    body = {"Name": "web", "Check": {"TCP": f"{host.address}:80", "Interval": "30s"}}
    await cluster.call("c", "PUT", "/v1/agent/service/register", body)
    await eventually(lambda: cluster.get("s0", WEB), within=60, interval=1)
    async with running([Dependency(cluster, WEB, at="s0")]) as (web,):
        await cluster.stop("c")
        await cluster.start_client()
        await asyncio.sleep(40)
        assert all(web.rendered)
