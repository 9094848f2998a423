"""Which calls of a unit go to its proxy, which of them wait, and where its program is called."""

import socket
from ipaddress import ip_address

import msgspec
import pytest
from msgspec.structs import replace
from support.mesh.authority import DOMAIN

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.config_entries import MeshSettings
from lictor.connect.firewall.connections import InetSocket
from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.proxycfg.snapshot import Address, Cluster, Endpoint, Leaf, Snapshot, Upstream
from lictor.connect.units.model import Member, Place, Table, Unit
from lictor.connect.units.reach import (
    Peer,
    awaited_hosts,
    local_peers,
    neighbors_of,
    redirected_for,
)
from lictor.connect.units.rules import Redirected
from lictor.run.container.instance import application_host, listening_addresses, missing_listener

WEB = Unit(container="web", name="web", networks=("front",))
DB = Unit(container="db", name="db", protocol="tcp", port=80, closed=(82,))
HERE, VIRTUAL = "10.0.1.2", "240.0.0.1"
RUNNING = Table(
    places=(
        Place("front", HERE, 80, "db", DB.proxy_id),
        Place("back", "10.0.2.2", 80, "db", DB.proxy_id),
    ),
    members=(
        Member(
            service="db",
            proxy_id=DB.proxy_id,
            addresses=(("back", "10.0.2.2"), ("front", HERE)),
            port=80,
        ),
    ),
)
GONE = Table(places=(Place("front", HERE, 80, "db", ""),))


def snapshot(table, *listed, protocol="tcp", **changes):
    """The snapshot of ``web``, whose catalog has the proxy IDs ``listed`` for ``db``."""
    endpoints = tuple(
        Endpoint(host="10.9.9.9", port=1, identity="", service_id=id_) for id_ in listed
    )
    upstream = Upstream(
        name="db",
        bind=Address(host="", port=0),
        protocol=protocol,
        clusters={"db": Cluster(name="db", sni="", endpoints=endpoints)},
        order=("db",),
        virtual_addresses=(VIRTUAL,),
    )
    upstreams = neighbors_of(WEB, table).applied(
        upstream, ServiceIdentity(DOMAIN, "dc1", "web"), "web"
    )
    leaf = Leaf(uri="", serial="", cert_pem="", key_pem="", valid_after="", valid_before="")
    names = {"proxy_id": "web", "service": "web", "datacenter": "dc1", "trust_domain": DOMAIN}
    whole = Snapshot(version=1, roots_pem=(), leaf=leaf, upstreams=tuple(upstreams), **names)
    return replace(whole, **changes)


def test_a_caller_uses_the_network_that_it_shares():
    neighbors = neighbors_of(WEB, RUNNING)
    assert Neighbors.parse(msgspec.json.encode(neighbors).decode()) == neighbors
    assert [container.hosts for container in neighbors.containers["db"]] == [(HERE,)]
    assert neighbors.sidecars == {DB.proxy_id: Address(host=HERE, port=21000)}
    assert neighbors_of(replace(WEB, networks=("other",)), RUNNING) == Neighbors()


def test_only_a_neighbor_of_the_built_in_proxy_is_one_hop_away():
    neighbors = neighbors_of(WEB, RUNNING)
    (peer,) = local_peers(neighbors, {DB.proxy_id: Peer(0, DB)}).values()
    assert {80, 82, 15006} <= {*peer.closed}
    for unit in (None, replace(DB, protocol="grpc")):
        assert local_peers(neighbors, {DB.proxy_id: Peer(0, unit)}) == {}


