"""Measure groups of rows beside Consul, and print them."""

from __future__ import annotations

import argparse
import sys
import time

import msgspec
import uvloop
from support import processes
from support.processes import ProcessFailed

from bench import pages, report, results, tools
from bench.fleet_load import (
    fanout,
    first_reads,
    flood,
    read_replica,
    replication,
    share,
    watched,
    writes,
)
from bench.fleet_load.sides import OURS, PEER, Plan

GROUPS = {
    "fanout": fanout.beside_peer,
    "fanout-tenfold": fanout.tenfold,
    "watched": watched.beside_peer,
    "watched-20000": watched.many,
    "first-reads": first_reads.measure,
    "flood": flood.measure,
    "writes": writes.measure,
    "share": share.measure,
    "read-replica": read_replica.measure,
    "replication": replication.measure,
}

COLUMNS = (0, 1, 4, 7, 8, 9)
"""Those of the report's table that a figure fills."""
WORDS = {0, 4, 5}


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench.fleet_load", description=__doc__)
    parser.add_argument("groups", nargs="*", help=f"of {', '.join(GROUPS)}; default: all")
    parser.add_argument("--skip", choices=GROUPS, metavar="GROUP", help="leave this group out")
    parser.add_argument("--quick", action="store_true", help="a tenth of the sizes: a rough look")
    parser.add_argument("--gzip", action="store_true", help="accept gzip, as Go's clients do")
    parser.add_argument("--lictor", help="another command for ours")
    peer = parser.add_mutually_exclusive_group()
    peer.add_argument("--without-consul", action="store_true")
    peer.add_argument("--peer", help="a command in Consul's place, such as an older Lictor")
    options = parser.parse_args(arguments)
    if unknown := set(options.groups) - set(GROUPS):
        parser.error(f"no such group: {', '.join(sorted(unknown))}")
    return options


def plan_of(options: argparse.Namespace) -> Plan:
    commands = {OURS: options.lictor.split() if options.lictor else processes.lictor_command()}
    if options.peer:
        commands[PEER] = options.peer.split()
    elif not options.without_consul:
        if binary := processes.consul_binary():
            commands[PEER] = [binary]
        else:
            print("bench.fleet_load: no Consul here; measuring ours alone", file=sys.stderr)
    return Plan(commands, quick=options.quick, gzip=options.gzip)


def without_ratio_target(line: report.Line) -> report.Line:
    return report.Line(msgspec.structs.replace(line.row, target=None), line.sides)


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    plan = plan_of(options)
    failed = False
    for name in options.groups or GROUPS:
        if name == options.skip:
            continue
        began = time.monotonic()
        try:
            lines = uvloop.run(GROUPS[name](plan))
        except (ProcessFailed, OSError, tools.ToolFailed) as error:
            notes = getattr(error, "__notes__", ())
            print(f"bench.fleet_load: {name}: {error!r}", *notes, sep="\n", file=sys.stderr)
            failed = True
            continue
        has_peer = PEER in lines[0].sides
        if options.peer or options.quick or not has_peer:  # they are to Consul, at full size
            lines = [without_ratio_target(line) for line in lines]
        failed |= any(line.has_errors() for line in lines)
        results.submit(results.of_lines(lines))
        cells = [[row[column] for column in COLUMNS] for row in report.table(lines)]
        cells[0][2] = "peer" if options.peer else PEER
        print(f"\n{name}, measured in {time.monotonic() - began:.0f} s\n")
        print(report.aligned(cells, WORDS), flush=True)
        pages.record(name, pages.table(cells))
    print(f"\n{report.machine()}; the clients {'accept' if plan.gzip else 'do not accept'} gzip.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
