"""The sync between a real kube-apiserver and a secured agent, through faults of all three.

    PYTHONPATH=tests python -m soak.kubernetes_sync

The sync has only the shipped RBAC roles and the manual's ACL policy. Takes about six minutes.
"""

import signal
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import ExitStack
from pathlib import Path

from support import kubernetes_cluster, processes
from support.kubernetes_cluster import ACCOUNT, KubernetesCluster
from support.kubernetes_objects import (
    deregister,
    documented_policy,
    endpoint,
    endpoint_slice,
    instances,
    node,
    register_external,
    service,
    token_with,
)
from support.polling import wait_for
from support.soak import cannot_run
from support.sync_process import get

from lictor.client import AgentError, Client

MANY = 520
"""More Services than fit a page."""


class Scenario:
    def __init__(self, kube, agent, client, management):
        self.kube, self.agent, self.client, self.management = kube, agent, client, management
        self.token, self.policy = token_with(client, "sync", documented_policy())
        self.moves = 0

    def expect(self, name, *expected, seconds=60):
        wait_for(
            f"{name} has {expected}",
            lambda: instances(self.client, name) == list(expected),
            seconds=seconds,
            interval=0.1,
        )

    def expect_name(self, name, target):
        wait_for(f"{name} is {target}", lambda: self.kube.external_names().get(name) == target)

    def both_ways_work(self, seconds=60):
        self.moves += 1
        address, name = f"10.1.9.{self.moves}", f"probe-{self.moves}"
        self.kube.replace(endpoint_slice("web", address))
        self.expect("web-default", (address, 8080, "passing"), seconds=seconds)
        register_external(self.client, name)
        self.expect_name(name, f"{name}.service.consul")

    def indexes(self):
        return {
            each.id: each.modify_index for each in self.client.catalog.node("k8s-sync").services
        }

    def every_type_of_service(self):
        kube = self.kube
        balanced = service("lb", type="LoadBalancer", ingress=[{"hostname": "lb.example.com"}])
        ports = [{"name": "http", "port": 80}, {"name": "admin", "port": 81}]
        kube.create(
            node("n1", InternalIP="10.0.0.1"),
            service("web"),
            endpoint_slice("web", "10.1.0.1", endpoint("10.1.0.2", ready=False)),
            endpoint_slice("web", "fd00::1", part="six"),
            service("set", clusterIP="None", ports=ports, notes={"port": "admin"}),
            endpoint_slice("set", "10.1.0.3", ports={"http": 8080, "admin": 9090}),
            service("np", type="NodePort", ports=[{"name": "http", "port": 80, "nodePort": 30080}]),
            endpoint_slice("np", endpoint("10.1.0.4", "n1"), endpoint("10.1.0.5", "n1")),
            balanced,
            service("hidden", namespace="kube-system", externalIPs=["192.0.2.9"]),
            *(service(f"many-{n}", externalIPs=["192.0.2.8"]) for n in range(MANY)),
        )
        kube.replace(balanced, "/status")
        self.worker = kube.start_sync(self.agent.address, self.token)
        self.expect(
            "web-default",
            ("10.1.0.1", 8080, "passing"),
            ("10.1.0.2", 8080, "critical"),
            ("fd00::1", 8080, "passing"),
        )
        self.expect("set-default", ("10.1.0.3", 9090, "passing"))
        self.expect("np-default", ("10.0.0.1", 30080, "passing"))
        self.expect("lb-default", ("lb.example.com", 80, "passing"))
        kube.delete(endpoint_slice("web", part="six"))
        wait_for("all pages", lambda: len(self.indexes()) == MANY + 5)
        assert not instances(self.client, "hidden-kube-system")

    def external_names_and_their_repair(self):
        kube = self.kube
        kube.create(
            service("taken", namespace="lictor", type="ExternalName", externalName="a.test")
        )
        for name in ("taken", "bad_name", "DB"):
            register_external(self.client, name)
        self.expect_name("db", "db.service.consul")
        kube.kubectl("-n", "lictor", "patch", "svc", "db", "-p", '{"spec":{"externalName":"x"}}')
        self.expect_name("db", "db.service.consul")
        kube.delete(service("db", namespace="lictor"))
        self.expect_name("db", "db.service.consul")
        for name in ("taken", "DB"):
            deregister(self.client, "machine", ServiceID=name)
        self.expect_name("db", None)
        assert kube.external_names() == {"consul": "consul.service.consul", "taken": "a.test"}
        assert self.worker.log().count("name=bad_name") == 1

    def the_role_allows_no_more(self):
        assert 403 not in {status for _, status in self.kube.requests_of_sync()}
        for request in ("get secrets -n lictor", "list pods", "delete services -n default"):
            words = ["auth", "can-i", *request.split(), f"--as={ACCOUNT}"]
            assert self.kube.kubectl(*words, check=False).strip() == "no"

    def the_doctor_finds_nothing_about_the_node(self):
        flags = [f"-http-addr={self.agent.address}", f"-token={self.management}"]
        command = [*processes.lictor_command(), "doctor", *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert done.stdout, done.stderr
        assert "k8s-sync" not in done.stdout, done.stdout

    def a_restore_and_a_removed_node(self):
        self.both_ways_work()
        snapshot = self.client.http.request("GET", "/v1/snapshot").body
        self.both_ways_work()
        self.client.http.request("PUT", "/v1/snapshot", body=snapshot)
        self.expect("web-default", (f"10.1.9.{self.moves}", 8080, "passing"))
        self.expect_name(f"probe-{self.moves}", None)
        deregister(self.client, "k8s-sync")
        wait_for("the node's return", lambda: len(self.indexes()) == MANY + 4)

    def restarts_of_either_side(self):
        before = {id_: at for id_, at in self.indexes().items() if not id_.startswith("web")}
        self.kube.api_server.stop()
        self.kube.start_api_server()
        self.both_ways_work()
        self.agent.kill()
        self.agent.launch()
        wait_for("the agent", lambda: has_acls(self.client))
        self.both_ways_work(seconds=90)
        assert before.items() <= self.indexes().items()

    def a_silent_api_server(self):
        known = self.worker.log().count("timed out")
        self.kube.api_server.process.send_signal(signal.SIGSTOP)
        wait_for("a timeout", lambda: self.worker.log().count("timed out") > known)
        self.kube.api_server.process.send_signal(signal.SIGCONT)
        self.both_ways_work()

    def a_frozen_worker_is_replaced(self):
        old, new = self.worker, self.kube.start_sync(self.agent.address, self.token)
        wait_for("the second copy", lambda: new.logged("waiting for the lock"))
        self.both_ways_work()
        assert not new.logged("acquired the lock")
        losses = old.log().count("lost the lock")
        old.process.send_signal(signal.SIGSTOP)
        self.both_ways_work(seconds=90)
        before = self.indexes(), self.kube.writes_of_sync()
        old.process.send_signal(signal.SIGCONT)
        wait_for("the old worker's notice", lambda: old.log().count("lost the lock") > losses)
        assert new.stop(signal.SIGTERM) == 0
        syncs = old.log().count("synced to")
        wait_for("the takeover", lambda: old.log().count("synced to") >= syncs + 2, seconds=20)
        assert (self.indexes(), self.kube.writes_of_sync()) == before
        self.both_ways_work()

    def a_namespace_cannot_take_a_name(self):
        register_external(self.client, "vault")
        thief = service("thief", notes={"name": "Vault"}, externalIPs=["192.0.2.66"])
        self.kube.create(thief)
        wait_for("the report", lambda: self.worker.logged("name=default/thief"))
        self.expect("vault", ("192.0.2.1", 5432, "passing"))
        self.kube.delete(thief)

    def a_recreated_service_account(self):
        known = self.worker.log().count("gave up the lock")
        for verb in ("delete", "create"):
            self.kube.kubectl("-n", "lictor", verb, "serviceaccount", "lictor-sync")
        wait_for(
            "the release", lambda: self.worker.log().count("gave up the lock") > known, seconds=60
        )
        assert get(self.worker.port, "/ready")[0] == 503
        self.kube.issue_token()
        self.both_ways_work()
        assert get(self.worker.port, "/ready")[0] == 200

    def a_dead_sync_s_instances_become_critical(self):
        self.worker.stop()
        self.expect("web-default", (f"10.1.9.{self.moves}", 8080, "critical"), seconds=180)
        self.kube.start_sync(self.agent.address, self.token)
        wait_for(
            "recovery", lambda: not self.client.health.checks("critical"), seconds=120, interval=1
        )


STEPS = (
    Scenario.every_type_of_service,
    Scenario.external_names_and_their_repair,
    Scenario.the_role_allows_no_more,
    Scenario.the_doctor_finds_nothing_about_the_node,
    Scenario.a_restore_and_a_removed_node,
    Scenario.restarts_of_either_side,
    Scenario.a_silent_api_server,
    Scenario.a_frozen_worker_is_replaced,
    Scenario.a_namespace_cannot_take_a_name,
    Scenario.a_recreated_service_account,
    Scenario.a_dead_sync_s_instances_become_critical,
)


def has_acls(client):
    try:
        return client.http.request("GET", "/v1/acl/token/self")
    except AgentError:
        return None


def main():
    if not kubernetes_cluster.fetch():
        cannot_run("the Kubernetes programs could not be fetched: install micromamba")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        secret = str(uuid.uuid4())
        tokens = f'tokens {{ initial_management = "{secret}" agent = "{secret}" }}'
        acl = f'-hcl=acl {{ enabled = true default_policy = "deny" {tokens} }}'
        agent = processes.lictor(directory / "agent", arguments=[acl])
        stack.callback(agent.kill)
        agent.launch()
        client = stack.enter_context(Client(agent.address, token=secret))
        wait_for("the management token", lambda: has_acls(client))
        kube = stack.enter_context(KubernetesCluster(directory / "kubernetes"))
        scenario = Scenario(kube, agent, client, secret)
        for step in STEPS:
            began = time.monotonic()
            step(scenario)
            name = step.__name__.replace("_", " ")
            print(f"ok  {name} ({time.monotonic() - began:.0f} s)", flush=True)
        print(f"The first copy's log:\n{kube.syncs[0].log()}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
