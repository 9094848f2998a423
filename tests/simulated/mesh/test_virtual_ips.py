"""Services that only config entries define have virtual IPs, and are upstreams."""

import asyncio

from msgspec.structs import replace
from support.catalog import Log, node, service
from support.held_formats import form_held
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.cluster import SetFormat
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    EnableEntryVirtualIPs,
    SetConfigEntry,
    SetManualVirtualIPs,
)


def entry(kind, name, **fields):
    return SetConfigEntry(read_entry(kind, {"Name": name, **fields}))


def removal(command):
    return DeleteConfigEntry(KIND_OF[type(command.entry)], command.entry.name)


def sidecar(name, mode=""):
    proxy = replace(service(name).proxy, destination_service_name=name, mode=mode)
    return RegisterEntity(node("a"), service(f"{name}-proxy", kind="connect-proxy", proxy=proxy))


def addresses(log):
    return {name: row.address for name, row in log.state.virtual_addresses.rows.items()}


TRANSPARENT = entry("proxy-defaults", "global", Mode="transparent")
FAILOVER = entry("service-resolver", "api", Failover={"*": {"Service": "spare"}})
REDIRECT = entry("service-resolver", "Alias", Redirect={"Service": "api"})
LAST_GOES = DeregisterEntity("a", service_id="api-proxy")


def test_an_old_log_is_applied_as_it_was_until_the_feature_is_enabled():
    log = Log()
    log.commit(TRANSPARENT, FAILOVER, REDIRECT, sidecar("api"))
    before = addresses(log)
    assert set(before) == {"api"}
    log.commit(LAST_GOES)
    assert addresses(log) == {}
    log.commit(EnableEntryVirtualIPs())
    assert set(addresses(log)) == {"api", "alias"}
    assert addresses(log)["api"] == before["api"]


def test_an_address_lasts_as_long_as_an_entry_or_an_instance():
    log = Log()
    log.commit(EnableEntryVirtualIPs(), TRANSPARENT, FAILOVER, sidecar("api"))
    log.commit(SetManualVirtualIPs("api", ("10.0.0.9",)), LAST_GOES)
    assert log.state.virtual_addresses.rows["api"].manual == ("10.0.0.9",)
    log.commit(removal(TRANSPARENT))
    assert addresses(log) == {}
    log.commit(TRANSPARENT)
    assert set(addresses(log)) == {"api"}
    log.commit(removal(FAILOVER))
    assert addresses(log) == {}


def test_a_service_that_only_its_proxy_made_transparent_keeps_its_address_for_failover():
    log = Log()
    log.commit(EnableEntryVirtualIPs(), FAILOVER, sidecar("api", "transparent"), LAST_GOES)
    log.commit(entry("proxy-defaults", "global"))
    assert set(addresses(log)) == {"api"}
    log.commit(sidecar("api", "direct"))
    assert addresses(log) == {}


def test_services_behind_a_terminating_gateway_have_addresses():
    log = Log()
    outside = {"Addresses": ["192.0.2.1"], "Port": 443}
    log.commit(EnableEntryVirtualIPs(), TRANSPARENT, RegisterEntity(node("a"), service("db")))
    log.commit(entry("service-defaults", "rates", Destination=outside))
    log.commit(entry("terminating-gateway", "exit", Services=[{"Name": "Pay"}, {"Name": "rates"}]))
    assert set(addresses(log)) == {"pay"}
    log.commit(wildcard := entry("terminating-gateway", "exit", Services=[{"Name": "*"}]))
    log.commit(RegisterEntity(node("a"), service("cache")))
    assert set(addresses(log)) == {"db", "cache"}
    log.commit(DeregisterEntity("a", service_id="db"))
    assert set(addresses(log)) == {"cache"}
    log.commit(removal(wildcard))
    assert addresses(log) == {}


