"""From pods and Services to the addresses that a node's proxy knows."""

import msgspec
import pytest
from msgspec.structs import replace
from support.pods import plan, pod

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.units.control import Status
from lictor.connect.units.model import Unit
from lictor.connect.units.reach import neighbors_of
from lictor.sync.objects import PodCondition
from lictor.sync.pods.main import TAKEOVER_TIME, can_replace_predecessor
from lictor.sync.pods.names import SIDECAR
from lictor.sync.pods.table import LINGER, LingeringFrontends


def dialed(found, caller=9):
    """Where the calls of the pod ``caller`` to the Service go; ``None`` for the node's proxy."""
    own = Unit(container=str(caller), name="web--shop", networks=("pods",))
    for (port,) in neighbors_of(own, found.table).frontends.values():
        assert port.addresses == (Address(host="10.96.0.1", port=8000),)
        return {f"{host.removeprefix('10.0.0.')}:{at}" for _, host, at in port.backends}
    return None


@pytest.mark.parametrize(
    ("ready", "unready", "target", "caller", "expected"),
    [
        ([1, 2], [], 80, 9, {"1:80", "2:80"}),
        ([1], [2], 81, 9, {"1:81"}),
        ([], [1], 80, 9, set()),
        ([1, 7], [], 80, 9, {"1:80"}),
        ([7], [1], 80, 9, None),
        ([1, 2], [], 80, 1, {"1:21000", "2:80"}),
        ([1, 2], [], 81, 1, {"2:81"}),
        ([1], [], 81, 1, {"10.96.0.1:8000"}),
        ([3], [], 80, 9, {"3:80"}),
        ([3], [], 80, 3, {"3:21000"}),
        ([4], [], 80, 9, {"4:21000"}),
        ([3], [], 81, 9, None),
    ],
)
def test_a_service_leads_to_the_pods_that_kubernetes_chose(
    ready, unready, target, caller, expected
):
    public = (80, "tcp"), (81, "tcp")
    pods = [pod(1), pod(2), pod(3, public=public), pod(4, public=public, init=SIDECAR)]
    found = plan(pods, ready, unready, target=target, selector={"app": "web"})
    assert dialed(found, caller) == expected


@pytest.mark.parametrize(
    ("selector", "second", "has_routes"),
    [
        ({"app": "web"}, {}, True),
        ({"number": "1"}, {}, False),
        ({"number": "1"}, {"port": 0}, True),
        ({}, {}, False),
    ],
)
def test_routes_apply_only_to_a_service_that_selects_every_instance(selector, second, has_routes):
    (frontend,) = plan([pod(1), pod(2, **second)], [1], selector=selector).table.frontends
    assert frontend.is_declared == has_routes


def test_the_last_pod_in_the_mesh_gets_calls_until_the_nodes_proxy_has_dropped_it():
    before, after = plan([pod(1)], [1]).table, plan([pod(1)], [7], [1]).table
    frontends, steps = (
        LingeringFrontends(),
        [(before, 0), (after, 9), (after, 10), (after, 9 + LINGER)],
    )
    assert [frontends.applied(it, now=at) for it, at in steps] == [before, before, before, after]


def test_a_pod_has_a_plain_name_only_in_the_namespace_that_owns_it():
    pods = [pod(1), pod(2, namespace="blog"), pod(3, "web--shop", "blog"), pod(4, "web", "a--shop")]
    names = plan(pods, owners={"web": "shop"}).table.names
    assert names == {"1": "web", "2": "web--blog", "3": "web--shop--blog"}


def test_a_finished_pod_gives_up_its_address():
    assert dialed(plan([pod(1, phase="Succeeded")], [1])) is None


@pytest.mark.parametrize(
    ("pods", "more", "count"),
    [
        ([pod(1), pod(2)], {}, 0),
        ([pod(1), pod(2, "canary")], {}, 0),
        ([pod(1), pod(2)], {"protocol": "UDP"}, 1),
        ([pod(1, public=((80, "udp"),))], {"protocol": "UDP"}, 0),
        ([pod(1), pod(2)], {"type": "NodePort"}, 1),
        ([pod(1, public=((80, "tcp"),))], {"type": "NodePort"}, 0),
    ],
)
def test_a_service_that_cannot_work_as_without_the_mesh_is_reported(pods, more, count):
    assert len({*plan(pods, [1, 2], **more).problems}) == count


