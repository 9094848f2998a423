"""Which keys are admitted, and which servers may be removed."""

from itertools import product

import pytest

from lictor.registry.hosts import admission
from lictor.registry.hosts.admission import PeerKey, Use, refusal
from lictor.registry.hosts.removal import quorum_refusal
from lictor.registry.model.hosts import Host

ISSUED_ELSEWHERE = PeerKey("k")
CLIENT = PeerKey("k", is_marked=True)
ADOPTED_SERVER = PeerKey("k", server_of=frozenset({"dc1"}))
SERVER = ADOPTED_SERVER._replace(is_marked=True)


def record(*, server, datacenter="dc1"):
    return Host(name="a", datacenter=datacenter, server=server, key_id="k")


def admits(peer, use, host=None, *, is_removed=False, is_current=True):
    return not refusal(peer, use, host, is_removed=is_removed, is_current=is_current)


def test_a_removed_key_is_refused_everywhere():
    for peer, use, is_current in product((ISSUED_ELSEWHERE, CLIENT, SERVER), Use, (True, False)):
        assert not admits(peer, use, is_removed=True, is_current=is_current)


@pytest.mark.parametrize(
    ("peer", "use", "if_current", "if_outdated"),
    [
        (SERVER, Use.RAFT, False, True),
        (ADOPTED_SERVER, Use.RAFT, False, True),
        (SERVER, Use.SERVE_RPC, False, True),
        (ADOPTED_SERVER, Use.SERVE_RPC, False, True),
        (SERVER, Use.CALL_RPC, True, True),
        (CLIENT, Use.SERVE_RPC, False, False),
        (CLIENT, Use.SERVE_API, False, False),
        (ISSUED_ELSEWHERE, Use.SERVE_RPC, True, True),
        (ISSUED_ELSEWHERE, Use.SERVE_API, True, True),
        (ISSUED_ELSEWHERE, Use.RAFT, False, True),
    ],
)
def test_a_key_without_a_record(peer, use, if_current, if_outdated):
    assert admits(peer, use, is_current=True) == if_current
    assert admits(peer, use, is_current=False) == if_outdated


@pytest.mark.parametrize("use", Use)
def test_a_key_is_good_only_for_its_recorded_role_and_datacenter(use):
    assert admits(SERVER, use, record(server=True))
    assert not admits(SERVER, use, record(server=False))
    assert not admits(SERVER, use, record(server=True, datacenter="dc2"))
    assert admits(CLIENT, use, record(server=False)) == (use is not Use.RAFT)


def test_only_names_in_the_domain_are_those_of_servers():
    names = ["Server.DC1.a.b", "server.dc2.b", "server", "server.a.b", "client.dc3.a.b"]
    assert admission.server_datacenters(names, "a.b.") == {"dc1"}


@pytest.mark.parametrize(
    ("voters", "removed", "down", "allowed"),
    [
        (1, 0, set(), False),
        (2, 0, set(), True),
        (3, 0, {0}, True),
        (3, 0, {1}, False),
        (4, 0, {1}, True),
        (5, 0, {1}, True),
        (5, 0, {1, 2}, False),
        (3, 9, {1}, True),
    ],
)
def test_a_voter_is_removed_only_if_the_rest_has_a_quorum(voters, removed, down, allowed):
    names = {member: f"s{member}" for member in range(voters)}
    reason = quorum_refusal(names, [removed], working=names.keys() - down)
    assert (not reason) == allowed
    assert allowed or all(names[member] in reason for member in down)
