"""Servers that restart at new addresses, as pods do."""

import http.client
import itertools
import shutil
import subprocess
import time
from contextlib import closing
from dataclasses import replace

import pytest
from support.background_clients import BackgroundClients
from support.namespaces import Namespace
from support.polling import wait_for
from support.process_cluster import FAST, ProcessCluster, named, put
from support.processes import lictor_command

RETRY_SECONDS = 2.0


class Writer(BackgroundClients):
    """Writes new keys, and retries each for two seconds."""

    def __init__(self, agent):
        super().__init__()
        self.keys = set()
        self.slowest = 0.0
        self.add_threads([lambda: self._write(agent)])

    def _write(self, agent):
        while not self.is_over:
            key, began = f"written/{len(self.keys)}", time.monotonic()
            wait_for(key, lambda key=key: put(agent, key, "1"), seconds=RETRY_SECONDS)
            self.slowest = max(self.slowest, time.monotonic() - began)
            self.keys.add(key)
            time.sleep(0.05)


class Hosts:
    """Gives agents addresses on loopback, where a former address refuses connections."""

    prefix = "127.0.77"

    def __init__(self):
        self._numbers = itertools.count(2)

    def move(self, agent):
        agent.host = f"{self.prefix}.{next(self._numbers)}"
        agent.arguments = [*agent.arguments, f"-bind={agent.host}", f"-client={agent.host}"]


class Pods(Hosts):
    """Gives agents addresses in a network namespace, where nothing answers at a former address."""

    prefix = "10.77.0"

    def __init__(self):
        super().__init__()
        self.ip("link add pods type veth peer name nowhere")
        self.ip("link set pods up")
        self.ip("link set nowhere up")
        self.ip(f"address add {self.prefix}.1/24 dev pods")

    def move(self, agent):
        if agent.host.startswith(self.prefix):
            self.ip(f"address del {agent.host}/32 dev lo")
        super().move(agent)
        self.ip(f"address add {agent.host}/32 dev lo")

    @staticmethod
    def ip(command):
        subprocess.run(["ip", *command.split()], check=True, timeout=30)


def readiness(agent):
    """The status of the route; 0 while the agent does not listen."""
    agent.check_running()
    try:
        return agent.request("GET", "/v1/lictor/ready", timeout=2.0).status
    except OSError, http.client.HTTPException:
        return 0


def until_ready(agents, **limits):
    wait_for("readiness", lambda: all(readiness(each) == 200 for each in agents), **limits)


def place(cluster, hosts):
    for agent in cluster.agents:
        hosts.move(agent)
    cluster.update_seeds()


def roll(directory, hosts, **options):
    with ProcessCluster(directory, 3, clients=1, **options) as cluster:
        place(cluster, hosts)
        cluster.launch()
        until_ready(cluster.agents)
        (client,) = cluster.clients
        with Writer(client) as writer:
            for server in cluster.servers:
                server.stop()
                hosts.move(server)
                cluster.update_seeds()
                began = time.monotonic()
                server.launch()
                until_ready([server])
                print(f"{server.name} is ready {time.monotonic() - began:.1f} s after its launch")
        print(f"the slowest of {len(writer.keys)} writes took {writer.slowest:.1f} s")
        assert set(client.get("/v1/kv/written?keys")) == writer.keys
        expected = {server.host for server in cluster.servers}
        assert {each["Address"] for each in client.get("/v1/catalog/service/consul")} == expected


def test_a_rolling_restart_at_new_addresses_fails_no_write(tmp_path):
    roll(tmp_path, Hosts())


def test_a_server_may_move_to_the_address_of_its_refused_copy(tmp_path):
    with ProcessCluster(tmp_path, 3) as cluster:
        original, other = cluster.start().followers()
        copy = cluster.add_server("copy", f"-node={original.name}")
        original.stop()
        shutil.copytree(original.data_dir, copy.data_dir)
        original.launch()
        until_ready(cluster.servers)
        copy.launch()
        wait_for("the verdict", lambda: "stays out of raft" in copy.log(), seconds=60.0)
        assert readiness(copy) == 503

        copy.kill()
        original.kill()
        original.ports = copy.ports
        original.launch()
        until_ready(cluster.servers, seconds=25.0)  # gossip would free the name after 30 s
        other.kill()
        wait_for("a write", lambda: put(original, "after", "1"))


@pytest.mark.release
@pytest.mark.needs_root
def test_a_rolling_restart_fails_no_write_when_former_addresses_are_silent(tmp_path):
    with closing(Namespace()) as inside:
        inside(lambda: roll(tmp_path, Pods(), timing=FAST))


@pytest.mark.release
@pytest.mark.needs_root
def test_servers_that_all_move_find_each_other_by_name(tmp_path):
    names = tmp_path / "hosts"
    with_names = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"']
    command = [*with_names, str(names), *lictor_command()]

    def launch(cluster, hosts):
        for server in cluster.servers:
            hosts.move(server)
        names.write_text("".join(f"{each.host} servers.test\n" for each in cluster.servers))
        cluster.launch()

    def restart_all():
        hosts = Pods()
        with ProcessCluster(tmp_path, 3, command=command, timing=()) as cluster:
            for server in cluster.servers:
                server.ports = replace(server.ports, serf_lan=8301)
                server.arguments = ["-bootstrap-expect=3", "-retry-join=servers.test"]
            launch(cluster, hosts)
            until_ready(cluster.servers)
            assert put(cluster.agent, "before", "1")
            cluster.kill()
            launch(cluster, hosts)
            launched = time.monotonic()
            wait_for("the last start", lambda: all(map(readiness, cluster.servers)))
            began = time.monotonic()
            print(f"the last server listens {began - launched:.1f} s after its launch")
            wait_for("a leader", lambda: all(map(named, cluster.servers)), seconds=10.0)
            print(f"a leader is back {time.monotonic() - began:.1f} s after that")
            until_ready(cluster.servers)
            assert cluster.agent.get("/v1/kv/before?raw") == 1

    with closing(Namespace()) as inside:
        inside(restart_all)


@pytest.mark.release
@pytest.mark.needs_root
def test_a_client_is_not_ready_once_its_host_has_lost_its_address(tmp_path):
    def lose_address():
        hosts = Pods()
        with ProcessCluster(tmp_path, 1, clients=1, timing=()) as cluster:
            place(cluster, hosts)
            (client,) = cluster.clients
            address, client.host = client.host, "127.0.0.1"
            client.arguments = [*client.arguments, "-client=127.0.0.1"]
            cluster.launch()
            until_ready(cluster.agents)
            hosts.ip(f"address del {address}/32 dev lo")
            wait_for("503", lambda: readiness(client) == 503, seconds=2.0)
            hosts.ip(f"address add {address}/32 dev lo")
            until_ready([client])

    with closing(Namespace()) as inside:
        inside(lose_address)
