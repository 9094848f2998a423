"""A proxy whose log nobody reads."""

import os
from contextlib import ExitStack, suppress

import pytest
from support import processes
from support.agent_pair import has_root, running
from support.polling import wait_for
from support.sidecars import Sidecar, application, intend, outcome, register

pytestmark = pytest.mark.acceptance


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("agent")
    yield from running(processes.lictor, folder, processes.MESH, ready=has_root)


def test_a_deny_arrives_and_the_proxy_later_reports_the_lost_lines(agent, tmp_path):
    port = processes.free_port()
    sidecar = Sidecar(agent, ["-sidecar-for=web", "-access-log=-"], tmp_path)
    os.mkfifo(sidecar.log_path)
    with ExitStack() as stack:
        pipe = os.open(sidecar.log_path, os.O_RDWR | os.O_NONBLOCK)
        stack.callback(os.close, pipe)
        register(agent, "web", stack.enter_context(application()).port, upstreams={"web": port})
        stack.callback(sidecar.launch().process.wait)
        stack.callback(sidecar.process.kill)
        wait_for("traffic", lambda: outcome(port) == b"ping")
        with suppress(BlockingIOError):
            for _ in range(10_000):
                os.write(pipe, bytes(4096))
        assert outcome(port) == b"ping"
        intend(agent, "web", "web", "deny")
        wait_for("the deny", lambda: outcome(port) is None)

        def reports_the_loss():
            outcome(port)
            with suppress(BlockingIOError):
                return b"count=" in os.read(pipe, 1 << 20)

        wait_for("the report", reports_the_loss)
