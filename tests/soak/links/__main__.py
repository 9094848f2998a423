"""Real agents and proxies on slow, lossy and broken links. Needs root."""

import argparse
import os
import signal
import sys
import tempfile
import time
import traceback
from functools import partial
from pathlib import Path

from support.routed_cluster import RoutedCluster
from support.router import Link
from support.soak import cannot_run

from . import agents, mesh, shell

SCENARIOS = {
    "slow": partial(agents.large_writes, link=Link(mbit=10)),
    "lossy": partial(agents.large_writes, link=Link(30, 1, 100)),
    "distant": partial(agents.large_writes, link=Link(100, 1, 100)),
    "small-writes": agents.small_writes,
    "one-way": agents.one_way_partition,
    "leader": agents.vanished_leader,
    **{f"outage-{n}": partial(agents.outage, seconds=n, of_server=n == 24) for n in range(23, 27)},
    "mesh": mesh.vanished_host,
}


def passes(cluster, name):
    cluster.router.link = Link()
    cluster.router.heal()
    cluster.settle()
    began = time.monotonic()
    try:
        SCENARIOS[name](cluster)
    except AssertionError, OSError:
        print(f"FAILED {name}", traceback.format_exc(), cluster.logs(), sep="\n")
        return False
    print(f"passed {name} in {time.monotonic() - began:.0f} s")
    return True


def main():
    parser = argparse.ArgumentParser(prog="soak.links", description=__doc__)
    parser.add_argument("scenarios", nargs="*", help=f"default: {' '.join(SCENARIOS)}")
    parser.add_argument("--shell", action="store_true", help="keep a cluster up for a shell")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"no such scenario: {', '.join(unknown)}; choose from {', '.join(SCENARIOS)}")
    if options.shell and options.scenarios:
        parser.error("--shell runs no scenarios")
    if os.geteuid() or not os.access("/dev/net/tun", os.W_OK):
        cannot_run("needs root and /dev/net/tun")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    with (
        tempfile.TemporaryDirectory(prefix="lictor-links-") as directory,
        RoutedCluster(Path(directory)) as cluster,
    ):
        if options.shell:
            return shell.run(cluster)
        failed = [name for name in options.scenarios or SCENARIOS if not passes(cluster, name)]
    return f"Failed: {' '.join(failed)}" if failed else 0


if __name__ == "__main__":
    sys.exit(main())
