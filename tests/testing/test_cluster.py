"""``lictor.testing.cluster``, as a user's test sees it: through real HTTP and DNS ports."""

import asyncio
import http.client
import json
import multiprocessing
import socket
import subprocess
import sys
import textwrap
import threading
import time
from contextlib import closing

import pytest
from dnslib import DNSRecord
from support.dns_client import exchange
from support.polling import SECONDS, wait_for

from lictor.registry.config import InvalidConfig
from lictor.testing import cluster

pytestmark = pytest.mark.slow


def request(server, method, path, body=None, *, token="", timeout=SECONDS):
    with closing(http.client.HTTPConnection(server.address, timeout=timeout)) as connection:
        content = json.dumps(body) if isinstance(body, dict) else body
        connection.request(method, f"/v1/{path}", content, {"X-Consul-Token": token or ""})
        response = connection.getresponse()
        return response.status, response.read()


def call(server, method, path, body=None, **options):
    status, content = request(server, method, path, body, **options)
    assert status == 200, content
    return json.loads(content) if content else None


def resolve(server, name):
    query = DNSRecord.question(name, "SRV").pack()
    return DNSRecord.parse(exchange(server.dns_port, query, tcp=False)).rr


def alive(server):
    return {each["Name"] for each in call(server, "GET", "agent/members") if each["Status"] == 1}


@pytest.mark.parametrize(("size", "acls"), [(1, False), (3, False), (3, True), (5, False)])
def test_everything_works_on_every_server_at_once(size, acls):
    with cluster(size, acls=acls) as c:
        for server in reversed(c.servers):
            assert len(resolve(server, "consul.service.consul")) == min(size, 3)
            for method, path, body in [
                ("GET", "agent/connect/ca/leaf/web", None),
                ("PUT", "kv/a", server.name),
                ("PUT", "session/create", {"TTL": "1s"}),
                ("GET", "lictor/history/kv/a", None),
            ]:
                assert call(server, method, path, body, token=c.token)
            peers = call(server, "GET", "operator/raft/configuration?stale", token=c.token)
            assert [each["Voter"] for each in peers["Servers"]] == [True] * size
            assert request(server, "PUT", "kv/a")[0] == (403 if acls else 200)
        assert (c.token is not None) == acls


def test_a_killed_leader_is_replaced_and_returns_with_its_data(lictor_cluster):
    c, old = lictor_cluster, lictor_cluster.leader
    call(old, "PUT", "agent/service/register", {"Name": "web"})
    with socket.create_connection((old.http_host, old.http_port), timeout=5) as watcher:
        watcher.sendall(b"GET /v1/kv/w?index=999999 HTTP/1.1\r\nHost: localhost\r\n\r\n")
        call(old, "PUT", "kv/before", "1")
        c.kill(old)
        assert watcher.recv(1) == b""
    for port in (old.http_port, old.dns_port):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((old.http_host, port), timeout=5)
    assert c.leader != old
    call(c.leader, "PUT", "kv/after", "2")
    assert len(call(c.leader, "GET", "status/peers")) == 3

    c.restart(old)
    assert call(old, "GET", "kv/?keys&stale") == ["after", "before"]
    assert "web" in call(old, "GET", "agent/services")
    assert resolve(old, "consul.service.consul")


def test_without_a_quorum_there_is_no_leader_until_servers_restart(lictor_cluster, monkeypatch):
    monkeypatch.setattr("lictor.testing.control.NO_QUORUM_TIMEOUT", 0.1)
    c, leader = lictor_cluster, lictor_cluster.leader
    call(leader, "PUT", "kv/a", "1")
    followers = [each for each in c.servers if each != leader]
    for server in followers:
        c.kill(server)
    with pytest.raises(TimeoutError, match="quorum"):
        _ = c.leader
    for server in (leader, *followers):
        c.restart(server)
    assert call(c.leader, "GET", "kv/a?raw") == 1


def test_a_partition_cuts_raft_and_gossip_but_not_the_test():
    fast = {"gossip_lan": {"probe_interval": "100ms", "probe_timeout": "50ms"}}
    with cluster(3, settings={**fast, "performance.rpc_hold_timeout": "200ms"}) as c:
        old = c.leader
        c.partition(old)
        new = c.leader
        assert new != old
        call(new, "PUT", "kv/a", "1")
        assert request(old, "GET", "kv/a?stale")[0] == 404
        assert request(old, "PUT", "kv/b", "1")[0] == 500
        assert resolve(old, "consul.service.consul")
        wait_for("gossip to fail", lambda: old.name not in alive(new) and alive(old) == {old.name})

        c.heal()
        assert call(old, "GET", "kv/a?raw&stale") == 1
        assert [len(alive(each)) for each in c.servers] == [3, 3, 3]


def test_a_frozen_server_accepts_and_answers_only_when_thawed(lictor_cluster):
    c, old = lictor_cluster, lictor_cluster.leader
    c.freeze(old)
    with socket.create_connection((old.http_host, old.http_port), timeout=0.1) as stream:
        stream.sendall(b"GET /v1/status/peers HTTP/1.1\r\nHost: localhost\r\n\r\n")
        new = c.leader
        assert new != old
        with pytest.raises(TimeoutError):
            stream.recv(1)
        c.thaw(old)
        stream.settimeout(5)
        assert stream.recv(12) == b"HTTP/1.1 200"
    assert c.leader != old
    c.freeze(old)  # the block's end must cope with it


def test_a_session_expires_in_real_time():
    with cluster(1) as c:
        server = c.leader
        session = call(server, "PUT", "session/create", {"TTL": "1s"})["ID"]
        assert call(server, "PUT", f"kv/lock?acquire={session}")
        wait_for("the expiry", lambda: "Session" not in call(server, "GET", "kv/lock")[0])


