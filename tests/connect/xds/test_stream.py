"""The ADS state machine, in both variants of the protocol."""

import pytest

from lictor.connect.xds.resource import (
    CLUSTER,
    ENDPOINTS,
    EXTENSION,
    LISTENER,
    ROUTES,
    RUNTIME,
    SERVICES,
    Resource,
)
from lictor.connect.xds.stream import MAX_NAMES, Request, Stream, TooManyNames


def resources(**by_service):
    """``CDS="a1 b2"`` is the clusters a and b, in the versions 1 and 2."""
    found = {type_url: {} for type_url in SERVICES}
    for type_url, service in SERVICES.items():
        for word in by_service.get(service, "").split():
            found[type_url][word[0]] = Resource(word[0], word[1:], b"")
    return found


class Peer:
    def __init__(self, *, delta=True, **by_service):
        self.stream = Stream(delta=delta)
        self.stream.update(resources(**by_service))
        self.unanswered = []
        self.names = {}

    def ask(self, type_url, *names, **more):
        self.names[type_url] = names
        return self.stream.receive(Request(type_url=type_url, names=names, **more))

    def read(self):
        found = self.stream.responses(now=0.0)
        self.unanswered += found
        return [
            " ".join(
                [
                    SERVICES[each.type_url],
                    *(one.name + one.version for one in each.resources),
                    *(f"-{name}" for name in each.removed),
                ]
            )
            for each in found
        ]

    def answer(self, error=None):
        response = self.unanswered.pop(0)
        names = () if self.stream.delta else self.names[response.type_url]
        request = Request(
            type_url=response.type_url, nonce=response.nonce, error=error, names=names
        )
        return self.stream.receive(request)

    def sync(self):
        """Accept everything; return each round of responses."""
        rounds = []
        while found := self.read():
            rounds.append(found)
            while self.unanswered:
                assert self.answer() == "ack"
            assert len(rounds) < 20
        return rounds

    def change(self, **by_service):
        self.stream.update(resources(**by_service))


def sidecar(**options):
    peer = Peer(CDS="a1", EDS="a1", LDS="l1", RDS="r1", **options)
    for request in ((CLUSTER,), (ENDPOINTS, "a"), (LISTENER,), (ROUTES, "r")):
        peer.ask(*request)
    peer.sync()
    return peer


def test_nothing_is_sent_before_the_first_configuration():
    stream = Stream(delta=True)
    stream.receive(Request(type_url=CLUSTER, held={"a": "1"}))
    assert stream.responses(now=0.0) == []


@pytest.mark.parametrize("delta", [True, False])
def test_a_wildcard_is_answered_even_if_there_is_nothing(delta):
    peer = Peer(delta=delta)
    peer.ask(CLUSTER)
    assert peer.sync() == [["CDS"]]


@pytest.mark.parametrize("delta", [True, False])
def test_only_what_changed_is_sent(delta):
    peer = sidecar(delta=delta)
    peer.change(CDS="a1", EDS="a2 z1", LDS="l1", RDS="r1")
    assert peer.sync() == [["EDS a2"]]


@pytest.mark.parametrize("delta", [True, False])
def test_a_changed_cluster_gets_its_endpoints_again(delta):
    peer = sidecar(delta=delta)
    peer.change(CDS="a2", EDS="a1", LDS="l1", RDS="r1")
    assert peer.sync() == [["CDS a2", "EDS a1"]]


def test_a_route_waits_for_its_cluster_and_the_old_cluster_for_the_route():
    peer = sidecar()
    peer.change(CDS="b1", EDS="b1", LDS="l1", RDS="r2")
    assert peer.sync() == [["CDS b1"], ["RDS r2"], ["EDS -a", "CDS -a"]]


def test_a_listener_is_removed_with_the_one_that_may_take_its_address():
    peer = sidecar()
    peer.change(CDS="a1", EDS="a1", LDS="m1", RDS="r1")
    assert peer.sync() == [["LDS m1 -l"]]


def test_a_denial_does_not_wait_for_a_warming_cluster():
    peer = sidecar()
    peer.change(CDS="a2", EDS="a1", LDS="l1", RDS="r1", ECDS="x1")
    peer.ask(EXTENSION, "x")
    assert "ECDS x1" in peer.read()


def test_a_reconnecting_client_gets_only_the_difference():
    peer = Peer(CDS="a1 b2")
    peer.ask(CLUSTER, held={"a": "1", "b": "1", "c": "1"}, nonce="7")
    assert peer.sync() == [["CDS b2"], ["CDS -c"]]


def test_a_name_that_does_not_exist_is_reported_once_and_sent_when_it_does():
    peer = Peer()
    peer.ask(ROUTES, "r")
    assert peer.sync() == [["RDS -r"]]
    peer.change(RDS="q1")
    assert peer.sync() == []
    peer.change(RDS="r1")
    assert peer.sync() == [["RDS r1"]]


def test_subscribing_again_is_answered_and_unsubscribing_is_final():
    peer = sidecar()
    peer.ask(ENDPOINTS, "a")
    assert peer.sync() == [["EDS a1"]]
    peer.ask(ENDPOINTS, unsubscribe=("a",))
    peer.change(CDS="a1", EDS="a2", LDS="l1", RDS="r1")
    assert peer.sync() == []


