"""A container's sidecar as the callee: its other ports, and the address that the program sees."""

import pytest
from support.mesh.authority import authority, uri
from support.mesh.http_callee import READING, answered, get
from support.mesh.worker import ALLOW_WEB, PUBLIC, Peer, WorkerHarness, client_context, snapshot

from lictor.connect.firewall.sources import stand_in
from lictor.connect.proxycfg.snapshot import Address, OwnContainer, Policy, Public, Rule

INBOUND = Address(host="0.0.0.0", port=15006)
DECLARED, OTHER = (Address(host="10.0.0.1", port=it) for it in (80, 81))
CONTAINER = OwnContainer(inbound=INBOUND, addresses=("10.0.0.1", "172.18.0.2"))
WITH_PERMISSIONS = Rule(source="web", destination="db", permissions=(READING,))


def callee(rule=ALLOW_WEB, protocol="http", **changes):
    public = Public(bind=PUBLIC, app=DECLARED, protocol=protocol) if protocol else None
    given = {"policy": Policy(rules=(rule,)), "public": public, "container": CONTAINER} | changes
    world = WorkerHarness(snapshot(authority().leaf(uri("db")), **given))
    world.io.outside[DECLARED] = world.io.outside[OTHER] = world.applications.append
    world.io.original_destination = lambda one: getattr(one, "original", None)
    return world


def connect(world, listener=INBOUND, original=OTHER, caller="10.0.7.7"):
    end = world.io.call(listener)
    accepted = world.io.listeners[listener].waiting[-1]
    accepted.original, accepted.peer = original, Address(host=caller, port=4000)
    return end


def call(world, *arguments, **options):
    context = client_context(authority().leaf(uri("web")))
    return Peer(world, connect(world, *arguments, **options), context).pump()


@pytest.mark.parametrize("protocol", ["tcp", "http", ""])
def test_another_port_is_relayed_until_a_deny(protocol):
    world = callee(protocol=protocol)
    peer = call(world).send(b"\0not http")
    assert (world.applications[0].read(), world.io.last_source) == (b"\0not http", "127.128.7.7")
    world.change(policy=Policy())
    assert peer.pump().cut_off


@pytest.mark.parametrize(
    "rule", [WITH_PERMISSIONS, Rule(source="*", destination="*", action="deny")]
)
def test_only_a_plain_allow_opens_another_port(rule):
    world = callee(rule)
    assert (call(world).cut_off, world.applications) == (True, [])


def test_a_call_that_the_kernel_did_not_redirect_goes_nowhere():
    world = callee()
    assert (call(world, original=None).cut_off, world.applications) == (True, [])


def test_permissive_mode_opens_no_other_port():
    world = callee(mutual_tls_mode="permissive")
    connect(world).send(get())
    world.settle()
    assert world.applications == []


def test_the_requests_of_two_callers_share_no_connection_to_the_application():
    world, sources = callee(), []
    for caller in ("10.0.0.5", "172.18.0.6", "10.0.0.5"):
        peer = call(world, PUBLIC, None, caller).send(get())
        number = int(caller != "10.0.0.5")
        assert world.applications[number].read().startswith(b"GET")
        answered(world, peer, number=number)
        sources.append(world.io.last_source)
    assert (sources[:2], len(world.applications)) == (["127.128.0.5", "127.129.0.6"], 2)


@pytest.mark.parametrize(
    ("caller", "application"),
    [("192.0.2.1", "10.0.0.1"), ("fd00::1", "10.0.0.1"), ("10.0.0.2", "fd00::2")],
)
def test_only_an_ipv4_neighbor_has_a_stand_in(caller, application):
    assert not stand_in(caller, application, CONTAINER.addresses)
