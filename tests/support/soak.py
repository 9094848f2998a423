"""Whether this is a long run (``make soak``), in which tests use more examples and larger sizes."""

import os

SOAK = os.environ.get("LICTOR_SOAK") == "1"
