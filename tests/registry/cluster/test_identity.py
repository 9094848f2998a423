"""Which refused agents the doctor is told about."""

import pytest
from support.manual_clock import ManualClock

from lictor.registry.cluster.consul_members import ConsulFilter
from lictor.registry.cluster.identity import ClusterIdentity
from lictor.registry.membership.events import Member, MemberChange, MemberEvent, MemberStatus

LAN, WAN = "127.0.0.2", "127.0.1.2"
CONSUL = {"role": "consul", "dc": "dc1", "port": "8300"}
LICTOR = CONSUL | {"raft_id": "7"}


def member(name, address, tags, status=MemberStatus.ALIVE):
    return Member(name, address, 8301, tags, status)


@pytest.fixture
def identity():
    made = ClusterIdentity(ManualClock(), None)
    made.of_raft = lambda: 1
    return made


def refuse(identity, name, address):
    assert ConsulFilter(identity.report).refusal([member(name, address, CONSUL)])


@pytest.mark.parametrize("is_refused_first", [True, False])
@pytest.mark.parametrize(
    ("name", "address", "stays"),
    [("h1", LAN, False), ("h1.dc1", LAN, False), ("h1.dc2", LAN, True), ("h1.dc1", WAN, True)],
)
def test_a_host_that_has_joined_is_no_longer_foreign(
    identity, is_refused_first, name, address, stays
):
    if is_refused_first:
        refuse(identity, name, address)
        assert identity.foreign_agents()
    identity.observe(MemberEvent(MemberChange.JOIN, member("h1", LAN, identity.tagged(LICTOR))))
    if not is_refused_first:
        refuse(identity, name, address)
    assert bool(identity.foreign_agents()) == stays


@pytest.mark.parametrize(
    ("tags", "status", "stays"),
    [
        (LICTOR, MemberStatus.ALIVE, False),
        (LICTOR, MemberStatus.FAILED, True),
        (CONSUL, MemberStatus.ALIVE, True),
    ],
)
def test_a_server_in_the_wan_pool_is_not_foreign_at_its_address_there(
    identity, tags, status, stays
):
    refuse(identity, "h1.dc1", WAN)
    identity.wan_members = lambda: [member("h1.dc1", WAN, tags, status)]
    assert bool(identity.foreign_agents()) == stays
