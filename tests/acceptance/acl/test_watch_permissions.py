"""Consul's ``watch`` runs its handler when only the permissions of its token change."""

import json
import subprocess

import pytest
from support import processes
from support.polling import attempts
from support.process_cluster import ProcessCluster

pytestmark = [pytest.mark.slow, pytest.mark.needs_consul]

ROOT = "aaaaaaaa-0000-0000-0000-000000000001"
ACLS = (
    '-hcl=acl { enabled = true default_policy = "allow" '
    f'tokens {{ initial_management = "{ROOT}" }} }}'
)


def policy(access):
    return {"Name": "p", "Rules": f'service "db" {{ policy = "{access}" }}'}


def test_a_watch_at_a_client_agent_sees_a_grant_a_removal_and_another_grant(tmp_path):
    with ProcessCluster(tmp_path, 1, ACLS, clients=1) as cluster:
        cluster.start()

        def put(path, body):
            headers = {"X-Consul-Token": ROOT}
            return cluster.agent.request("PUT", f"/v1/{path}", json.dumps(body), headers).json()

        put("catalog/register", {"Node": "n", "Address": "::1", "Service": {"Service": "db"}})
        id_ = put("acl/policy", policy("deny"))["ID"]
        token = put("acl/token", {"Policies": [{"ID": id_}]})["SecretID"]
        [client], seen = cluster.clients, tmp_path / "seen"
        seen.touch()

        def wait_for(runs):
            for _ in attempts(f"{runs} runs of the handler", seconds=30.0):
                if seen.read_text().count("\n") >= runs:
                    return

        flags = (f"-http-addr={client.host}:{client.ports.http}", f"-token={token}")
        command = ("watch", *flags, "-type=service", "-service=db", f"cat >> {seen}")
        with subprocess.Popen([processes.consul_binary(), *command]) as watch:
            try:
                for runs, access in enumerate(("read", "deny", "read"), 1):
                    wait_for(runs)
                    put(f"acl/policy/{id_}", policy(access))
                wait_for(4)
            finally:
                watch.kill()
        assert [len(json.loads(line)) for line in seen.read_text().splitlines()] == [0, 1, 0, 1]