def test_a_server_that_left_can_be_restarted(lictor_cluster, monkeypatch):
    c, closing_loop = lictor_cluster, threading.Event()
    shutdown = asyncio.BaseEventLoop.shutdown_asyncgens

    async def slow_shutdown(loop):
        closing_loop.set()
        await asyncio.sleep(0.2)  # the restart's kill arrives now
        await shutdown(loop)

    monkeypatch.setattr(asyncio.BaseEventLoop, "shutdown_asyncgens", slow_shutdown)
    gone = next(each for each in c.servers if each != c.leader)
    call(gone, "PUT", "agent/leave")
    assert closing_loop.wait(SECONDS)
    c.restart(gone)
    assert len(call(gone, "GET", "status/peers")) == 3


def test_a_server_can_be_killed_while_it_leaves(lictor_cluster):
    c = lictor_cluster
    gone = next(each for each in c.servers if each != c.leader)
    with closing(http.client.HTTPConnection(gone.address)) as connection:
        connection.request("PUT", "/v1/agent/leave")
        wait_for("its removal", lambda: len(call(c.leader, "GET", "status/peers")) == 2)
        c.kill(gone)
    c.restart(gone)
    assert len(call(gone, "GET", "status/peers")) == 3


async def test_clusters_are_independent_also_in_a_coroutine():
    with cluster(3) as one, cluster(1, settings={"datacenter": "other"}) as other:
        await asyncio.to_thread(call, one.leader, "PUT", "kv/a", "1")
        assert request(other.leader, "GET", "kv/a")[0] == 404
        assert call(other.leader, "GET", "catalog/datacenters") == ["other"]
        with pytest.raises(ValueError, match="this cluster"):
            one.kill(other.leader)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"servers": 0}, ValueError),
        ({"servers": 1000}, ValueError),
        ({"servers": "3"}, TypeError),
        ({"servers": True}, TypeError),
        ({"acls": "no"}, TypeError),
        ({"settings": ["a"]}, TypeError),
        ({"settings": {"no_such_setting": 1}}, InvalidConfig),
        ({"settings": {"session_ttl_min": []}}, InvalidConfig),
        ({"settings": {"domain": object()}}, InvalidConfig),
        ({"settings": {"recursors": ["[bad"]}}, InvalidConfig),
        ({"settings": {"data_dir": "here"}}, ValueError),
        ({"settings": {"ports": {"http": 0}}}, ValueError),
        ({"settings": {"ports.grpc": 18502}}, ValueError),
        ({"acls": True, "settings": {"acl.enabled": False}}, ValueError),
    ],
)
def test_bad_arguments_are_refused(arguments, error):
    with pytest.raises(error), cluster(**arguments):
        pytest.fail("it started")


def test_bad_faults_are_refused():
    with cluster(3) as c:
        server = c.servers[0]
        for servers in ([], c.servers):
            with pytest.raises(ValueError, match="both sides"):
                c.partition(servers)
        for fault in (c.kill, c.restart, c.partition, c.freeze):
            with pytest.raises(TypeError):
                fault(server.name)
        c.kill(server)
        c.kill(server)
        with pytest.raises(ValueError, match="not running"):
            c.freeze(server)
    with pytest.raises(RuntimeError):
        c.restart(server)


PROGRAM = """
    import asyncio, gc, logging, os, signal, sys, tempfile, threading, urllib.request
    import lictor.testing
    assert not {"structlog", "msgspec", "lictor.registry"} & sys.modules.keys()
    import structlog

    tempfile.tempdir = sys.argv[1]
    if sys.argv[2] == "configured":
        structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))

    def state():
        gc.collect()
        config = structlog.get_config()
        return (
            structlog.is_configured(), config, list(config["processors"]), logging.root.handlers[:],
            gc.isenabled(), gc.get_threshold(), gc.get_freeze_count(),
            signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM),
            threading.enumerate(), os.listdir("/dev/fd"), os.listdir(sys.argv[1]),
        )

    def use(agent):
        urllib.request.urlopen(f"{agent.http_url}/v1/agent/connect/ca/leaf/web").close()
        structlog.get_logger().warning("mine")

    async def on_this_loop():
        async with lictor.testing.running_agent() as agent:
            await asyncio.to_thread(use, agent)
            structlog.get_logger().warning("mine")

    before = state()
    with lictor.testing.cluster(3) as c, lictor.testing.cluster(3, acls=True):
        use(c.servers[1])
    assert state() == before
    with lictor.testing.background_agent() as agent:
        use(agent)
    assert state() == before
    asyncio.run(on_this_loop())
    assert state() == before
"""


@pytest.mark.parametrize("structlog", ["configured", "untouched"])
def test_a_clean_run_logs_nothing_and_leaves_nothing(tmp_path, structlog):
    command = [sys.executable, "-P", "-Werror", "-c", textwrap.dedent(PROGRAM), tmp_path, structlog]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert [line.split()[-1] for line in done.stdout.splitlines()] == ["mine"] * 4, done.stdout


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_server_restarts_beside_a_forked_worker():
    def work():
        started.set()
        time.sleep(100)

    context = multiprocessing.get_context("fork")
    started = context.Event()
    with cluster(1) as c:
        (server,) = c.servers
        call(server, "PUT", "kv/a", "1")
        worker = context.Process(target=work)
        worker.start()
        try:
            assert started.wait(30)
            c.restart(server)
            assert call(server, "GET", "kv/a?raw") == 1
            assert resolve(server, "consul.service.consul")
        finally:
            worker.kill()
            worker.join()
