"""Faults to plant on the reference site, each with what the doctor must say about it.

A fault is an async generator: it plants, yields the code and the words of the finding, and repairs.
"""

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import trustme

from lictor.registry.doctor.mesh import UNSEEN_PROXY
from lictor.registry.doctor.traffic import NO_PATHS

from .site import layout

FAULTS = {}
UNKNOWN_TOKEN = "eeeeeeee-0000-0000-0000-000000000000"


def fault(plant):
    FAULTS[plant.__name__] = asynccontextmanager(plant)
    return plant


async def checks(site, at="s0", holder="operator"):
    found = await site.api(at, holder).get("/v1/lictor/doctor")
    return {check["Code"]: check for check in found["Checks"]}


async def until_named(site, code, *words, at="s0", within=240.0):
    """Wait for a finding of ``code`` that has all ``words``, and return it."""
    seen = {}

    async def named():
        await asyncio.sleep(2)
        seen.update(await checks(site, at))
        for each in seen[code]["Findings"]:
            if all(word in f"{each['Subject']}: {each['Cause']}" for word in words):
                return each
        return None

    try:
        return await site.until(named, within=within)
    except AssertionError:
        raise AssertionError(f"no {code} with {words}: {_not_ok(seen, site)}") from None


async def until_healthy(site, at="s0", within=400.0):
    """Wait until every check that applies to the site passes."""
    seen = {}

    async def healthy():
        seen.update(await checks(site, at))
        if _not_ok(seen, site):
            await asyncio.sleep(3)
        return not _not_ok(seen, site)

    try:
        await site.until(healthy, within=within)
    except AssertionError:
        raise AssertionError(f"not healthy: {_not_ok(seen, site)}") from None


def _not_ok(found, site):
    """The history of the site is short on purpose, and in virtual time no proxy runs."""
    excused = (NO_PATHS,) if hasattr(site, "proxies") else (NO_PATHS, UNSEEN_PROXY)
    ordinary = {each.name for each in site.ordinary}  # they listen on all addresses
    if ordinary and ordinary == {it["Subject"] for it in found["instance-open"]["Findings"]}:
        found = {code: each for code, each in found.items() if code != "instance-open"}
    return [
        each
        for code, each in found.items()
        if each["Status"] != "ok"
        and "history" not in code
        and (each["Findings"] or not each["Reason"].endswith(excused))
    ]


async def quiet(site):
    """Stop the load, and with it the check that flaps."""
    await site.load.stop()
    await site.api("c1", layout.FLAPPING).put(f"/v1/agent/check/pass/{layout.FLAPPING}")


@asynccontextmanager
async def entries(site, *bodies):
    """Write config entries; afterwards delete them, or restore the site's own."""
    api = site.api("s0", "management")
    own = {(each["Kind"], each["Name"]): each for _, each in layout.config_entries(site.port)}
    for body in bodies:
        await api.put("/v1/config", body)
    yield
    for key in reversed([(each["Kind"], each["Name"]) for each in bodies]):
        if key in own:
            await api.put("/v1/config", own[key])
        else:
            assert (await api.request("DELETE", f"/v1/config/{'/'.join(key)}")).status == 200


@asynccontextmanager
async def registered(site, agent, service):
    api = site.api(agent, "management")
    await api.put("/v1/agent/service/register", service)
    yield
    await api.put(f"/v1/agent/service/deregister/{service['Name']}")


@asynccontextmanager
async def failing(site, agent, check):
    api = site.api(agent, "management")
    await api.put(f"/v1/agent/check/fail/{check}")
    yield
    await api.put(f"/v1/agent/check/pass/{check}")


@asynccontextmanager
async def token(site, agent, kind, secret):
    await site.api(agent).put(f"/v1/agent/token/{kind}", {"Token": secret})
    yield
    await site.set_agent_tokens(agent)


def entry(kind, name, **fields):
    return {"Kind": kind, "Name": name, **fields}


def http(name):
    return entry("service-defaults", name, Protocol="http")


def route(name, service, **parent):
    parents, rules = [{"Name": layout.GATEWAY, **parent}], [{"Services": [{"Name": service}]}]
    return entry("http-route", name, Parents=parents, Hostnames=[f"{name}.test"], Rules=rules)


def gateway_with(site, **certificate):
    plain = {"Name": "http", "Port": site.port(layout.GATEWAY), "Protocol": "http"}
    secured = {"Name": "https", "Port": site.port("https"), "Protocol": "http"}
    listeners = [plain, secured | {"TLS": {"Certificates": [certificate]}}]
    return entry("api-gateway", layout.GATEWAY, Listeners=listeners)


def now(site):
    return datetime.fromtimestamp(site.world.host("s0").runtime.clock.wall(), UTC)


