"""Whether this is a soak (``make soak``), in which tests use more examples and larger sizes."""

import os

SOAK = os.environ.get("LICTOR_SOAK") == "1"
SEED = int(os.environ.get("SEED") or 0)
"""Any value but 0 gives the simulated clusters other seeds than those written at the tests."""

LOAD_PAUSE = 0.002 if SOAK else 0.04
"""Seconds between the requests of a client that keeps a proxy busy during a change.

On a slow machine, a shorter pause starves the change, and the load then lasts many times as long.
"""


def sample(cases, step, offset=0):
    """All ``cases`` in a soak; otherwise one of every ``step``, shifted by ``offset``."""
    return list(cases) if SOAK else list(cases)[offset % step :: step]
