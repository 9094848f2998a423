"""The mesh of a whole cluster: three servers, client agents, and sidecars at both."""

from __future__ import annotations

import os
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from support.polling import attempts, wait_for
from support.process_cluster import formed, transferred
from support.process_mesh import MESH, Mesh, ends

from acceptance import processes
from acceptance.beside import has_root
from acceptance.processes import free_port
from acceptance.sidecars import application, dial, outcome
from lictor.connect.ca import authority

pytestmark = [
    pytest.mark.slow,
    pytest.mark.soak,
]


class World:
    """``web`` beside a client agent calls ``db``, beside another one and beside a server."""

    def __init__(self, directory):
        self.cluster = formed(directory, 3, MESH)
        self.near, self.far = (self.cluster.client(name) for name in ("near", "far"))
        for agent in (self.near, self.far):
            agent.start()
        wait_for("a root", lambda: has_root(self.near))
        self.meshes = []
        self.ways = {}

    def serve(self, agent, name, port, *arguments, **options):
        mesh = Mesh(agent, self.cluster.directory)
        self.meshes.append(mesh)
        return mesh.serve(name, port, *arguments, **options)

    def close(self):
        for mesh in self.meshes:
            mesh.close()
        self.cluster.kill()


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    made = World(tmp_path_factory.mktemp("cluster"))
    try:
        with application() as app:
            # each instance has a name of its own, so that one knows whom one reached
            made.serve(made.far, "db", app.port)
            made.serve(made.cluster.servers[0], "log", app.port)
            made.ways = {name: free_port() for name in ("db", "log")}
            made.serve(made.near, "web", free_port(), upstreams=made.ways)
            for port in made.ways.values():
                wait_for("a way through", lambda port=port: outcome(port) == b"ping")
            yield made
    finally:
        made.close()


def lictor(agent, *words):
    """Run a command against ``agent``."""
    environment = {**os.environ, "PYTHONSAFEPATH": "1", "LICTOR_HTTP_ADDR": agent.address}
    command = [*processes.lictor_command(), *words]
    subprocess.run(command, check=True, capture_output=True, timeout=60, env=environment)


def test_a_rule_of_any_agent_counts_everywhere(world):
    """For who is connected, and for who wants to be."""
    held = [dial(port) for port in world.ways.values()]
    for connected in held:
        connected.sendall(b"x")
        assert connected.recv(1) == b"x"
    follower = next(
        server for server in world.cluster.servers if server is not world.cluster.leader()
    )
    lictor(follower, "intention", "create", "-deny", "web", "*")
    for connected, port in zip(held, world.ways.values(), strict=True):
        assert ends(connected)
        assert outcome(port) is None
        connected.close()
    lictor(world.near, "intention", "delete", "web", "*")
    for port in world.ways.values():
        wait_for("it is allowed again", lambda port=port: outcome(port) == b"ping")


@contextmanager
def unharmed(ports) -> Iterator[None]:
    """Connect and ask all the time; everybody is answered."""
    failures, done, asked = [], threading.Event(), []

    def load(port):
        while not done.is_set():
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


def test_nobody_notices_a_root_from_outside_new_leaves_and_a_lost_leader(world):
    def serials():
        sidecars = [one for mesh in world.meshes for one in mesh.sidecars.values()]
        return [sidecar.status()["Certificate"]["Serial"] for sidecar in sidecars]

    before = serials()
    kept = dial(world.ways["db"])
    kept.sendall(b"1")
    assert kept.recv(1) == b"1"
    with unharmed(world.ways.values()):
        configuration = world.near.get("/v1/connect/ca/configuration")
        configuration["Config"] |= root_from_outside()
        world.near.put("/v1/connect/ca/configuration", configuration)
        # a sidecar beside the leader would lose its agent, which is another story
        leader = leader_other_than(world.cluster, world.cluster.servers[0])
        leader.kill()
        assert world.cluster.leader() is not leader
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
    roots = world.near.get("/v1/connect/ca/roots")["Roots"]
    assert {root["PrivateKeyType"]: root["Active"] for root in roots} == {"ec": False, "rsa": True}
