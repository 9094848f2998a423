"""Traffic between the datacenters of the reference site: from each kind of caller, in each mode."""

import signal
from contextlib import ExitStack

import pytest
from support.polling import wait_for, wait_for_more

from acceptance.conformance.mesh import SUBSETS, TEAM, reference_site

from .both_sides import AGENTS, ALLOW, KINDS, OTHER, PROTOCOLS, SIDECARS, BothSides

pytestmark = [pytest.mark.alone, pytest.mark.needs_envoy]  # it runs about fifty processes

BODY = b"x" * 30_000
"""Larger than all else that a mesh gateway carries meanwhile."""
THE_LONGEST_WAY = pytest.mark.parametrize("mode", ["local"], indirect=True)
ONLY_THE_LONGEST_IN_CI = pytest.mark.parametrize(
    "mode",
    ["local", *(pytest.param(it, marks=pytest.mark.release) for it in ("remote", "none"))],
    indirect=True,
)


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with reference_site(tmp_path_factory.mktemp("datacenters")) as site:
        site.load.is_paused = True  # it expects the primary's servers to stay
        with BothSides(site).started() as both:
            yield both


@pytest.fixture(scope="module", params=["local", "remote", "none"])
def mode(request, mesh):
    mesh.at("dc2", "operator").put(
        "/v1/config",
        {"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": request.param}},
    )
    until_all_cross(mesh, request.param)
    return request.param


def across(caller):
    """An upstream for each instance in the other datacenter, with the instance's name."""
    return [f"{name}-{caller.far}-{subset}" for name in PROTOCOLS for subset in SUBSETS]


def gateways_of(mode, caller):
    entering, leaving = (caller.far, "in"), (caller.datacenter, "out")
    return {"none": set(), "remote": {entering}, "local": {leaving, entering}}[mode]


def trace(mesh, caller, upstream, path="/"):
    """Who answers a request, and the mesh gateways that it passes."""
    before = mesh.gateway_bytes()
    instance = mesh.reached(caller, upstream, path, BODY)
    carried = mesh.gateway_bytes() - before
    return instance, {gateway for gateway, count in carried.items() if count >= len(BODY)}


def until_all_cross(mesh, mode):
    def until_it_crosses(caller, instance):
        expected = instance, gateways_of(mode, caller)
        wait_for(f"{expected} for {caller}", lambda: trace(mesh, caller, instance) == expected)

    for caller in mesh.callers:
        for instance in across(caller):
            until_it_crosses(caller, instance)


def until_each(mesh, callers, upstream, expected, path="/"):
    for caller in callers:
        mesh.until_always(
            f"{caller} gets {expected} from {upstream}{path}",
            lambda: mesh.reached(caller, upstream, path) in expected,  # noqa: B023
        )


def callers_in(mesh, datacenter, kinds=KINDS):
    return [each for each in mesh.callers if each.datacenter == datacenter and each.kind in kinds]


@ONLY_THE_LONGEST_IN_CI
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("near", AGENTS)
def test_requests_cross_by_the_way_that_the_mode_says(mesh, mode, near, kind):
    (caller,), far = callers_in(mesh, near, [kind]), OTHER[near]
    gateways = gateways_of(mode, caller)
    ways = {(name, "/"): name for name in across(caller)}
    ways[f"api-{far}", "/"] = f"api-{far}-"
    if kind in SIDECARS:
        ways |= {(f"{name}@", "/"): f"{name}-{far}-" for name in PROTOCOLS}
        ways["api-v2@", "/"] = f"api-{far}-v2"
    if "menu" in caller.ports:
        ways["menu", f"/{far}/x"] = f"api-{far}-v2"
        assert trace(mesh, caller, "menu", f"/{near}/x") == (f"api-{near}-v2", set())
        assert {mesh.reached(caller, "menu") for _ in range(30)} == {"api-dc1-v1", "api-dc2-v1"}
    for way, expected in ways.items():
        for _ in range(2):
            instance, passed = trace(mesh, caller, *way)
            assert (str(instance)[: len(expected)], passed) == (expected, gateways), way


@ONLY_THE_LONGEST_IN_CI
@pytest.mark.parametrize("near", [pytest.param("dc1", marks=pytest.mark.release), "dc2"])
def test_a_subset_and_then_the_service_fail_over_and_back(mesh, mode, near):
    callers, far = callers_in(mesh, near), OTHER[near]

    def expect(whole, subset):
        for name in PROTOCOLS:
            until_each(mesh, callers, name, {f"{name}-{each}" for each in whole})
            until_each(mesh, callers, f"{name}-v2", {f"{name}-{subset}"})

    def set_health(subset, verb):
        for name in PROTOCOLS:
            mesh.set_health(f"{name}-{near}-{subset}", verb)

    # a terminating gateway may learn of a failure before its callers do, and answer 503
    with mesh.steady(lambda _: ["api", "api-v2", "db", "db-v2"], callers):
        try:
            set_health("v2", "fail")
            expect([f"{near}-v1"], f"{far}-v2")
            set_health("v1", "fail")
            expect([f"{far}-v1", f"{far}-v2"], f"{far}-v2")
        finally:
            set_health("v1", "pass")
            set_health("v2", "pass")
        expect([f"{near}-v1", f"{near}-v2"], f"{near}-v2")


