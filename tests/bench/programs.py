"""The programs of ``make bench``, with their arguments and what they need."""

from __future__ import annotations

import shutil
from typing import NamedTuple

from support import processes
from support.envoy import HAS_ENVOY


class Program(NamedTuple):
    """A benchmark. Arguments and needs are separated by spaces."""

    name: str
    quick: str
    """The arguments for a small size."""
    needs: str = ""
    command: str = ""
    """What follows ``python -m``, if not ``bench.NAME``."""
    cited_rows: str = ""
    """A regular expression for the rows of a default run, if that omits any."""
    cited_arguments: str = ""
    """The arguments that shorten a default run."""

    def arguments(self, *, quick: bool, all_rows: bool) -> list[str]:
        words = (self.command or f"bench.{self.name}").split()
        if not all_rows:
            words += ["--only", self.cited_rows] if self.cited_rows else []
            words += self.cited_arguments.split()
        return [*words, *self.quick.split()] if quick else words

    def missing(self) -> list[str]:
        """The peers and load generators that it needs and that are not installed."""
        known = {"consul": processes.consul_binary(), "envoy": HAS_ENVOY}
        return [name for name in self.needs.split() if not known.get(name, shutil.which(name))]


DEFAULT = (
    Program(
        "production",
        "--short --rounds 1 --seconds 1",
        "consul wrk dnsperf",
        cited_rows="^GET of a random key$|^health|^PUT|^runs of",
        cited_arguments="--without-tenfold",
    ),
    Program(
        "one_server",
        "--quick",
        "consul wrk dnsperf",
        "bench",
        cited_rows="^KV PUT, 1 connection|^idle memory",
    ),
    Program("writes", "--quick", "consul wrk", "bench.fleet_load writes"),
    Program("bigstate", "--keys 20000 --rounds 1", "consul", cited_arguments="--rounds 1"),
    Program(
        "tree_delete", "--keys 50000 --after 2 --rounds 1", "consul", cited_arguments="--rounds 3"
    ),
    Program("client_agent", "--rounds 1 --idle 1", "consul"),
    Program("distance", "--rounds 1", "consul ip"),
)
"""What the README cites."""

ALL = (
    *DEFAULT,
    Program("big_cluster", "--keys 20000 --after 2"),
    Program("fleet_load", "--quick", "consul wrk", "bench.fleet_load --skip writes"),
    Program("dns", "--rounds 1 --seconds 1", "consul wrk dnsperf"),
    Program("clusters", "--quick", "consul etcd wrk"),
    Program("history", "--quick", "wrk"),
    Program("failover", "--tries 1 --without-consul", "consul"),
    Program("python_client", "--rounds 1 --count 200"),
    Program("first_test", "--rounds 3"),
    Program("docker_sync", "--containers 50 --changes 3 --idle 3"),
    Program("kubernetes_sync", "--services 50 --changes 5 --idle 3"),
    Program("migration", "--instances 200 --keys 2000 --changes 2 --idle 3", "consul"),
    Program("cluster_start", "--rounds 1", "consul"),
    Program("gossip", "--members 50 --failures 3", command="bench.gossip --duration 120"),
    Program("virtual_fleet", "--agents 10 --ended 2 --hold 10"),
    Program("fleet", "--agents 10 --ended 2 --idle 5"),
    Program("detection", "--agents 6 --ended 2 --rounds 1 --settle 2", "consul"),
    Program("watchers", "--watchers 500", command="bench.watchers --client --others 0"),
    Program("empty_prefixes", "--watchers 500 --writes 200"),
    Program("catchup", "--entries 20000 --rounds 1"),
    Program("intentions", "--rounds 1"),
    Program("xds", "--services 200 --streams 40 --rounds 20", "envoy"),
    Program("request_cost", "--seconds 5 --only splitter", "envoy"),
    Program("sidecar_cost", "--turns 100", "git"),
    Program("service_figures", "--services 100"),
    Program("distinct_paths", "--paths 30000"),
    Program("ui", "--tries 1 --without-consul", "consul"),
)
