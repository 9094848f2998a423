"""Settings that the data plane lacks, invalid routes, and the switch from one chain to the next."""

import asyncio

import pytest
from structlog.testing import capture_logs
from support.mesh.agent import chain, in_virtual_time
from support.mesh.authority import DOMAIN
from support.mesh.watching import Following, agent_of_web, instance, registration

from lictor.connect.proxycfg.agent_api import WAIT, AgentRefusal
from lictor.connect.proxycfg.chain_updates import WARMING_TIMEOUT
from lictor.connect.xds.resources import extensions
from lictor.registry.filter import PREFIX

DEFAULTS = "/v1/config/service-defaults/web"
CHAIN = "/v1/discovery-chain/db"
REGISTRATION = "/v1/agent/service/web-sidecar-proxy"


def after(*changes, **options):
    """The snapshot and the status after each of ``changes``, which are paths with answers."""

    async def main():
        agent, found = agent_of_web(), []
        async with Following(agent, **options) as following:
            for path, answer in changes:
                agent.set(path, answer)
                await asyncio.sleep(1)
                found.append((following.newest, following.feed.status()))
        return found

    return in_virtual_time(main)


def extension(**fields):
    return DEFAULTS, {"EnvoyExtensions": [{"Name": "builtin/lua", **fields}]}


def routed(protocol="http", **route):
    """The chain of ``db`` with a router of one route."""
    answer = chain("db", protocol=protocol)
    inner = answer["Chain"]
    routes = [{"Definition": route, "NextNode": inner["StartNode"]}]
    inner["Nodes"]["router:db.default"] = {"Type": "router", "Name": "db.default", "Routes": routes}
    inner["StartNode"] = "router:db.default"
    return CHAIN, answer


@pytest.mark.parametrize(
    ("change", "named"),
    [
        (extension(Required=True), "builtin/lua"),
        (extension(Name="builtin/ext-authz"), "builtin/ext-authz"),
        ((REGISTRATION, registration(envoy_public_listener_json="{}")), "envoy_public_listener"),
    ],
)
def test_an_unsupported_restriction_closes_the_proxy_until_it_is_removed(change, named):
    undo = (change[0], registration() if change[0] == REGISTRATION else {})
    with capture_logs() as logs:
        (closed, status), (opened, later) = after(change, undo)
    assert named in closed.policy.closed
    assert status.unsupported == (status.closed,) == (closed.policy.closed,)
    assert [each["setting"] for each in logs] == [status.closed]
    assert closed.upstreams[0].endpoints
    assert (opened.policy.closed, later.closed, later.unsupported) == ("", "", ())


def patch(direction):
    return {"ResourceFilter": {"TrafficDirection": direction}}


@pytest.mark.parametrize("built_in", [False, True])
@pytest.mark.parametrize(
    ("arguments", "is_outbound"),
    [
        ({}, False),
        ({"Listener": "Inbound"}, False),
        ({"Patches": [patch("inbound")]}, False),
        ({"ListenerType": "outbound"}, True),
        ({"listener_type": ["OUTBOUND"]}, True),
        ({"Listener": "outbound", "listener": "inbound"}, True),
        ({"Listener": "egress"}, True),
        ({"Listener": {"a": 1}}, True),
        ({"Patches": [patch("inbound"), patch("outbound")]}, True),
        ({"patches": {"resource_filter": [{"traffic_direction": "outbound"}]}}, True),
        ({"Patches": [patch("inbound"), {"Op": "add"}]}, True),
        ({"Listener": "outbound", "proxy_type": "Connect-Proxy"}, True),
        ({"Listener": "outbound", "ProxyType": "new-gateway"}, True),
    ],
)
def test_a_required_extension_stops_the_calls_that_it_may_be_for(arguments, is_outbound, built_in):
    change = extension(Name="builtin/property-override", Required=True, Arguments=arguments)
    ((snapshot, status),) = after(change, built_in=built_in)
    assert status.closed
    assert any(each.endpoints for each in snapshot.upstreams) != is_outbound
    assert snapshot.mesh.transparent_proxy.mesh_destinations_only == is_outbound
    envoy = extensions.build(snapshot.extensions, "connect-proxy", {})
    assert bool(envoy.outbound.closed) == is_outbound
    assert extensions.build_linked((), snapshot.extensions, "terminating-gateway").inbound.closed


