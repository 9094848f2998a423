"""The sync's threads, between a fake API server and a real server with default deny."""

import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest
from support.kubernetes_objects import (
    deregister,
    documented_policy,
    endpoint,
    endpoint_slice,
    instances,
    register_external,
    service,
    token_with,
)
from support.polling import wait_for
from support.sync_world import CLOCK, ONE, TWO

import lictor.testing
from lictor.client import Client
from lictor.sync import api, to_catalog, to_kubernetes, worker
from lictor.sync.errors import SyncError
from lictor.sync.options import Options
from lictor.sync.term import Ended, Term

ANONYMOUS = "00000000-0000-0000-0000-000000000002"


def test_both_directions_follow_changes_without_a_loop_and_a_restart_writes_nothing(world):
    kube, admin = world.kube, world.admin
    register_external(admin, "db")
    stop = world.start(k8s_write_namespace="other")
    world.expect("web", ONE)
    world.expect_names("db")
    kube.put(endpoint_slice("web", endpoint("10.0.0.1", ready=False), "10.0.0.2"))
    world.expect("web", ("10.0.0.1", 8080, "critical"), TWO)
    stop()
    before = admin.catalog.node("k8s-sync"), kube.writes()
    world.start(k8s_write_namespace="other")
    for event in ("synced to the catalog", "synced to Kubernetes"):
        wait_for(event, lambda event=event: len(world.logged(event)) == 2)
    assert (admin.catalog.node("k8s-sync"), kube.writes()) == before
    assert not world.logged("failed, and is retried")
    kube.delete(service("web"))
    deregister(admin, "machine")
    world.expect("web")
    world.expect_names()


def test_what_others_change_is_repaired(world):
    admin = world.admin
    world.start()
    world.expect("web", ONE)
    world.expect_names()
    [instance], [check] = admin.catalog.node("k8s-sync").services, admin.health.node("k8s-sync")
    changed = {"ID": instance.id, "Service": "web", "Port": 1}
    body = {"Node": "k8s-sync", "SkipNodeUpdate": True, "Service": changed}
    admin.http.request("PUT", "/v1/catalog/register", body=body)
    world.expect("web", ONE)
    for what in ({"CheckID": check.id}, {"ServiceID": instance.id}, {}):
        deregister(admin, "k8s-sync", **what)
        wait_for("the check", lambda: admin.health.node("k8s-sync") == [check])
    made = world.kube.objects["services", "default", "consul"]
    world.kube.put(made | {"spec": {"type": "ExternalName", "externalName": "wrong"}})
    world.expect_names()
    world.kube.delete(made)
    world.expect_names()


def test_an_incomplete_list_after_a_410_removes_nothing(world):
    kube = world.kube
    kube.objects.clear()
    kube.put(service("a"), service("b"), service("last", externalIPs=["192.0.2.1"]))
    stop = world.start(to_k8s=False)
    world.expect("last", ("192.0.2.1", 80, "passing"))
    before = world.admin.catalog.node("k8s-sync")

    def second_pages():
        return sum("continue" in query for _, _, query in kube.requests)

    kube.fault = lambda _, __, query: "continue" in query and 410
    kube.expire_watches()
    wait_for("two failed lists", lambda: second_pages() >= 3)
    stop()
    world.start(to_k8s=False)
    failed = second_pages()
    wait_for("two more", lambda: second_pages() >= failed + 2)
    assert world.admin.catalog.node("k8s-sync") == before
    kube.delete(service("last"))
    kube.fault = lambda *_: None
    world.expect("last")


def test_a_watch_resumes_from_a_bookmark_and_a_silent_one_is_replaced(world, monkeypatch):
    monkeypatch.setattr(api, "WATCH_SECONDS", 1)
    kube = world.kube
    world.start(to_k8s=False)
    world.expect("web", ONE)
    kube.bookmark()
    resumed = ("endpointslices", str(len(kube.events)))
    wait_for(
        "a watch from the bookmark",
        lambda: (
            resumed in [(kind, query.get("resourceVersion")) for _, kind, query in kube.requests]
        ),
    )
    kube.silence_watches()
    kube.put(endpoint_slice("web", "10.0.0.2"))
    world.expect("web", TWO)


