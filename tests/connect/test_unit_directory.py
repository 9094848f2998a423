"""A pod follows only the services that it calls."""

from ipaddress import ip_address, ip_network

import pytest
from support.pods import plan, pod, service

from lictor.connect.records import MeshAddresses
from lictor.connect.units.directory import IDLE_TIME, Called, Directory
from lictor.sync.pods.settings import unit_of

SERVICE, CALLER = "10.96.0.1", unit_of(pod(9, "client"), {})
PODS = [pod(1), pod(2), pod(3, "db")]
OTHERS = [
    MeshAddresses("legacy", ("240.0.0.7", "fd00::7")),
    MeshAddresses("pay", ports=(443,)),
    MeshAddresses("web--shop", ("240.0.0.1",)),
]
DIRECTORY = Directory(plan(PODS, [1, 2]).table, OTHERS)


def having_called(host, port=8000):
    called = Called()
    called.note(DIRECTORY, host, port, now=0)
    return called


def neighbors(called, directory=DIRECTORY):
    return directory.neighbors(CALLER, called.services(directory))


@pytest.mark.parametrize(
    ("host", "port", "in_kubernetes", "beyond"),
    [
        (SERVICE, 8000, {"web--shop"}, ()),
        ("240.0.0.1", 80, {"web--shop"}, ()),
        ("10.0.0.3", 443, {"db--shop"}, ()),
        ("240.0.0.7", 80, set(), ("legacy",)),
        ("192.0.2.1", 443, set(), ("pay",)),
        ("192.0.2.1", 80, set(), ()),
        ("240.10.0.5", 8000, set(), ()),
    ],
)
def test_a_pod_follows_only_what_it_calls(host, port, in_kubernetes, beyond):
    found = neighbors(having_called(host, port))
    assert (set(found.services), set(found.containers)) == (in_kubernetes, in_kubernetes)
    assert found.followed == beyond


def test_a_service_is_followed_until_it_has_been_idle():
    called = having_called(SERVICE)
    called.note(DIRECTORY, "10.0.0.3", 80, now=0)
    called.note(DIRECTORY, "10.0.0.3", 80, now=100)
    followed = []
    for now in (IDLE_TIME - 1, IDLE_TIME + 1, IDLE_TIME + 101):
        called.expire(now=now)
        followed.append(called.services(DIRECTORY))
    assert followed == [{"web--shop", "db--shop"}, {"db--shop"}, set()]


def test_a_service_is_followed_after_the_called_pod_has_gone():
    later = Directory(plan([pod(2)], [2]).table, ())
    assert having_called("10.0.0.1").services(later) == {"web--shop"}


def test_an_address_that_comes_to_mean_a_second_service_brings_that_along_until_it_is_idle():
    called = having_called(SERVICE)
    later = Directory(plan([*PODS, pod(4, "canary")], [1, 2, 4]).table, OTHERS)
    assert set(neighbors(called, later).containers) == {"web--shop", "canary--shop"}
    assert SERVICE not in later.hosts_of({"web--shop"})
    assert SERVICE in later.hosts_of(called.services(later))
    called.expire(now=IDLE_TIME + 1)
    assert called.services(later) == set()


@pytest.mark.parametrize("host", [SERVICE, "10.0.0.3", "240.0.0.7", "192.0.2.1"])
def test_a_new_service_changes_nothing_for_a_pod_that_does_not_call_it(host):
    table = plan([*PODS, pod(5, "new")], [1, 2], further=[service("new", "10.96.0.2", [5])]).table
    later = Directory(table, [*OTHERS, MeshAddresses("new--shop", ("240.0.0.8",))])
    called = having_called(host)
    assert later.services_at("10.96.0.2") == {"new--shop"}
    assert neighbors(called) == neighbors(called, later)
    assert (later.networks, later.ports) == (DIRECTORY.networks, DIRECTORY.ports)


def test_the_redirected_networks_have_every_host_and_nothing_that_is_no_address():
    odd = MeshAddresses("odd", ("db.example", "fe80::1%a }; flush ruleset"))
    directory = Directory(DIRECTORY.table, [*OTHERS, odd])
    assert (directory.hosts, directory.networks) == (DIRECTORY.hosts, DIRECTORY.networks)
    networks = [ip_network(each) for each in directory.networks]
    for host in (SERVICE, "10.0.0.3", "240.0.0.7", "fd00::7"):
        assert any(ip_address(host) in network for network in networks)
    assert not any(ip_address("192.0.2.1") in network for network in networks)


def test_a_new_virtual_address_changes_no_pods_rules():
    later = Directory(DIRECTORY.table, [*OTHERS, MeshAddresses("new", ("240.34.119.15",))])
    assert later.networks == DIRECTORY.networks
