"""The agent, the CLI and ``lictor.testing`` with the calls and files that macOS lacks hidden."""

import subprocess
import sys

import pytest
from dnslib import DNSRecord
from support.dns.responder import question, short
from support.dns_client import exchange
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import MESH, REPOSITORY, lictor_command

HIDE = ["env", f"PYTHONPATH={REPOSITORY / 'tests/support/without_linux'}"]


def run(*words):
    done = subprocess.run([*HIDE, *words], capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stdout + done.stderr


def test_a_durable_server_a_client_agent_and_the_cli(tmp_path):
    syncs = tmp_path / "syncs"
    command = [*HIDE, f"FULLFSYNC_LOG={syncs}", *lictor_command()]
    arguments = (MESH, "-enable-script-checks")
    with ProcessCluster(tmp_path, 1, *arguments, clients=1, command=command) as cluster:
        server, client = cluster.start().agents
        check = {"Args": [sys.executable, "-c", ""], "Interval": "1s"}
        client.put("/v1/agent/service/register", {"Name": "web", "Port": 80, "Check": check})
        wait_for("the check", lambda: client.get("/v1/health/service/web?passing"), seconds=30)
        for agent, tcp in ((server, False), (client, False), (client, True)):
            reply = exchange(agent.ports.dns, question("web.service.consul"), tcp=tcp)
            assert short(DNSRecord.parse(reply).rr) == ["A 127.0.0.1"]
        for path in ("host", "metrics", "metrics?format=prometheus", "connect/ca/leaf/web"):
            assert server.request("GET", f"/v1/agent/{path}").status in (200, 415), path
        for words in (
            ["kv", "put", "a", "1"],
            ["lock", "job", "true"],
            ["snapshot", "save", str(tmp_path / "a.snap")],
            ["snapshot", "restore", str(tmp_path / "a.snap")],
        ):
            code, output = run(f"CONSUL_HTTP_ADDR={client.address}", *lictor_command(), *words)
            assert code == 0, output
        server.kill()
        server.restart()
        assert server.request("GET", "/v1/kv/a?raw").body == b"1"
        assert syncs.stat().st_size > 0
        assert "Traceback" not in server.log(lines=1000) + client.log(lines=1000)


def test_the_test_agent_and_interface_templates():
    program = """
import os, urllib.request, lictor.testing
from lictor.daemon.host_env import interface_addresses
assert not os.path.exists("/proc/self") and not hasattr(os, "fdatasync")
own = next(one for one in interface_addresses() if one.address == "127.0.0.1")
assert own.interface.startswith("lo") and own.size == 8 and "loopback" in own.flags, own
with lictor.testing.background_agent() as agent:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    print(direct.open(agent.http_url + "/v1/catalog/datacenters").read().decode())
"""
    code, output = run(sys.executable, "-P", "-c", program)
    assert (code, "dc1" in output) == (0, True), output


@pytest.mark.parametrize("words", [["connect", "proxy", "-service", "web"], ["demo"]])
def test_linux_only_features_report_it(words):
    code, output = run(*lictor_command(), *words)
    assert (code, len(output.splitlines()), "needs Linux" in output) == (1, 1, True), output
