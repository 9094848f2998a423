"""A worker as a process: what it is made of."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.acceptance

HEAVY = ("asyncio", "aiohttp", "cryptography", "prometheus_client", "structlog", "uvloop", "re2")
"""What a parent needs and a worker must do without: each would be in every worker's memory."""


@pytest.mark.slow
def test_a_worker_imports_no_heavy_module():
    script = f"import sys, lictor.connect.proxy.worker.main; print({HEAVY!r} & sys.modules.keys())"
    script = script.replace(repr(HEAVY), repr(set(HEAVY)))
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout == "set()\n"
