"""The example of docs/design/raft.md works."""

from __future__ import annotations

import asyncio
import runpy

import pytest
from support.markdown import ROOT, blocks
from support.processes import free_port

from lictor.raft.simulation.world import World

PAGE = ROOT / "docs/design/raft.md"
EXAMPLE = ROOT / "examples" / "raft_dictionary.py"


@pytest.fixture(scope="module")
def example():
    return runpy.run_path(str(EXAMPLE))


def test_the_page_quotes_the_example():
    ((_, quoted),) = blocks(PAGE, "python")
    assert quoted in EXAMPLE.read_text()


@pytest.mark.slow
@pytest.mark.acceptance
def test_three_members_share_a_dictionary_over_real_sockets(example, tmp_path):
    ports = [free_port() for _ in range(3)]
    assert asyncio.run(example["real"](tmp_path, ports)) == ("green", ["blue"] * 3)


def test_three_members_share_a_dictionary_through_a_simulated_leader_crash(example):
    for seed in (1, 2):
        outcome, seconds = example["simulated"](seed)
        assert outcome == ("green", "blue")
        assert 1.0 < seconds < 20.0
    assert example["simulated"](1) == example["simulated"](1)


def test_the_documented_simulation_api_exists():
    text = PAGE.read_text()
    with World() as world:
        host = world.host("a")
        for name in ("crash", "pause", "resume", "partition", "cut", "heal", "digest"):
            assert f"`{name}`" in text or f"world.{name}`" in text
            assert hasattr(world, name)
        for name in ("delay", "failure", "failing_syncs", "fill"):
            assert f"`disk.{name}`" in text
            assert hasattr(host.disk, name)
        assert hasattr(host.clock, "drift")
