"""Throw packets at the DNS server that atheris makes up, led by which lines of it they reach.

PYTHONPATH=tests python -m soak.dns_guided                  # for 5 minutes
PYTHONPATH=tests python -m soak.dns_guided --seconds 60 --seed 7

What is held is the same as in ``soak.dns``, whose blind mutations are many times faster; this one
finds its way past checks that luck does not pass. Packets that led it on are kept in ``--corpus``;
one that broke something is written to the current folder as ``crash-...``.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
import tempfile
from collections.abc import Awaitable
from pathlib import Path
from random import Random

import atheris
import structlog

with atheris.instrument_imports(include=["lictor.dns"], enable_loader_override=False):
    from support.dns.mutation import real

    from soak.dns import Broken, Fuzz

SEEDS = 200
"""Real questions to begin with."""

STREAM = 0x80
"""Set in the first byte of what goes over TCP."""


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="soak.dns_guided", description=__doc__.split("\n")[0])
    parser.add_argument("--seconds", type=int, default=300)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--corpus", type=Path, help="a folder; a new one if none is told")
    options = parser.parse_args(arguments)
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    corpus = options.corpus or Path(tempfile.mkdtemp(prefix="dns-corpus-"))
    rng = Random(options.seed)
    for number in range(SEEDS):
        kind = bytes([rng.choice((0, STREAM))])
        (corpus / f"seed-{number}").write_bytes(kind + real(rng))

    loop = asyncio.new_event_loop()
    fuzz = Fuzz(options.seed)
    loop.run_until_complete(fuzz.begin())

    def one(data: bytes) -> None:
        fuzz.rng.seed(len(data))  # the same packet goes the same way again
        packet = data[1:]
        way: Awaitable[object] = (
            fuzz.tcp([packet]) if data[:1] >= bytes([STREAM]) else fuzz.udp(packet)
        )
        loop.run_until_complete(way)
        if fuzz.escaped:
            raise Broken(fuzz.escaped[0])

    limits = [f"-max_total_time={options.seconds}", f"-seed={options.seed + 1}", "-max_len=1500"]
    atheris.Setup([sys.argv[0], *limits, "-rss_limit_mb=1024", str(corpus)], one)
    atheris.Fuzz()


if __name__ == "__main__":
    main(sys.argv[1:])
