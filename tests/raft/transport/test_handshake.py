"""Who may speak: the key is proved by both sides, and both know what is spoken afterwards."""

from contextlib import nullcontext
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.raft_cluster import StaticKeyring

from lictor.raft.transport.frames import (
    Challenge,
    Hello,
    KeyWelcome,
    Proof,
    Refused,
    SnapshotChunk,
    Welcome,
)
from lictor.raft.transport.handshake import Handshake, Rejected, Versions
from lictor.runtime.rejections import Reason

OLD, NEW, ODD = b"o" * 32, b"n" * 16, b"x" * 24


def make_handshake(*keys, seed=1, cluster="dc1", purpose="raft", **settings):
    keyring = StaticKeyring(*keys) if keys else None
    settings.setdefault("versions", Versions(1, 1))
    return Handshake(purpose=purpose, cluster=cluster, rng=Random(seed), keys=keyring, **settings)


def meet(opens, accepts, *, to=2):
    """Have both talk until it is over; returns the version both ends believe in."""
    opening = opens.open(sender=1, to=to, address="10.0.0.1:8300")
    accepting = accepts.accept(2)
    reply = opening.hello
    while reply is not None:
        answer = accepting.answer(reply)
        reply = opening.answer(answer)
    assert accepting.hello == opening.hello
    assert opening.version == accepting.version
    return opening.version


def refused(opens, accepts, **how):
    with pytest.raises(Rejected) as caught:
        meet(opens, accepts, **how)
    return caught.value.reason


def test_without_keys_a_name_is_enough():
    assert meet(make_handshake(), make_handshake(seed=2)) == 1


def test_with_a_key_both_sides_authenticate():
    assert meet(make_handshake(OLD), make_handshake(OLD, seed=2)) == 1


@pytest.mark.parametrize(
    ("opens", "accepts"),
    [
        ((OLD,), (OLD, NEW)),  # the new one is installed here and there ...
        ((OLD, NEW), (NEW, OLD)),  # ... then used ...
        ((NEW, OLD), (NEW,)),  # ... and the old one is removed
    ],
)
def test_no_step_of_a_rotation_keeps_members_apart(opens, accepts):
    assert meet(make_handshake(*opens), make_handshake(*accepts, seed=2)) == 1
    assert meet(make_handshake(*accepts), make_handshake(*opens, seed=2)) == 1


@pytest.mark.parametrize(
    ("opens", "accepts"),
    [
        (make_handshake(OLD), make_handshake(NEW, seed=2)),  # another key
        (make_handshake(), make_handshake(OLD, seed=2)),  # none
        (make_handshake(OLD), make_handshake(seed=2)),  # a server that is none of ours
        (
            make_handshake(OLD, NEW),
            make_handshake(ODD, NEW, seed=2),
        ),  # theirs is proved by a key we lack
    ],
)
def test_the_handshake_fails_without_a_common_key(opens, accepts):
    assert refused(opens, accepts) is Reason.KEY


def test_encryption_can_be_brought_in_step_by_step():
    # as for gossip: first everybody gets the key and asks nobody, then proves, then asks
    easy = {"ask": False, "insist": False}
    assert meet(make_handshake(OLD, **easy), make_handshake(seed=2)) == 1
    assert meet(make_handshake(), make_handshake(OLD, seed=2, **easy)) == 1
    assert (
        meet(make_handshake(OLD, insist=True, ask=False), make_handshake(OLD, seed=2, **easy)) == 1
    )
    assert refused(make_handshake(ODD, **easy), make_handshake(OLD, seed=2, **easy)) is Reason.KEY


def test_a_proof_cannot_be_replayed_or_reused_for_another_purpose():
    ours, theirs = make_handshake(OLD), make_handshake(OLD, seed=2)
    opening, accepting = ours.open(sender=1, to=2), theirs.accept(2)
    challenge = accepting.answer(opening.hello)
    proof = opening.answer(challenge)
    again = theirs.accept(2)
    again.answer(opening.hello)  # the same words, another nonce
    with pytest.raises(Rejected):
        again.answer(proof)
    with pytest.raises(Rejected):  # what the server said is no answer to it
        accepting.answer(Proof(challenge.proof))
    with pytest.raises(Rejected):
        make_handshake(OLD, purpose="rpc").open(sender=1, to=2).answer(challenge)


@pytest.mark.parametrize(
    "change", [{"sender": 3}, {"to": 4}, {"address": "10.6.6.6:1"}, {"newest": 9}, {"nonce": ODD}]
)
def test_a_proof_covers_every_field_of_the_hello(change):
    opening, accepting = (
        make_handshake(OLD).open(sender=1, to=2),
        make_handshake(OLD, seed=2).accept(2),
    )
    hello = opening.hello
    fields = {name: getattr(hello, name) for name in hello.__struct_fields__} | change
    challenge = accepting.answer(Hello(**fields))  # modified in transit
    with pytest.raises(Rejected) as caught:
        opening.answer(challenge)
    assert caught.value.reason is Reason.KEY


