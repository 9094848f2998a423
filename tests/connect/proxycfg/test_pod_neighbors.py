"""Where a pod's calls to a Service go, and what its proxy asks the agent for."""

import asyncio

import pytest
from support.mesh.agent import chain, in_virtual_time
from support.mesh.watching import Following, agent_of_web, instance, registration
from support.pods import plan, pod

from lictor.connect.proxycfg.agent_api import AgentRefusal
from lictor.connect.proxycfg.neighbors import IS_POD, OWN_ADDRESSES
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.records import MeshAddresses
from lictor.connect.units.directory import Called, Directory
from lictor.sync.pods.settings import unit_of

SERVICE, API = Address(host="10.96.0.1", port=8000), "api--shop"
CHAIN, HEALTH = f"/v1/discovery-chain/{API}", f"/v1/health/connect/{API}"
TOPOLOGY = "/v1/internal/ui/service-topology/web"
PODS = [pod(1, "api"), pod(2, "api")]
FAILED_NODE = {"CheckID": "serfHealth", "Status": "critical"}


def listed(number, *checks):
    """The pod of ``number`` in the catalog."""
    entry = instance(API, 21000)
    entry["Service"] |= {"ID": f"{API}-{number}-sidecar-proxy", "Address": f"10.0.0.{number}"}
    entry["Checks"] += checks
    return entry


def agent_of_pod():
    agent, own = agent_of_web(), registration(**{IS_POD: True, OWN_ADDRESSES: "10.0.0.9"})
    own["Proxy"] |= {"Mode": "transparent", "Upstreams": []}
    agent.set("/v1/agent/service/web-sidecar-proxy", own)
    agent.set(
        TOPOLOGY, {"Upstreams": [{"Name": it, "InstanceCount": 1} for it in (API, "db", "mq")]}
    )
    for name in (API, "canary--shop", "mq"):
        agent.set(f"/v1/discovery-chain/{name}", chain(name))
        agent.set(f"/v1/health/connect/{name}", [])
    agent.set(HEALTH, [listed(1), listed(2)])
    return agent


def choose_version(agent, *instances, failover=()):
    """Route all calls to the subset ``v2``, of which the catalog has ``instances``."""
    routes = chain(API, failover=failover)
    subset = {"ServiceSubset": "v2", "Subset": {"Filter": "Service.Meta.version == v2"}}
    routes["Chain"]["Targets"][f"{API}.default.dc1"] |= subset
    agent.set(CHAIN, routes)
    agent.set(f"{HEALTH}/v2", instances)
    unfiltered = agent.request

    def request(method, path, query, **options):
        return unfiltered(method, f"{path}/v2" if "filter" in query else path, query, **options)

    agent.request = request


def snapshot_after(agent, calls, pods=PODS, ready=(1, 2), *, caller=9, **spec):
    """The snapshot of the pod ``caller``, which has called the hosts ``calls``."""
    table = plan(pods, ready, selector={"app": "web"}, **spec).table
    directory, called = Directory(table, [MeshAddresses("db", ("240.0.0.7",))]), Called()
    for host in calls:
        called.note(directory, host, SERVICE.port, now=0)

    async def main():
        following = Following(agent)
        neighbors = directory.neighbors(unit_of(pod(caller), {}), called.services(directory))
        following.feed.set_neighbors(neighbors)
        async with following:
            await asyncio.sleep(30)
            return following.newest

    return in_virtual_time(main)


def first_choice(agent, *pods_and_ready, **spec):
    """The pods that a call to the Service may be sent to first, each with the expected identity."""
    upstreams = snapshot_after(agent, [SERVICE.host], *pods_and_ready, **spec).upstreams
    (upstream,) = (each for each in upstreams if SERVICE in each.neighbor_addresses)
    best = min((each.priority for each in upstream.endpoints), default=0)
    return {
        f"{each.host.removeprefix('10.0.0.')}:{each.port}": each.identity.rpartition("/")[2]
        for each in upstream.endpoints
        if each.priority == best
    }


@pytest.mark.parametrize(
    ("of_version", "expected"),
    [
        ([listed(2)], ["2:80"]),
        ([], ["1:80", "2:80"]),
        ([listed(3, {"Status": "critical"})], ["1:80", "2:80"]),
    ],
)
def test_a_chosen_version_without_a_ready_pod_leaves_the_choice_to_the_service(
    of_version, expected
):
    choose_version(agent := agent_of_pod(), *of_version)
    assert first_choice(agent) == dict.fromkeys(expected, API)


def test_a_version_is_left_before_the_catalog_knows_that_its_last_pod_is_stopping():
    """Envoy has one set of clusters for all addresses of a routed service."""
    choose_version(agent := agent_of_pod(), listed(2))
    upstreams = snapshot_after(agent, [SERVICE.host], PODS, [1]).upstreams
    routed = [each for each in upstreams if each.chain]
    assert [[endpoint.host for endpoint in each.endpoints] for each in routed] == [["10.0.0.1"]] * 2