def test_two_clusters_share_the_node(world):
    second = world.cluster("two")
    second.put(service("web"), endpoint_slice("web", "10.0.0.1"))
    world.start(to_k8s=False)
    world.start(second, to_k8s=False)
    world.expect("web", ONE, ONE)
    second.put(endpoint_slice("web", "10.0.0.2"))
    world.expect("web", ONE, TWO)
    world.kube.delete(service("web"))
    world.expect("web", TWO)


def test_what_either_side_refuses_is_reported_once_and_stops_nothing_else(world):
    kube, rules = world.kube, documented_policy() + 'service "denied" { policy = "read" }'
    for name, notes in {"denied": {}, "long": {"name": "a" * 2000}}.items():
        kube.put(service(name, notes=notes), endpoint_slice(name, "10.0.0.1", "10.0.0.2"))
    register_external(world.admin, "bad_name")
    kube.fault = lambda method, *_: method == "POST" and len(kube.writes()) == 1 and 422
    world.start(token=token_with(world.admin, "narrow", rules)[0])
    world.expect("web", ONE)
    wait_for("the reports", lambda: world.reports("consul") and world.reports("default/long"))
    known = len(world.logged("found a problem"))
    kube.put(endpoint_slice("web", "10.0.0.2"))
    register_external(world.admin, "db")
    world.expect("web", TWO)
    wait_for("db", lambda: list(kube.external_names()) == ["db"])
    assert len(world.logged("found a problem")) == known
    assert [len(world.reports(name)) for name in ("default/denied", "bad_name")] == [1, 1]


@pytest.mark.parametrize("is_anonymous", [False, True])
def test_a_service_that_acls_hide_is_not_deleted(world, is_anonymous):
    admin, name = world.admin, f"hiding-{is_anonymous}"
    rules = documented_policy().replace('node "k8s-sync"', 'node "unused"')
    token, policy = token_with(admin, name, rules)
    if is_anonymous:
        path = f"/v1/acl/token/{ANONYMOUS}"
        admin.http.request("PUT", path, body={"Policies": [{"ID": policy}]})
        world.stack.callback(admin.http.request, "PUT", path, body={"Policies": []})
    for each in ("db", "old"):
        register_external(admin, each)
    world.start(token="" if is_anonymous else token, to_consul=False)
    world.expect_names("db", "old")
    body = {"Name": name, "Rules": rules + 'service "db" { policy = "deny" }'}
    admin.http.request("PUT", f"/v1/acl/policy/{policy}", body=body)
    deregister(admin, "machine", ServiceID="old")
    wait_for("the report", lambda: world.reports("db"))
    world.expect_names("db")


def test_the_second_copy_works_only_after_the_first(world):
    stop = world.start()
    world.expect("web", ONE)
    same = world.cluster("one")
    same.put(service("web"), endpoint_slice("web", "10.0.0.2"))
    world.start(same)
    wait_for("the second copy", lambda: len(world.logged("waiting for the lock")) == 2)
    world.kube.put(endpoint_slice("web", "10.0.0.1", "10.0.0.2"))
    world.expect("web", ONE, TWO)
    assert not any("watch" in query for _, _, query in same.requests)
    stop()
    world.expect("web", TWO)


@pytest.mark.parametrize("direction", [to_catalog.ToCatalog, to_kubernetes.ToKubernetes])
def test_a_worker_that_lost_its_lock_writes_nothing(world, direction):
    """The servers refuse its transactions even before it knows."""
    with world.admin.lock("lictor/sync/former") as lock:
        unaware = SimpleNamespace(key=lock.key, session=lock.session, lost=threading.Event())
    term = Term(unaware, CLOCK)
    work = direction(world.admin, world.connect(world.kube), Options(cluster_id="one"), term)
    for each in work.informers:
        each.start()
    wait_for("the lists", lambda: all(each.objects() is not None for each in work.informers))
    if direction is to_kubernetes.ToKubernetes:  # it learns of the loss after its first write
        register_external(world.admin, "db")
        world.kube.fault = lambda method, *_: method == "POST" and unaware.lost.set()
    work.start()
    assert term.ended.wait(30)
    with pytest.raises(Ended):
        term.require()
    assert term.crash is None
    assert world.admin.catalog.node("k8s-sync").node is None
    assert len(world.kube.writes()) == (direction is to_kubernetes.ToKubernetes)


