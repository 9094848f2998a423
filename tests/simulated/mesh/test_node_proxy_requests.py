"""What a node proxy asks of its client agent: the mesh's addresses, and logins for its pods."""

import asyncio
import json

from support.cases.acl_login_cases import method, proof, rule
from support.simulated_acl import MANAGED
from support.simulated_cluster import simulated

PATH = "/v1/lictor/mesh-addresses"


async def register(cluster, name, id_, status="passing"):
    proxy = {"DestinationServiceName": name}
    instance = {"ID": id_, "Service": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    check = {"CheckID": id_, "Name": id_, "ServiceID": id_, "Status": status}
    body = {"Node": "far", "Address": "10.9.0.1", "Service": instance, "Check": check}
    await cluster.manage("PUT", "/v1/catalog/register", body)


@simulated(1, **MANAGED, **{"connect.enabled": True})
async def test_a_watch_of_the_addresses_returns_only_for_a_change_of_them(cluster):
    await cluster.start_client("c")
    token = await cluster.create_token('service_prefix "shop" { policy = "read" }')
    for name in ("shop-web", "bank"):
        await register(cluster, name, name)
    await asyncio.sleep(10)
    first = await cluster.response("c", "GET", PATH, token=token)
    [row] = first.json()
    assert (row["Service"], len(row["Addresses"]), row["Ports"]) == ("shop-web", 1, [])

    blocking = f"{PATH}?index={first.headers['x-consul-index']}&wait=5m"
    watch = asyncio.create_task(cluster.get("c", blocking, token=token))
    await asyncio.sleep(1)
    await register(cluster, "shop-web", "shop-web", "critical")
    await register(cluster, "shop-web", "replica")
    await asyncio.sleep(60)
    assert not watch.done()
    await register(cluster, "shop-db", "shop-db")
    assert [row["Service"] for row in await asyncio.wait_for(watch, 1)] == ["shop-db", "shop-web"]


@simulated(3, **MANAGED)
async def test_the_meta_of_a_login_reaches_the_leader_from_a_client_agent(cluster):
    await cluster.start_client("c")
    await cluster.manage("PUT", "/v1/acl/auth-method", method())
    await cluster.manage("PUT", "/v1/acl/binding-rule", rule())
    meta = {"pod": "cart-0", "namespace": "shop", "pod-uid": "uid-1"}
    login = {"AuthMethod": "j", "BearerToken": proof(iat=1, exp=2**32), "Meta": meta}
    for name in ("c", await cluster.follower()):
        token = await cluster.call(name, "POST", "/v1/acl/login", login)
        assert json.loads(token["Description"].partition(": ")[2]) == meta