@pytest.mark.parametrize("kind", ["connect-proxy", "api-gateway"])
@pytest.mark.parametrize("required", [False, True])
def test_envoy_reports_an_unknown_proxy_type_and_does_not_run_the_extension(kind, required):
    arguments = {"ProxyType": "sidecar", "Listener": "inbound", "Script": "--"}
    ((snapshot, _),) = after(extension(Required=required, Arguments=arguments), built_in=False)
    envoy = extensions.build(snapshot.extensions, kind, {})
    assert (bool(envoy.inbound.closed), envoy.inbound.http) == (required, [])
    assert "ProxyType" in envoy.unsupported[0]


@pytest.mark.parametrize(
    "arguments", [{"ProxyType": "terminating-gateway", "Listener": "outbound"}, {"ProxyType": "x"}]
)
def test_an_extension_that_a_terminating_gateway_skips_replaces_no_guard(arguments):
    given = [{"Name": "builtin/lua", **it} for it in ({"Required": True}, {"Arguments": arguments})]
    ((snapshot, _),) = after((DEFAULTS, {"EnvoyExtensions": given}), built_in=False)
    assert extensions.build_linked((), snapshot.extensions, "terminating-gateway").inbound.closed


@pytest.mark.parametrize("built_in", [False, True])
def test_a_migrated_cluster_requires_the_registered_extensions_that_only_consul_runs(built_in):
    def registered(name, **arguments):
        service = registration()
        service["Proxy"]["EnvoyExtensions"] = [{"Name": name, "Arguments": arguments}]
        return REGISTRATION, service

    roots = {"TrustDomain": DOMAIN, "MigratedFromConsul": True}
    (_, before), (_, migrated), (gateway, _), (_, lua), (_, accepted) = after(
        registered("builtin/wasm"),
        ("/v1/agent/connect/ca/roots", roots),
        registered("builtin/wasm", ProxyType="api-gateway"),
        registered("builtin/lua"),
        extension(Name="builtin/wasm"),
        built_in=built_in,
    )
    assert "builtin/wasm" in migrated.closed
    assert extensions.build(gateway.extensions, "api-gateway", {}).inbound.closed
    assert before.closed == lua.closed == accepted.closed == ""


