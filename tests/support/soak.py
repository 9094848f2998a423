"""What ``make soak`` and ``make release-check`` change in the tests."""

import os
import sys

SOAK = os.environ.get("LICTOR_SOAK") == "1"
"""Whether tests use random examples, more rounds and larger sizes."""
ALL_CASES = SOAK or os.environ.get("LICTOR_ALL_CASES") == "1"
"""Whether a table of fixed cases runs whole. Import it in the test's own file, like ``sample``."""
if not (os.environ.get("SEED") or "0").isdecimal():
    sys.exit("SEED must be a number")
SEED = int(os.environ.get("SEED") or 0)
"""Any value but 0 gives the simulated clusters other seeds than those written at the tests."""

LOAD_PAUSE = 0.002 if SOAK else 0.04
"""Seconds between the requests of a client that keeps a proxy busy during a change.

On a slow machine, a shorter pause starves the change, and the load then lasts many times as long.
"""

CANNOT_RUN = 3
"""The exit code of a program that lacks another program or a privilege."""


def cannot_run(reason):
    print(reason)
    sys.exit(CANNOT_RUN)


def sample(cases, step, offset=0):
    """All ``cases`` in a long run; otherwise one of every ``step``, shifted by ``offset``."""
    return list(cases) if ALL_CASES else list(cases)[offset % step :: step]
