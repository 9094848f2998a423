"""The mesh of a whole cluster: three servers, client agents, and sidecars at both."""

from __future__ import annotations

import os
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from support import processes
from support.polling import attempts, wait_for
from support.process_cluster import ProcessCluster, transferred
from support.processes import MESH, free_port
from support.sidecars import application, dial, ends, outcome
from support.soak import LOAD_PAUSE

from lictor.connect.ca import authority

pytestmark = [
    pytest.mark.slow,
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("cluster"), 3, MESH, clients=2) as made:
        yield made.start()


@pytest.fixture(scope="module")
def upstreams(cluster):
    """The ports at which ``web``, at ``c0``, calls ``db`` at ``c1`` and ``log`` at a server."""
    ports = {name: free_port() for name in ("db", "log")}
    with application() as app:
        cluster.serve("db", app.port, agent=cluster.clients[1])
        cluster.serve("log", app.port, agent=cluster.servers[0])
        cluster.serve("web", free_port(), agent=cluster.clients[0], upstreams=ports)
        for port in ports.values():
            wait_for("a way through", lambda port=port: outcome(port) == b"ping")
        yield ports


def lictor(agent, *words):
    """Run a command against ``agent``."""
    environment = {**os.environ, "PYTHONSAFEPATH": "1", "LICTOR_HTTP_ADDR": agent.address}
    command = [*processes.lictor_command(), *words]
    subprocess.run(command, check=True, capture_output=True, timeout=60, env=environment)


def test_an_intention_written_at_any_agent_applies_everywhere(cluster, upstreams):
    """For who is connected, and for who wants to be."""
    held = [dial(port) for port in upstreams.values()]
    for connected in held:
        connected.sendall(b"x")
        assert connected.recv(1) == b"x"
    follower = cluster.followers()[0]
    lictor(follower, "intention", "create", "-deny", "web", "*")
    for connected, port in zip(held, upstreams.values(), strict=True):
        assert ends(connected)
        assert outcome(port) is None
        connected.close()
    lictor(cluster.clients[0], "intention", "delete", "web", "*")
    for port in upstreams.values():
        wait_for("it is allowed again", lambda port=port: outcome(port) == b"ping")


@contextmanager
def unharmed(ports) -> Iterator[None]:
    """Connect and ask all the time; everybody is answered."""
    failures, done, asked = [], threading.Event(), []

    def load(port):
        while not done.wait(LOAD_PAUSE):
            if (answer := outcome(port)) != b"ping":
                failures.append((port, answer))
            asked.append(port)

    threads = [threading.Thread(target=load, args=(port,)) for port in ports]
    for thread in threads:
        thread.start()
    try:
        yield
        already = len(asked)  # so that the load meets what is new, too
        wait_for("more to be asked", lambda: len(asked) > already + 20)
    finally:
        done.set()
        for thread in threads:
            thread.join()
    assert failures == []


def root_from_outside():
    """An externally generated RSA root, as CA configuration."""
    settings = authority.Settings(key_type="rsa", key_bits=2048)
    made = authority.new_root(
        settings, cluster_id="outside", label="outside", serial=7, now=int(time.time())
    )
    return {"PrivateKey": made.private_key, "RootCert": made.certificate}


def leader_other_than(cluster, spared):
    """The leader; ``spared`` hands over if it is that."""
    for _ in attempts("another leader", seconds=60):
        if (leader := cluster.leader()) is not spared:
            return leader
        transferred(spared)
    raise AssertionError("unreachable")


def test_traffic_survives_an_external_root_new_leaves_and_leader_loss(cluster, upstreams):
    def serials():
        return [sidecar.status()["Certificate"]["Serial"] for sidecar in cluster.sidecars.values()]

    before = serials()
    kept = dial(upstreams["db"])
    kept.sendall(b"1")
    assert kept.recv(1) == b"1"
    with unharmed(upstreams.values()):
        configuration = cluster.clients[0].get("/v1/connect/ca/configuration")
        configuration["Config"] |= root_from_outside()
        cluster.clients[0].put("/v1/connect/ca/configuration", configuration)
        # a sidecar beside the leader would lose its agent, which is another story
        leader = leader_other_than(cluster, cluster.servers[0])
        leader.kill()
        assert cluster.leader() is not leader
        leader.restart()
        wait_for(
            "everybody has a new leaf",
            lambda: all(new != old for new, old in zip(serials(), before, strict=True)),
            seconds=60,
            interval=0.2,
        )
    kept.sendall(b"2")
    assert kept.recv(1) == b"2"
    kept.close()
    roots = cluster.clients[0].get("/v1/connect/ca/roots")["Roots"]
    assert {root["PrivateKeyType"]: root["Active"] for root in roots} == {"ec": False, "rsa": True}
