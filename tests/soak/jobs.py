"""Short jobs with ever-new names on the reference site: ``python -m soak.jobs``.

It fails if a request does, or if an agent or a proxy grows by more than 5% over the second half.
"""

import argparse
import asyncio
import resource
import signal
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from support.site.jobs import Jobs, shrink_budgets
from support.site.processes import ProcessSite

from lictor.registry.server.leader import tombstones

MAX_GROWTH = 0.05
THOROUGH_EVERY = 8
MAX_FAILURES = 200
"""Failed jobs after which memory is no longer worth measuring."""
ROUNDS = 40
MIN_ROUND_SECONDS = (tombstones.MIN_AGE + 2 * tombstones.INTERVAL) / (ROUNDS // 2)
"""Servers grow until they have begun to reap tombstones, so the first half must last that long."""
JOBS_PER_SECOND = 13
"""A rate that a busy machine holds too. The number of tombstones grows with the rate."""
SAMPLES = 3
"""Rounds whose median is compared, since a snapshot may be under way at the end of one."""


def resident_bytes(pid):
    """The resident memory of a process and its descendants."""
    own = int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return own + sum(map(resident_bytes, children))


def run(site, count, concurrency):
    """Run the jobs; return each process's memory after each round, and the jobs' failures."""
    processes = site.agents | site.proxies
    sizes = {name: [] for name in processes}
    jobs = Jobs(site, concurrency=concurrency, thorough_every=THOROUGH_EVERY)
    site.run(jobs.prepare())
    print(f"{'jobs':>6} {'s':>5}", *(f"{name:>8}" for name in processes), " MB", flush=True)
    began, done = time.monotonic(), 0
    for number in range(1, ROUNDS + 1):
        more = count * number // ROUNDS - done
        end = time.monotonic() + max(MIN_ROUND_SECONDS, more / JOBS_PER_SECOND)
        site.run(jobs.run(more))
        site.run(asyncio.sleep(end - time.monotonic()))
        done += more
        for name, each in processes.items():
            assert each.process.poll() is None, f"{name} has stopped"
            sizes[name].append(resident_bytes(each.process.pid))
        row = (f"{series[-1] / 1e6:8.1f}" for series in sizes.values())
        print(f"{done:6} {time.monotonic() - began:5.0f}", *row, flush=True)
        assert len(jobs.failures) <= MAX_FAILURES, jobs.failures[:10]
    return sizes, jobs.failures


def growth(series):
    """By what part the end of ``series`` exceeds the end of its first half."""
    return median(series[-SAMPLES:]) / median(series[: len(series) // 2][-SAMPLES:]) - 1


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=20_000)
    parser.add_argument("--concurrency", type=int, default=50, help="jobs that run at a time")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the site is stopped
    with tempfile.TemporaryDirectory(prefix="lictor-jobs-") as directory:
        site = ProcessSite(Path(directory))
        shrink_budgets(site)
        for name in site.servers:  # the jobs take all CPU time of the machine
            site.overrides[name]["performance.raft_multiplier"] = 7
        with site:
            try:
                sizes, failures = run(site, options.jobs, options.concurrency)
            except Exception as error:
                error.add_note(site.logs())
                raise
            print("failed steps of the site's own clients:", dict(site.load.failed) or "none")
    print(f"{'second half':>12}", *(f"{growth(series):+8.1%}" for series in sizes.values()))
    if grown := [name for name, series in sizes.items() if growth(series) > MAX_GROWTH]:
        failures.append(f"grew by more than {MAX_GROWTH:.0%}: {', '.join(grown)}")
    if failures:
        sys.exit("\n".join(failures))


if __name__ == "__main__":
    main()
