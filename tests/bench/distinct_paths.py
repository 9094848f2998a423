"""Whether distinct paths leave memory flat, from a worker's count to the leader's table.

No path looks like an identifier, so each is a pattern of its own. One in ten fails. Time is
virtual, with a hundred reports in all, so the first reading is of a full window.
"""

from __future__ import annotations

import argparse

from bench import pages, results
from bench.service_figures import resident_bytes
from lictor.connect.intentions.path_patterns import pattern_of
from lictor.connect.traffic.paths import PathCounters
from lictor.connect.traffic.results import classify
from lictor.connect.traffic.telemetry import REPORT_INTERVAL, ProxyReport
from lictor.registry.limits.shares import Owner
from lictor.registry.server.traffic.paths import PathTable

REPORTS, WARM_UP, MAX_GROWTH = 100, 20, 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--paths", type=int, default=1_000_000)
    each = parser.parse_args().paths // REPORTS
    worker, parent, leader = PathCounters(), PathCounters(), PathTable()
    rows, sizes = [["distinct paths", "rows at the leader", "resident memory"]], []
    for turn in range(1, REPORTS + 1):
        for number in range(each):
            status, path = 200 if number % 10 else 500, pattern_of(f"/pages/p{turn}x{number}")
            worker.count(("GET", path), classify(status), number / each, status, None)
        parent.add(worker.drain())
        report = ProxyReport(proxy_id="a", service="a", data_plane="builtin", paths=parent.drain())
        leader.expire(now=turn * REPORT_INTERVAL)
        leader.add(report, Owner("", "a"), turn * REPORT_INTERVAL)
        if turn in {WARM_UP, REPORTS}:
            sizes.append(resident_bytes())
            rows.append(
                [f"{turn * each:,}", f"{len(leader.read('a'))}", f"{sizes[-1] / 1e6:.1f} MB"]
            )
    table = pages.table(rows)
    print(table)
    is_flat = sizes[1] - sizes[0] < MAX_GROWTH
    results.goal("growth with distinct paths", f"< {MAX_GROWTH / 1e6:g} MB", is_met=is_flat)


if __name__ == "__main__":
    main()
