"""The short form of ``soak.upgrade``: from one release, with one round of mixed servers."""

import pytest
from soak.upgrade import (
    UpgradingCluster,
    Writers,
    assert_nothing_lost,
    call,
    operate_format,
    send,
    use_virtual_addresses,
)
from support.polling import wait_for
from support.processes import lictor, lictor_command
from support.releases import EARLIER_FORMAT, RELEASES, export, python_of


def command_of(commit, tmp_path):
    """The command of an old release. It uses today's libraries, so nothing is installed."""
    export(commit, source := tmp_path / "release")
    return [*python_of(source), "-m", "lictor.cli.main"]


@pytest.mark.needs_history
def test_a_rolling_upgrade_loses_no_write(tmp_path):
    release = command_of(RELEASES[-1], tmp_path)
    with UpgradingCluster(tmp_path, release, clients=1, has_gossip_key=False) as cluster:
        cluster.launch()
        cluster.wait_until_healthy()
        first, *others = cluster.servers
        with Writers(cluster.agents, pause=0.2) as writers:
            cluster.upgrade(first)
            cluster.exercise(snapshots=False)
            for agent in (*others, *cluster.clients):
                cluster.upgrade(agent)
            cluster.replace(first)
        assert_nothing_lost(cluster, writers)


@pytest.mark.needs_history
def test_a_held_single_server_goes_back_with_every_write(tmp_path):
    def start(command):
        server.command = command
        server.start()

    def records():
        paths = ("/v1/kv/new", "/v1/lictor/history/kv/new")
        return [call(server, "GET", path) for path in paths]

    release = command_of(EARLIER_FORMAT, tmp_path)
    server = lictor(tmp_path, arguments=["-hcl=connect { enabled = true }"])
    try:
        start(release)
        use_virtual_addresses(server)
        wait_for("the proxy", lambda: server.get("/v1/catalog/service/open-proxy"))
        before_hold = send(server, "GET", "/v1/snapshot").body
        assert operate_format(server, "hold")["Hold"]
        server.stop()
        start(lictor_command())
        call(server, "PUT", "/v1/snapshot", before_hold)
        call(server, "PUT", "/v1/kv/new", "1")
        written, audit = records(), server.get("/v1/lictor/audit")
        saved = send(server, "GET", "/v1/snapshot").body
        server.stop()
        start(release)
        assert records() == written
        assert server.get("/v1/lictor/audit")[: len(audit)] == audit
        call(server, "PUT", "/v1/snapshot", saved)
    finally:
        server.stop()
