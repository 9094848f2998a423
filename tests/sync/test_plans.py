"""The pure part of the sync: objects in, instances and writes out."""

import msgspec
import pytest
from msgspec.structs import replace
from support.kubernetes_objects import endpoint, endpoint_slice, node, service

from lictor.client import HealthCheck, NodeService
from lictor.sync import catalog_plan, external_names
from lictor.sync.instances import Translator
from lictor.sync.mirror import Mirror
from lictor.sync.objects import EndpointSlice, Node, Service
from lictor.sync.options import Options

OPTIONS = Options(cluster_id="one")
PORTS = [
    {"name": "http", "port": 80, "nodePort": 30080},
    {"name": "rpc", "port": 81, "nodePort": 3},
]
POD = endpoint_slice("web", "10.0.0.1")


def translate(*objects, has_nodes=True, **options):
    services, slices, nodes = (
        [msgspec.convert(each, kind) for each in objects if each["kind"] == kind.__name__]
        for kind in (Service, EndpointSlice, Node)
    )
    translator = Translator(msgspec.structs.replace(OPTIONS, **options))
    return translator.translate(services, slices, nodes if has_nodes else None)


def targets(*objects, **options):
    found = translate(*objects, **options).instances.values()
    return sorted((each.service.address, each.service.port, each.is_ready) for each in found)


def only(desired):
    [instance] = desired.instances.values()
    return instance.service


@pytest.mark.parametrize(
    ("conditions", "spec", "is_ready"),
    [
        ({}, {}, True),
        ({"ready": False}, {}, False),
        ({"ready": False, "serving": True, "terminating": True}, {}, False),
        ({"terminating": True}, {}, False),
        ({"ready": True, "terminating": True}, {"publishNotReadyAddresses": True}, True),
    ],
)
def test_readiness_is_health(conditions, spec, is_ready):
    pod = endpoint_slice("web", endpoint("10.0.0.1", **conditions))
    assert targets(service("web", **spec), pod) == [("10.0.0.1", 8080, is_ready)]


@pytest.mark.parametrize("part", ["0", "z"])
def test_an_endpoint_in_two_slices_is_one_instance_and_each_family_is_another(part):
    stale = endpoint_slice("web", endpoint("10.0.0.1", ready=False), part=part)
    six, empty = endpoint_slice("web", "fd00::1", part="6"), endpoint_slice("web", part="e")
    elsewhere = endpoint_slice("web", "10.0.0.9", namespace="other")
    assert targets(service("web"), POD, stale, six, empty, elsewhere) == [
        ("10.0.0.1", 8080, True),
        ("fd00::1", 8080, True),
    ]


@pytest.mark.parametrize(
    ("notes", "ports"), [({}, [8080]), ({"port": "rpc"}, [9090, 9091]), ({"port": "7"}, [7, 7])]
)
def test_a_port_is_found_by_name_in_each_slice(notes, ports):
    first = endpoint_slice("web", "10.0.0.1", ports={"rpc": 9090, "http": 8080})
    second = endpoint_slice("web", "10.0.0.2", ports={"rpc": 9091}, part="b")
    found = targets(service("web", ports=PORTS, notes=notes), first, second)
    assert [port for _, port, _ in found] == ports


def test_a_headless_service_needs_no_port():
    pod = endpoint_slice("web", "10.0.0.1", ports={})
    assert targets(service("web", clusterIP="None", ports=[]), pod) == [("10.0.0.1", 0, True)]


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("ExternalOnly", [("192.0.2.1", 30080, True)]),
        ("ExternalFirst", [("10.9.0.2", 30080, False), ("192.0.2.1", 30080, True)]),
        ("InternalOnly", [("10.9.0.1", 30080, True), ("10.9.0.2", 30080, False)]),
    ],
)
def test_a_node_port_has_one_instance_for_each_node_with_an_endpoint(kind, expected):
    pods = [endpoint(f"10.0.0.{n}", name, ready=n == 1) for n, name in enumerate("aab")]
    objects = (
        service("web", type="NodePort", ports=PORTS),
        endpoint_slice("web", *pods),
        node("a", InternalIP="10.9.0.1", ExternalIP="192.0.2.1"),
        node("b", InternalIP="10.9.0.2"),
        node("c", InternalIP="10.9.0.3"),
    )
    assert targets(*objects, node_port_sync_type=kind) == expected


def test_a_load_balancer_has_its_own_addresses_and_the_health_of_its_endpoints():
    web = service("web", type="LoadBalancer", ingress=[{"ip": "192.0.2.1"}, {"hostname": "a.test"}])
    assert targets(web, POD) == targets(web) == [("192.0.2.1", 80, True), ("a.test", 80, True)]
    assert {ready for *_, ready in targets(web, endpoint_slice("web"))} == {False}
    assert targets(web, POD, sync_lb_services_endpoints=True) == [("10.0.0.1", 8080, True)]
    assert targets(service("web", externalIPs=["192.0.2.7"]), POD) == [("192.0.2.7", 80, True)]


