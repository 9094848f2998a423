"""From pods and Services to the addresses that a pod's sidecar knows."""

import msgspec
import pytest

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.units.model import PodSettings, Unit
from lictor.connect.units.reach import neighbors_of
from lictor.sync.objects import EndpointSlice, Pod, Service
from lictor.sync.pods.table import LINGER, LingeringFrontends, Plan


def pod(number, name="web", namespace="shop", *, phase="Running", args=None, **settings):
    own = Unit(container="", name=name, pod=PodSettings((80, 81)), **({"port": 80} | settings))
    sidecar = {"name": "lictor-sidecar", "args": args or [msgspec.json.encode(own).decode()]}
    metadata = {"uid": str(number), "name": f"pod-{number}", "namespace": namespace}
    metadata["labels"] = {"app": "web", "number": str(number)}
    found = {
        "metadata": metadata | {"annotations": {"lictor.mesh": "tcp"}},
        "spec": {"nodeName": "here", "initContainers": [sidecar]},
        "status": {"phase": phase, "podIPs": [{"ip": f"10.0.0.{number}"}]},
    }
    return msgspec.convert(found, Pod)


def plan(pods, ready=(), unready=(), *, target=80, protocol="TCP", owners=(), **spec):
    """With a Service at 10.96.0.1:8000, whose endpoints are the pods of these numbers."""
    metadata = {"name": "web", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}}
    spec |= {"clusterIPs": ["10.96.0.1"], "ports": [{"port": 8000, "protocol": protocol}]}
    endpoints = [
        {"addresses": [f"10.0.0.{it}"], "conditions": {"ready": it in ready}}
        for it in (*ready, *unready)
    ]
    listed = {"metadata": metadata, "endpoints": endpoints, "ports": [{"port": target, "name": ""}]}
    service = msgspec.convert({"metadata": metadata, "spec": spec}, Service)
    slices = [msgspec.convert(listed, EndpointSlice)]
    return Plan(pods, [service], slices, node="here", owners=dict(owners))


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
        ([3], [], 80, 9, {"3:21000"}),
        ([3], [], 81, 9, None),
    ],
)
def test_a_service_leads_to_the_pods_that_kubernetes_chose(
    ready, unready, target, caller, expected
):
    pods = [pod(1), pod(2), pod(3, public=((80, "tcp"), (81, "tcp")))]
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


def test_session_affinity_gives_each_caller_one_pod():
    found = plan([pod(1), pod(2)], [1, 2], sessionAffinity="ClientIP")
    assert {tuple(dialed(found, caller)) for caller in range(9, 40)} == {("1:80",), ("2:80",)}


def test_a_pod_has_a_plain_name_only_in_the_namespace_that_owns_it():
    pods = [pod(1), pod(2, namespace="blog"), pod(3, "web--shop", "blog"), pod(4, "web", "a--shop")]
    names = plan(pods, owners={"web": "shop"}).table.names
    assert names == {"1": "web", "2": "web--blog", "3": "web--shop--blog"}


@pytest.mark.parametrize(
    "forged", [pod(1, args=["{"]), pod(1, port=70000), pod(1, "*"), pod(1, public=((-1, "tcp"),))]
)
def test_a_pod_with_invalid_settings_is_no_member_and_is_reported(forged):
    found = plan([forged])
    assert (found.table.members, len(list(found.gaps([forged, pod(2)])))) == ((), 1)


def test_a_finished_pod_gives_up_its_address():
    assert dialed(plan([pod(1, phase="Succeeded")], [1])) is None


@pytest.mark.parametrize(
    ("pods", "more", "count"),
    [
        ([pod(1), pod(2)], {}, 0),
        ([pod(1), pod(2, "canary")], {}, 1),
        ([pod(1), pod(2)], {"protocol": "UDP"}, 1),
        ([pod(1, public=((80, "udp"),))], {"protocol": "UDP"}, 0),
        ([pod(1), pod(2)], {"type": "NodePort"}, 1),
        ([pod(1, public=((80, "tcp"),))], {"type": "NodePort"}, 0),
    ],
)
def test_a_service_that_cannot_work_as_without_the_mesh_is_reported(pods, more, count):
    assert len({*plan(pods, [1, 2], **more).problems}) == count