@pytest.mark.parametrize(
    ("known", "peer", "awaited"),
    [
        (snapshot(RUNNING, DB.proxy_id), Peer(0, DB, "tcp"), ()),
        (snapshot(RUNNING, DB.proxy_id), Peer(0, DB), (HERE,)),
        (snapshot(RUNNING, DB.proxy_id), Peer(0), (HERE,)),
        (snapshot(GONE, DB.proxy_id), Peer(0, DB, "tcp"), (HERE,)),
        (snapshot(RUNNING, DB.proxy_id, protocol="http"), Peer(0, DB, "tcp"), (HERE,)),
        (snapshot(RUNNING, DB.proxy_id, protocol="http"), Peer(3, DB, "http"), ()),
        (snapshot(RUNNING, "a removed container"), Peer(0, DB, "tcp"), (HERE,)),
        (snapshot(RUNNING, "on another host"), Peer(3, DB, "tcp"), ()),
        (snapshot(RUNNING), Peer(3, DB, "tcp"), (HERE, VIRTUAL)),
        (snapshot(RUNNING), Peer(40, DB, "tcp"), (HERE, VIRTUAL)),
        (snapshot(RUNNING), Peer(91), ()),
    ],
)
def test_a_call_to_a_new_container_waits_until_it_can_be_carried(known, peer, awaited):
    assert awaited_hosts(known, neighbors_of(WEB, RUNNING), {DB.proxy_id: peer}) == awaited


@pytest.mark.parametrize(
    ("known", "is_redirected", "places"),
    [
        (snapshot(RUNNING), True, ()),
        (snapshot(GONE, "a replica"), False, ((HERE, 80),)),
        (snapshot(GONE), False, ()),
        (
            snapshot(Table(places=(replace(GONE.places[0], is_hidden=True),)), "a replica"),
            False,
            (),
        ),
    ],
)
def test_an_address_is_redirected_only_where_the_mesh_answers_for_it(known, is_redirected, places):
    redirected = redirected_for(known, add=(), omit=())
    assert (HERE in redirected.networks, redirected.places) == (is_redirected, places)


def test_restrictions_and_destinations_bring_outside_calls_to_the_proxy():
    only_mesh = msgspec.convert({"TransparentProxy": {"MeshDestinationsOnly": True}}, MeshSettings)
    assert redirected_for(snapshot(GONE, mesh=only_mesh), add=(), omit=()) == Redirected()
    outside = [Address(host="192.0.2.7", port=5432), Address(host="pay.example", port=443)]
    upstreams = tuple(Upstream(name="pay", bind=at, external=at) for at in outside)
    redirected = redirected_for(snapshot(GONE, upstreams=upstreams), add=(), omit=())
    assert redirected == Redirected(("240.0.0.0/4", "192.0.2.7"), (443,))


def listener(host, port=80, **fields):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    id_ = port.to_bytes(2) + bytes(2) + ip_address(host).packed.ljust(44, b"\0")
    return InetSocket(family, id_, **fields)


@pytest.mark.parametrize(
    ("listeners", "listening", "host"),
    [
        ([listener("0.0.0.0")], ["10.0.0.2", "10.0.1.2"], "10.0.0.2"),
        ([listener("::")], ["10.0.0.2", "10.0.1.2", "fd00::2"], "10.0.0.2"),
        ([listener("::", is_ipv6_only=True)], ["fd00::2"], "fd00::2"),
        ([listener("127.0.0.1"), listener("10.0.1.2")], ["10.0.1.2"], "10.0.1.2"),
        ([listener("::1")], [], "::1"),
    ],
)
def test_the_program_sees_loopback_only_if_it_listens_only_there(listeners, listening, host):
    addresses = ["10.0.0.2", "10.0.1.2", "fd00::2"]
    assert listening_addresses(listeners, addresses) == listening
    assert application_host(listeners, addresses) == host


def test_a_check_names_the_port_at_which_the_program_listens():
    others = [listener("::", 21000), listener("127.0.0.11", 40000)]
    assert "lictor.port: none" in missing_listener(6379, others)
    output = missing_listener(6379, [*others, listener("0.0.0.0", 26379)])
    assert ("26379" in output, "21000" in output, "none" in output) == (True, False, False)