def test_nonces_differ_and_do_not_show_the_rng():
    one = make_handshake(OLD)
    nonces = {one.nonce() for _ in range(100)}
    assert len(nonces) == 100
    assert make_handshake(OLD).nonce() != make_handshake(NEW).nonce()
    assert Random(1).randbytes(32) not in nonces


@pytest.mark.parametrize(
    ("one", "other", "spoken"),
    [((1, 1), (1, 2), 1), ((1, 2), (1, 3), 2), ((2, 3), (1, 2), 2), ((4, 4), (4, 4), 4)],
)
def test_the_newest_common_version_is_negotiated(one, other, spoken):
    here, there = (make_handshake(versions=Versions(*each)) for each in (one, other))
    assert meet(here, there) == meet(there, here) == spoken


def test_without_a_common_version_both_ranges_are_named():
    opens, accepts = (
        make_handshake(versions=Versions(3, 3)),
        make_handshake(versions=Versions(1, 2)),
    )
    with pytest.raises(Rejected, match="it speaks version 3, this side speaks versions 1 to 2"):
        meet(opens, accepts)


def test_a_version_that_was_not_offered_is_not_spoken():
    with pytest.raises(Rejected, match="they chose version 7; this side speaks version 1"):
        make_handshake().open().answer(Welcome(7))


def test_an_unauthenticated_peer_learns_only_that_a_key_is_needed():
    acceptor = make_handshake(OLD)
    raw_peer = Hello("dc1", 1, 99, "", 7, 9)  # the member and the version are wrong, too
    with pytest.raises(Rejected, match=r"^a gossip key is needed here$"):
        acceptor.accept(2).answer(raw_peer)


def test_a_wrong_cluster_or_member_is_rejected():
    assert refused(make_handshake(cluster="dc2"), make_handshake()) is Reason.CLUSTER
    assert refused(make_handshake(OLD), make_handshake(OLD, seed=2), to=3) is Reason.MEMBER


def test_a_refusal_ends_the_handshake():
    with pytest.raises(Rejected, match="refused: not ready"):
        make_handshake().open().answer(Refused("not ready"))


controls = st.one_of(
    st.builds(
        Hello,
        st.text(max_size=300),
        st.integers(-1, 2**64 - 1),
        st.integers(0, 3),
        st.text(max_size=300),
        st.integers(-1, 2**40),
        st.integers(-1, 2**40),
        st.binary(max_size=70),
    ),
    st.builds(Challenge, st.binary(max_size=70), st.binary(max_size=40)),
    st.builds(Proof, st.binary(max_size=40)),
    st.just(SnapshotChunk(0, 0, b"")),
)


@settings(derandomize=True, max_examples=200)
@given(st.lists(controls, max_size=4))
def test_arbitrary_input_never_completes_the_handshake(words):
    accepting = make_handshake(OLD).accept(2)
    for word in words:
        try:
            assert not isinstance(accepting.answer(word), Welcome)
        except Rejected:
            return


@pytest.mark.parametrize(("ours", "is_refused"), [(0, False), (5, False), (6, True)])
def test_cluster_ids_are_compared_once_both_are_known(ours, is_refused):
    known = [0]
    opening = make_handshake(cluster_id=lambda: 5).open()
    accepting = make_handshake(seed=2, cluster_id=lambda: known[0]).accept()
    assert opening.answer(accepting.answer(opening.hello)) is None
    known[0] = ours
    with pytest.raises(Rejected) if is_refused else nullcontext():
        accepting.check_cluster()


@pytest.mark.parametrize("gossip_keys", [(), (OLD,)])
@given(*[st.lists(st.sampled_from(["", "a", "b"]), min_size=1, unique=True)] * 2)
def test_each_side_that_requires_the_server_key_gets_proof_of_a_shared_secret(
    gossip_keys, opener, acceptor
):
    opens = make_handshake(*gossip_keys, server_key=lambda: opener)
    accepts = make_handshake(*gossip_keys, seed=2, server_key=lambda: acceptor)
    if set(opener) & set(acceptor):
        assert meet(opens, accepts) == 1
    else:
        assert refused(opens, accepts) is Reason.KEY


def test_a_proof_of_the_server_key_is_neither_replayed_nor_reflected():
    member = make_handshake(server_key=lambda: ["a"])
    opening, first, second = member.open(sender=1, to=2), member.accept(2), member.accept(2)
    proof = opening.answer(first.answer(opening.hello))
    second.answer(opening.hello)
    with pytest.raises(Rejected):
        second.answer(proof)
    with pytest.raises(Rejected):
        opening.answer(KeyWelcome(1, proof.proofs))
    assert opening.answer(first.answer(proof)) is None
