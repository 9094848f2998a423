"""What keeps an idle proxy small. ``make bench-proxy`` measures its memory beside Consul's."""

import os
import re
import signal
import socket
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import processes
from support.agent_pair import has_root, running
from support.polling import wait_for
from support.processes import MESH
from support.sidecars import Sidecar, application, outcome, register

pytestmark = pytest.mark.acceptance

LIBRARIES = {"httptools", "lictor", "msgspec", "structlog"}
"""Everything outside the standard library that an idle proxy may load."""
REGISTRY = re.compile(r"lictor\.registry(\.(errors|compat.*|acl(\.auth(\.provider_keys)?)?))?")
"""The parts of the registry that it may load."""


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    flag = MESH
    yield from running(processes.lictor, tmp_path_factory.mktemp("agent"), flag, ready=has_root)


@contextmanager
def serving(agent, directory, *flags):
    """A proxy that has carried a connection to itself, and the port of that upstream."""
    port = processes.free_port()
    sidecar = Sidecar(agent, ["-sidecar-for=web", *flags], directory)
    with application() as app:
        register(agent, "web", app.port, upstreams={"web": port})
        try:
            sidecar.start()
            wait_for("traffic", lambda: outcome(port) == b"ping")
            yield sidecar, port
        finally:
            sidecar.stop()


def test_an_idle_proxy_is_one_process_with_few_libraries(agent, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONVERBOSE", "1")
    with serving(agent, tmp_path) as (sidecar, _):
        assert not sidecar.workers()
        # the first interpreter only parsed the command line
        log = sidecar.log_path.read_text().rpartition("import _frozen_importlib # frozen")[2]
    loaded = re.findall(r"^import '([\w.]+)' #", log, re.MULTILINE)
    modules = [name for name in loaded if name != "sitecustomize" and not name.startswith("_")]
    libraries = {name.partition(".")[0] for name in modules} - sys.stdlib_module_names
    # structlog and msgspec load these if another library has installed them
    assert libraries - {"colorama", "typing_extensions"} == LIBRARIES
    registry = [name for name in modules if name.startswith("lictor.registry")]
    assert [name for name in registry if not REGISTRY.fullmatch(name)] == []
    assert {"http.client", "tempfile", "lictor.runtime.linux.mmsg"}.isdisjoint(modules)


def test_a_worker_process_drains_and_ends_when_its_parent_is_killed(agent, tmp_path):
    with (
        serving(agent, tmp_path, "-drain-timeout=5s", "-workers=2") as (sidecar, port),
        socket.create_connection(("127.0.0.1", port), timeout=20) as connected,
    ):
        connected.sendall(b"1")
        assert connected.recv(1) == b"1"
        status = Path(f"/proc/{sidecar.workers()[0]}/cmdline")
        os.kill(sidecar.process.pid, signal.SIGKILL)
        connected.sendall(b"2")
        assert connected.recv(1) == b"2"
        wait_for("its end", lambda: not status.exists() or not status.read_bytes())