@pytest.mark.parametrize(
    ("change", "named"),
    [
        (extension(), 'the extension "builtin/lua"'),
        ((DEFAULTS, {"RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1}}}), "RateLimits"),
        (routed(protocol="grpc"), "service-router/db for the protocol grpc"),
        (routed(Destination={"RequestHeaders": {"Set": {"a": "%STREAM_ID%"}}}), "%STREAM_ID%"),
    ],
)
def test_other_unsupported_settings_are_named_and_traffic_continues(change, named):
    ((snapshot, status),) = after(change)
    (message,) = status.unsupported
    assert named in message
    assert not status.closed
    assert snapshot.upstreams[0].endpoints


def test_an_extension_for_gateways_does_not_concern_a_sidecar():
    ((_, status),) = after(extension(Required=True, Arguments={"ProxyType": "api-gateway"}))
    assert (status.closed, status.unsupported) == ("", ())


def test_envoy_is_not_closed_by_what_only_the_built_in_proxy_lacks():
    change = (REGISTRATION, registration(envoy_public_listener_json="{}"))
    ((_, status),) = after(change, built_in=False)
    assert (status.closed, status.unsupported) == ("", ())


@pytest.mark.parametrize(
    ("route", "named"),
    [
        ({"Match": {"HTTP": {"PathRegex": "("}}}, "Route[0] PathRegex"),
        ({"Destination": {"RequestHeaders": {"Set": {"a": "\r\n"}}}}, "RequestHeaders.Set"),
        ({"Destination": {"PrefixRewrite": "/a b"}}, "PrefixRewrite"),
    ],
)
def test_invalid_routes_leave_the_last_good_ones_in_place(route, named):
    good, (kept, status), (fixed, later) = after(routed(), routed(**route), (CHAIN, chain("db")))
    assert kept == good[0]
    (message,) = status.rejected
    assert message.startswith("service-router/db: ")
    assert named in message
    assert (fixed.upstreams[0].protocol, later.rejected) == ("tcp", ())


def test_an_unreadable_mesh_entry_or_number_is_reported():
    mesh = "/v1/config/mesh/mesh"
    _, (kept, status), (_, later) = after(
        (mesh, {"TLS": {"incoming": [{"tls_min_version": "TLSv1_3"}]}}),
        (mesh, {"TLS": {"Incoming": 7}}),
        (REGISTRATION, registration(local_request_timeout_ms="soon")),
    )
    assert kept.mesh.tls.incoming.tls_min_version == "TLSv1_3"
    assert "TLS.Incoming" in status.rejected[0]
    assert "local_request_timeout_ms is not a number" in later.rejected[1]


def test_an_invalid_subset_filter_leaves_the_last_good_chain_in_place():
    refusal = ("/v1/health/connect/other", AgentRefusal(500, PREFIX + "no match"))
    _, (snapshot, status) = after(refusal, (CHAIN, chain("other")))
    assert snapshot.upstreams[0].order == ("db.default.dc1",)
    assert "Filter" in status.rejected[0]


def test_a_rejected_filter_is_tried_again():
    refusal = ("/v1/health/connect/other", AgentRefusal(500, PREFIX))
    accepted = [("/v1/health/connect/other", [])] * (int(WAIT) + 1)
    _, (_, rejected), *_, (snapshot, status) = after(refusal, (CHAIN, chain("other")), *accepted)
    assert rejected.rejected
    assert not rejected.failing
    assert (snapshot.upstreams[0].order, status.rejected) == (("other.default.dc1",), ())


@pytest.mark.parametrize("delay", [1.0, 50.0])
def test_a_new_chain_waits_for_its_instances_but_not_for_ever(delay):
    async def main():
        agent = agent_of_web()
        agent.set("/v1/health/connect/other", [instance("other", 1)])
        request = agent.request

        async def slowly(method, path, query, **options):
            await asyncio.sleep(delay if path.endswith("/other") else 0)
            return await request(method, path, query, **options)

        agent.request = slowly
        async with Following(agent) as following:
            agent.set(CHAIN, chain("other"))
            await asyncio.sleep(0.5)
            early = following.newest.upstreams[0]
            await asyncio.sleep(WARMING_TIMEOUT)
            return early, following.newest.upstreams[0]

    early, late = in_virtual_time(main)
    assert (early.order, len(early.endpoints)) == (("db.default.dc1",), 2)
    assert (late.order, len(late.endpoints)) == (("other.default.dc1",), int(delay == 1))


def test_the_protocol_and_its_rate_limits_arrive_together():
    entry = {"Protocol": "http", "RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1}}}
    ((snapshot, status),) = after((DEFAULTS, entry))
    assert (snapshot.public.protocol, status.unsupported) == ("http", ())


def test_a_caller_without_a_locality_is_warned_that_it_cannot_prefer_one():
    answer = chain("db")
    answer["Chain"]["Targets"]["db.default.dc1"]["PrioritizeByLocality"] = {"Mode": "failover"}
    placed = registration() | {"Locality": {"Region": "north", "Zone": "a"}}
    (_, unplaced), (_, later) = after((CHAIN, answer), (REGISTRATION, placed))
    (message,) = unplaced.unsupported
    assert message.startswith("PrioritizeByLocality of db has no effect")
    assert later.unsupported == ()
