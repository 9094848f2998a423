"""Real agents and sidecars under libfaketime, whose wall clock jumps ahead and back."""

import subprocess
from contextlib import ExitStack
from datetime import datetime

import pytest
from support import processes, sidecars
from support.agent_pair import has_root
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import MESH
from support.programs import FAKETIME

pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.needs_faketime,
]


def faked(directory, first):
    """The command of a Lictor with a wrong clock, and a function that sets its offset."""

    def set_clock(offset):
        (directory / "next").write_text(offset)
        (directory / "next").replace(directory / "offset")

    set_clock(first)
    command = [
        "env", f"LD_PRELOAD={FAKETIME}", f"FAKETIME_TIMESTAMP_FILE={directory / 'offset'}",
        "FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0",
        *processes.lictor_command(),
    ]  # fmt: skip
    return command, set_clock


@pytest.mark.parametrize("first", ["+0", "+4d"], ids=["leaves", "root"])
def test_the_mesh_works_within_seconds_of_each_jump(tmp_path, first):
    command, set_clock = faked(tmp_path, first)
    agent = processes.Agent("s", command, tmp_path, [MESH])
    with ExitStack() as stack:
        stack.callback(agent.kill)
        agent.start()
        wait_for("a root", lambda: has_root(agent))
        local = processes.free_port()
        sidecars.register(agent, "db", stack.enter_context(sidecars.application()).port)
        sidecars.register(agent, "web", 1, upstreams={"db": local})
        proxies = [
            sidecars.Sidecar(agent, [f"-sidecar-for={name}"], tmp_path, command)
            for name in ("db", "web")
        ]
        for proxy in proxies:
            stack.callback(proxy.stop)
            proxy.start()

        def ends():
            found = (proxy.status()["Certificate"]["ValidBefore"] for proxy in proxies)
            return [datetime.fromisoformat(end).timestamp() for end in found]

        for offset in ("+4d", "+0")[first != "+0" :]:
            before = ends()
            set_clock(offset)
            wait_for(
                "new leaves",
                lambda before=before: all(
                    abs(new - old) > 86_400 for new, old in zip(ends(), before, strict=True)
                ),
            )
            wait_for("a connection", lambda: sidecars.outcome(local) == b"ping")
        assert "not valid yet" in agent.log()


def test_a_client_agent_replaces_a_leaf_from_a_server_that_was_ahead(tmp_path):
    command, set_clock = faked(tmp_path, "+0")
    with ProcessCluster(tmp_path, 1, MESH, clients=1) as cluster:
        cluster.agent.command = command
        (client,) = cluster.start().clients

        def leaf():
            return client.get("/v1/agent/connect/ca/leaf/web")["ValidAfter"]

        def doctor():
            words = [*processes.lictor_command(), "doctor", f"-http-addr={client.address}"]
            return subprocess.run(words, capture_output=True, text=True, timeout=30, check=False)

        set_clock("+2h")
        postdated, report = leaf(), doctor()
        assert report.returncode
        assert "leaf of web" in report.stdout
        set_clock("+0")
        wait_for("a valid leaf", lambda: leaf() < postdated)
        assert "leaf of web" not in doctor().stdout
