"""What a node believes of a pod's settings, which any user can write, and what it reports."""

import pytest
from msgspec.structs import replace
from support.pods import plan, pod

from lictor.connect.intentions.allow_label import CONFIG_KEY, AllowList
from lictor.connect.units.control import Status
from lictor.connect.units.model import MAX_PROBES, PodSettings, Probe
from lictor.sync.pods import problems
from lictor.sync.pods.names import SIDECAR
from lictor.sync.pods.settings import MAX_BYTES, unit_of


def changed(found, part, **fields):
    return replace(found, **{part: replace(getattr(found, part), **fields)})


def annotated(found, annotations):
    return changed(found, "metadata", annotations=annotations)


def reported(*pods, namespaces=()):
    return [problem.subject for problem in problems.of_pods(pods, set(namespaces))]


FORGED = {
    "no JSON": pod(1, args=["{"]),
    "deep nesting": pod(1, args=['{"x":' + "[" * 1_000_000]),
    "no object": pod(1, args=["[]"]),
    "no settings of a pod": pod(1, pod=None),
    "a wildcard as name": pod(1, "*"),
    "no name": pod(1, ""),
    "a line break in the name": pod(1, "web\n"),
    "port": pod(1, port=70000),
    "public port": pod(1, public=((-1, "tcp"),)),
    "a rule as protocol": pod(1, public=((80, "tcp dport 81 accept; tcp"),)),
    "closed port": pod(1, closed=(0,)),
    "exposed port": pod(1, pod=PodSettings(exposed=(1 << 70,))),
    "probed port": pod(1, pod=PodSettings(probes=(Probe(0, "tcp", 1),))),
    "too many probes": pod(1, pod=PodSettings(probes=(Probe(80, "tcp", 1),) * (MAX_PROBES + 1))),
    "a probe's timeout": pod(1, pod=PodSettings(probes=(Probe(80, "tcp", -1),))),
    "protocol": pod(1, protocol="x y"),
    "a busy check": pod(1, check_interval=0.001),
    "allow": pod(1, allow="web:0"),
    "too large": pod(1, tags=("x" * MAX_BYTES,)),
    "the node's network": changed(pod(1), "spec", host_network=True),
}


@pytest.mark.parametrize("forged", FORGED.values(), ids=FORGED)
def test_a_pod_with_invalid_settings_is_no_member_and_is_reported(forged):
    found = plan([forged])
    assert (found.table.members, found.units) == ((), [])
    assert reported(forged, pod(2)) == ["shop/pod-1"]


def test_settings_cannot_choose_a_pods_addresses_or_its_login():
    forged = pod(
        1,
        address="10.0.0.2",
        advertised=("10.0.0.2", 1),
        interfaces=("10.0.0.2/8",),
        gateways=("10.0.0.9",),
        for_host=(80,),
        networks=("other",),
        pod=PodSettings((80, 81), namespace="bank", uid="2"),
        meta=unit_of(pod(2), {}).meta,
    )
    assert unit_of(forged, {}) == unit_of(pod(1), {})
    pending = [changed(each, "status", addresses=()) for each in (forged, pod(1))]
    assert unit_of(pending[0], {}) == unit_of(pending[1], {})


@pytest.mark.parametrize(
    ("allow", "admitted"),
    [
        ("cart--shop", {"cart--shop", "cart"}),
        ("cart--blog", {"cart--blog"}),
        ("*--shop", {"cart--shop", "cart"}),
        ("*--bank", {"vault"}),
        ("cart--shop:81", set()),
        ("", set()),
    ],
)
def test_allow_admits_a_service_without_a_suffix_only_by_its_own_namespace(allow, admitted):
    unit = unit_of(pod(1, allow=allow), {"cart": "shop", "vault": "bank"})
    listed = AllowList.of_proxy({CONFIG_KEY: unit.allow}, {}, 80)
    callers = ("cart", "cart--shop", "cart--blog", "vault")
    assert {caller for caller in callers if not listed.refusal(caller)} == admitted


def test_a_pod_without_allow_gets_no_list():
    assert unit_of(pod(1), {"cart": "shop"}).allow is None


OPEN = changed(pod(1), "spec", init_containers=())
SCRAPED = {"prometheus.io/port": "9090"}


@pytest.mark.parametrize(
    ("found", "namespaces", "is_reported"),
    [
        (pod(1), ["shop"], False),
        (pod(1, init=SIDECAR), ["shop"], False),
        (changed(pod(1), "metadata", labels={}), [], True),
        (OPEN, [], True),
        (annotated(OPEN, {}), ["shop"], True),
        (annotated(OPEN, {}), ["blog"], False),
        (annotated(OPEN, {"lictor.ignore": "true"}), ["shop"], False),
        (annotated(OPEN, {"lictor.ignore": "false"}), ["shop"], True),
        (changed(OPEN, "status", phase="Succeeded"), ["shop"], False),
        (annotated(pod(1), SCRAPED), [], True),
        (annotated(pod(1, public=((9090, "udp"),)), SCRAPED), [], True),
        (annotated(pod(1, public=((9090, "tcp"),)), SCRAPED), [], False),
        (annotated(pod(1), SCRAPED | {"prometheus.io/scrape": "false"}), [], False),
    ],
)
def test_an_open_pod_and_a_closed_scrape_are_reported(found, namespaces, is_reported):
    assert reported(found, namespaces=namespaces) == ["shop/pod-1"] * is_reported


def test_an_error_of_the_proxy_names_its_pod_until_that_has_ended():
    status = Status(errors={"1": "no login", "2": "gone"}, problems=("no relay",))
    found = problems.of_proxy(status, {"1": unit_of(pod(1), {})})
    subjects = {problem.reason: problem.subject for problem in found}
    assert (subjects.keys(), subjects["no login"]) == ({"no login", "no relay"}, "shop/pod-1")
