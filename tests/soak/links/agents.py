"""What bad links may cost a cluster: time, but no write, election or session of another host."""

import os
import time
import uuid
from contextlib import contextmanager

from support.polling import wait_for
from support.router import Link

VALUE_BYTES = 500_000
MAX_FAILOVER = 10.0
"""Seconds without a write after the leader is cut off."""


@contextmanager
def no_election(cluster):
    def term():
        return max(int(each.raft()["term"]) for each in cluster.servers)

    before = term()
    yield
    assert term() == before, f"the term rose from {before} to {term()}"


@contextmanager
def locks_held(cluster, *, except_by=None):
    """Each host holds a lock with a default session, and must still hold it after the block."""
    hosts = [each for each in cluster.hosts.values() if each is not except_by]
    prefix = f"/v1/kv/locks/{uuid.uuid4()}"
    for host in hosts:
        session = host.put("/v1/session/create").json()["ID"]
        assert host.put(f"{prefix}/{host.name}?acquire={session}").json()
    yield
    lost = [it.name for it in hosts if not it.get(f"{prefix}/{it.name}")[0].get("Session")]
    assert not lost, f"these hosts lost their locks: {lost}"


def write_for(seconds, hosts):
    """Write at each host in turn, and read the value at another."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for number, host in enumerate(hosts):
            host.put("/v1/kv/small", value := time.monotonic_ns())
            assert hosts[number - 1].get("/v1/kv/small?raw") == value, "a stale read"
            time.sleep(0.1)


def large_writes(cluster, link):
    """Large values beside small ones, and the restore of a snapshot of 4 MB."""
    client, snapshot = cluster.hosts["c1"], cluster.directory / "backup.snap"
    leader, follower, _ = cluster.roles()
    for number in range(8):
        leader.put(f"/v1/kv/large/{number}", saved := os.urandom(VALUE_BYTES))
    leader.cli("snapshot", "save", snapshot)
    cluster.router.link = link
    with no_election(cluster):
        for host in (leader, follower, client):
            large = host.submit(host.put, "/v1/kv/large/7", os.urandom(VALUE_BYTES))
            while not large.done():
                write_for(0.1, [cluster.hosts["c2"]])
            large.result()
        # on the longest link, each further hop would add most of a minute
        (client if link.round_trip_ms < 100 else leader).cli("snapshot", "restore", snapshot)
        for host in cluster.servers:
            read = host.request("GET", "/v1/kv/large/7?raw")
            assert read.body == saved, (host.name, read.status, read.body[:200])


def small_writes(cluster):
    with no_election(cluster), locks_held(cluster):
        cluster.router.link = Link(100, 5)
        write_for(20, list(cluster.hosts.values()))


def one_way_partition(cluster):
    """A follower that receives nothing from the leader does not depose it, and catches up."""
    leader, follower, other = cluster.roles()
    with no_election(cluster), locks_held(cluster):
        index = follower.request("GET", "/v1/kv/watched").headers["x-consul-index"]
        watch = follower.submit(follower.get, f"/v1/kv/watched?raw&stale&index={index}")
        cluster.router.dropped.add((leader.ip, follower.ip))
        leader.put("/v1/kv/watched", value := time.monotonic_ns())
        write_for(10, [leader, other])
        cluster.router.heal()
        assert watch.result(30) == value
        cluster.settle()


def vanished_leader(cluster):
    leader, client = cluster.roles()[0], cluster.hosts["c1"]
    with locks_held(cluster, except_by=leader):
        cluster.router.isolate(leader.ip)
        began = time.monotonic()
        wait_for("a write", lambda: client.request("PUT", "/v1/kv/small", "0").status == 200)
        pause = time.monotonic() - began
        print(f"writes paused for {pause:.1f} s")
        assert pause < MAX_FAILOVER
        cluster.router.heal()
        cluster.settle()


def outage(cluster, seconds, *, of_server):
    """The host returns just when its own suspicions of all the others time out."""
    leader, follower, _ = cluster.roles()
    absent = follower if of_server else cluster.hosts["c2"]
    with locks_held(cluster, except_by=absent):
        cluster.router.isolate(absent.ip)
        time.sleep(seconds)
        failed = {each["Node"] for each in leader.get("/v1/health/state/critical")}
        cluster.router.heal()
        assert failed == {absent.name}, failed
        time.sleep(8)  # for its last suspicions
        cluster.settle()