@pytest.mark.parametrize("near", AGENTS)
def test_a_deny_stops_traffic_in_the_other_datacenter(mesh, mode, near):
    """``simulated/datacenters/test_replication.py`` asserts how soon the deny arrives there."""
    callers, writer = callers_in(mesh, near), mesh.at(near, TEAM)
    admin = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]

    def write(name, **verdict):
        sources = [{"Name": each["Name"], **verdict} for each in ALLOW]
        writer.put("/v1/config", {"Kind": "service-intentions", "Name": name, "Sources": sources})

    def results(path):
        found = {}
        for caller in callers:
            for name in across(caller):
                found.setdefault(name.partition("-")[0], set()).add(
                    mesh.reached(caller, name, path)
                )
        return found

    instances = results("/admin")
    try:
        write("db", Action="deny")
        write("api", Permissions=admin)
        write("legacy", Permissions=admin)
        denied = {"api": {403}, "legacy": {403}, "db": {0}}
        wait_for("the deny", lambda: results("/admin") == denied, interval=0.3)
        assert results("/") == instances | {"db": {0}}
    finally:
        for name in PROTOCOLS:
            write(name, Action="allow")
        wait_for(
            "the allow", lambda: all(results("/admin") == instances for _ in range(3)), interval=0.3
        )


@pytest.mark.release
@THE_LONGEST_WAY
def test_a_rotation_of_the_root_costs_no_request(mesh, mode):

    def leaves():
        path = "/v1/agent/connect/ca/leaf"
        names = [(dc, name) for dc in AGENTS for name in ("web", "api", "db")]
        return {mesh.at(dc, name).get(f"{path}/{name}")["CertPEM"] for dc, name in names}

    old = leaves()
    with mesh.steady(across) as rounds:
        mesh.site.run(mesh.site.rotate_root())
        wait_for("new leaves", lambda: not old & leaves(), seconds=120, interval=1)
        wait_for_more("further requests", rounds, 3)


@pytest.mark.release
@THE_LONGEST_WAY
def test_sigterm_to_one_of_two_mesh_gateways_costs_no_request(mesh, mode):
    token, gateway = mesh.token_of("mesh-gateway"), mesh.mesh_gateways["dc2"]
    with ExitStack() as stack:
        spare = mesh.add_gateway(
            "mesh", "mesh-gateway", "spare", AGENTS["dc2"], token, stack
        ).start()
        stack.callback(gateway.start)
        stack.callback(gateway.stop)
        with mesh.steady(across) as rounds:
            wait_for("both gateways in use", lambda: spare.stat("tcp.mesh_gateway.*cx_total") > 20)
            gateway.process.send_signal(signal.SIGTERM)
            assert gateway.process.wait(timeout=30) == 0
            wait_for_more("requests without it", rounds, 2)
    until_all_cross(mesh, mode)


@pytest.mark.release
@THE_LONGEST_WAY
def test_traffic_goes_on_while_the_primarys_servers_are_down(mesh, mode):
    site, secondary = mesh.site, callers_in(mesh, "dc2")
    try:
        with mesh.steady(across) as rounds:
            for name in site.servers:
                site.kill(name)
            wait_for_more("requests without the primary", rounds, 5)

            def has_failed_over():
                return all(mesh.reached(each, "api-dc1-v1") == "api-dc2-v1" for each in secondary)

            wait_for("the loss of dc1 in gossip", has_failed_over, seconds=180, interval=1)
        # the secondary follows its own catalog, and dc1's last known instances are the last resort
        mesh.set_health("api-dc2-v2", "fail")
        until_each(mesh, secondary, "api-v2", {"api-dc1-v2"})
        mesh.set_health("api-dc2-v2", "pass")
        until_each(mesh, secondary, "api-v2", {"api-dc2-v2"})
        for name in ("api-dc2-v1", "api-dc2-v2", "web-dc2-envoy", "web-dc2-built-in"):
            mesh.proxies[name].stop()
            mesh.proxies[name].launch()
        until_each(mesh, secondary, "api", {"api-dc2-v1", "api-dc2-v2"})
        for subset in SUBSETS:
            until_each(mesh, callers_in(mesh, "dc1"), f"api-dc2-{subset}", {f"api-dc2-{subset}"})
    finally:
        for name in site.servers:
            site.run(site.launch(name))
        site.run(site.leader())
    until_all_cross(mesh, mode)
