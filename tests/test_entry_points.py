"""What the entry points import, which decides their start time and memory."""

import re
import subprocess
import sys
import sysconfig

import pytest
from support.processes import REPOSITORY, Agent

SERVER_ONLY = {
    "lictor.daemon.server_role",
    "lictor.raft.core.raft",
    "lictor.raft.node",
    "lictor.raft.storage",
    "lictor.registry.cluster.server_cluster",
    "lictor.registry.fsm.fsm",
    "lictor.registry.migration",
    "lictor.registry.rpc.callee",
    "lictor.registry.server",
    "re2",
    "sqlite3",
}
SWITCHED_OFF = {
    "aiohttp",
    "cryptography",
    "grpc",
    "lictor.connect.proxycfg",
    "lictor.connect.xds",
    "lictor.daemon.watch_handlers",
    "lictor.registry.migration.driver",
    "yaml",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("lictor.cli.entry", {"click", "msgspec"}),
        ("lictor.cli.main", {"asyncio", "aiohttp", "cryptography"}),
        ("lictor.connect.proxy.worker.main", {"asyncio", "aiohttp", "cryptography"}),
        ("lictor.daemon.main", {"aiohttp", "cryptography", "rich", "yaml"}),
    ],
)
def test_an_entry_point_does_not_load_libraries_it_may_not_need(module, unwanted):
    code = f"import sys, {module}; print(sorted({unwanted!r} & sys.modules.keys()))"
    done = subprocess.run(
        [sys.executable, "-P", "-c", code], capture_output=True, text=True, check=True
    )
    assert done.stdout == "[]\n"


@pytest.mark.slow
def test_python_variables_apply_to_commands_other_than_run(tmp_path):
    (tmp_path / "click.py").write_text("raise SystemExit(7)")
    script = [sys.executable, "-P", "-c", "from lictor.cli.entry import main; main()"]
    for command, code in (("agent", 7), ("run", 0)):
        words, env = [*script, command, "-h"], {"PYTHONPATH": str(tmp_path)}
        assert subprocess.run(words, env=env, check=False, timeout=60).returncode == code


@pytest.mark.slow
def test_the_script_keeps_a_python_path_that_has_lictor_itself():
    path = f"{REPOSITORY / 'src'}:{sysconfig.get_path('purelib')}"
    script = [sys.executable, "-S", "-c", "from lictor.cli.entry import main; main()"]
    subprocess.run([*script, "run", "-h"], env={"PYTHONPATH": path}, check=True, timeout=60)


def imported_by(agent):
    """The modules that the interpreter's ``-v`` has reported so far."""
    return set(re.findall(r"^import '([\w.]+)'", agent.log_path.read_text(), re.MULTILINE))


@pytest.mark.acceptance
def test_an_agent_loads_the_code_of_its_role_at_start_and_no_more(tmp_path, request):
    command = [sys.executable, "-v", "-m", "lictor.cli.main"]
    server = Agent("server", command, tmp_path / "server")
    request.addfinalizer(server.kill)
    server.start()
    join = f"-retry-join=127.0.0.1:{server.ports.serf_lan}"
    client = Agent("client", command, tmp_path / "client", [join], is_server=False)
    request.addfinalizer(client.kill)
    client.start()
    at_start = [(agent, imported_by(agent)) for agent in (server, client)]

    client.put("/v1/kv/color", "blue")
    client.put("/v1/txn", [{"KV": {"Verb": "get", "Key": "color"}}])
    client.put("/v1/agent/service/register", {"Name": "web", "Check": {"TTL": "1m"}})
    client.put("/v1/session/create", {"NodeChecks": []})
    for path in ("kv/color", "health/service/web", "agent/self", "operator/raft/configuration"):
        client.get(f"/v1/{path}")

    assert imported_by(server) & SERVER_ONLY == SERVER_ONLY
    assert imported_by(client) & SERVER_ONLY == set()
    for agent, modules in at_start:
        assert imported_by(agent) & SWITCHED_OFF == set()
        # the package may be upgraded on disk while the agent runs
        assert [name for name in imported_by(agent) - modules if name.startswith("lictor")] == []