# -- agents ---------------------------------------------------------------------------------------


@fault
async def another_client_has_no_agent_token(site):
    async with token(site, "c1", "agent", ""):
        yield "agent-not-syncing", "c1", "agent token"


@fault
async def a_client_has_an_agent_token_that_does_not_exist(site):
    async with token(site, "c0", "agent", UNKNOWN_TOKEN):
        yield "agent-not-syncing", "c0", "agent token"


@fault
async def a_server_has_no_agent_token(site):
    async with token(site, "s1", "agent", ""):
        yield "agent-not-syncing", "s1", "ACLs deny"


@fault
async def the_token_of_a_registration_is_deleted(site):
    manager = site.api("s0", "management")
    made = await manager.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "job"}]})
    service = {
        "Name": "job",
        "Token": made["SecretID"],
        "Check": {"TTL": "5s", "Status": "passing"},
    }
    site.tokens["job"] = made["SecretID"]
    await site.api("c1", "job").put("/v1/agent/service/register", service)
    await manager.request("DELETE", f"/v1/acl/token/{made['AccessorID']}")
    yield "agent-not-syncing", "c1", "job"
    await site.api("c1", "management").put("/v1/agent/service/deregister/job")


@fault
async def a_client_has_no_dns_token(site):
    async with token(site, "c1", "dns", ""):
        assert not (await site.dns("c1", "shop-api.service.consul")).rr
        yield "dns-not-answering", "c1", "no DNS token"


@fault
async def a_dns_token_does_not_exist(site):
    async with token(site, "s2", "dns", UNKNOWN_TOKEN):
        yield "dns-not-answering", "s2", "unknown"


@fault
async def a_dns_token_reads_one_team(site):
    async with token(site, "c0", "dns", site.tokens["shop"]):
        assert not (await site.dns("c0", "bank-api.service.consul")).rr
        yield "dns-not-answering", "c0", "bank-api, bank-web, consul, gateway"


@fault
async def a_client_loses_its_tokens_in_a_restart(site):
    site.overrides["c1"] = {
        "acl.enable_token_persistence": False,
        "acl.tokens.agent": "",
        "acl.tokens.dns": "",
    }
    await site.restart("c1")
    yield "agent-not-syncing", "c1", "agent token"
    await until_named(site, "dns-not-answering", "c1", at="c1")
    site.overrides["c1"] = {}
    await site.restart("c1")


@fault
async def a_server_is_dead(site):
    site.kill("s2")
    yield "server-unreachable", "s2"
    await site.start("s2")


@fault
async def a_client_is_dead(site):
    site.kill("c1")
    yield "member-failed", "c1"
    await site.start("c1")


@fault
async def a_server_keeps_failing_to_join_the_wan(site):
    site.overrides["s2"] = {"retry_join_wan": ["10.99.0.1"], "retry_interval_wan": "5s"}
    await site.restart("s2")
    yield "agent-keeps-logging", "s2", "join failed"
    site.overrides["s2"] = {}
    await site.restart("s2")


@fault
async def the_leader_s_clock_is_ahead(site):
    clock = site.world.host(await site.leader()).clock
    clock.wall_error = 7200
    await site.api("c1", "management").get("/v1/agent/connect/ca/leaf/late")
    yield "certificate-not-yet-valid", "c1: leaf of late"
    clock.wall_error = 0
    await asyncio.sleep(10)
    await site.api("c1", "management").get("/v1/agent/connect/ca/leaf/late")


@fault
async def an_agent_of_another_cluster_joins(site):
    await site.cluster.start("other", bootstrap_expect=1, retry_join=None, encrypt=site.gossip_key)
    await site.cluster.request("other", "PUT", f"/v1/agent/join/{site.address('c1')[0]}")
    yield "foreign-cluster", "c1", "other"
    site.cluster.crash("other")
    await site.restart("c1")  # else it remembers the refusal for 15 minutes


# -- the mesh -------------------------------------------------------------------------------------


@fault
async def a_service_is_dead(site):
    async with failing(site, "c1", layout.FLAPPING):
        yield "service-no-healthy-instance", layout.FLAPPING, "only instance"


@fault
async def a_sidecar_is_dead(site):
    async with failing(site, "c1", "service:shop-api-sidecar-proxy"):
        yield "upstream-dead-end", "shop-web => shop-api", "healthy"


@fault
async def the_sidecar_behind_a_route_is_dead(site):
    async with failing(site, "c1", "service:bank-web-sidecar-proxy"):
        yield "gateway-dead-end", "gateway => bank-web", "healthy"


@fault
async def an_upstream_is_denied(site):
    sources = [{"Name": "shop-web", "Action": "deny"}]
    async with entries(site, entry("service-intentions", "shop-api", Sources=sources)):
        yield "upstream-denied", "shop-web => shop-api"


