"""Whatever could allow more than in Consul fails closed, until exactly that is accepted."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace
from support import consul_snapshots as saved
from support.catalog import uid
from support.consul_records import Following
from support.scenarios import in_world

from lictor.client.http.keep_alive import Response
from lictor.connect.discovery import support
from lictor.connect.discovery.config_entries import TYPE_OF
from lictor.connect.intentions.jwt_claims import has_claim
from lictor.connect.xds.resources import extensions
from lictor.registry.errors import Refused
from lictor.registry.migration.replication import losses, stored_form
from lictor.registry.snapshots.consul import deviations
from lictor.registry.snapshots.consul.acl import DENY_ALL
from lictor.registry.state.mesh_config import chain_of
from lictor.registry.state.view import View

LISTENER = {"Name": "l", "Port": 80, "Protocol": "http"}
CLAIMS = {"scope": "a b", "admin": True}
ALLOW = {"Name": "web", "Action": "allow"}


def following(world):
    f = Following(world)
    f.consul.entry("mesh", "", AllowEnablingPermissiveMutualTLS=True)
    f.consul.entry("proxy-defaults", "global", Config={"protocol": "http"})
    f.consul.entry("jwt-provider", "p", JSONWebKeySet={"Remote": {"URI": "https://keys.test/"}})
    f.consul.entry("api-gateway", "gw", Listeners=[LISTENER])
    return f


def accept(f, digests):
    f.state.migration.put(replace(f.context.migration, known_losses=digests), index=f.state.index)


def accept_as_at_the_start(f):
    lists = f.consul.lists
    lost, state = saved.read(
        *map(saved.entry, lists["config/"].values()),
        *(saved.record(19, each) for each in lists["acl/policies"].values()),
        *(saved.record(17, stored_form.token(each)) for each in lists["acl/tokens"].values()),
    )
    accept(f, losses.accepted_by_import(lost, state))


def entry(state, kind, name):
    return state.config_entries.rows[kind, name]


def jwt(second):
    name, value = ("admin", "true") if second else ("scope", "a")
    return {"Providers": [{"Name": "p", "VerifyClaims": [{"Path": [name], "Value": value}]}]}


def meets(requirement):
    return all(has_claim(CLAIMS, each) for each in requirement.providers[0].verify_claims)


def rule(kind, path, service, **filters):
    matches = [{"Path": {"Match": kind, "Value": path}}]
    return {"Matches": matches, "Services": [{"Name": service}], "Filters": filters}


def route(consul, *rules):
    consul.entry("http-route", "r", Parents=[{"Name": "gw"}], Rules=list(rules))


def capitals(second):
    return f'key "{second}" {{ policy = "WRITE" }}'


def has_grants(state):
    return DENY_ALL.id not in [link.id for link in state.tokens.rows[uid(1)].policies]


def serves(defaults):
    uses = support.in_extensions(defaults.envoy_extensions)
    built_in = all(use.setting.built_in is not support.CLOSED for use in uses)
    envoy = extensions.build_linked((), defaults.envoy_extensions, "terminating-gateway")
    assert built_in == (not envoy.inbound.closed)
    return built_in


def is_reachable(state, name="db"):
    targets = chain_of(View(state), name, datacenter="dc1").targets.values()
    return any(DENY_ALL.name not in each.subset.filter for each in targets)


def intentions(state):
    [found] = state.intentions.rows.values()
    return found


def unknown(kind, name, **fields):
    return lambda it, second: it.entry(kind, name, **fields, **{f"New{second}": 1})


CASES = {
    "permissive": (
        deviations.PERMISSIVE_DIRECT,
        lambda it, second: it.entry(
            "service-defaults", "db", MutualTLSMode="permissive",
            Mode="direct" if second else "transparent",
        ),
        lambda state: entry(state, "service-defaults", "db").mutual_tls_mode == "permissive",
    ),
    "order": (
        deviations.RULE_ORDER,
        lambda it, second: route(
            it, rule("prefix", f"/admin{second}", "a"), rule("regex", "/a.*", "b"),
            rule("regex", "/.*", "c"),
        ),
        lambda state: any(each.services for each in entry(state, "http-route", "r").rules[1:]),
    ),
    "claim of an intention": (
        deviations.CLAIM_TYPES,
        lambda it, second: it.entry("service-intentions", "DB", Sources=[ALLOW], JWT=jwt(second)),
        lambda state: meets(intentions(state).jwt),
    ),
    "claim of a route": (
        deviations.CLAIM_TYPES,
        lambda it, second: route(it, rule("prefix", f"/{second}", "a", JWT=jwt(0))),
        lambda state: meets(entry(state, "http-route", "r").rules[0].filters.jwt),
    ),
    "claim of a listener": (
        deviations.CLAIM_TYPES,
        lambda it, second: it.entry(
            "api-gateway", "gw", Listeners=[LISTENER | {"Override": {"JWT": jwt(second)}}]
        ),
        lambda state: meets(entry(state, "api-gateway", "gw").requirements[0]),
    ),
    "policy": (
        deviations.RULE_CASE,
        lambda it, second: it.token(1, Policies=[{"ID": it.policy(5, capitals(second))}]),
        has_grants,
    ),
    "legacy token": (
        deviations.RULE_CASE, lambda it, second: it.token(1, Rules=capitals(second)), has_grants
    ),
    "extension": (
        None,
        lambda it, second: it.entry(
            "service-defaults", "db",
            EnvoyExtensions=[{"Name": "builtin/property-override", "Arguments": {"A": second}}],
        ),
        lambda state: serves(entry(state, "service-defaults", "db")),
    ),
    "lost condition of all callers": (
        None,
        unknown("service-intentions", "db", Sources=[ALLOW]),
        lambda its: all((it.name, it.action) != ("*", "deny") for it in intentions(its).sources),
    ),
    "lost setting of a service": (
        None,
        unknown("service-defaults", "db"),
        lambda state: serves(entry(state, "service-defaults", "db")),
    ),
    **{
        kind: (None, unknown(kind, name), lambda it: serves(entry(it, "proxy-defaults", "global")))
        for kind, name in (("mesh", ""), ("proxy-defaults", "global"))
    },
    "unknown kind": (
        None,
        lambda it, second: it.entry("firewall", str(second)),
        lambda state: serves(entry(state, "proxy-defaults", "global")),
    ),
    "router": (None, unknown("service-router", "db"), is_reachable),
    "splitter": (None, unknown("service-splitter", "db", Splits=[{"Weight": 100}]), is_reachable),
    "resolver": (None, unknown("service-resolver", "db", Redirect={"Service": "b"}), is_reachable),
}  # fmt: skip
"""The row of the table, a write in two variants, and whether Lictor lets the traffic through."""


def test_every_row_that_widens_access_has_a_case():
    widening = {row for row in deviations.DEVIATIONS if row.widens_access}
    assert widening == {row for row, *_ in CASES.values() if row}


def test_the_manual_has_every_closure():
    page = (Path(__file__).parents[3] / "docs/reference/migration.md").read_text()
    assert [each for each in deviations.Closure if f"| {each.value} |" not in page] == []


@pytest.mark.parametrize("name", CASES)
@in_world()
async def test_a_new_one_is_closed_until_it_is_accepted(world, *, name):
    f, (_, write, is_open) = following(world), CASES[name]
    async with f.leading() as replicator:
        for variant in (0, 1):
            write(f.consul, variant)
            await replicator.catch_up()
            assert (is_open(f.state), list(f.problems)) == (False, ["losses"])
            assert await replicator.compare() == []
            accept(f, f.context.migration.known_losses + losses.digests(await replicator.losses()))
            await replicator.catch_up()
            assert (is_open(f.state), f.problems) == (True, {})


@pytest.mark.parametrize("name", CASES)
@in_world()
async def test_what_the_start_accepted_covers_no_other(world, *, name):
    f, (_, write, is_open) = following(world), CASES[name]
    write(f.consul, 0)
    accept_as_at_the_start(f)
    for variant in (0, 1):
        write(f.consul, variant)
        async with f.leading():
            assert is_open(f.state) == (not variant) == (not f.problems)


@pytest.mark.parametrize("kind", sorted(TYPE_OF.keys() - CASES.keys()))
@in_world()
async def test_a_loss_in_any_other_kind_stops_neither_the_mesh_nor_replication(world, *, kind):
    f = following(world)
    key = f.consul.entry(kind, "db", New=1)
    async with f.leading():
        assert kind.startswith("service-") or key not in f.state.config_entries.rows
        assert serves(entry(f.state, "proxy-defaults", "global"))
        assert is_reachable(f.state, "other")


@in_world()
async def test_an_unrelated_change_keeps_what_was_accepted(world):
    f = following(world)
    rules = rule("prefix", "/admin", "a", JWT=jwt(0)), rule("regex", "/a.*", "b")
    route(f.consul, *rules)
    f.consul.policy(5, capitals(0))
    accept_as_at_the_start(f)
    route(f.consul, rule("exact", "/new", "c"), *rules)
    f.consul.policy(5, f'operator = "read"\n{capitals(0)}')
    async with f.leading():
        assert not f.problems


@in_world()
async def test_a_closed_service_keeps_the_chains_that_lead_to_it_valid(world):
    f = following(world)
    f.consul.entry("service-resolver", "db", Subsets={"v1": {"OnlyPassing": True}}, New=1)
    f.consul.entry("service-resolver", "a", Redirect={"Service": "db", "ServiceSubset": "v1"})
    f.consul.entry("service-defaults", "b", ExternalSNI="b.test")
    f.consul.entry("service-resolver", "b", New=1)
    async with f.leading():
        assert not any(is_reachable(f.state, name) for name in "ab")


@in_world()
async def test_a_stopped_mesh_includes_gateways_and_outbound_calls(world):
    f = Following(world)
    f.consul.entry("mesh", "", New=1)
    async with f.leading():
        guards = entry(f.state, "proxy-defaults", "global").envoy_extensions
    assert extensions.build(guards, "connect-proxy", {}).outbound.closed
    assert any(use.outbound for use in support.in_extensions(guards))
    for kind in ("api", "ingress", "mesh", "terminating"):
        assert extensions.build(guards, f"{kind}-gateway", {}).inbound.closed


@pytest.mark.parametrize("kind", ["connect-proxy", "api-gateway"])
@pytest.mark.parametrize("direction", ["inbound", "outbound"])
@in_world()
async def test_an_extension_that_patches_outbound_calls_closes_them(world, *, kind, direction):
    f, patch = following(world), {"ResourceFilter": {"TrafficDirection": direction}}
    arguments = {"ProxyType": kind, "Patches": [patch]}
    given = [{"Name": "builtin/property-override", "Arguments": arguments}, {"Name": "other"}]
    f.consul.entry("service-defaults", "db", EnvoyExtensions=given)
    async with f.leading():
        closed = entry(f.state, "service-defaults", "db").envoy_extensions
    assert all(each.required for each in closed)
    assert bool(extensions.build(closed, kind, {}).outbound.closed) == (direction == "outbound")
    built_in = any(use.outbound for use in support.in_extensions(closed))
    assert built_in == ((kind, direction) == ("connect-proxy", "outbound"))


@in_world()
async def test_an_unknown_kind_stays_closed_while_the_server_of_consul_lags(world):
    f = following(world)
    key = f.consul.entry("firewall", "all")
    async with f.leading() as replicator:
        f.consul.before["config/"] = lambda: Response(200, {"x-consul-index": "1"}, b"[]")
        for _ in range(2):
            await replicator.catch_up()
            assert not serves(entry(f.state, "proxy-defaults", "global"))
        f.consul.put("config/", key, None)
        await replicator.catch_up()
        assert serves(entry(f.state, "proxy-defaults", "global"))


@pytest.mark.parametrize("kind", ["control-plane-request-limit", "rate-limit"])
@in_world()
async def test_a_rate_limit_of_consuls_servers_is_a_loss_that_closes_nothing(world, *, kind):
    f = following(world)
    f.consul.entry(kind, "global")
    async with f.leading():
        assert kind in f.problems["losses"][0]
        assert serves(entry(f.state, "proxy-defaults", "global"))


@pytest.mark.parametrize(
    ("named", "change"),
    [("Enterprise", {"version": "1.18.0+ent"}), ("v2tenancy", {"experiments": ["v2tenancy"]})],
)
@in_world()
async def test_a_consul_that_can_enforce_unreplicated_records_is_a_failure(world, *, named, change):
    f = following(world)
    token = f.consul.token(1)
    async with f.leading() as replicator:
        vars(f.consul).update(change)
        await asyncio.sleep(35)
        assert named in str(f.problems["replication"])
        f.consul.put("acl/tokens", token, None)
        await asyncio.sleep(2)
        assert token not in f.state.tokens.rows
        with pytest.raises(Refused, match=named):
            await replicator.catch_up()  # as the finish does
