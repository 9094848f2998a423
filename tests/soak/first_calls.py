"""The first call of a job under ``lictor run`` succeeds, and the job leaves nothing behind.

``PYTHONPATH=tests python -m soak.first_calls``, on the reference site, with each kind of sidecar.
"""

import argparse
import sys
import tempfile
from pathlib import Path

from support.polling import wait_for
from support.processes import free_port
from support.runs import SiteRuns, job
from support.site.processes import ProcessSite

NAME = "first-call"
PLANES = ("mesh", "envoy", "node-proxy")
UPSTREAMS = ("shop-api", "bank-api")
"""One behind each data plane."""


def succeeds(runs, plane, upstream, port):
    run = runs.service(NAME, f"-{plane}", *job(upstream, port))
    is_good = (run.wait(), run.output) == (0, "200\n")
    if not is_good:
        print(run.output, run.log)
    wait_for("an empty catalog", lambda: not runs.in_catalog(NAME), seconds=5)
    run.until_gone()
    return is_good


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=50)
    parser.add_argument("--only", choices=PLANES)
    given, failed = parser.parse_args(), 0
    with (
        tempfile.TemporaryDirectory() as name,
        ProcessSite(Path(name)) as site,
        SiteRuns(Path(name, "runs"), site) as runs,
    ):
        for upstream in UPSTREAMS:
            runs.allow(NAME, upstream)
        runs.start_node_proxy(NAME)
        for plane in [given.only] if given.only else PLANES:
            port = free_port()
            good = sum(succeeds(runs, plane, UPSTREAMS[n % 2], port) for n in range(given.jobs))
            print(f"-{plane}: {good} of {given.jobs}", flush=True)
            failed += given.jobs - good
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
