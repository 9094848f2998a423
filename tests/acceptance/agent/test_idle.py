"""What an agent costs that has nothing to do."""

from __future__ import annotations

import pytest
from support.processes import Agent

IDLE_MEMORY = 90_000_000
"""Bytes of resident memory that an idle agent stays below. On Python 3.14, 0.6.0 needs 85 MB."""


@pytest.mark.no_fork
def test_an_idle_agent_uses_little_memory(make_agent):
    agent: Agent = make_agent()
    agent.start()
    assert agent.resident_bytes() < IDLE_MEMORY
