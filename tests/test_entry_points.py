"""What the entry points import, which decides their start time and memory."""

import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("lictor.cli.main", {"asyncio", "aiohttp", "cryptography"}),
        ("lictor.connect.proxy.worker.__main__", {"asyncio", "aiohttp", "cryptography"}),
        ("lictor.daemon.main", {"aiohttp", "cryptography", "rich", "yaml"}),
    ],
)
def test_an_entry_point_does_not_load_libraries_it_may_not_need(module, unwanted):
    code = f"import sys, {module}; print(sorted({unwanted!r} & sys.modules.keys()))"
    done = subprocess.run(
        [sys.executable, "-P", "-c", code], capture_output=True, text=True, check=True
    )
    assert done.stdout == "[]\n"
