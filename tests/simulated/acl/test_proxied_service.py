"""The proxies and gateways of a service are listed only for a token that may read the service."""

import asyncio

import pytest
from msgspec.structs import replace
from support.simulated_acl import READER, ROOT, grant, policy, with_acls

NODES = 'node_prefix "" { policy = "read" } '
ALL = NODES + 'service_prefix "" { policy = "read" } '
ROUTES = ("health/connect", "health/ingress", "catalog/connect", "lictor/health/connect")


def least_rules(*names):
    return NODES + " ".join(f'service "{name}" {{ policy = "read" }}' for name in names)


async def register(cluster, **service):
    body = {"Node": "n", "Address": "10.9.9.9", "Service": {"Port": 1} | service}
    await cluster.manage("PUT", "/v1/catalog/register", body)


async def deploy(cluster, name, sidecars):
    for number in range(sidecars):
        proxy = {"DestinationServiceName": name}
        await register(cluster, ID=f"p{number}", Service="p", Kind="connect-proxy", Proxy=proxy)
    linked = {"Services": [{"Name": name}]}
    for gateway, kind, fields in (
        ("in", "ingress-gateway", {"Listeners": [{"Port": 80} | linked]}),
        ("out", "terminating-gateway", linked),
    ):
        await register(cluster, Service=gateway, Kind=kind)
        await cluster.manage("PUT", "/v1/config", {"Kind": kind, "Name": gateway} | fields)


async def sightings(cluster, stored):
    """For each way to ask, whether it shows an instance of the service named ``stored``."""
    found = {}
    for agent in ("s0", "c"):
        paths = ["query/q/execute?connect=true", "health/connect/vault?cached"]
        paths += [f"{route}/{name}" for route in ROUTES for name in ("vault", "VAULT")]
        for path in paths * 2:  # a repeated question is materialized
            await cluster.call(agent, "GET", f"/v1/{path}", token=ROOT)
            status, body = await cluster.request(agent, "GET", f"/v1/{path}", token=READER)
            assert status == 200 or (status == 403 and path.startswith("health/")), path
            if status == 403 and not path.removesuffix("?cached").endswith(stored):
                continue  # these routes also need the name as the request spells it
            found[agent, path] = b"10.9.9.9" in body
        for name in ("vault.connect.consul", "vault.ingress.consul"):
            found[agent, name] = bool((await cluster.dns(agent, name)).rr)
    return found


@pytest.mark.parametrize(("name", "sidecars"), [("vault", 20), ("Vault", 1), ("Vault", 0)])
@with_acls(1, **{"acl.tokens.default": READER})
async def test_every_read_needs_both_names(cluster, name, sidecars):
    await deploy(cluster, name, sidecars)
    await cluster.manage("POST", "/v1/query", {"Name": "q", "Service": {"Service": "vault"}})
    for rules, expected in (
        (ALL + f'service "{name}" {{ policy = "deny" }}', False),
        (least_rules(name, "p", "in", "out"), True),
        (ALL + f'service_prefix "{name[:2]}" {{ policy = "deny" }}', False),
        (least_rules("p", "in", "out"), False),
        (least_rules(name), False),
    ):
        await set_rules(cluster, rules)
        found = await sightings(cluster, name)
        assert [way for way, seen in found.items() if seen != expected] == []


async def set_rules(cluster, rules):
    if READER in cluster.servers["s0"].machine.state.policies.rows:
        await cluster.apply(replace(policy(READER, rules), exists=True))
    else:
        await grant(cluster, READER, rules)
    await asyncio.sleep(1)


@with_acls(1)
async def test_a_watch_follows_the_permission_for_the_service(cluster):
    await deploy(cluster, "vault", 20)
    await set_rules(cluster, ALL)
    for path, rules, count in (
        ("/v1/health/connect/vault", ALL + 'service "vault" { policy = "deny" }', 0),
        ("/v1/catalog/connect/vault", ALL, 21),  # the other route denies a new request
    ):
        index = (await cluster.response("c", "GET", path, token=READER)).headers["x-consul-index"]
        watch = asyncio.ensure_future(cluster.get("c", f"{path}?index={index}", token=READER))
        await asyncio.sleep(1)
        await set_rules(cluster, rules)
        assert len(watch.result()) == count