def test_a_service_leads_to_the_pods_of_all_its_identities():
    pods = [pod(1), pod(2), pod(3, "canary")]
    for ready in ([1, 2, 3], [1, 3], [3]):
        assert dialed(plan(pods, ready, selector={"app": "web"})) == {f"{it}:80" for it in ready}


def test_the_node_serves_its_own_pods_and_leaves_those_with_a_sidecar_alone():
    pods = [pod(1), pod(2, node="there"), pod(3, phase="Failed"), pod(4, init=SIDECAR)]
    found = plan(pods, [1, 2, 4])
    assert ([unit.container for unit in found.units], found.has_sidecars) == (["1"], True)
    assert dialed(found) == {"1:80", "2:80", "4:80"}
    assert not plan([pod(1), pod(4, init=SIDECAR, node="there")]).has_sidecars


class FormerMember(msgspec.Struct):
    service: str
    proxy_id: str
    addresses: tuple[tuple[str, str], ...]
    port: int = 0
    is_balanced: bool = False
    other_ports: tuple[int, ...] = ()
    public: tuple[int, ...] = ()


class FormerFrontend(msgspec.Struct):
    service: str
    hosts: tuple[str, ...]
    port: int
    backends: tuple[tuple[str, str, int], ...]
    is_declared: bool
    is_sticky: bool


class FormerTable(msgspec.Struct):
    """The table as a sidecar of 0.6.0 decodes it. Pods have no places."""

    places: tuple[()] = ()
    failures: dict[str, str] = {}
    members: tuple[FormerMember, ...] = ()
    frontends: tuple[FormerFrontend, ...] = ()
    names: dict[str, str] = {}


def test_a_former_sidecar_reads_the_table_and_dials_only_pods_of_the_identity_it_expects():
    table = plan([pod(1, init=SIDECAR), pod(2), pod(3, "canary")], [1, 2, 3]).table
    former = msgspec.json.decode(msgspec.json.encode(table), type=FormerTable)
    (frontend,) = former.frontends
    services = {member.proxy_id: member.service for member in former.members}
    assert [services[proxy_id] for proxy_id, _, _ in frontend.backends] == [frontend.service] * 2
    assert (former.names["1"], "1" in former.failures) == ("web--shop", True)


@pytest.mark.parametrize(
    ("closed", "serving", "more", "age", "expected"),
    [
        ("ab", "ab", {}, 0, True),
        ("ab", "a", {}, 0, False),
        ("ab", "a", {}, TAKEOVER_TIME + 1, True),
        ("ab", "", {}, TAKEOVER_TIME + 1, False),
        ("a", "a", {}, 0, True),  # b has no network yet
        ("abz", "ab", {}, 0, True),  # z has ended
        ("ab", "", {"has_predecessor": False}, 0, True),
        ("ab", "ab", {"problems": ("no relay",)}, TAKEOVER_TIME + 1, False),
        ("", "", {"problems": ("no relay",), "has_predecessor": False}, 0, False),
    ],
)
def test_a_proxy_replaces_its_predecessor_once_it_serves_the_running_pods(
    closed, serving, more, age, expected
):
    fields = {"has_predecessor": True} | more
    status = Status(closed=frozenset(closed), serving=frozenset(serving), **fields)
    units = [Unit(container="a"), Unit(container="b")]
    assert can_replace_predecessor(status, units, age=age) == expected


def test_a_proxy_that_cannot_enter_a_running_pod_does_not_replace_its_predecessor():
    status = Status(has_predecessor=True, errors={"1": "cannot read its process"})
    assert not can_replace_predecessor(status, plan([pod(1)]).units, age=0)


def test_a_services_first_pod_in_the_mesh_gets_calls_before_its_endpoint_is_ready():
    first = pod(1)
    status = replace(first.status, conditions=(PodCondition(type="Ready", status="True"),))
    assert dialed(plan([replace(first, status=status)], [7], [1])) == {"1:80"}
