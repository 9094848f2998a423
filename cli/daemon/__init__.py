"""Assembles and runs the agent and proxy processes."""

import sys
from importlib import import_module

# structlog imports rich and Pygments if they are installed, for a traceback renderer that no daemon
# uses. That would double its import time and add megabytes to every agent and proxy.
if "rich" not in sys.modules:
    sys.modules["rich"] = None  # type: ignore[assignment]  # makes the import fail
    try:
        import_module("structlog")
    finally:
        del sys.modules["rich"]
