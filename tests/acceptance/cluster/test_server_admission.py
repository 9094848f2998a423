"""A real server without a token stays outside a cluster with ACLs, until an operator admits it."""

import subprocess

from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import lictor_command
from support.simulated_acl import ROOT

NO_TOKEN = 'acl { enabled = true default_policy = "deny" }'
DENY = (
    f'acl {{ enabled = true default_policy = "deny" tokens {{ initial_management = "{ROOT}" }} }}'
)


def stores(agent, text):
    return any(text in path.read_bytes() for path in agent.data_dir.rglob("*") if path.is_file())


def test_a_server_without_a_token_gets_the_data_only_after_the_command_in_its_log(tmp_path):
    with ProcessCluster(tmp_path, 1, f"-hcl={DENY}") as cluster:
        cluster.launch()
        server, token = cluster.agent, {"X-Consul-Token": ROOT}
        wait_for("the server key", (server.data_dir / "server-key.json").exists)
        wait_for(
            "a write", lambda: server.request("PUT", "/v1/kv/db", "s3cret", token).status == 200
        )
        new = cluster.add_server("new")
        new.arguments = ["-bootstrap-expect=0", f"-hcl={NO_TOKEN}", *cluster.seeds]
        new.launch()
        wait_for("the advice", lambda: "operator raft admit new" in new.log_path.read_text())
        assert new.request("GET", "/v1/lictor/ready").status == 503
        assert new.request("GET", "/v1/kv/db?raw&stale").status != 200
        assert not stores(new, b"s3cret")
        flags = [f"-http-addr={server.address}", f"-token={ROOT}"]
        subprocess.run([*lictor_command(), "operator", "raft", "admit", *flags, "new"], check=True)
        wait_for("the log", lambda: stores(new, b"s3cret"))
