"""The static checks of the web UI."""

import subprocess
from pathlib import Path

import pytest


@pytest.mark.slow
@pytest.mark.needs_npm
def test_format_lint_and_types_are_clean():
    subprocess.run([Path(__file__).with_name("lint.sh")], check=True, timeout=800)