@pytest.mark.parametrize(
    ("given", "options", "is_synced"),
    [
        ({"notes": {"sync": "false"}}, {}, False),
        ({}, {"k8s_default_sync": False}, False),
        ({"notes": {"sync": "true"}}, {"k8s_default_sync": False}, True),
        ({"notes": {"sync": "true"}}, {"deny_k8s_namespace": ("default",)}, False),
        ({}, {"allow_k8s_namespace": ("other",)}, False),
        ({}, {"allow_k8s_namespace": ("other", "*")}, True),
        ({}, {"k8s_source_namespace": "other"}, False),
        ({}, {"sync_clusterip_services": False}, False),
        ({"type": "ExternalName", "notes": {"sync": "true"}}, {}, False),
        ({"notes": {"name": "Consul"}}, {}, False),
    ],
)
def test_selection(given, options, is_synced):
    assert bool(targets(service("web", **given), POD, **options)) == is_synced


def test_annotations_and_flags_shape_the_instance():
    flags = {"consul_service_prefix": "k-", "add_k8s_namespace_suffix": True}
    assert only(translate(service("web"), POD, **flags)).name == "k-web-default"
    notes = {"name": " shop ", "tags": r"a, b\,c,,k8s", "meta-team": "x", "weight": "7"}
    found = only(translate(service("web", notes=notes), POD, **flags))
    assert (found.name, found.tags, found.weights.passing) == ("shop", ("k8s", "a", "b,c"), 7)
    meta = {"team": "x", "port-http": "80", "external-source": "kubernetes"}
    assert meta.items() <= found.meta.items()


@pytest.mark.parametrize(
    "notes",
    [
        {"name": "*"},
        {"name": ""},
        {"port": "none"},
        {"port": "70000"},
        {"weight": "0"},
        {"weight": "²"},
        {"meta-a.b": "x"},
        {"meta-consul-x": "x"},
        {"meta-external-k8s-cluster": "two"},
        {"meta-long": "é" * 257},
    ],
)
def test_a_bad_annotation_is_reported_and_changes_nothing(notes):
    desired = translate(service("web", notes=notes), POD)
    assert [problem.subject for problem in desired.problems] == ["default/web"]
    assert desired.instances == translate(service("web"), POD).instances


@pytest.mark.parametrize(
    "given",
    [
        {"to_consul": False, "to_k8s": False},
        {"node_port_sync_type": "Any"},
        {"consul_k8s_tag": ""},
        {"k8s_source_namespace": "a", "allow_k8s_namespace": ("b",)},
        {"consul_node_name": "a/b"},
        {"k8s_write_namespace": ""},
        {"deny_k8s_namespace": ("a,b",)},
    ],
)
def test_bad_options_are_refused(given):
    with pytest.raises(ValueError, match=next(iter(given)).replace("_", "-")):
        Options(**given)


def stored(desired):
    """The catalog after a first sync."""
    services, checks = {}, {}
    for change in catalog_plan.plan(desired, {}, {}, OPTIONS):
        record, check = change.operations
        services[change.service.id] = msgspec.structs.replace(
            record["Service"]["Service"], modify_index=5
        )
        checks[check["Check"]["Check"]["CheckID"]] = msgspec.convert(
            check["Check"]["Check"], HealthCheck
        )
    return services, checks


def verbs(desired, catalog, **options):
    changes = catalog_plan.plan(desired, *catalog, replace(OPTIONS, **options))
    return [(kind, op[kind]["Verb"]) for each in changes for op in each.operations for kind in op]


def test_only_differences_are_written_and_deletes_come_last():
    web, written = service("web"), [("Service", "cas"), ("Check", "set")]
    catalog = stored(translate(web, POD))
    assert verbs(translate(web, POD), catalog) == []
    unready = endpoint_slice("web", endpoint("10.0.0.1", ready=False))
    assert verbs(translate(web, unready), catalog) == [("Check", "set")]
    assert verbs(translate(service("web", notes={"tags": "a"}), POD), catalog) == written
    moved = translate(web, endpoint_slice("web", "10.0.0.2"))
    assert verbs(moved, catalog) == [*written, ("Service", "delete-cas")]


def test_a_mistyped_opt_out_neither_publishes_nor_removes():
    mistyped = translate(service("web", notes={"sync": "flase"}), POD)
    assert (mistyped.instances, len(mistyped.problems)) == ({}, 1)
    assert verbs(mistyped, stored(translate(service("web"), POD))) == []


def test_instances_of_a_namespace_that_is_not_watched_stay():
    catalog = stored(translate(service("web"), POD))
    assert verbs(translate(), catalog, k8s_source_namespace="other") == []
    assert verbs(translate(), catalog, k8s_source_namespace="default") != []