@pytest.mark.parametrize("delta", [True, False])
def test_a_slow_client_skips_versions(delta):
    peer = sidecar(delta=delta)
    for version in range(2, 100):
        peer.change(CDS="a1", EDS=f"a{version}", LDS="l1", RDS="r1")
        assert peer.read() == (["EDS a2"] if version == 2 else [])
    assert peer.stream.waiting_since() == 0.0
    peer.answer()
    assert peer.sync() == [["EDS a99"]]
    assert peer.stream.waiting_since() is None


@pytest.mark.parametrize("delta", [True, False])
def test_a_rejected_resource_is_not_sent_again_until_it_changes(delta):
    peer = sidecar(delta=delta)
    peer.change(CDS="a1", EDS="a1", LDS="l2", RDS="r1")
    assert peer.read() == ["LDS l2"]
    assert peer.answer("bad") == "nack"
    assert peer.sync() == []
    assert peer.stream.subscriptions[LISTENER].rejected["l"].error == "bad"
    peer.change(CDS="a1", EDS="a1", LDS="l3", RDS="r1")
    assert peer.sync() == [["LDS l3"]]
    assert peer.stream.subscriptions[LISTENER].rejected == {}


def test_one_bad_resource_does_not_hold_back_the_others():
    peer = Peer(CDS="a1 b1")
    peer.ask(CLUSTER)
    assert peer.read() == ["CDS a1 b1"]
    peer.answer("b is bad")
    assert peer.read() == ["CDS a1", "CDS b1"]
    assert (peer.answer(), peer.answer("b is bad")) == ("ack", "nack")
    assert peer.sync() == []
    assert list(peer.stream.subscriptions[CLUSTER].rejected) == ["b"]


@pytest.mark.parametrize("delta", [True, False])
def test_a_rejected_policy_is_replaced_by_its_fallback_once(delta):
    peer, found = Peer(delta=delta), resources()
    found[EXTENSION]["x"] = Resource("x", "1", b"", fallback=Resource("x", "deny", b""))
    peer.stream.update(found)
    peer.ask(EXTENSION, "x")
    assert peer.read() == ["ECDS x1"]
    peer.answer("bad")
    assert peer.read() == ["ECDS xdeny"]
    peer.answer("worse")
    assert peer.sync() == []
    assert peer.stream.subscriptions[EXTENSION].rejected["x"].error == "bad"


def test_a_stale_nonce_in_delta_acknowledges_nothing_but_may_subscribe():
    peer = Peer(EDS="a1 b1")
    peer.ask(ENDPOINTS, "a")
    peer.read()
    assert peer.ask(ENDPOINTS, "b", nonce="old", error="bad") == "stale_nonce"
    assert peer.read() == []
    peer.answer()
    assert peer.sync() == [["EDS b1"]]


def test_a_stale_nonce_in_state_of_the_world_is_ignored():
    peer = Peer(delta=False, EDS="a1 b1")
    peer.ask(ENDPOINTS, "a")
    peer.sync()
    assert peer.ask(ENDPOINTS, "a", "b", nonce="old") == "stale_nonce"
    assert peer.sync() == []
    assert peer.ask(ENDPOINTS, "a", "b", nonce="1") == "subscription"
    assert peer.sync() == [["EDS b1"]]


def test_state_of_the_world_repeats_all_clusters_and_removes_by_omission():
    peer = Peer(delta=False, CDS="a1 b1 c1")
    peer.ask(CLUSTER, "a", "b")
    assert peer.sync() == [["CDS a1 b1"]]
    peer.change(CDS="a1 b2 c1")
    assert peer.sync() == [["CDS a1 b2"]]
    peer.change(CDS="b2")
    assert peer.sync() == [["CDS b2"]]


def test_an_unknown_type_is_not_answered():
    peer = sidecar()
    assert peer.ask("type.googleapis.com/envoy.service.runtime.v3.Runtime") == "unknown_type"
    assert peer.sync() == []


@pytest.mark.parametrize("names", [tuple(map(str, range(MAX_NAMES + 1))), ("x" * 5000,)])
def test_subscriptions_are_bounded(names):
    with pytest.raises(TooManyNames):
        Peer().ask(ENDPOINTS, *names)


def test_a_cluster_that_is_removed_while_it_warms_holds_up_nothing():
    peer = sidecar()
    peer.sync()
    peer.change(CDS="a1 b1", EDS="a1 b1", LDS="l1", RDS="r2")
    assert peer.read() == ["CDS b1"]  # Envoy acknowledges it only once it has the endpoints
    peer.change(CDS="a1", EDS="a1", LDS="l1", RDS="r3")
    peer.ask(ENDPOINTS, "b")
    assert peer.read() == ["EDS -b"]


@pytest.mark.parametrize(("held", "at_once"), [({}, ["RTDS -a"]), ({"a": "1"}, [])])
def test_only_a_new_envoy_is_answered_before_its_runtime_is_known(held, at_once):
    peer = Peer()
    peer.stream = Stream(delta=True, has_runtime=True)
    peer.ask(RUNTIME, "a", held=held)
    assert (peer.read(), peer.read()) == (at_once, [])
    for each in peer.unanswered:
        peer.stream.receive(Request(type_url=RUNTIME, nonce=each.nonce))
    peer.stream.update(resources(RTDS="a2"))
    assert peer.read() == ["RTDS a2"]
