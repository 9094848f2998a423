"""Latency beside Consul on three servers, with round trips of 30 ms and flushes of 5 ms."""

import argparse
import base64
import json
import os
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from statistics import mean, median

from support import processes
from support.polling import attempts
from support.routed_cluster import RoutedCluster
from support.router import Link

from bench import pages, report, results
from bench.load import Measured
from bench.rows import Row
from bench.slow_disk import SlowDisk

LINK, FLUSH = Link(round_trip_ms=30), 0.005
CLIENTS = ("c1", "c2", "c3")
"""Several, because a client agent's time depends on the server that it happens to use."""
REQUESTS = 15
PAUSE = "pause of writes when the leader vanishes"
TARGETS = {
    "write at the leader": 1.0,
    "write at a follower": 1.0,
    "write at a client agent": None,
    "read at a follower": 1 / 1.1,
    "read at a client agent": None,
    PAUSE: None,
}


class ConsulCluster(RoutedCluster):
    """Consul with the certificates and the protections of ``lictor init``."""

    def configure(self):
        super().configure()
        gossip_key = base64.b64encode(os.urandom(32)).decode()
        for host in self.hosts.values():
            for file in host.directory.glob("*.hcl"):
                file.unlink()
            tokens = {"master": host.token, "agent": host.token}
            settings = {
                "node_name": host.name,
                "server": host.is_server,
                "bootstrap_expect": len(self.servers) if host.is_server else 0,
                "data_dir": str(host.data_dir),
                "bind_addr": host.ip,
                "retry_join": [each.ip for each in self.servers if each is not host],
                "retry_interval": "1s",
                "primary_datacenter": "dc1",
                "encrypt": gossip_key,
                "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
                "connect": {"enabled": True},
                "performance": {"raft_multiplier": 1},
                "disable_update_check": True,
                **{f"{kind}_file": f"tls/{kind}.pem" for kind in ("ca", "cert", "key")},
                **{f"verify_{it}": True for it in ("incoming_rpc", "outgoing", "server_hostname")},
            }
            (host.directory / "agent.json").write_text(json.dumps(settings))

    def finish(self):
        """Its agents need no further tokens."""


def latencies(host):
    """The median seconds of a write, and of the default read that follows it."""
    writes, reads = [], []
    with closing(HTTPConnection(host.host, host.ports.http, timeout=60)) as connection:

        def timed(method, body, expected):
            began = time.perf_counter()
            connection.request(method, "/v1/kv/key?raw", body, {"X-Consul-Token": host.token})
            answer = connection.getresponse().read()
            assert answer.strip() == expected, (host.name, method, answer)
            return time.perf_counter() - began

        for _ in range(REQUESTS):
            value = b"%064d" % time.monotonic_ns()
            writes.append(timed("PUT", value, b"true"))
            reads.append(timed("GET", None, value))
    return {"write": median(writes), "read": median(reads)}


def pause(cluster):
    """The seconds until a follower takes a write again, for a caller that retries."""
    leader, follower, _ = cluster.roles()
    cluster.router.isolate(leader.ip)
    began = time.monotonic()
    for _ in attempts("a write"):
        with suppress(TimeoutError):
            if follower.request("PUT", "/v1/kv/other", str(began), timeout=0.5).status == 200:
                break
    cluster.router.heal()
    return time.monotonic() - began


def measure(cluster, disks):
    """One round's seconds, by row."""
    cluster.settle()
    leader, follower, _ = cluster.roles()
    clients = [cluster.hosts[name] for name in CLIENTS]
    places = {"the leader": [leader], "a follower": [follower], "a client agent": clients}
    found, before = {}, [disk.flushes for disk in disks]
    for place, hosts in places.items():
        times = [host.namespace(latencies, host) for host in hosts]
        found |= {f"{kind} at {place}": mean(each[kind] for each in times) for kind in times[0]}
    flushes = median(disk.flushes - count for disk, count in zip(disks, before, strict=True))
    assert flushes >= 2 * REQUESTS * sum(map(len, places.values())), "a flush was not delayed"
    return found | {PAUSE: pause(cluster)}


def main(arguments):
    parser = argparse.ArgumentParser(prog="bench.distance", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args(arguments)
    if os.geteuid() or not processes.consul_binary():
        return "bench.distance: needs root and Consul"
    kinds = {
        "lictor": (RoutedCluster, None),
        "consul": (ConsulCluster, [processes.consul_binary()]),
    }
    sides, runs = {}, defaultdict(list)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        for side, (kind, command) in kinds.items():
            cluster = kind(Path(directory, side), command=command, clients=CLIENTS)
            cluster.router.link = LINK
            disks = [SlowDisk(host.namespace, FLUSH) for host in cluster.servers]
            for disk in disks:
                cluster.callback(disk.close)
            sides[side] = stack.enter_context(cluster), disks
        for number in range(options.rounds):
            for side, (cluster, disks) in sides.items():
                print(f"  round {number + 1}, {side} ...", file=sys.stderr, flush=True)
                for name, seconds in measure(cluster, disks).items():
                    runs[name, side].append(Measured(seconds, 0, 0))
    lines = [
        report.Line(
            Row(name=name, kind="figure", unit="s", target=target),
            {side: report.middle(runs[name, side]) for side in sides},
        )
        for name, target in TARGETS.items()
    ]
    print(report.as_text(lines))
    pages.record("distance", report.as_markdown(lines))
    results.submit(results.of_lines(lines))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
