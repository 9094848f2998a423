"""Where the calls of a labelled container to its neighbors go."""

import msgspec
import pytest
from support.mesh.agent import chain, in_virtual_time
from support.mesh.watching import Following, agent_of_web, instance, registration

from lictor.connect.proxy.http.interfaces import NO_TIMEOUT
from lictor.connect.proxy.http.routing import RouteTable
from lictor.connect.proxy.policy.transparent import Destination, Destinations
from lictor.connect.proxycfg.neighbors import (
    NEIGHBORS,
    OWN_ADDRESSES,
    Backend,
    Neighbors,
    ProxyFrontend,
)
from lictor.connect.proxycfg.snapshot import Address, Neighbor

ONE, TWO, VIRTUAL = "10.0.0.1", "10.0.0.2", "240.0.0.9"
MAINTENANCE = {"CheckID": "_service_maintenance:db", "Status": "critical"}


def snapshot_of(statuses=("passing", "passing"), routes=None, behind=(), **fields):
    """The snapshot of ``web``, beside two containers of ``db`` whose declared port is 80."""
    fields = {"port": 80, "other_ports": (81,), "public": (82,)} | fields
    hosts = {"db-1": ONE, "db-2": TWO}
    containers = (
        Neighbor(proxy_id=id_, hosts=(at, f"10.0.1.{int(at[-1]) + 5}"), **fields)
        for id_, at in hosts.items()
    )
    neighbors = Neighbors(
        {"db": tuple(Address(host=at, port=80) for at in (ONE, TWO, "10.0.0.3") if fields["port"])},
        {id_: Address(host=at, port=21000) for id_, at in hosts.items()},
        {"db": tuple(containers)},
        {"db": behind},
    )
    own = registration(**{NEIGHBORS: msgspec.json.encode(neighbors).decode(), OWN_ADDRESSES: ""})
    own["Proxy"] |= {"Mode": "transparent", "Upstreams": []}
    instances = [instance("db", number, it) for number, it in enumerate(statuses, 1)]
    for each, status in zip(instances, statuses, strict=True):
        each["Checks"] = [MAINTENANCE] if status == "maintenance" else each["Checks"]
    routes = routes or chain("db")
    routes["Chain"]["AutoVirtualIPs"] = [VIRTUAL]
    agent = agent_of_web()
    agent.set("/v1/agent/service/web-sidecar-proxy", own)
    agent.set("/v1/internal/ui/service-topology/web", {})
    agent.set("/v1/discovery-chain/db", routes)
    agent.set("/v1/health/connect/db", instances)
    agent.set("/v1/health/connect/spare", [instance("spare", 9)])

    async def main():
        async with Following(agent) as following:
            return following.newest

    return in_virtual_time(main)


def first_choice(snapshot, host, port):
    """The addresses that a call may be sent to at its first attempt."""
    upstreams = {f"db/{each.part}": each for each in snapshot.upstreams}
    found = Destinations(upstreams, mesh_only=False).of(Address(host=host, port=port))
    if found == Destination():
        return "passthrough"
    endpoints = [found.instance] if found.instance else upstreams[found.upstream].endpoints
    assert all(each.identity.endswith(("/db", "/spare")) for each in endpoints)
    best = min((each.priority for each in endpoints), default=0)
    return [f"{each.host[-1]}:{each.port}" for each in endpoints if each.priority == best]


@pytest.mark.parametrize(
    ("statuses", "at_address", "at_name"),
    [
        ("passing passing", ["1:21000"], ["1:21000", "2:21000"]),
        ("warning passing", ["1:21000"], ["1:21000", "2:21000"]),
        ("critical passing", ["2:21000"], ["2:21000"]),
        ("critical critical", ["1:21000"], ["1:21000", "2:21000"]),
        ("critical", ["1:21000"], ["1:21000"]),
        ("maintenance critical", [], ["2:21000"]),
    ],
)
def test_health_chooses_among_containers_and_never_cuts_off_all(statuses, at_address, at_name):
    snapshot = snapshot_of(statuses.split())
    assert first_choice(snapshot, ONE, 80) == at_address
    assert first_choice(snapshot, VIRTUAL, 80) == first_choice(snapshot, "10.0.0.3", 80) == at_name
    assert first_choice(snapshot, ONE, 81) == ["1:81"]


@pytest.mark.parametrize(
    ("is_declared", "failover", "expected"),
    [(True, [], ["2:80"]), (True, ["spare"], ["1:21000"]), (False, ["spare"], ["2:80"])],
)
def test_kubernetes_chooses_a_services_pods_unless_routes_apply(is_declared, failover, expected):
    front = ProxyFrontend(
        (Address(host="10.96.0.1", port=8000),), (Backend("db-2", TWO, 80),), is_declared
    )
    snapshot = snapshot_of(
        ["passing", "critical"], chain("db", failover=failover), (front,), port=0
    )
    assert first_choice(snapshot, "10.96.0.1", 8000) == expected
    assert first_choice(snapshot, TWO, 80) == ["2:80"]


def test_a_call_stays_in_the_network_of_the_address_that_was_dialed():
    assert first_choice(snapshot_of(), "10.0.1.6", 80) == ["6:21000"]


def test_a_failover_target_comes_before_a_critical_container():
    snapshot = snapshot_of(["critical"], chain("db", failover=["spare"]))
    assert first_choice(snapshot, ONE, 80) == ["1:9"]


@pytest.mark.parametrize(
    "given", [{"is_balanced": True}, {"routes": chain("db", splits=[("db", 100)])}]
)
def test_a_label_or_a_route_balances_only_the_declared_port(given):
    snapshot = snapshot_of(**given)
    assert first_choice(snapshot, ONE, 80) == ["1:21000", "2:21000"]
    assert first_choice(snapshot, ONE, 81) == ["1:81"]


@pytest.mark.parametrize(
    ("host", "port", "expected"),
    [
        (TWO, 80, ["2:80"]),
        (TWO, 9999, ["2:9999"]),
        (TWO, 82, "passthrough"),
        ("10.0.0.3", 81, "passthrough"),
        (VIRTUAL, 81, ["1:81", "2:81"]),
    ],
)
def test_without_a_declared_port_each_call_keeps_its_port(host, port, expected):
    assert first_choice(snapshot_of(port=0), host, port) == expected


def test_a_container_has_no_default_timeout():
    snapshot = snapshot_of(routes=chain("db", protocol="http"))
    actions = [RouteTable(it).action(None, None, None) for it in snapshot.upstreams if it.chain]
    assert {it.timeouts.response for it in actions} == {NO_TIMEOUT}
    assert snapshot.public.request_timeout == 0
