"""A ticket is good with every worker of a proxy, for as long as its leaf and roots are."""

import _ssl
from secrets import token_bytes

import pytest
from msgspec.structs import replace
from support.mesh.authority import authority, uri
from support.mesh.worker import PUBLIC, Peer, WorkerHarness, client_context, snapshot

from lictor.connect.proxy.tls.openssl import KNOWN
from lictor.connect.proxy.tls.tickets import TicketKeys
from lictor.connect.proxycfg.snapshot import Policy

SNAPSHOT = snapshot(authority().leaf(uri("db")))
RENEWED = snapshot(authority().leaf(uri("db")))
MORE_ROOTS = replace(SNAPSHOT, roots_pem=SNAPSHOT.roots_pem * 2)

in_reach = pytest.mark.skipif(
    not KNOWN or not hasattr(_ssl, "__file__"), reason="OpenSSL is hidden in this Python"
)


def call_both(giving, taking):
    """Get a ticket from a worker configured with ``giving``; present it to one with ``taking``."""
    one, other = WorkerHarness(giving), WorkerHarness(taking)
    context = client_context(authority().leaf(uri("web")))
    first = Peer(one, one.io.call(PUBLIC), context).go_on()
    one.applications[0].send(b"with the ticket")
    session = first.go_on().tls.session
    assert session.has_ticket
    return Peer(other, other.io.call(PUBLIC), context, session=session).go_on()


@in_reach
def test_a_ticket_of_one_worker_is_good_with_another():
    keys = TicketKeys(token_bytes)
    later = replace(SNAPSHOT, version=2)
    peer = call_both(keys.put_into(SNAPSHOT), keys.put_into(later))
    assert peer.tls.session_reused
    assert not peer.cut_off


@in_reach
def test_a_resumed_peer_is_authorized_by_the_other_worker():
    keys = TicketKeys(token_bytes)
    peer = call_both(keys.put_into(SNAPSHOT), keys.put_into(replace(SNAPSHOT, policy=Policy())))
    assert peer.tls.session_reused
    assert peer.cut_off


@pytest.mark.parametrize("changes", [[RENEWED], [MORE_ROOTS], [MORE_ROOTS, SNAPSHOT]])
def test_it_does_not_outlive_leaf_or_roots(changes):
    keys = TicketKeys(token_bytes)
    before, *_, after = (keys.put_into(each) for each in (SNAPSHOT, *changes))
    peer = call_both(before, after)
    assert not peer.tls.session_reused
    assert not peer.cut_off


def test_it_is_no_good_with_another_proxy_of_the_service():
    ours, theirs = (TicketKeys(token_bytes).put_into(SNAPSHOT) for _ in range(2))
    assert not call_both(ours, theirs).tls.session_reused
    assert not call_both(SNAPSHOT, SNAPSHOT).tls.session_reused


def test_the_keys_are_not_shown():
    with_keys = TicketKeys(token_bytes).put_into(SNAPSHOT)
    assert repr(with_keys.leaf.ticket_keys) not in repr(with_keys)