@fault
async def no_permission_allows_a_request(site):
    permissions = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]
    sources = [{"Name": "shop-web", "Permissions": permissions}]
    async with entries(site, entry("service-intentions", "shop-api", Sources=sources)):
        yield "upstream-denied", "shop-web => shop-api", "permissions"


@fault
async def an_upstream_is_misspelled(site):
    proxy = {"Upstreams": [{"DestinationName": "shop-apu", "LocalBindPort": site.port("typo")}]}
    service = {"Name": "typo", "Port": 1, "Connect": {"SidecarService": {"Proxy": proxy}}}
    async with registered(site, "c0", service):
        yield "upstream-not-found", "typo => shop-apu"


@fault
async def a_default_subset_matches_nothing(site):
    subsets = {"v2": {"Filter": "Service.Meta.version == v2"}}
    resolver = entry("service-resolver", "shop-api", DefaultSubset="v2", Subsets=subsets)
    async with entries(site, resolver):
        yield "upstream-dead-end", "shop-web => shop-api", "subset v2", "matches none"


@fault
async def a_redirect_names_no_service(site):
    resolver = entry("service-resolver", "shop-api", Redirect={"Service": "gone"})
    async with entries(site, http("gone"), resolver):
        yield "upstream-dead-end", "shop-web => shop-api", "gone", "no instance"


@fault
async def a_redirect_leads_to_a_service_that_denies_the_caller(site):
    resolver = entry("service-resolver", "shop-api", Redirect={"Service": "bank-api"})
    async with entries(site, resolver):
        yield "upstream-denied", "shop-web => shop-api", "bank-api"


@fault
async def one_leg_of_a_split_has_no_instance(site):
    splits = [{"Weight": 90, "Service": "bank-web"}, {"Weight": 10, "Service": "next"}]
    async with entries(site, http("next"), entry("service-splitter", "bank-web", Splits=splits)):
        yield "gateway-dead-end", "gateway => bank-web", "next"


@fault
async def a_service_behind_a_terminating_gateway_has_failed_over(site):
    linked = entry("terminating-gateway", "exit", Services=[{"Name": "billing"}])
    billing = entry("service-resolver", "billing", Failover={"*": {"Service": "shop-web"}})
    async with (
        registered(site, "c0", {"Name": "exit", "Kind": "terminating-gateway", "Port": 1}),
        registered(site, "c0", {"Name": "billing", "Check": {"TTL": "1h"}}),
        entries(site, http("billing"), linked, billing, route("billing", "billing")),
    ):
        yield "gateway-dead-end", "gateway => billing", "failed over to shop-web"


@fault
async def a_route_is_not_bound(site):
    async with entries(site, route("lost", "shop-web", SectionName="none")):
        yield "gateway-entry-invalid", "http-route/lost", "no listener"


@fault
async def a_route_leads_to_a_tcp_service(site):
    async with entries(site, route("plain", "plain")):
        yield "gateway-entry-invalid", "http-route/plain", "protocol"


@fault
async def a_route_has_no_intention(site):
    async with entries(site, route("direct", "shop-api")):
        yield "gateway-denied", "gateway => shop-api"


@fault
async def a_certificate_reference_lacks_its_kind(site):
    files = entry("file-system-certificate", "shop", Certificate="/c.pem", PrivateKey="/k.pem")
    async with entries(site, files, gateway_with(site, Name="shop")):
        yield "gateway-entry-invalid", "api-gateway/gateway", "add Kind"


@fault
async def a_gateway_s_certificate_expires_in_two_days(site):
    start, end = now(site) - timedelta(days=1), now(site) + timedelta(days=2)
    issued = trustme.CA().issue_cert("shop.test", not_before=start, not_after=end)
    pems = {"Certificate": issued.cert_chain_pems[0], "PrivateKey": issued.private_key_pem}
    inline = entry("inline-certificate", "shop", **{k: v.bytes().decode() for k, v in pems.items()})
    async with entries(site, inline, gateway_with(site, Kind="inline-certificate", Name="shop")):
        yield "gateway-certificate-expiring", "inline-certificate/shop", "expires"


@fault
async def a_rollout_was_killed(site):
    state = {"old": "v1", "new": "v2", "steps": [10, 100], "step": 10, "before": [100, None]}
    state |= {"created": True, "deadline": int(now(site).timestamp())}
    fields = {"Splits": [{"Weight": 100}], "Meta": {"lictor-rollout": json.dumps(state)}}
    async with entries(site, entry("service-splitter", "shop-api", **fields)):
        yield "rollout-abandoned", "service-splitter/shop-api", "10%"
