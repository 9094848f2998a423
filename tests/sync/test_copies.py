"""Copies of the sync while credentials end, flags differ and names are contested."""

import threading

import pytest
from support.kubernetes_objects import (
    deregister,
    documented_policy,
    endpoint_slice,
    instances,
    register_external,
    service,
    token_with,
)
from support.polling import wait_for
from support.sync_process import SyncProcess
from support.sync_world import CLOCK, ONE, TWO

from lictor.client import Client
from lictor.sync import health, worker
from lictor.sync.dry_run import dry_run
from lictor.sync.errors import KubernetesError
from lictor.sync.options import Options

KEYS = "lictor/sync/k8s-sync/one/"
HOST, POD = ("192.0.2.1", 5432, "passing"), ("192.0.2.7", 80, "passing")


def revoke(world, token):
    with Client(world.server.address, token=token) as client:
        accessor = client.http.request("GET", "/v1/acl/token/self").value()["AccessorID"]
    world.admin.http.request("DELETE", f"/v1/acl/token/{accessor}")


def claiming(name, namespace="dev"):
    return service("mine", namespace=namespace, notes={"name": name}, externalIPs=[POD[0]])


@pytest.mark.acceptance
def test_a_process_through_rotation_revocation_and_its_end(world, tmp_path):
    kube, admin = world.kube, world.admin
    tokens = [token_with(admin, f"rotated-{n}", documented_policy())[0] for n in range(3)]
    flags = f"-http-addr={world.server.address}", "-critical-after=1s", "-log-level=trace"
    with SyncProcess(tmp_path, kube, *flags, acl_token=tokens[0]) as sync:
        world.expect("web", ONE)
        lock = admin.kv.get(f"{KEYS}.lock")
        sync.replace("acl-token", tokens[1])
        sync.replace("kube-token", "hunter2")
        revoke(world, tokens[0])
        kube.tokens = {"hunter2"}
        kube.expire_watches()
        kube.put(endpoint_slice("web", "10.0.0.2"))
        world.expect("web", TWO)
        assert (sync.is_ready(), sync.leads(), admin.kv.get(lock.key)) == (True, True, lock)

        revoke(world, tokens[1])
        wait_for("a failed probe", lambda: not (sync.is_ready() or sync.leads()))
        sync.replace("acl-token", tokens[2])
        kube.put(endpoint_slice("web", "10.0.0.1"))
        world.expect("web", ONE)
    assert sync.process.returncode == 0
    assert not [it for it in (*tokens, "hunter2", "Traceback") if it in sync.log()]

    world.expect("web", ("10.0.0.1", 8080, "critical"))
    assert world.findings("kubernetes-not-synced")
    kube.tokens = None
    world.start()
    world.expect("web", ONE)
    wait_for("a quiet doctor", lambda: not world.findings("kubernetes-not-synced"))


@pytest.mark.slow
@pytest.mark.parametrize("access", ["read", "deny"])
def test_a_copy_that_may_no_longer_write_any_service_gives_way(world, monkeypatch, access):
    monkeypatch.setattr(health, "MAX_REFUSAL", 0.1)
    monkeypatch.setattr("lictor.sync.worker.REJOIN_DELAY", 0.5)
    name, rules = f"narrowed-{access}", documented_policy()
    token, policy = token_with(world.admin, name, rules)
    world.start(token=token)
    world.expect("web", ONE)
    world.start()
    body = {"Name": name, "Rules": rules + f'service "web" {{ policy = "{access}" }}'}
    world.admin.http.put(f"/v1/acl/policy/{policy}", body=body)
    world.kube.put(endpoint_slice("web", "10.0.0.2"))
    world.expect("web", TWO)


@pytest.mark.parametrize("status", [401, 403, 503])
def test_a_copy_that_kubernetes_refuses_gives_way(world, monkeypatch, status):
    monkeypatch.setattr(health, "MAX_SILENCE" if status == 503 else "MAX_REFUSAL", 0.1)
    first, same = health.Health(), world.cluster("one")
    world.start(health=first)
    world.expect("web", ONE)
    assert not first.obstacles()
    same.put(service("web"), endpoint_slice("web", "10.0.0.2"))
    world.start(same)
    world.kube.fault = lambda _, kind, __: kind == "endpointslices" and status
    world.expect("web", TWO)
    assert first.obstacles()
    assert len(world.logged("acquired the lock")) == 2


