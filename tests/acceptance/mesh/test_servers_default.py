"""A sidecar at a client agent enforces the default intention policy of the servers."""

import pytest
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import MESH, free_port
from support.sidecars import application, outcome, wait_for_echo

pytestmark = [pytest.mark.slow]

DENY = '-hcl=default_intention_policy = "deny"'


def test_a_sidecar_at_a_client_agent_follows_the_servers_default(tmp_path):
    with ProcessCluster(tmp_path, 1, MESH, clients=1) as cluster, application() as app:
        server, client, port = cluster.agent, cluster.clients[0], free_port()
        server.arguments.append(DENY)
        cluster.start()
        cluster.serve("db", app.port, agent=client)
        caller = cluster.serve("web", free_port(), agent=client, upstreams={"db": port})
        callee = cluster.sidecars["db"]
        wait_for("a denied call", lambda: outcome(port) is None and "denied" in callee.log())
        assert app.accepted == 0, caller.log()
        server.stop()
        server.arguments.remove(DENY)
        server.restart()
        wait_for_echo(port, "an allowed call")
