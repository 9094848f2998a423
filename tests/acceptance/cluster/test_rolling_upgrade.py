"""The short form of ``soak.upgrade``: from the latest release, with one round of mixed servers."""

import subprocess
import sys

import pytest
from soak.upgrade import UpgradingCluster, Writers, assert_nothing_lost
from support.releases import RELEASES, export


@pytest.fixture
def release(tmp_path):
    """The command of the latest release. It uses today's libraries, so nothing is installed."""
    export(RELEASES[-1], source := tmp_path / "release")
    python = ["env", f"PYTHONPATH={source / 'src'}", sys.executable, "-P"]
    where = [*python, "-c", "import lictor.raft; print(lictor.raft.__file__)"]
    assert subprocess.check_output(where, text=True).startswith(str(source))
    return [*python, "-m", "lictor.cli.main"]


@pytest.mark.needs_history
def test_a_rolling_upgrade_loses_no_write(tmp_path, release):
    with UpgradingCluster(tmp_path, release, clients=1) as cluster:
        cluster.launch()
        cluster.wait_until_healthy()
        first, *others = cluster.servers
        with Writers(cluster.agents, pause=0.2) as writers:
            cluster.upgrade(first)
            cluster.exercise(snapshots=False)
            for agent in (*others, *cluster.clients):
                cluster.upgrade(agent)
        assert_nothing_lost(cluster, writers)