def test_refused_credentials_end_the_start(world):
    cluster = world.connect(world.kube)
    with Client(world.server.address, token="") as client:
        for cause in ("lock", "kube-system"):
            with pytest.raises(SyncError, match=cause):
                worker.run_sync(client, cluster, Options(), now=CLOCK, stop=threading.Event())
            world.kube.fault = lambda *_: 403


def test_the_commands_do_not_load_the_sync():
    program = (
        "import sys; from lictor.cli.main import COMMANDS, load; [*map(load, COMMANDS)];"
        "assert not {'lictor.sync', 'kubernetes'} & {*sys.modules}"
    )
    subprocess.run([sys.executable, "-P", "-c", program], check=True, timeout=60)


def test_both_directions_add_and_remove_without_acls(world):
    address = world.stack.enter_context(lictor.testing.cluster(1)).servers[0].address
    world.server = SimpleNamespace(address=address, token="")
    world.admin = world.stack.enter_context(Client(address))
    register_external(world.admin, "db")
    world.start(k8s_write_namespace="other")
    world.expect("web", ONE)
    world.expect_names("db")
    world.kube.delete(service("web"))
    deregister(world.admin, "machine")
    world.expect("web")
    world.expect_names()
    assert not world.logged("failed, and is retried")


def test_a_service_keeps_its_name_in_kubernetes_until_only_pods_have_it(world):
    register_external(world.admin, "web")
    world.start(k8s_write_namespace="other", allow_shared_name=("web",))
    wait_for("both instances", lambda: len(instances(world.admin, "web")) == 2)
    register_external(world.admin, "db")
    world.expect_names("db", "web")
    deregister(world.admin, "machine", ServiceID="web")
    world.expect_names("db")
    world.kube.delete(service("web"))
    wait_for("the log", lambda: world.logged("removed instances from the catalog", count=1))


def test_a_sidecar_has_no_service_in_kubernetes_and_a_gateway_has_one(world):
    proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "db"}}
    register_external(world.admin, "earlier")
    stop = world.start(k8s_write_namespace="other")
    world.expect_names("earlier")
    stop()
    for name in ("earlier", "db-sidecar-proxy"):
        register_external(world.admin, name, **proxy)
    register_external(world.admin, "edge", Kind="ingress-gateway")
    world.start(k8s_write_namespace="other")
    world.expect_names("edge")


def test_the_catalog_gets_the_zone_and_leftovers_of_consul_k8s_are_reported(world):
    world.kube.put(endpoint_slice("web", endpoint("10.0.0.1") | {"zone": "eu-1"}))
    world.start()
    world.expect("web", ONE)
    assert [each.locality.zone for each in world.admin.catalog.node("k8s-sync").services] == [
        "eu-1"
    ]
    old = {"Service": "old", "Meta": {"external-source": "kubernetes"}}
    body = {"Node": "k8s-sync", "Address": "127.0.0.1", "Service": old}
    world.admin.http.request("PUT", "/v1/catalog/register", body=body)
    wait_for("the report", lambda: world.reports("k8s-sync"))


def test_a_load_balancer_that_is_scaled_to_zero_is_only_a_warning(world):
    world.kube.put(service("lb", type="LoadBalancer", ingress=[{"ip": "192.0.2.1"}]))
    world.kube.put(endpoint_slice("lb"))
    world.start()
    world.expect("lb", ("192.0.2.1", 80, "critical"))
    wait_for("the finding", lambda: "'lb'" in str(world.findings("service-no-healthy-instance")))
    findings = world.findings("service-no-healthy-instance")
    assert [each["Severity"] for each in findings if each["Subject"] == "lb"] == ["warning"]
