"""Whether this is a long run (``make soak``), in which tests use more examples and larger sizes."""

import os

SOAK = os.environ.get("LICTOR_SOAK") == "1"


def sample(cases, step, offset=0):
    """All ``cases`` in a long run; in the gate, one of every ``step``, shifted by ``offset``."""
    return list(cases) if SOAK else list(cases)[offset % step :: step]