def test_a_failover_comes_before_the_pods_of_other_versions():
    choose_version(agent := agent_of_pod(), failover=["db"])
    assert set(first_choice(agent).values()) == {"db"}


@pytest.mark.parametrize("public", [(), ((80, "tcp"),)])
def test_a_routed_call_uses_the_port_of_an_unrouted_one(public):
    pods = [pod(1, "api"), pod(2, "api", public=public)]
    assert "2:80" in first_choice(agent_of_pod(), pods)
    choose_version(agent := agent_of_pod(), listed(2))
    assert first_choice(agent, pods) == {"2:80": API}


@pytest.mark.parametrize("is_routed", [False, True])
def test_only_the_calls_to_a_public_port_are_marked(is_routed):
    agent, pods = agent_of_pod(), [pod(1, "api"), pod(2, "api", public=((80, "tcp"),))]
    if is_routed:
        choose_version(agent, listed(1), listed(2))
    upstreams = snapshot_after(agent, [SERVICE.host], pods).upstreams
    clusters = [cluster for upstream in upstreams for cluster in upstream.clusters.values()]
    marks = {(it.host, it.is_marked) for cluster in clusters for it in cluster.endpoints}
    assert marks == {("10.0.0.1", False), ("10.0.0.2", True)}


@pytest.mark.parametrize("is_routed", [False, True])
def test_each_pod_of_a_service_must_show_its_own_identity(is_routed):
    agent = agent_of_pod()
    if is_routed:
        choose_version(agent, listed(2))
    found = first_choice(agent, [*PODS, pod(3, "canary")], [1, 2, 3])
    assert found == {"1:80": API, "2:80": API, "3:80": "canary--shop"}


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ([FAILED_NODE], [], {"2:80"}),
        ([FAILED_NODE], [FAILED_NODE], {"1:80", "2:80"}),
        ([{"CheckID": "service:api", "Status": "critical"}], [], {"1:80", "2:80"}),
    ],
)
def test_a_pod_on_a_failed_node_gets_no_call_while_another_is_ready(first, second, expected):
    agent = agent_of_pod()
    agent.set(HEALTH, [listed(1, *first), listed(2, *second)])
    assert set(first_choice(agent)) == expected


@pytest.mark.parametrize("affinity", ["None", "ClientIP"])
@pytest.mark.parametrize("check_id", ["_node_maintenance:cluster", "_service_maintenance:a"])
@pytest.mark.parametrize(
    ("taken_out", "expected"), [({1}, {"2:80"}), ({2}, {"1:80"}), ({1, 2}, set())]
)
def test_a_service_leads_to_no_pod_in_maintenance(affinity, check_id, taken_out, expected):
    agent, check = agent_of_pod(), {"CheckID": check_id, "Status": "critical"}
    agent.set(HEALTH, [listed(it, check) if it in taken_out else listed(it) for it in (1, 2)])
    assert set(first_choice(agent, sessionAffinity=affinity)) == expected


def test_session_affinity_gives_each_caller_one_pod():
    choices = (
        first_choice(agent_of_pod(), caller=caller, sessionAffinity="ClientIP")
        for caller in range(9, 20)
    )
    assert set(map(tuple, choices)) == {("1:80",), ("2:80",)}


@pytest.mark.parametrize(("failed", "other"), [(1, 2), (2, 1)])
def test_session_affinity_keeps_no_caller_on_a_failed_node(failed, other):
    agent = agent_of_pod()
    agent.set(HEALTH, [listed(failed, FAILED_NODE), listed(other)])
    assert first_choice(agent, sessionAffinity="ClientIP") == {f"{other}:80": API}


def test_a_first_call_reaches_the_services_pods_while_the_servers_are_down():
    agent = agent_of_pod()
    for path in (CHAIN, HEALTH):
        agent.set(path, AgentRefusal(500, "No cluster leader"))
    assert first_choice(agent) == {"1:80": API, "2:80": API}


@pytest.mark.parametrize(
    ("calls", "services", "reads_topology"),
    [([], set(), False), ([SERVICE.host], {API}, False), (["240.0.0.7"], {"db"}, True)],
)
def test_the_agent_is_asked_only_about_the_called_services(calls, services, reads_topology):
    snapshot = snapshot_after(agent := agent_of_pod(), calls)
    paths = {request.split()[1] for request, _ in agent.requests}
    named = {path.rpartition("/")[2] for path in paths} & {API, "db", "mq"}
    assert (named, {each.name for each in snapshot.upstreams}) == (services, services)
    assert (TOPOLOGY in paths) == reads_topology