def test_instances_of_others_and_of_unlisted_nodes_stay():
    services, checks = stored(translate(service("web"), POD, cluster_id="two"))
    services["own"] = NodeService(id="own", name="web", tags=("k8s",))
    assert verbs(translate(), (services, checks)) == []
    objects = service("web", type="NodePort"), endpoint_slice("web", endpoint("10.0.0.1", "a"))
    catalog = stored(translate(*objects, node("a", ExternalIP="192.0.2.1")))
    assert verbs(translate(*objects, has_nodes=False), catalog) == []
    assert verbs(translate(*objects), catalog) == [("Service", "delete-cas")]


@pytest.mark.parametrize(("tags", "count"), [("a", 4), ("a" * 100_000, 100)], ids=["many", "large"])
def test_batches_fit_a_transaction(tags, count):
    pods = endpoint_slice("web", *(f"10.0.0.{n}" for n in range(200)))
    changes = catalog_plan.plan(
        translate(service("web", notes={"tags": tags}), pods), {}, {}, OPTIONS
    )
    batches = list(catalog_plan.batches(changes))
    assert len(batches) == count
    assert [change for batch in batches for change in batch] == changes


def test_a_read_does_not_undo_the_writes_that_it_may_have_missed():
    mirror = Mirror()
    mirror.replace({"a": 1, "b": 1, "c": 1})
    since = mirror.version
    mirror.write("a", 2)
    mirror.write("b", None)
    mirror.merge({"a": 1, "b": 1, "d": 1}, since=since)
    assert mirror.rows == {"a": 2, "d": 1}
    mirror.merge({"b": 3}, since=mirror.version)
    assert mirror.rows == {"b": 3}
    since = mirror.version
    mirror.replace({})
    mirror.merge({"b": 3}, since=since)
    assert mirror.rows == {}


def external(catalog, *existing, **options):
    services = [msgspec.convert(each, Service) for each in existing]
    return external_names.plan(catalog, services, Options(**options))


def test_catalog_services_become_external_names_except_those_from_kubernetes():
    catalog = {"DB": (), "db": (), "web": ("k8s",), "WEB": ()}
    [write], problems = external(catalog, k8s_service_prefix="c-", consul_domain="Corp.")
    assert (write.name, write.body["spec"]["externalName"]) == ("c-db", "db.service.corp")
    assert external(catalog, write.body, k8s_service_prefix="c-", consul_domain="corp") == ([], [])
    assert not problems


@pytest.mark.parametrize("name", ["a_b", "1a", "a.b", "a-", "a" * 64, "\N{KELVIN SIGN}", "a\n"])
def test_a_name_that_kubernetes_cannot_take_is_reported(name):
    writes, problems = external({name: (), "db": ()})
    assert [write.name for write in writes] == ["db"]
    assert [problem.subject for problem in problems] == [name]


def test_only_its_own_services_are_deleted_and_only_as_seen():
    made = external({"db": ()})[0][0].body
    seen = {"uid": "u", "resourceVersion": "3"}
    made["metadata"] |= seen
    assert [write.body for write in external({}, made)[0]] == [{"preconditions": seen}]
    assert external({}, made, consul_node_name="another") == ([], [])
    assert external({}, made | {"metadata": made["metadata"] | {"name": "copy"}}) == ([], [])
    for users in (made | {"spec": {"type": "ClusterIP"}}, service("db", type="ExternalName")):
        assert external({}, users) == ([], [])
        writes, problems = external({"db": ()}, users)
        assert (writes, len(problems)) == ([], 1)


@pytest.mark.parametrize(
    ("spec", "port"), [({}, "9090"), ({"type": "NodePort"}, "3"), ({"externalIPs": ["::1"]}, "81")]
)
def test_a_named_port_is_also_given_for_the_address_of_the_instance(spec, port):
    pod = endpoint_slice("web", endpoint("10.0.0.1", "a"), ports={"http": 8080, "rpc": 9090})
    objects = service("web", ports=PORTS, **spec), pod, node("a", ExternalIP="192.0.2.1")
    meta = only(translate(*objects)).meta
    assert (meta["port-rpc"], meta["instance-port-rpc"]) == ("81", port)


def test_a_zone_becomes_the_locality_and_keeps_its_region_until_the_nodes_are_listed():
    host, label = node("a"), "topology.kubernetes.io/"
    host["metadata"]["labels"] = {f"{label}region": "eu", f"{label}zone": "eu-1"}
    objects = service("web"), endpoint_slice("web", endpoint("10.0.0.1") | {"zone": "eu-1"}), host
    found = only(translate(*objects))
    assert (found.locality.region, found.locality.zone) == ("eu", "eu-1")
    desired = translate(*objects, has_nodes=False)
    [change] = catalog_plan.plan(desired, {found.id: found}, {}, OPTIONS)
    assert [list(each) for each in change.operations] == [["Check"]]