@simulated(1)
async def test_a_transparent_caller_may_dial_a_name_whose_target_allows_it(cluster):
    leader = await cluster.leader()

    async def put(path, body):
        await cluster.call(leader, "PUT", path, body)

    async def upstreams():
        found = await cluster.get(leader, "/v1/internal/ui/service-topology/web")
        return {each["Name"] for each in found["Upstreams"] or ()}

    for kind, name, fields in (
        ("proxy-defaults", "global", {"Mode": "transparent"}),
        ("service-resolver", "Alias", {"Redirect": {"Service": "api"}}),
        ("service-resolver", "other", {"Redirect": {"Service": "db"}}),
        ("service-intentions", "*", {"Sources": [{"Name": "*", "Action": "deny"}]}),
        ("service-intentions", "api", {"Sources": [{"Name": "web", "Action": "allow"}]}),
    ):
        await put("/v1/config", {"Kind": kind, "Name": name, **fields})
    web = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}
    await put("/v1/agent/service/register", web)
    await asyncio.sleep(5)
    assert await upstreams() == {"Alias"}


def test_a_mode_matters_only_until_the_feature_for_any_mode_is_enabled():
    log = Log()
    log.commit(EnableEntryVirtualIPs(), sidecar("web", "transparent"), sidecar("api"))
    before = addresses(log)
    assert set(before) == {"web"}
    log.commit(EnableEntryVirtualIPs(any_mode=True), sidecar("web", "direct"), sidecar("db"))
    log.commit(TRANSPARENT, removal(TRANSPARENT), RegisterEntity(node("a"), service("plain")))
    assert set(addresses(log)) == {"web", "api", "db"}
    assert addresses(log)["web"] == before["web"]
    log.commit(LAST_GOES)
    assert set(addresses(log)) == {"web", "db"}


@simulated()
async def test_ordinary_sidecars_get_addresses_once_a_hold_at_format_10_ends(cluster):
    def all_have(*names):
        return all(set(addresses(it.machine)) == set(names) for it in cluster.servers.values())

    await form_held(cluster, 10, 3)
    for command in (sidecar("db"), sidecar("web", "transparent")):
        await cluster.apply(command)
    await asyncio.sleep(10)
    assert all_have("web")
    await cluster.call("s0", "PUT", "/v1/lictor/operator/format", {"Release": True})
    await eventually(lambda: all_have("web", "db"))
    assert (await cluster.dns("s0", "db.virtual.consul")).rr


MANUAL = SetManualVirtualIPs("api", ("10.0.0.9",), assigns=True)
NO_MANUAL = replace(MANUAL, addresses=())
LASTING = SetFormat(13, hold=False)


def test_manual_addresses_outlast_the_last_instance_only_from_format_13_on():
    log = Log()
    log.commit(SetFormat(12, hold=True), sidecar("api"), MANUAL, LAST_GOES)
    assert (log.commit(MANUAL), addresses(log)) == (None, {})
    log.commit(sidecar("api"), MANUAL, LASTING)
    before = dict(log.state.virtual_addresses.rows)
    for command in (LAST_GOES, FAILOVER, removal(FAILOVER), TRANSPARENT, sidecar("api")):
        log.commit(command)
        assert log.state.virtual_addresses.rows == before


def test_a_service_without_instances_has_an_address_only_while_it_has_manual_ones():
    log = Log()
    assert log.commit(LASTING, EnableEntryVirtualIPs(any_mode=True), MANUAL) is None
    log.commit(sidecar("api"), MANUAL, LAST_GOES)
    assert set(addresses(log)) == {"api"}
    assert (log.commit(NO_MANUAL), addresses(log)) == ([], {})
    log.commit(sidecar("api"), MANUAL, LAST_GOES, sidecar("db"))
    assert log.commit(replace(MANUAL, service="db")) == ["api"]
    assert set(addresses(log)) == {"db"}


@simulated()
async def test_manual_addresses_last_once_a_hold_at_format_12_ends(cluster):
    async def servers_with_an_address():
        await asyncio.sleep(10)
        for command in (sidecar("api"), MANUAL, LAST_GOES):
            await cluster.apply(command)
        await asyncio.sleep(5)
        return sum("api" in addresses(it.machine) for it in cluster.servers.values())

    await form_held(cluster, 12, 3)
    assert await servers_with_an_address() == 0
    await cluster.call("s0", "PUT", "/v1/lictor/operator/format", {"Release": True})
    assert await servers_with_an_address() == 3


@simulated(1)
async def test_a_mesh_without_transparent_proxies_has_addresses(cluster):
    await cluster.apply(sidecar("db"))
    await asyncio.sleep(3)
    assert (await cluster.dns("s0", "db.virtual.consul")).rr