def test_a_brief_refusal_after_an_outage_does_not_end_a_term():
    state = health.Health()
    for now, status in ((0, 503), (30, 403), (35, 403)):
        state.failed(health.KUBERNETES, KubernetesError(status, ""), now=now)
    assert [bool(state.reason_to_resign(now=now)) for now in (39, 41)] == [False, True]


def test_a_term_leaves_no_watch_of_the_catalog_behind(world):
    others = set(threading.enumerate())
    world.start()
    world.expect_names()
    [watch] = [it for it in {*threading.enumerate()} - others if it.name == "watch the catalog"]
    world.admin.kv.delete(f"{KEYS}.lock")
    wait_for("the thread's end", lambda: not watch.is_alive())


def test_a_copy_with_other_flags_says_so_and_goes_last(world, monkeypatch):
    monkeypatch.setattr(worker, "REJOIN_DELAY", 30)
    stop = world.start(add_k8s_namespace_suffix=True)
    wait_for("the status", lambda: world.admin.kv.get(f"{KEYS}status"))
    world.start()
    [line] = wait_for("the warning", lambda: [it for it in world.logs if "flags" in it])
    assert "-add-k8s-namespace-suffix=false" in line["flags"]
    stop()
    world.start(add_k8s_namespace_suffix=True)
    world.kube.put(endpoint_slice("web", "10.0.0.2"))
    world.expect("web-default", TWO)
    assert not instances(world.admin, "web")


def test_a_dry_run_shows_the_changes_and_makes_none(world):
    stop = world.start(add_k8s_namespace_suffix=True, to_k8s=False)
    world.expect("web-default", ONE)
    stop()
    before = world.admin.catalog.node("k8s-sync"), world.admin.kv.list(f"{KEYS}names/")
    assert set(dry_run(world.admin, world.connect(world.kube), Options(), now=CLOCK)) >= {
        "catalog: add web 10.0.0.1:8080 (default/web)",
        "catalog: remove web-default 10.0.0.1:8080 (default/web)",
        "kubernetes: add default/consul",
    }
    assert (world.admin.catalog.node("k8s-sync"), world.admin.kv.list(f"{KEYS}names/")) == before
    assert not world.kube.writes()


def test_a_host_s_name_needs_consent_even_while_the_host_is_away(world):
    register_external(world.admin, "vault")
    stop = world.start()
    world.expect("web", ONE)
    world.kube.put(claiming("Vault"))
    [found] = wait_for("the doctor", lambda: world.findings("kubernetes-service-problem"))
    assert "dev/mine" in found["Subject"]
    assert instances(world.admin, "vault") == [HOST]
    stop()
    deregister(world.admin, "machine")
    stop = world.start()
    wait_for("the second report", lambda: len(world.reports("dev/mine")) == 2)
    assert not instances(world.admin, "vault")
    stop()
    world.start(allow_shared_name=("dev/vault",))
    world.expect("vault", POD)
    world.kube.delete(claiming("Vault"))
    wait_for("the key's end", lambda: world.admin.kv.keys(f"{KEYS}names/") == [f"{KEYS}names/web"])


def test_only_the_same_namespace_of_another_cluster_joins_a_name(world):
    world.start(to_k8s=False)
    world.expect("web", ONE)
    second = world.cluster("two")
    second.put(claiming("web"))
    world.start(second, to_k8s=False)
    wait_for("the report", lambda: world.reports("dev/mine"))
    second.put(service("web"), endpoint_slice("web", "10.0.0.2"))
    world.expect("web", ONE, TWO)
    assert not world.reports("default/web")
    register_external(world.admin, "web")
    wait_for("both reports", lambda: len(world.reports("default/web")) == 2)
    assert instances(world.admin, "web") == [ONE, TWO, HOST]
