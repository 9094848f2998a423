"""A session ticket is valid with the worker that issued it, until its leaf or roots change."""

import pytest
from support.mesh.authority import authority, uri
from support.mesh.worker import PUBLIC, Peer, WorkerHarness, client_context, snapshot

SNAPSHOT = snapshot(authority().leaf(uri("db")))


def present_ticket(issuer, receiver, **changes):
    """Get a ticket from ``issuer``; present it to ``receiver`` after a snapshot change."""
    context = client_context(authority().leaf(uri("web")))
    first = Peer(issuer, issuer.io.call(PUBLIC), context).pump()
    issuer.applications[0].send(b"with the ticket")
    session = first.pump().tls.session
    assert session.has_ticket
    receiver.change(**changes)
    return Peer(receiver, receiver.io.call(PUBLIC), context, session=session).pump()


@pytest.mark.parametrize(
    ("changes", "is_resumed"),
    [
        ({}, True),
        ({"leaf": authority().leaf(uri("db"))}, False),
        ({"roots_pem": SNAPSHOT.roots_pem * 2}, False),
    ],
)
def test_a_ticket_does_not_outlive_the_leaf_or_the_roots(changes, is_resumed):
    worker = WorkerHarness(SNAPSHOT)
    peer = present_ticket(worker, worker, **changes)
    assert peer.tls.session_reused is is_resumed
    assert not peer.cut_off


def test_another_worker_answers_a_ticket_with_a_full_handshake():
    peer = present_ticket(WorkerHarness(SNAPSHOT), WorkerHarness(SNAPSHOT))
    assert not peer.tls.session_reused
    assert not peer.cut_off
